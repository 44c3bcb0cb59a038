//! Session management: lists and revokes a user's sessions, and ends all others on a password
//! change.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_types::accounts::{ChangePasswordRequest, Session, SessionList};
use api_types::scalars;
use auth::rate_limits::AttemptOrigin;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{Device, DeviceId, Outcome, Refusal, Timestamp, UserCommand, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use tokio::time::Instant;

use super::accounts::{parse_new_password, parse_password};
use crate::ApiState;
use crate::caller::{Caller, ClientIp};
use crate::extract::{ApiJson, PathParam, invalid_field};
use crate::problems::ApiError;
use crate::proposals::require_accepted;

/// List your sessions.
#[utoipa::path(
    get,
    path = "/v1/sessions",
    operation_id = "listSessions",
    tag = "Sessions",
    responses(
        (status = 200, description = "One session per device, oldest first.", body = SessionList),
    ),
)]
pub(crate) async fn list(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<Json<SessionList>, ApiError> {
    let stored = state
        .shards
        .query_with(Recency::Linearizable, ReadSessions { user: caller.user.clone() })
        .await?;
    let sessions = stored.into_iter().map(|session| Session {
        device_id: session.device.into(),
        created_at: session.created_at.into(),
        last_seen: session.last_seen.into(),
        current: session.device == caller.device,
        device_name: session.name,
    });
    Ok(Json(SessionList { user_id: Some((&caller.user).into()), sessions: sessions.collect() }))
}

/// What the list of sessions shows of one device.
#[derive(Serialize, Deserialize)]
pub(crate) struct SessionSummary {
    device: DeviceId,
    name: String,
    created_at: Timestamp,
    last_seen: Timestamp,
}

/// Reads a user's sessions, oldest first.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadSessions {
    user: UserId,
}

impl Query for ReadSessions {
    const NAME: &'static str = "session_list";
    type Output = Vec<SessionSummary>;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let account = shard.user(&self.user)?;
        let seen = account.map(|account| account.devices_last_seen).unwrap_or_default();
        let mut devices = shard.devices(&self.user)?;
        devices.sort_by_key(|(id, device)| (device.created_at, *id));
        let sessions = devices.into_iter().map(|(id, device)| SessionSummary {
            device: id,
            created_at: device.created_at,
            last_seen: last_seen(&seen, id, &device),
            name: device.name,
        });
        Ok(sessions.collect())
    }
}

/// Returns the last recorded activity of a device, which is at least its sign-in time.
pub(crate) fn last_seen(
    seen: &BTreeMap<DeviceId, Timestamp>,
    device: DeviceId,
    session: &Device,
) -> Timestamp {
    seen.get(&device).copied().unwrap_or_default().max(session.created_at)
}

impl ApiState {
    /// Checks the password of a signed-in user, within the limits on password attempts.
    pub(crate) async fn verify_own_password(
        &self,
        caller: &auth::tokens::Identity,
        address: Option<std::net::IpAddr>,
        password: String,
        stored_hash: &str,
    ) -> Result<(), Problem> {
        let user = &caller.user;
        let origin = AttemptOrigin::Session(caller.device);
        self.limits.begin_password_attempt(Instant::now(), user, address, origin)?;
        let verified = self.passwords.verify(address, password, Some(stored_hash.to_owned())).await;
        self.limits.finish_password_attempt(Instant::now(), user, address, origin, verified.ok());
        verified?.then_some(()).ok_or_else(|| Problem::from_code(ProblemCode::WrongCredentials))
    }

    /// Ends a session. Succeeds if it has already ended.
    pub(crate) async fn end_session(&self, user: &UserId, device: DeviceId) -> Result<(), Problem> {
        let proposed = self.propose_to_user(user, &UserCommand::EndSession { device }).await?;
        match proposed.outcome {
            Outcome::Refused(Refusal::NoSuchDevice) => Ok(()),
            outcome => require_accepted(&outcome),
        }
    }
}

/// Sign out one of your devices.
///
/// Within 5 s, all nodes reject the device's tokens and close its connections.
#[utoipa::path(
    delete,
    path = "/v1/sessions/{device}",
    operation_id = "deleteSession",
    tag = "Sessions",
    params(("device" = scalars::DeviceId, Path, description = "The device id.")),
    responses((status = 204, description = "Session ended.")),
    extensions(("x-problem-codes" = json!(["no_such_device"]))),
)]
pub(crate) async fn revoke(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    PathParam(device): PathParam,
) -> Result<StatusCode, ApiError> {
    let device: DeviceId = device.parse().map_err(|error| invalid_field("device", error))?;
    let command = UserCommand::EndSession { device };
    let proposed = state.propose_to_user(&caller.user, &command).await?;
    match proposed.outcome {
        // The first attempt already ended the session, but its response was lost.
        Outcome::Refused(Refusal::NoSuchDevice) if proposed.retried => {}
        outcome => require_accepted(&outcome)?,
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Change your password and end all other sessions.
#[utoipa::path(
    put,
    path = "/v1/users/me/password",
    operation_id = "changePassword",
    tag = "Accounts",
    request_body = ChangePasswordRequest,
    responses((status = 204, description = "Password changed.")),
    extensions(("x-problem-codes" = json!(["wrong_credentials"]))),
)]
pub(crate) async fn change_password(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
    ClientIp(address): ClientIp,
    ApiJson(request): ApiJson<ChangePasswordRequest>,
) -> Result<StatusCode, ApiError> {
    let old = parse_password("oldPassword", &request.old_password)?;
    let new = parse_new_password("newPassword", &request.new_password)?;
    let wrong_credentials = || Problem::from_code(ProblemCode::WrongCredentials);
    let account = state.current_account(&caller.user).await?;
    let stored_hash = account.map(|account| account.password_hash).unwrap_or_default();
    state.verify_own_password(&caller, address, old, &stored_hash).await?;
    let new = state.hash_password(address, new).await?;
    let command = UserCommand::ChangePassword { old: stored_hash, new, keep: caller.device };
    match state.propose_to_user(&caller.user, &command).await?.outcome {
        // The password was changed concurrently, so the old one is no longer valid.
        Outcome::Refused(Refusal::NotAllowed) => Err(wrong_credentials().into()),
        Outcome::Refused(Refusal::NoSuchDevice) => {
            Err(Problem::from_code(ProblemCode::SessionEnded).into())
        }
        outcome => {
            require_accepted(&outcome)?;
            Ok(StatusCode::NO_CONTENT)
        }
    }
}
