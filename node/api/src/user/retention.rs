//! Endpoints that set how long a conversation's messages are retained. The setting takes effect on
//! all nodes once it is acknowledged.

use std::sync::Arc;

use api_types::retention::DAY_SECONDS;
use api_types::retention::{RETENTION_DAYS_MAX, RetentionSetting, SetRetentionRequest};
use api_types::scalars;
use auth::tokens::Identity;
use axum::Json;
use axum::extract::State;
use chat::limits::RETENTION_SECONDS_MAX;
use chat::{Command, ConversationId, Retention};
use proto::Problem;

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{self, ApiJson, PathParam, invalid_field};
use crate::problems::ApiError;

/// Set a group's message retention.
///
/// Owners only. Older messages are no longer served, and are erased within seconds.
#[utoipa::path(
    put,
    path = "/v1/groups/{group}/retention",
    operation_id = "setGroupRetention",
    tag = "Groups",
    params(("group" = scalars::Name, Path, description = "The group id.")),
    request_body = SetRetentionRequest,
    responses((status = 200, description = "The new retention setting.", body = RetentionSetting)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "policy_denied",
        "quota_exceeded",
    ]))),
)]
pub(crate) async fn set_for_group(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(group): PathParam,
    ApiJson(request): ApiJson<SetRetentionRequest>,
) -> Result<Json<RetentionSetting>, ApiError> {
    let group = extract::parse_group_id("group", &group)?;
    state.set_retention(&caller, ConversationId::group(&group), request).await
}

/// Set a conversation's message retention.
///
/// Allowed for both users of a direct conversation, and for the owners of a group.
#[utoipa::path(
    put,
    path = "/v1/conversations/{conversation}/retention",
    operation_id = "setConversationRetention",
    tag = "Conversations",
    params(("conversation" = scalars::ConversationId, Path, description = "The conversation id.")),
    request_body = SetRetentionRequest,
    responses((status = 200, description = "The new retention setting.", body = RetentionSetting)),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_allowed",
        "blocked",
        "policy_denied",
        "quota_exceeded",
    ]))),
)]
pub(crate) async fn set_for_conversation(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiJson(request): ApiJson<SetRetentionRequest>,
) -> Result<Json<RetentionSetting>, ApiError> {
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    state.set_retention(&caller, id, request).await
}

impl ApiState {
    async fn set_retention(
        &self,
        caller: &Identity,
        id: ConversationId,
        request: SetRetentionRequest,
    ) -> Result<Json<RetentionSetting>, ApiError> {
        let retention = parse_retention(request)?;
        self.pipeline.policies.check_set_retention(caller)?;
        let command = Command::SetRetention { by: caller.user.clone(), retention };
        self.pipeline.check_management(caller, id, &command).await?;
        let proposed = self.propose_to_conversation(id, &command).await?;
        self.check_applied(id, &caller.user, &[], &proposed, |conversation| {
            conversation.head.retention == retention
        })
        .await?;
        Ok(Json(RetentionSetting {
            conversation_id: id.into(),
            retention: retention.map(Into::into),
        }))
    }
}

fn parse_retention(request: SetRetentionRequest) -> Result<Option<Retention>, Problem> {
    let (field, max, count, unit) = match (request.days, request.seconds) {
        (None, None) => return Err(invalid_field("days", "or seconds is required")),
        (Some(Some(_)), Some(Some(_))) => {
            return Err(invalid_field("seconds", "cannot be combined with days"));
        }
        (Some(Some(days)), _) => ("days", RETENTION_DAYS_MAX, days, DAY_SECONDS),
        (_, Some(Some(seconds))) => ("seconds", RETENTION_SECONDS_MAX, seconds, 1),
        (Some(None), _) | (_, Some(None)) => return Ok(None),
    };
    if (1..=max).contains(&count) {
        Ok(Some(Retention(count * unit)))
    } else {
        Err(invalid_field(field, format!("must be from 1 to {max}, or null")))
    }
}
