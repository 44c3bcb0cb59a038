//! Accounts and sessions (contract, section 4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use chat::{ConversationId, DeviceId, Outcome, Refusal, Seq, Timestamp, UserCommand, UserId};
use futures::future::try_join_all;
use proto::spec_json::rfc3339;
use proto::{Problem, ProblemCode};
use serde_json::json;
use tokio::time::Instant;

use super::Parts;
use super::body::{Fields, invalid};
use super::caller::{Address, Caller};
use super::interface::words::{DEVICE, NAME, PASSWORD, SHORT, TEXT};
use super::interface::{Answer, Field, Operation, Schema, field, optional};
use super::limits::Class;
use super::passwords::PASSWORD_BYTES_MAX;
use super::problems::{self, Failure};
use super::propose::accepted;
use super::sessions::last_seen;
use super::tokens::{Access, Identity, REFRESH_AGAIN, RefreshToken, TokenError};
use crate::history;

/// Slots that are made fresh at a time when a device begins: enough to be quick, too few to crowd out messages.
const FRESH_AT_ONCE: usize = 64;

/// Who signs in or up, and how.
const CREDENTIALS: [Field; 2] = [field("userId", NAME), field("password", PASSWORD)];

/// A session as the client keeps it.
const SESSION: &[Field] = &[
    field("userId", NAME),
    field("deviceId", DEVICE),
    field("accessToken", TEXT),
    field("refreshToken", TEXT),
    field("expiresAt", Schema::Time).says("of the access token"),
];

/// `POST /v1/users`.
pub(super) const REGISTER: Operation = Operation::new("Makes an account.")
    .says("Unless the cluster's operators have closed registration (`not_allowed`).")
    .public()
    .counts_as(Class::Register)
    .takes(&CREDENTIALS)
    .answers(&[Answer::json(201, "the account exists", &[field("userId", NAME)])])
    .refuses(&[ProblemCode::NameTaken, ProblemCode::NotAllowed]);

/// `POST /v1/sessions`.
pub(super) const LOGIN: Operation = Operation::new("Signs a new device in.")
    .says(
        "After wrong passwords an address waits longer and longer for the same account. Of a user who has ten sessions the \
         one that was unseen longest ends.",
    )
    .public()
    .counts_as(Class::SignIn)
    .takes(&[CREDENTIALS[0], CREDENTIALS[1], optional("deviceName", SHORT)])
    .answers(&[Answer::json(201, "a session", SESSION)])
    .refuses(&[ProblemCode::WrongCredentials]);

/// `POST /v1/sessions/refresh`.
pub(super) const REFRESH: Operation = Operation::new("Trades a refresh token for new tokens.")
    .says(
        "A token is good once. Whoever asks again within a minute, because the answer was lost, gets the same one. A used \
         token of this cluster's that is shown later, or when the next one was used too, ends its session. So does one of a \
         device that was away for too long: 90 days, unless the cluster's operators say otherwise.",
    )
    .public()
    .takes(&[field("refreshToken", TEXT)])
    .answers(&[Answer::json(200, "the session with new tokens", SESSION)])
    .refuses(&[ProblemCode::StaleRefresh]);

/// `DELETE /v1/sessions/current`.
pub(super) const LOGOUT: Operation = Operation::new("Signs this device out.")
    .says("Its links end, on every node.")
    .answers(&[Answer::empty(204, "the session has ended")]);

/// `POST /v1/users`.
pub(super) async fn register(
    State(parts): State<Arc<Parts>>,
    Address(address): Address,
    mut body: Fields,
) -> Result<Response, Failure> {
    let user = body.user("userId")?;
    let password = password(&mut body)?;
    if !(parts.shared)().open_registration {
        let detail = "registration is closed here: ask the operators of this cluster";
        return Err(Problem::new(ProblemCode::NotAllowed, detail).into());
    }
    // Names are never given back: one that is taken here is taken, and need not cost a hash.
    if parts.replica.user(&user).map_err(|error| problems::of_store(&error))?.is_some() {
        return Err(Problem::of(ProblemCode::NameTaken).into());
    }
    let mut salt = [0; 16];
    parts.entropy.fill(&mut salt);
    let hashed = parts.passwords.hash(address, password, salt).await;
    let password_hash = hashed.map_err(Problem::from)?;
    let command = UserCommand::Create { password_hash: password_hash.clone() };
    let proposed = parts.propose_to_user(&user, &command).await?;
    let taken = proposed.outcome == Outcome::Refused(Refusal::NameTaken);
    if !(taken && proposed.repeated && parts.has_hash(&user, &password_hash).await?) {
        accepted(&proposed.outcome)?;
    }
    Ok((StatusCode::CREATED, Json(json!({ "userId": user.as_str() }))).into_response())
}

/// `POST /v1/sessions`.
pub(super) async fn login(
    State(parts): State<Arc<Parts>>,
    Address(address): Address,
    mut body: Fields,
) -> Result<Response, Failure> {
    let name = body.text("userId")?;
    let password = password(&mut body)?;
    let device_name = body.optional_text("deviceName")?.unwrap_or_default();
    let wrong = || Problem::of(ProblemCode::WrongCredentials);
    let user = UserId::parse(&name).map_err(|_| wrong())?;
    // Whoever must wait costs the other nodes nothing.
    parts.limits.may_guess(Instant::now(), address).map_err(Problem::from)?;
    // One path for all: a fresh look, then one hash, whether the user exists or not.
    parts.router.linearize(user.slot()).await.map_err(|error| problems::of_route(&error))?;
    let account = parts.replica.user(&user).map_err(|error| problems::of_store(&error))?;
    let stored = account.map(|account| account.password_hash);
    parts.limits.guess(Instant::now(), &user, address).map_err(Problem::from)?;
    let right = parts.passwords.verify(address, password, stored).await;
    parts.limits.guessed(Instant::now(), &user, address, right.ok());
    if !right.map_err(Problem::from)? {
        return Err(wrong().into());
    }
    let who = Identity { user, device: parts.new_device() };
    let refresh = RefreshToken::generate(&*parts.entropy, who.clone());
    let command = UserCommand::OpenSession {
        device: who.device,
        name: device_name,
        refresh: refresh.digest(),
        starts: parts.starts(&who.user).await?,
    };
    parts.open_session(&who.user, &command).await?;
    let body = parts.session_json(&refresh)?;
    Ok((StatusCode::CREATED, Json(body)).into_response())
}

/// `POST /v1/sessions/refresh`.
pub(super) async fn refresh(
    State(parts): State<Arc<Parts>>,
    mut body: Fields,
) -> Result<Response, Failure> {
    let shown = body.text("refreshToken")?;
    let stale = || Problem::of(ProblemCode::StaleRefresh);
    let old = RefreshToken::parse(&shown).ok_or_else(stale)?;
    let Identity { user, device } = old.who.clone();
    let genuine = parts.tokens.is_genuine(&old, &shown);
    if parts.was_away_too_long(&old.who).await? {
        if genuine {
            parts.propose_to_user(&user, &UserCommand::EndSession { device }).await?;
        }
        return Err(stale().into());
    }
    // A made-up token must neither end the session nor cost the log anything. One whose key was retired looks the same.
    let known = match genuine {
        true => None,
        false => Some(parts.refresh_of(&old.who).await?.ok_or_else(stale)?),
    };
    let now = parts.clock.now().0;
    let turn = u64::try_from(REFRESH_AGAIN.as_millis()).expect("a minute");
    // The answer may have been lost: then it was given lately, by a node whose clock may be ahead.
    for at in [now, now.saturating_sub(turn), now + turn] {
        let new = parts.tokens.next(&old.who, &shown, Timestamp(at)).map_err(problems::of_token)?;
        if known.is_some_and(|known| ![old.digest(), new.digest()].contains(&known)) {
            continue;
        }
        let command = UserCommand::RefreshSession { device, old: old.digest(), new: new.digest() };
        match parts.propose_to_user(&user, &command).await?.outcome {
            Outcome::Refused(Refusal::StaleRefresh) if genuine => {}
            Outcome::Refused(
                Refusal::StaleRefresh | Refusal::NoSuchDevice | Refusal::NoSuchUser,
            ) => return Err(stale().into()),
            outcome => {
                accepted(&outcome)?;
                // A device that never has a link is not away either.
                parts.presence.began(&new.who).await;
                return Ok(Json(parts.session_json(&new)?).into_response());
            }
        }
    }
    if !genuine {
        return Err(stale().into());
    }
    // Somebody shows a token that was replaced: either the client or a thief is behind, and nobody can tell which.
    tracing::warn!(%user, %device, "a used refresh token was shown");
    parts.propose_to_user(&user, &UserCommand::EndSession { device }).await?;
    Err(stale().into())
}

/// `DELETE /v1/sessions/current`.
pub(super) async fn logout(
    State(parts): State<Arc<Parts>>,
    Caller(who): Caller,
) -> Result<StatusCode, Failure> {
    parts.end_session(&who.user, who.device).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// How long access tokens of this device are good: up to a quarter less than those of others, so that devices which all had to get
/// one at the same moment do not come back in step ever after. It is always the same for a device, because programs that share its
/// session have to come back together: who shows a refresh token long after it was used ends the session.
fn good_for(ttl: Duration, device: DeviceId) -> Duration {
    let [lowest, ..] = device.0.to_le_bytes();
    ttl - ttl * u32::from(lowest) / 1024
}

fn password(body: &mut Fields) -> Result<String, Problem> {
    password_in(body, "password")
}

/// A password in this field, of a length that is hashed.
pub(super) fn password_in(body: &mut Fields, field: &str) -> Result<String, Problem> {
    let password = body.text(field)?;
    match password.len() {
        0 => Err(invalid(field, "must not be empty")),
        1..=PASSWORD_BYTES_MAX => Ok(password),
        _ => Err(invalid(field, format!("is longer than {PASSWORD_BYTES_MAX} bytes"))),
    }
}

impl Parts {
    /// An id that no device had: 64 random bits, not 0, which stands for none.
    fn new_device(&self) -> DeviceId {
        DeviceId(self.entropy.number().max(1))
    }

    /// Whether the account that exists is the one that this very request made.
    async fn has_hash(&self, user: &UserId, hash: &str) -> Result<bool, Problem> {
        self.router.linearize(user.slot()).await.map_err(|error| problems::of_route(&error))?;
        let account = self.replica.user(user).map_err(|error| problems::of_store(&error))?;
        Ok(account.is_some_and(|account| account.password_hash == hash))
    }

    /// Where a new device begins: at the end of each conversation that exists, as acknowledged by now. If the user has no
    /// other session, nobody else is told what came meanwhile: then it begins after what earlier devices had.
    pub(crate) async fn starts(
        &self,
        user: &UserId,
    ) -> Result<BTreeMap<ConversationId, Seq>, Problem> {
        let store = |error| problems::of_store(&error);
        let is_alone = self.replica.devices(user).map_err(store)?.is_empty();
        let links = self.replica.links(user).map_err(store)?;
        let slots: BTreeSet<u16> = links.iter().map(|(id, _)| id.slot()).collect();
        let slots: Vec<u16> = slots.into_iter().collect();
        for some in slots.chunks(FRESH_AT_ONCE) {
            let fresh = some.iter().map(|slot| self.router.linearize(*slot));
            try_join_all(fresh).await.map_err(|error| problems::of_route(&error))?;
        }
        let mut starts = BTreeMap::new();
        for (id, _) in links {
            let start = match is_alone {
                true => {
                    // Each takes a while: others have their turn in between.
                    tokio::task::yield_now().await;
                    history::had(&*self.replica, id, user).map_err(store)?
                }
                false => {
                    let head = self.replica.head(id).map_err(store)?;
                    head.map_or(Seq(0), |head| head.last_seq)
                }
            };
            starts.insert(id, start);
        }
        Ok(starts)
    }

    /// Whether a device gave no sign of life for longer than a refresh token is good. What is known here may be old, and is
    /// looked at again before anybody is sent away.
    async fn was_away_too_long(&self, who: &Identity) -> Result<bool, Problem> {
        if !self.is_overdue(who)? {
            return Ok(false);
        }
        self.router.linearize(who.user.slot()).await.map_err(|error| problems::of_route(&error))?;
        self.is_overdue(who)
    }

    /// The digest of the refresh token that a device has now; `None` when it has no session.
    async fn refresh_of(&self, who: &Identity) -> Result<Option<chat::Digest>, Problem> {
        self.router.linearize(who.user.slot()).await.map_err(|error| problems::of_route(&error))?;
        let device = self.replica.device(&who.user, who.device);
        let device = device.map_err(|error| problems::of_store(&error))?;
        Ok(device.map(|device| device.refresh))
    }

    fn is_overdue(&self, who: &Identity) -> Result<bool, Problem> {
        let store = |error| problems::of_store(&error);
        let Some(device) = self.replica.device(&who.user, who.device).map_err(store)? else {
            return Ok(false);
        };
        let account = self.replica.user(&who.user).map_err(store)?;
        let seen = account.map(|account| account.seen).unwrap_or_default();
        let shared = (self.shared)();
        // While its access token is good it has no reason to show the other one.
        let may_be_away = shared.access_token_ttl() + shared.refresh_token_ttl();
        let since = last_seen(&seen, who.device, &device);
        let away = self.clock.now().0.saturating_sub(since.0);
        Ok(Duration::from_millis(away) > may_be_away)
    }

    /// An access token for `who`, good for as long as the cluster's settings say, see [`good_for`].
    ///
    /// # Errors
    /// [`TokenError::NoKey`] while the cluster has none.
    pub(crate) fn access(&self, who: &Identity) -> Result<Access, TokenError> {
        let good_for = good_for((self.shared)().access_token_ttl(), who.device);
        self.tokens.issue(self.clock.now(), who, good_for)
    }

    fn session_json(&self, refresh: &RefreshToken) -> Result<serde_json::Value, Problem> {
        let who = &refresh.who;
        let access = self.access(who).map_err(problems::of_token)?;
        Ok(json!({
            "userId": who.user.as_str(),
            "deviceId": who.device.to_string(),
            "accessToken": access.token,
            "refreshToken": self.tokens.reveal(refresh),
            "expiresAt": rfc3339(access.expires_at),
        }))
    }
}
