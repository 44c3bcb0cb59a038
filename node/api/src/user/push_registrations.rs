//! Endpoints that manage a user's push registrations. The notifications themselves are sent by
//! `workers::push`.

use std::sync::Arc;

use api_types::push::{
    self, CreatePushRequest, CreatedPushRegistration, DeviceTokenTarget, PushKind,
    PushRegistrationList, ReplayRange, ReplayRequest, WebPushTarget, WebhookTarget,
};
use api_types::scalars;
use auth::tokens::Identity;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chat::{Outcome, PushCommand, PushId, PushRegistration, PushTarget, Refusal, UserCommand};
use proto::{Problem, ProblemCode};
use serde::Deserialize;
use transport::outgoing;
use workers::push::{PushAddresses, format_webhook_secret, is_valid_public_key};

use crate::ApiState;
use crate::caller::Caller;
use crate::extract::{ApiJson, JsonObject, PathParam, invalid_field};
use crate::problems::{self, ApiError};
use crate::proposals::require_accepted;

/// Register for push notifications.
///
/// Notifies the target of messages that arrive while you are offline. Replaces an existing
/// registration of the same kind and address, even another user's, except that users may share a
/// webhook URL. A registration ends with the session that created it.
#[utoipa::path(
    post,
    path = "/v1/push",
    operation_id = "createPushRegistration",
    tag = "Push notifications",
    request_body = CreatePushRequest,
    responses(
        (status = 201, description = "Registration created.", body = CreatedPushRegistration),
    ),
    extensions(("x-problem-codes" = json!([
        "too_many_registrations",
        "target_not_allowed",
        "too_large",
        "no_such_device",
    ]))),
)]
pub(crate) async fn add(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    body: JsonObject,
) -> Result<(StatusCode, Json<CreatedPushRegistration>), ApiError> {
    let target = state.parse_push_target(&body)?;
    let device = caller.device;
    let is_same = |push: &PushRegistration| push.device == device && push.target == target;
    let pushes = state.shards.push_registrations(&caller.user).await?;
    let existing = pushes.iter().find(|(_, push)| is_same(push)).map(|(id, _)| *id);
    let push = existing.unwrap_or_else(|| PushId(state.entropy.next_u64().max(1)));
    // Register even if this replica shows that the registration exists already. Another user may
    // have taken over the address, and the replica may not have applied that yet.
    Box::pin(state.push_addresses().register(&caller.user, push, device, target.clone())).await?;
    Ok((StatusCode::CREATED, Json(created_response(push, &target))))
}

/// List your push registrations.
#[utoipa::path(
    get,
    path = "/v1/push",
    operation_id = "listPushRegistrations",
    tag = "Push notifications",
    responses(
        (
            status = 200,
            description = "The registrations, ordered by id.",
            body = PushRegistrationList,
        ),
    ),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<Json<PushRegistrationList>, ApiError> {
    let slot = caller.user.slot();
    state.router.read_barrier(slot).await.map_err(|error| problems::from_route(&error))?;
    let pushes = state.shards.push_registrations(&caller.user).await?;
    let registrations = pushes.iter().map(|(id, push)| registration_response(*id, push)).collect();
    let key = state.push_key.current().map(|key| key.public_key_base64());
    Ok(Json(PushRegistrationList { registrations, application_server_key: key }))
}

/// Delete a push registration.
#[utoipa::path(
    delete,
    path = "/v1/push/{push}",
    operation_id = "deletePushRegistration",
    tag = "Push notifications",
    params(("push" = scalars::PushId, Path, description = "The registration id.")),
    responses(
        (status = 204, description = "Registration deleted, with its pending notifications."),
    ),
    extensions(("x-problem-codes" = json!(["no_such_registration"]))),
)]
pub(crate) async fn remove(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(push): PathParam,
) -> Result<StatusCode, ApiError> {
    let push = parse_push_id(&push)?;
    let command = UserCommand::Push { push, command: PushCommand::Remove };
    let proposed = state.propose_to_user(&caller.user, &command).await?;
    let is_gone = proposed.outcome == Outcome::Refused(Refusal::NoSuchRegistration);
    if !(is_gone && proposed.retried) {
        require_accepted(&proposed.outcome)?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Resend push notifications from a given number.
#[utoipa::path(
    post,
    path = "/v1/push/{push}/replay",
    operation_id = "replayPushNotifications",
    tag = "Push notifications",
    params(("push" = scalars::PushId, Path, description = "The registration id.")),
    request_body = ReplayRequest,
    responses(
        (
            status = 200,
            description = "The range that will be resent, under the original numbers.",
            body = ReplayRange,
        ),
    ),
    extensions(("x-problem-codes" = json!(["no_such_registration", "beyond_end"]))),
)]
pub(crate) async fn replay(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(push): PathParam,
    ApiJson(request): ApiJson<ReplayRequest>,
) -> Result<Json<ReplayRange>, ApiError> {
    let push = parse_push_id(&push)?;
    let from = request.from;
    if from == 0 {
        return Err(invalid_field("from", "must be at least 1").into());
    }
    state.propose_push_command(&caller, push, PushCommand::Replay { from }).await?;
    let slot = caller.user.slot();
    state.router.read_barrier(slot).await.map_err(|error| problems::from_route(&error))?;
    let pushes = state.shards.push_registrations(&caller.user).await?;
    let push =
        pushes.get(&push).ok_or_else(|| Problem::from_code(ProblemCode::NoSuchRegistration))?;
    let oldest = push.notifications.keys().next().copied().unwrap_or(push.last + 1);
    Ok(Json(ReplayRange { from: from.max(oldest), last: push.last }))
}

fn parse_push_id(text: &str) -> Result<PushId, Problem> {
    // A malformed id gets the same error as an unknown one.
    text.parse().map_err(|_| Problem::from_code(ProblemCode::NoSuchRegistration))
}

fn created_response(push: PushId, target: &PushTarget) -> CreatedPushRegistration {
    let secret = match target {
        PushTarget::Webhook { secret, .. } => Some(format_webhook_secret(secret)),
        _ => None,
    };
    CreatedPushRegistration { id: push.into(), kind: target.into(), secret }
}

/// Renders a registration without its secrets. A webhook's secret is returned only on creation.
pub(crate) fn registration_response(id: PushId, push: &PushRegistration) -> push::PushRegistration {
    let url = match &push.target {
        PushTarget::Webhook { url, .. } => Some(url.clone()),
        _ => None,
    };
    push::PushRegistration {
        id: id.into(),
        kind: (&push.target).into(),
        device_id: push.device.into(),
        created_at: push.created_at.into(),
        last: push.last,
        done: push.done,
        dead_letters: push.dead_letters.len(),
        url,
    }
}

impl ApiState {
    /// Returns the service that creates push registrations.
    pub fn push_addresses(&self) -> PushAddresses {
        PushAddresses {
            shards: self.shards.clone(),
            cluster: self.cluster.clone(),
            clock: Arc::clone(&self.clock),
        }
    }

    async fn propose_push_command(
        &self,
        caller: &Identity,
        push: PushId,
        command: PushCommand,
    ) -> Result<(), Problem> {
        let command = UserCommand::Push { push, command };
        require_accepted(&self.propose_to_user(&caller.user, &command).await?.outcome)
    }

    /// Parses a [`CreatePushRequest`] in two steps, because serde does not report which field of a
    /// tagged enum is invalid.
    fn parse_push_target(&self, body: &JsonObject) -> Result<PushTarget, Problem> {
        #[derive(Deserialize)]
        struct Tag {
            #[serde(deserialize_with = "api_types::scalars::variant_name")]
            kind: PushKind,
        }

        let not_configured = |kind: &str| {
            let detail = format!("{kind} is not configured on this node");
            Problem::new(ProblemCode::TargetNotAllowed, detail).with_field("kind")
        };
        match body.parse::<Tag>()?.kind {
            PushKind::Webhook => {
                let WebhookTarget { url } = body.parse()?;
                self.check_push_url("url", &url)?;
                let mut secret = [0; 32];
                self.entropy.fill(&mut secret);
                Ok(PushTarget::Webhook { url, secret })
            }
            PushKind::WebPush => {
                let WebPushTarget { endpoint, p256dh, auth } = body.parse()?;
                self.check_push_url("endpoint", &endpoint)?;
                let key = parse_base64url("p256dh", &p256dh)?;
                let auth = parse_base64url("auth", &auth)?;
                if !is_valid_public_key(&key) {
                    return Err(invalid_field("p256dh", "must be a P-256 public key"));
                }
                Ok(PushTarget::WebPush { endpoint, key, auth })
            }
            PushKind::Apns if !self.push_kinds.apns => Err(not_configured("apns")),
            PushKind::Fcm if !self.push_kinds.fcm => Err(not_configured("fcm")),
            PushKind::Apns => Ok(PushTarget::Apns { token: parse_device_token(body)? }),
            PushKind::Fcm => Ok(PushTarget::Fcm { token: parse_device_token(body)? }),
        }
    }

    /// Checks a URL against the policy for outgoing requests, without resolving the host name.
    pub(crate) fn check_push_url(&self, field: &str, url: &str) -> Result<(), Problem> {
        match outgoing::check_url(url, self.push_kinds.allow_plain, self.push_kinds.allow_private) {
            Ok(()) => Ok(()),
            Err(outgoing::Error::InvalidUrl(reason)) => Err(invalid_field(field, reason)),
            Err(error) => {
                Err(Problem::new(ProblemCode::TargetNotAllowed, error.to_string())
                    .with_field(field))
            }
        }
    }
}

/// Parses a device token, which must be safe to use in a URL path.
fn parse_device_token(body: &JsonObject) -> Result<String, Problem> {
    let DeviceTokenTarget { token } = body.parse()?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_:.".contains(&byte);
    if !token.is_empty() && token.bytes().all(is_allowed) {
        Ok(token)
    } else {
        Err(invalid_field("token", "must consist of letters, digits and the characters - _ : ."))
    }
}

/// Decodes exactly `N` bytes in base64url, the encoding that browsers use. Padding is ignored.
fn parse_base64url<const N: usize>(field: &str, text: &str) -> Result<[u8; N], Problem> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('='));
    let bytes = bytes.ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| invalid_field(field, format!("must be {N} bytes in base64url")))
}
