//! Account endpoints: registration, sign-in, token refresh and sign-out.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api_types::accounts::{
    LoginRequest, RefreshRequest, RegisterRequest, RegisteredUser, SessionTokens,
};
use auth::passwords::{self, PASSWORD_BYTES_MAX};
use auth::rate_limits::{AttemptOrigin, address_digest};
use auth::tokens::{AccessToken, Identity, RefreshToken, TokenError};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use chat::{
    AccountOrigin, AccountState, DeviceId, Outcome, Refusal, Timestamp, UserCommand, UserId,
};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Recency};
use tokio::time::Instant;

use super::sessions::last_seen;
use crate::ApiState;
use crate::caller::{Caller, ClientIp};
use crate::display_name;
use crate::extract::{ApiJson, invalid_field, parse_chosen_id};
use crate::problems::{self, ApiError};
use crate::proposals::require_accepted;

/// Create an account.
///
/// Fails with `not_allowed` if the cluster's operators have closed registration, and with
/// `name_taken` if a user or group has this id in any letter case.
#[utoipa::path(
    post,
    path = "/v1/users",
    operation_id = "createUser",
    tag = "Accounts",
    security(()),
    request_body = RegisterRequest,
    responses((status = 201, description = "Account created.", body = RegisteredUser)),
    extensions(("x-problem-codes" = json!(["name_taken", "not_allowed"]))),
)]
pub(crate) async fn register(
    State(state): State<Arc<ApiState>>,
    ClientIp(address): ClientIp,
    ApiJson(request): ApiJson<RegisterRequest>,
) -> Result<(StatusCode, Json<RegisteredUser>), ApiError> {
    let user = parse_chosen_id("userId", &request.user_id)?;
    let password = parse_new_password("password", &request.password)?;
    if !state.cluster.settings().open_registration {
        let detail = "registration is closed; ask an operator to run `synod user create NAME`, or `synod settings set open_registration=true`";
        return Err(Problem::new(ProblemCode::NotAllowed, detail).into());
    }
    if state.meta.config().is_repairing() {
        // Refuse registrations during a repair. The requested id may belong to an account in a lost
        // shard, which the repair is about to restore.
        let detail = "registration is paused while lost shards are repaired";
        return Err(Problem::new(ProblemCode::Unavailable, detail).into());
    }
    // Reject a taken name now, before the expensive password hash is computed. A possibly stale
    // local read is enough: names are never released, so a name that is taken on any replica is
    // taken permanently.
    if state.shards.user(&user).await?.is_some() {
        return Err(Problem::from_code(ProblemCode::NameTaken).into());
    }
    let password_hash = state.hash_password(address, password).await?;
    state.authenticator.names.claim(&user).await?;
    let command = UserCommand::Create {
        password_hash: password_hash.clone(),
        origin: AccountOrigin::Password,
    };
    let proposed = state.propose_to_user(&user, &command).await?;
    let taken = proposed.outcome == Outcome::Refused(Refusal::NameTaken);
    if !(taken && proposed.retried && state.has_password_hash(&user, &password_hash).await?) {
        require_accepted(&proposed.outcome)?;
    }
    Ok((StatusCode::CREATED, Json(RegisteredUser { user_id: (&user).into() })))
}

/// Sign in on a new device.
///
/// Repeated wrong passwords for an account delay further attempts from the same IP address, with
/// exponential backoff. Many failures from different addresses also delay all addresses that have
/// not signed in to the account before. If the user already has ten sessions, the least recently
/// seen one is ended.
#[utoipa::path(
    post,
    path = "/v1/sessions",
    operation_id = "createSession",
    tag = "Sessions",
    security(()),
    request_body = LoginRequest,
    responses((status = 201, description = "The new session.", body = SessionTokens)),
    extensions(("x-problem-codes" = json!(["wrong_credentials", "suspended"]))),
)]
pub(crate) async fn login(
    State(state): State<Arc<ApiState>>,
    ClientIp(address): ClientIp,
    ApiJson(request): ApiJson<LoginRequest>,
) -> Result<(StatusCode, Json<SessionTokens>), ApiError> {
    let password = parse_password("password", &request.password)?;
    let device_name = display_name::normalize(&request.device_name.unwrap_or_default());
    let wrong_credentials = || Problem::from_code(ProblemCode::WrongCredentials);
    // Trim the id, because phone keyboards add a space after a completed word. No valid id contains
    // a space.
    let user = UserId::parse(request.user_id.trim()).map_err(|_| wrong_credentials())?;
    // Check the rate limit of the client's IP address first, so that a throttled client causes no
    // work on other nodes.
    state.limits.check_password_rate(Instant::now(), address).map_err(Problem::from)?;
    // Always do a linearizable read and one hash, so that timing does not reveal whether the user
    // exists.
    let account = state.current_account(&user).await?;
    let digest = address_digest(&user, address);
    let is_known_address =
        account.as_ref().is_some_and(|account| account.known_addresses.contains(&digest));
    let origin =
        if is_known_address { AttemptOrigin::KnownAddress } else { AttemptOrigin::UnknownAddress };
    let account_state = account.as_ref().map(|account| account.state);
    let stored_hash = account.map(|account| account.password_hash);
    state
        .limits
        .begin_password_attempt(Instant::now(), &user, address, origin)
        .map_err(Problem::from)?;
    let verified = state.passwords.verify(address, password, stored_hash.clone()).await;
    state.limits.finish_password_attempt(Instant::now(), &user, address, origin, verified.ok());
    if !verified.map_err(Problem::from)? || account_state == Some(AccountState::Deleted) {
        return Err(wrong_credentials().into());
    }
    if account_state == Some(AccountState::Suspended) {
        return Err(Problem::from_code(ProblemCode::Suspended).into());
    }
    let identity = Identity { user, device: state.generate_device_id() };
    let refresh = RefreshToken::generate(&*state.entropy, identity.clone());
    let starts = state.lists.device_starts(&identity.user).await?;
    let command = UserCommand::OpenSession {
        password_hash: stored_hash.unwrap_or_default(),
        address: digest,
        device: identity.device,
        name: device_name,
        refresh_digest: refresh.digest(),
        start_seqs: starts.start_seqs,
        list_start: starts.list_start,
    };
    match state.propose_to_user(&identity.user, &command).await?.outcome {
        // The password was changed, or the account was deleted, after this request had verified the
        // password.
        Outcome::Refused(Refusal::NotAllowed | Refusal::UserDeleted) => {
            return Err(wrong_credentials().into());
        }
        outcome => require_accepted(&outcome)?,
    }
    Ok((StatusCode::CREATED, Json(state.session_tokens(&refresh)?)))
}

/// Exchange a refresh token for new tokens.
///
/// Repeating the request, for example after a lost response, returns the same new refresh token for
/// as long as that token has not been used. Presenting the old token after that ends the session.
/// The session also ends if the device has been inactive for too long (90 days by default).
#[utoipa::path(
    post,
    path = "/v1/sessions/refresh",
    operation_id = "refreshSession",
    tag = "Sessions",
    security(()),
    request_body = RefreshRequest,
    responses(
        (status = 200, description = "The session with its new tokens.", body = SessionTokens),
    ),
    extensions(("x-problem-codes" = json!(["stale_refresh", "suspended"]))),
)]
pub(crate) async fn refresh(
    State(state): State<Arc<ApiState>>,
    ApiJson(request): ApiJson<RefreshRequest>,
) -> Result<Json<SessionTokens>, ApiError> {
    let presented = request.refresh_token;
    let stale = || Problem::from_code(ProblemCode::StaleRefresh);
    let old = RefreshToken::parse(&presented).ok_or_else(stale)?;
    let Identity { user, device } = old.identity.clone();
    let genuine = state.tokens.is_genuine(&old, &presented);
    if state.is_session_expired(&old.identity).await? {
        if genuine {
            state.propose_to_user(&user, &UserCommand::EndSession { device }).await?;
        }
        return Err(stale().into());
    }
    let new =
        state.tokens.next_refresh_token(&old.identity, &presented).map_err(problems::from_token)?;
    // A forged token must not end the session or cause a write to the Raft log. But a token that
    // fails verification is not necessarily forged: it may be a real token whose signing key was
    // retired. To tell the two apart, compare the token with the stored digest.
    if !genuine {
        let stored = state.stored_refresh_digest(&old.identity).await?.ok_or_else(stale)?;
        if stored != old.digest() && stored != new.digest() {
            return Err(stale().into());
        }
    }
    match state.authenticator.check_session_active(&old.identity).await {
        Err(problem) if problem.code == ProblemCode::SessionEnded => return Err(stale().into()),
        checked => checked?,
    }
    let command = UserCommand::RefreshSession { device, old: old.digest(), new: new.digest() };
    match state.propose_to_user(&user, &command).await?.outcome {
        Outcome::Refused(Refusal::StaleRefresh) if genuine => {
            // This token is being reused after its successor was used, so it may have been stolen.
            // The node cannot tell the real client from a thief, so it ends the session.
            tracing::warn!(%user, %device, "refresh token was reused; ending the session");
            state.propose_to_user(&user, &UserCommand::EndSession { device }).await?;
            Err(stale().into())
        }
        Outcome::Refused(Refusal::StaleRefresh | Refusal::NoSuchDevice | Refusal::NoSuchUser) => {
            Err(stale().into())
        }
        outcome => {
            require_accepted(&outcome)?;
            // A refresh counts as activity, so a device that never opens a connection does not
            // expire.
            state.presence.record_connected(&new.identity).await;
            Ok(Json(state.session_tokens(&new)?))
        }
    }
}

/// Sign out the current device.
///
/// Closes the device's connections on all nodes.
#[utoipa::path(
    delete,
    path = "/v1/sessions/current",
    operation_id = "deleteCurrentSession",
    tag = "Sessions",
    responses((status = 204, description = "Session ended.")),
)]
pub(crate) async fn logout(
    State(state): State<Arc<ApiState>>,
    Caller(caller): Caller,
) -> Result<StatusCode, ApiError> {
    state.end_session(&caller.user, caller.device).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the access token lifetime for `device`: `ttl` reduced by up to a quarter.
///
/// This jitter keeps devices that got their tokens at the same moment from refreshing in lockstep.
///
/// Each device always gets the same jitter, because programs that share a session must refresh at
/// the same time. Otherwise one program could present a refresh token after another had already
/// used that token's successor, which would end the session.
fn jittered_ttl(ttl: Duration, device: DeviceId) -> Duration {
    let [lowest, ..] = device.0.to_le_bytes();
    ttl - ttl * u32::from(lowest) / 1024
}

/// Normalises the new password in `field` and checks it against the password rules.
pub(crate) fn parse_new_password(field: &str, password: &str) -> Result<String, Problem> {
    let password = parse_password(field, password)?;
    passwords::check_new(&password).map_err(|error| invalid_field(field, error))?;
    Ok(password)
}

/// Checks the length of the password in `field` and normalises it.
pub(crate) fn parse_password(field: &str, password: &str) -> Result<String, Problem> {
    match password.len() {
        0 => Err(invalid_field(field, "must not be empty")),
        1..=PASSWORD_BYTES_MAX => Ok(passwords::normalize(password)),
        _ => Err(invalid_field(field, format!("must be at most {PASSWORD_BYTES_MAX} bytes"))),
    }
}

impl ApiState {
    /// Hashes a new password with a random salt.
    pub(crate) async fn hash_password(
        &self,
        address: Option<IpAddr>,
        password: String,
    ) -> Result<String, Problem> {
        let mut salt = [0; 16];
        self.entropy.fill(&mut salt);
        self.passwords.hash(address, password, salt).await.map_err(Problem::from)
    }

    /// Generates a random 64-bit device id. Never returns 0, which means "no device".
    pub(crate) fn generate_device_id(&self) -> DeviceId {
        DeviceId(self.entropy.next_u64().max(1))
    }

    /// Returns whether the account's password hash is `hash`. Each hash has a random salt, so a
    /// match proves that the account was created by the request that computed `hash`.
    async fn has_password_hash(&self, user: &UserId, hash: &str) -> Result<bool, Problem> {
        let account = self.current_account(user).await?;
        Ok(account.is_some_and(|account| account.password_hash == hash))
    }

    /// Returns whether the device has been inactive for longer than the refresh token lifetime. A
    /// replica may be stale, so a positive result is confirmed with a linearizable read.
    async fn is_session_expired(&self, identity: &Identity) -> Result<bool, Problem> {
        Ok(self.is_session_idle(identity, Recency::Monotonic).await?
            && self.is_session_idle(identity, Recency::Linearizable).await?)
    }

    /// Returns the digest of the device's current refresh token, or `None` if it has no session.
    async fn stored_refresh_digest(
        &self,
        identity: &Identity,
    ) -> Result<Option<chat::Digest>, Problem> {
        self.router
            .read_barrier(identity.user.slot())
            .await
            .map_err(|error| problems::from_route(&error))?;
        let device = self.shards.device(&identity.user, identity.device).await?;
        Ok(device.map(|device| device.refresh_digest))
    }

    async fn is_session_idle(
        &self,
        identity: &Identity,
        recency: Recency,
    ) -> Result<bool, Problem> {
        let query = ReadLastSeen { user: identity.user.clone(), device: identity.device };
        let Some(since) = self.shards.query_with(recency, query).await? else { return Ok(false) };
        let inactive_ms = self.clock.now().0.saturating_sub(since.0);
        Ok(Duration::from_millis(inactive_ms) > self.cluster.settings().session_idle_timeout())
    }

    /// Issues an access token for `identity` with the lifetime from the cluster settings; see
    /// `jittered_ttl`.
    ///
    /// # Errors
    /// [`TokenError::NoKey`] if the cluster has no signing key yet.
    pub fn issue_access_token(&self, identity: &Identity) -> Result<AccessToken, TokenError> {
        let ttl = jittered_ttl(self.cluster.settings().access_token_ttl, identity.device);
        self.tokens.issue(self.clock.now(), identity, ttl)
    }

    pub(crate) fn session_tokens(&self, refresh: &RefreshToken) -> Result<SessionTokens, Problem> {
        let identity = &refresh.identity;
        let access = self.issue_access_token(identity).map_err(problems::from_token)?;
        Ok(SessionTokens {
            user_id: (&identity.user).into(),
            device_id: identity.device.into(),
            access_token: access.token,
            refresh_token: self.tokens.encode_refresh_token(refresh),
            expires_at: access.expires_at.into(),
        })
    }
}

/// Reads the last recorded activity of a device, if it has a session.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadLastSeen {
    user: UserId,
    device: DeviceId,
}

impl Query for ReadLastSeen {
    const NAME: &'static str = "device_last_seen";
    type Output = Option<Timestamp>;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let Some(session) = shard.device(&self.user, self.device)? else { return Ok(None) };
        let account = shard.user(&self.user)?;
        let seen = account.map(|account| account.devices_last_seen).unwrap_or_default();
        Ok(Some(last_seen(&seen, self.device, &session)))
    }
}
