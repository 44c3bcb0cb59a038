//! Authenticates bearer tokens. A token is issued either by this cluster or by a trusted external
//! *issuer*, such as an OpenID provider.
//!
//! A cluster token refers to a session that the user opened by signing in. For an external token,
//! the account and the device are created through the Raft log on first use. A device that was
//! signed out cannot sign in again with a token issued before the sign-out.
//!
//! An issuer's tokens can only sign in to accounts that were created by that issuer's tokens. The
//! exception is the application's own issuer, whose tokens can also sign in to accounts that an API
//! key provisioned (decision 0048).

use std::sync::Arc;
use std::time::Duration;

use chat::{
    AccountOrigin, AccountState, InstallationId, Outcome, Refusal, Timestamp, UndatedToken,
    UserCommand, UserId,
};
use parking_lot::Mutex;
use proto::row::Account;
use proto::{Problem, ProblemCode};
use runtime::clock::Clock;
use shard::names::NameRegistry;
use shard::read::conversation_lists::ConversationLists;
use shard::read::profiles::{Profile, ProfileCache, Profiles};
use shard::read::query::Shards;
use shard::routing::proposals::{ProposalResult, propose_to_user, require_accepted};
use tokio::time::Instant;

use super::issuers::{ExternalToken, IssuerError, Issuers};
use super::problems::from_token;
use super::tokens::{Identity, TokenService};

/// The minimum time between two log lines about refused tokens. The limit is needed because anyone
/// can send such tokens.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// A token with a valid signature whose session has not been checked yet.
pub enum VerifiedToken {
    /// An access token issued by this cluster.
    Session(Identity),
    /// A token from a trusted external issuer.
    External(ExternalToken),
}

impl VerifiedToken {
    /// Returns the user and device that the token identifies.
    pub fn identity(&self) -> &Identity {
        match self {
            Self::Session(identity) => identity,
            Self::External(external) => &external.identity,
        }
    }

    /// Returns whether the token can be accepted on the basis of `profile` alone.
    ///
    /// That is the case if the profile shows a valid session for the token, and the token does not
    /// carry a display name that would change the account.
    fn is_settled_by(&self, profile: &Profile, issuers: &Issuers) -> bool {
        let Identity { user, device } = self.identity();
        let is_active = profile.check_session(user, *device).is_ok();
        let Self::External(ExternalToken { issued_at, name, issuer, .. }) = self else {
            return is_active;
        };
        let display_name = &profile.display_name;
        let applied = profile.issuer_name.as_ref();
        is_active
            && profile.origin.as_ref().is_none_or(|origin| issuers.opens(issuer, origin))
            && profile.device(*device).is_some_and(|device| !device.is_revoked(*issued_at))
            && name.as_ref().is_none_or(|claim| !claim.is_news(display_name, applied))
    }

    /// How long, counted from `now`, the token allows a connection to stay open.
    ///
    /// Returns `None` for this cluster's own tokens. Their connections stay open until the session
    /// ends, which the cluster controls.
    pub fn lifetime(&self, now: Timestamp) -> Option<Duration> {
        match self {
            Self::Session(_) => None,
            Self::External(external) => Some(external.lifetime(now)),
        }
    }
}

/// Verifies bearer tokens and checks their sessions, for REST requests and client connections.
pub struct Authenticator {
    /// Signs and verifies the cluster's own tokens.
    pub tokens: TokenService,
    /// Verifies the tokens of external issuers.
    pub issuers: Issuers,
    shards: Shards,
    /// Reads users' profiles and sessions, with a cache.
    pub profiles: Profiles,
    /// Needed to create a new device, which happens when a token of an external issuer first names
    /// the device. Supplies the positions (cursors) at which that device starts in the user's
    /// conversations.
    pub lists: Arc<ConversationLists>,
    /// Reserves user ids.
    pub names: NameRegistry,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
    /// When a refused token was last logged, and why it was refused.
    last_logged_refusal: Mutex<Option<(Instant, String)>>,
}

impl Authenticator {
    /// Creates an authenticator for the cluster's own tokens and those of `issuers`.
    pub fn new(
        tokens: TokenService,
        issuers: Issuers,
        shards: Shards,
        profile_cache: ProfileCache,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let names = NameRegistry { shards: shards.clone() };
        let lists = ConversationLists::new(shards.clone(), clock.clone());
        let profiles = Profiles::new(shards.clone(), profile_cache);
        let lists = Arc::new(lists);
        let last_logged_refusal = Mutex::default();
        Self { tokens, issuers, shards, profiles, lists, names, clock, last_logged_refusal }
    }

    /// Verifies `token`. If the token names a trusted issuer, it is verified against that issuer's
    /// keys, and otherwise against the cluster's keys.
    ///
    /// `installation` is the client's name for its device. It is used only with an issuer's token.
    ///
    /// # Errors
    /// If the token is invalid or expired, or the key to verify it is not available yet.
    pub async fn verify_token(
        &self,
        token: &str,
        installation: Option<&InstallationId>,
    ) -> Result<VerifiedToken, Problem> {
        if super::api_keys::is_api_key(token) {
            let detail = "an API key cannot open a connection; use a token from POST \
                          /v1/admin/users/{id}/sessions";
            return Err(Problem::new(ProblemCode::Unauthenticated, detail));
        }
        let now = self.clock.now();
        let verified = match self.issuers.verify_or_fetch(now, token, installation).await {
            Some(Ok(mut external)) => {
                if let Some(undated) = external.undated {
                    external.issued_at = Box::pin(self.first_presented(&external, undated)).await?;
                }
                VerifiedToken::External(external)
            }
            Some(Err(error)) => {
                // An expired token is routine, and a failure to load keys is logged where it happens.
                if !matches!(error, IssuerError::Expired | IssuerError::NoKeys) {
                    self.log_refusal(&error.to_string());
                }
                return Err(error.into());
            }
            None => VerifiedToken::Session(self.tokens.verify(now, token).map_err(from_token)?),
        };
        // Only an API key may act as a user's backend device. Refuse any token that names that
        // device.
        if verified.identity().is_backend() {
            Err(Problem::from_code(ProblemCode::Unauthenticated))
        } else {
            Ok(verified)
        }
    }

    /// Logs why an issuer's token was refused, unless a refusal was just logged.
    fn log_refusal(&self, reason: &str) {
        let mut last = self.last_logged_refusal.lock();
        // Wait much longer before logging the same reason again, so that one misconfigured client
        // that keeps retrying does not fill the log.
        let interval = |last: &str| REFUSAL_LOG_INTERVAL * if last == reason { 60 } else { 1 };
        if last.as_ref().is_none_or(|(at, last)| at.elapsed() >= interval(last)) {
            *last = Some((Instant::now(), reason.to_owned()));
            tracing::warn!(%reason, "refused the token of an external issuer");
        }
    }

    /// For a token that has no issue time, returns when it was first presented to any node. If this
    /// is its first use, that time is now.
    async fn first_presented(
        &self,
        external: &ExternalToken,
        token: UndatedToken,
    ) -> Result<Timestamp, Problem> {
        let user = &external.identity.user;
        if let Some(at) = self.profiles.find_cached(user, |it| it.undated_tokens.issued_at(token)) {
            return Ok(at);
        }
        let account = self.ensure_account(external).await?;
        if let Some(at) = account.and_then(|account| account.undated_tokens.issued_at(token)) {
            return Ok(at);
        }
        match self.propose(user, &UserCommand::RecordUndatedToken(token)).await?.outcome {
            Outcome::Accepted(info) | Outcome::Duplicate(info) => Ok(info.at),
            outcome => admission_result(&outcome).map(|()| Timestamp(0)),
        }
    }

    /// Like [`Self::ensure_session`], but for a single request. The request may be accepted on the
    /// basis of the user's cached profile.
    ///
    /// # Errors
    /// As for [`Self::ensure_session`].
    pub async fn ensure_request_session(&self, verified: &VerifiedToken) -> Result<(), Problem> {
        let user = &verified.identity().user;
        if self.profiles.is_admitted(user, |profile| verified.is_settled_by(profile, &self.issuers))
        {
            Ok(())
        } else {
            self.ensure_session(verified).await
        }
    }

    /// Checks that the token's session exists. For an external token, opens the session if
    /// necessary.
    ///
    /// # Errors
    /// If the session has ended or cannot be opened, or if its state cannot be determined now.
    pub async fn ensure_session(&self, verified: &VerifiedToken) -> Result<(), Problem> {
        let checked = self.check_session_active(verified.identity()).await;
        let is_ended = |problem: &Problem| problem.code == ProblemCode::SessionEnded;
        match verified {
            VerifiedToken::External(external) if checked.as_ref().is_err_and(is_ended) => {
                Box::pin(self.open_external_session(external)).await?;
            }
            _ => {
                checked?;
                self.check_not_revoked(verified).await?;
            }
        }
        self.apply_name_claim(verified).await;
        Ok(())
    }

    /// If an accepted external token has a display name that would change the account, stores that
    /// name. A failure does not fail the request; the user's next request tries again.
    pub async fn apply_name_claim(&self, verified: &VerifiedToken) {
        let VerifiedToken::External(ExternalToken { identity, name: Some(claim), .. }) = verified
        else {
            return;
        };
        let user = &identity.user;
        // If the account is not found, propose the name anyway: an account that was just created
        // may not have reached this replica.
        if let Ok(Some(account)) = self.shards.user(user).await
            && !claim.is_news(&account.display_name, account.issuer_name.as_ref())
        {
            return;
        }
        let command = UserCommand::SetIssuerName(claim.clone());
        if let Err(problem) = self.propose(user, &command).await {
            tracing::debug!(%user, detail = %problem.detail, "cannot apply a token's name claim");
        }
    }

    /// Rejects an external token that was issued before its device was last signed out, even if the
    /// device has signed in again since.
    ///
    /// Also rejects a token whose issuer may not sign in to the account. This is checked even if
    /// the device has a session, because that session may have been opened with another issuer's
    /// token. A client's installation name maps to the same device for every issuer.
    ///
    /// # Errors
    /// `session_ended` or `unauthenticated` for such a token, or an error that prevented the check.
    pub async fn check_not_revoked(&self, verified: &VerifiedToken) -> Result<(), Problem> {
        let VerifiedToken::External(ExternalToken { identity, issued_at, issuer, .. }) = verified
        else {
            return Ok(());
        };
        let account = self.shards.user(&identity.user).await?.ok_or_else(revoked_token)?;
        self.check_origin(issuer, &account.origin)?;
        match self.shards.device(&identity.user, identity.device).await? {
            Some(device) if device.is_revoked(*issued_at) => Err(revoked_token()),
            _ => Ok(()),
        }
    }

    /// Checks that the account is active and the device still has a session.
    ///
    /// A connection must use this check rather than `check_request_session`, which relies on cached
    /// profiles. The connection may have missed the event that ended its session.
    ///
    /// # Errors
    /// As for [`Profiles::check_session`].
    pub async fn check_session_active(&self, identity: &Identity) -> Result<(), Problem> {
        self.profiles.check_session(&identity.user, identity.device).await
    }

    /// Like [`Self::check_session_active`], but for a single request. The request may be accepted
    /// on the basis of the user's cached profile.
    ///
    /// # Errors
    /// As for [`Profiles::check_session`].
    pub async fn check_request_session(&self, identity: &Identity) -> Result<(), Problem> {
        let Identity { user, device } = identity;
        if self.profiles.is_admitted(user, |profile| profile.check_session(user, *device).is_ok()) {
            Ok(())
        } else {
            self.check_session_active(identity).await
        }
    }

    /// Proposes a command to a user's shard, and drops the user's cached profile. If the command
    /// ends a session, this node then refuses that session immediately.
    pub async fn propose(
        &self,
        user: &UserId,
        command: &UserCommand,
    ) -> Result<ProposalResult, Problem> {
        let result = propose_to_user(self.shards.router(), user, command).await;
        self.profiles.invalidate(user);
        result
    }

    /// Creates the account for an external token's user, unless the account exists. Returns the
    /// account if it existed before this call, and `None` otherwise.
    ///
    /// # Errors
    /// If the account is deleted, or the token's issuer may not sign in to it.
    async fn ensure_account(&self, external: &ExternalToken) -> Result<Option<Account>, Problem> {
        let ExternalToken { identity: Identity { user, .. }, issuer, .. } = external;
        let Some(account) = self.shards.user(user).await? else {
            self.names.reserve(user).await?;
            let origin = AccountOrigin::Issuer(issuer.clone());
            // No password matches an empty hash.
            let create = UserCommand::Create { password_hash: String::new(), origin };
            return match self.propose(user, &create).await?.outcome {
                // Either a concurrent request created the account, or a group has this name. The
                // outcome of the next command shows which is the case.
                Outcome::Refused(Refusal::NameTaken) => Ok(None),
                outcome => require_accepted(&outcome).map(|()| None),
            };
        };
        // Check that the issuer may sign in to this account. The shard checks that too, but
        // refusing here keeps such requests out of the Raft log.
        self.check_origin(issuer, &account.origin)?;
        match account.state {
            AccountState::Deleted => Err(Problem::from_code(ProblemCode::SessionEnded)),
            AccountState::Active | AccountState::Suspended => Ok(Some(account)),
        }
    }

    fn check_origin(&self, issuer: &str, origin: &AccountOrigin) -> Result<(), Problem> {
        if self.issuers.opens(issuer, origin) {
            return Ok(());
        }
        let problem = other_origin(Some(origin));
        self.log_refusal(&problem.detail);
        Err(problem)
    }

    /// Opens the session for an external token, creating the account if needed.
    ///
    /// The caller, [`Self::ensure_session`], has already waited until this node's reads of the
    /// user's shard are up to date.
    async fn open_external_session(&self, external: &ExternalToken) -> Result<(), Problem> {
        let ExternalToken { identity, device_name, issued_at, issuer, .. } = external;
        let account = self.ensure_account(external).await?;
        let known_as = account.as_ref().map(|it| self.issuers.name_for(issuer, &it.origin));
        let starts = self.lists.device_starts(&identity.user).await?;
        let admit = UserCommand::AdmitDevice {
            issuer: known_as.unwrap_or(issuer).to_owned(),
            is_application: self.issuers.application() == Some(issuer),
            device: identity.device,
            name: device_name.clone(),
            issued_at: *issued_at,
            start_seqs: starts.start_seqs,
            list_start: starts.list_start,
        };
        admission_result(&self.propose(&identity.user, &admit).await?.outcome)
    }
}

/// Converts the outcome of a command that was proposed for an external token into a result, with a
/// problem that explains any refusal.
fn admission_result(outcome: &Outcome) -> Result<(), Problem> {
    match outcome {
        Outcome::Refused(Refusal::NoSuchDevice) => Err(revoked_token()),
        Outcome::Refused(Refusal::UserDeleted) => {
            Err(Problem::from_code(ProblemCode::SessionEnded))
        }
        Outcome::Refused(Refusal::NotAllowed) => Err(other_origin(None)),
        Outcome::Refused(Refusal::NoSuchUser) => {
            let detail = "the token's subject is already in use as a group id";
            Err(Problem::new(ProblemCode::Unauthenticated, detail))
        }
        outcome => require_accepted(outcome),
    }
}

fn revoked_token() -> Problem {
    let detail = "the token was issued before a device of this user was signed out; get a new one";
    Problem::new(ProblemCode::SessionEnded, detail)
}

/// Builds the problem for a token whose issuer may not sign in to the account. `origin` is the
/// account's origin, if known.
fn other_origin(origin: Option<&AccountOrigin>) -> Problem {
    let advice = match origin {
        Some(AccountOrigin::Issuer(_)) => {
            "; if the provider's URL has changed, list the old one in `previous_issuers`"
        }
        Some(AccountOrigin::Backend) => {
            "; an API key created it, so the issuer needs `application = true`"
        }
        Some(AccountOrigin::Password) => "; a person registered it with a password",
        None => "",
    };
    let detail =
        format!("the account with this name was not created by the token's issuer{advice}");
    Problem::new(ProblemCode::Unauthenticated, detail)
}
