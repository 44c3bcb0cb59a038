//! Endpoints that support end-to-end encryption with MLS (RFC 9420).
//!
//! They serve each device's key package, with which other devices add it to a conversation, and
//! each conversation's `GroupInfo`, with which a device joins by itself. The node treats both as
//! opaque bytes.

use std::sync::Arc;

use api_types::encryption::{EncryptionState, KeyPackage, KeyPackageBytes, KeyPackageList};
use api_types::reads::ConsistencyQuery;
use api_types::scalars;
use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::limits::KEY_PACKAGE_BYTES_MAX;
use chat::{ConversationId, UserCommand, UserId};
use proto::row::GroupInfo;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::history;
use shard::read::query::{LocalShard, Query, QueryError};

use super::messages::parse_consistency;
use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiQuery, PathParam, invalid_field, read_body};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// Upload this device's MLS key package.
///
/// Other devices use it to add this device to encrypted conversations. The body is a last-resort
/// KeyPackage of at most 2 KiB. It replaces the previous one and is deleted when the session ends.
#[utoipa::path(
    put,
    path = "/v1/sessions/current/key-package",
    operation_id = "uploadKeyPackage",
    tag = "Encryption",
    request_body(content((KeyPackageBytes = "application/octet-stream"))),
    responses((status = 204, description = "Key package published.")),
)]
pub(crate) async fn upload_key_package(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let package = read_body(request.into_body(), KEY_PACKAGE_BYTES_MAX).await?;
    if package.is_empty() {
        return Err(invalid_field("body", "must contain a key package").into());
    }
    let command = UserCommand::SetKeyPackage { device: caller.device, key_package: package };
    require_accepted(&state.propose_to_user(&caller.user, &command).await?.outcome)?;
    Ok(StatusCode::NO_CONTENT)
}

/// List a user's MLS key packages.
///
/// Returns one for each signed-in device that has uploaded one. Use them to start an encrypted
/// conversation.
#[utoipa::path(
    get,
    path = "/v1/users/{user}/key-packages",
    operation_id = "listKeyPackages",
    tag = "Encryption",
    params(("user" = scalars::Name, Path, description = "The user id."), ConsistencyQuery),
    responses((status = 200, description = "The key packages.", body = KeyPackageList)),
    extensions(("x-problem-codes" = json!(["no_such_user"]))),
)]
pub(crate) async fn list_key_packages(
    State(state): State<Arc<ApiState>>,
    Caller(_): Caller,
    PathParam(user): PathParam,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<KeyPackageList>, ApiError> {
    let (user, _) = state.find_account(&user, &consistency).await?;
    let devices = state.shards.devices(&user).await?;
    let packages = devices.iter().filter(|(_, device)| !device.key_package.is_empty());
    let packages = packages.map(|(id, device)| KeyPackage {
        device_id: (*id).into(),
        key_package: scalars::Base64(STANDARD.encode(&device.key_package)),
    });
    Ok(Json(KeyPackageList { key_packages: packages.collect() }))
}

/// Get a conversation's encryption state.
///
/// Members only. Returns the current epoch and the MLS GroupInfo of the latest handshake, with
/// which a device can join.
#[utoipa::path(
    get,
    path = "/v1/conversations/{conversation}/encryption",
    operation_id = "getEncryptionState",
    tag = "Encryption",
    params(
        ("conversation" = scalars::ConversationId, Path, description = "The conversation id."),
        ConsistencyQuery,
    ),
    responses(
        (
            status = 200,
            description = "The state as of the latest handshake.",
            body = EncryptionState,
        ),
    ),
    extensions(("x-problem-codes" = json!([
        "no_such_conversation",
        "not_a_member",
        "not_encrypted",
    ]))),
)]
pub(crate) async fn group_info(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(id): PathParam,
    ApiQuery(consistency): ApiQuery<ConsistencyQuery>,
) -> Result<Json<EncryptionState>, ApiError> {
    let id: ConversationId = id.parse().map_err(|error| invalid_field("conversationId", error))?;
    let query = ReadEncryptionState { user: caller.user.clone(), id };
    let consistency = parse_consistency(&consistency);
    let group = state.history.read(&caller.user, id, consistency, query).await?;
    let history = state.history.visible_history(&caller.user, id, consistency).await?;
    Ok(Json(EncryptionState {
        epoch: group.epoch.0,
        sequence: group.seq.0,
        group_info: scalars::Base64(STANDARD.encode(&group.info)),
        handshake_hidden: history.is_some_and(|history| group.seq < history.deliverable_from),
    }))
}

/// Reads the MLS group info of a conversation for a member.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadEncryptionState {
    user: UserId,
    id: ConversationId,
}

impl Query for ReadEncryptionState {
    const NAME: &'static str = "encryption_state";
    type Output = GroupInfo;

    fn slot(&self) -> u16 {
        self.id.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let not_found = || Problem::from_code(ProblemCode::NoSuchConversation);
        history::visible_history(shard, &self.user, self.id)?.ok_or_else(not_found)?;
        let group = shard.group_info(self.id)?;
        Ok(group.ok_or_else(|| Problem::from_code(ProblemCode::NotEncrypted))?)
    }
}
