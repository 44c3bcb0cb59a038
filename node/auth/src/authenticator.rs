//! Authentication of bearer tokens, issued either by this cluster or by a trusted external issuer.
//!
//! A cluster token refers to a session that the user opened by signing in. For an external token,
//! the account and the device are created through the log on first use. A device that was signed
//! out cannot return with a token issued before the sign-out. An issuer can only sign in to
//! accounts that its own tokens created, and the application's issuer also to those that an API key
//! provisioned (decision 0048).

use std::sync::Arc;
use std::time::Duration;

use chat::{AccountOrigin, AccountState, Outcome, Refusal, Timestamp, UserCommand, UserId};
use proto::{Problem, ProblemCode};
use runtime::clock::Clock;
use shard::names::NameRegistry;
use shard::read::conversation_lists::ConversationLists;
use shard::read::profiles::{Profile, ProfileCache, Profiles};
use shard::read::query::Shards;
use shard::routing::proposals::{ProposalResult, propose_to_user, require_accepted};

use super::issuers::{ExternalToken, Issuers};
use super::problems::from_token;
use super::tokens::{Identity, TokenService};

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

    /// Returns whether `profile` admits the token, and the token changes nothing in it.
    fn is_settled_by(&self, profile: &Profile) -> bool {
        let Identity { user, device } = self.identity();
        let is_active = profile.check_session(user, *device).is_ok();
        let Self::External(ExternalToken { issued_at, name, .. }) = self else { return is_active };
        let display_name = &profile.display_name;
        let applied = profile.issuer_name.as_ref();
        is_active
            && profile.device(*device).is_some_and(|device| !device.is_revoked(*issued_at))
            && name.as_ref().is_none_or(|claim| !claim.is_news(display_name, applied))
    }

    /// How long the token keeps a connection open from `now`. `None` for this cluster's own tokens:
    /// such a connection ends with its session, which the cluster controls.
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
    /// Supplies the initial cursors of a device that an external token introduces.
    pub lists: Arc<ConversationLists>,
    /// Reserves user ids.
    pub names: NameRegistry,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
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
        Self { tokens, issuers, shards, profiles, lists: Arc::new(lists), names, clock }
    }

    /// Verifies `token` against the trusted issuer that it names, or otherwise against the
    /// cluster's keys.
    ///
    /// # Errors
    /// If the token is invalid or expired, or the key to verify it is not available yet.
    pub async fn verify_token(&self, token: &str) -> Result<VerifiedToken, Problem> {
        if super::api_keys::is_api_key(token) {
            let detail = "an API key cannot open a connection; use a token from POST \
                          /v1/admin/users/{id}/sessions";
            return Err(Problem::new(ProblemCode::Unauthenticated, detail));
        }
        let now = self.clock.now();
        let verified = match self.issuers.verify_or_fetch(now, token).await {
            Some(external) => external.map(VerifiedToken::External).map_err(from_token),
            None => self.tokens.verify(now, token).map(VerifiedToken::Session).map_err(from_token),
        }?;
        // Only an API key may act as the backend device, whatever device a token names.
        match verified.identity().is_backend() {
            true => Err(Problem::from_code(ProblemCode::Unauthenticated)),
            false => Ok(verified),
        }
    }

    /// Like [`Self::ensure_session`], for a single request. A cached profile may admit it.
    ///
    /// # Errors
    /// As for [`Self::ensure_session`].
    pub async fn ensure_request_session(&self, verified: &VerifiedToken) -> Result<(), Problem> {
        let user = &verified.identity().user;
        match self.profiles.is_admitted(user, |profile| verified.is_settled_by(profile)) {
            true => Ok(()),
            false => self.ensure_session(verified).await,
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

    /// Applies the `name` claim of an accepted external token, if it changes the account. A failure
    /// does not fail the request; the next one tries again.
    pub async fn apply_name_claim(&self, verified: &VerifiedToken) {
        let VerifiedToken::External(ExternalToken { identity, name: Some(claim), .. }) = verified
        else {
            return;
        };
        let user = &identity.user;
        // An account that was just created may not have reached the replica.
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
    /// # Errors
    /// [`ProblemCode::SessionEnded`] for such a token, or if the device cannot be read.
    pub async fn check_not_revoked(&self, verified: &VerifiedToken) -> Result<(), Problem> {
        let VerifiedToken::External(ExternalToken { identity, issued_at, .. }) = verified else {
            return Ok(());
        };
        match self.shards.device(&identity.user, identity.device).await? {
            Some(device) if device.is_revoked(*issued_at) => {
                Err(Problem::from_code(ProblemCode::SessionEnded))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the account is active and the device still has a session. A connection must use
    /// this, because it may have missed the event that ended its session.
    ///
    /// # Errors
    /// As for [`Profiles::check_session`].
    pub async fn check_session_active(&self, identity: &Identity) -> Result<(), Problem> {
        self.profiles.check_session(&identity.user, identity.device).await
    }

    /// Like [`Self::check_session_active`], for a single request. A cached profile may admit it.
    ///
    /// # Errors
    /// As for [`Profiles::check_session`].
    pub async fn check_request_session(&self, identity: &Identity) -> Result<(), Problem> {
        let Identity { user, device } = identity;
        match self
            .profiles
            .is_admitted(user, |profile| profile.check_session(user, *device).is_ok())
        {
            true => Ok(()),
            false => self.check_session_active(identity).await,
        }
    }

    /// Proposes a command to a user's shard, and drops the user's cached profile, so that a session
    /// that it ends is refused by this node at once.
    pub async fn propose(
        &self,
        user: &UserId,
        command: &UserCommand,
    ) -> Result<ProposalResult, Problem> {
        let result = propose_to_user(self.shards.router(), user, command).await;
        self.profiles.invalidate(user);
        result
    }

    /// Opens the session for an external token, creating the account if needed.
    /// [`Self::ensure_session`] has already caught up with the user's shard.
    async fn open_external_session(&self, external: &ExternalToken) -> Result<(), Problem> {
        let ExternalToken { identity, device_name, issued_at, issuer, .. } = external;
        let is_application = self.issuers.application() == Some(issuer.as_str());
        let other_origin = || {
            let detail = "the account with this name was not created by the token's issuer";
            Problem::new(ProblemCode::Unauthenticated, detail)
        };
        let account = self.shards.user(&identity.user).await?;
        // The shard checks this too; refusing here keeps such requests out of the log.
        if account
            .as_ref()
            .is_some_and(|account| !account.origin.admits_issuer(issuer, is_application))
        {
            return Err(other_origin());
        }
        if account.as_ref().is_some_and(|account| account.state == AccountState::Deleted) {
            return Err(Problem::from_code(ProblemCode::SessionEnded));
        }
        if account.is_none() {
            self.names.reserve(&identity.user).await?;
            let origin = AccountOrigin::Issuer(issuer.clone());
            // No password matches an empty hash.
            let create = UserCommand::Create { password_hash: String::new(), origin };
            match self.propose(&identity.user, &create).await?.outcome {
                // A concurrent request created the account, or a group has this name. The next
                // command tells which.
                Outcome::Refused(Refusal::NameTaken) => {}
                outcome => require_accepted(&outcome)?,
            }
        }
        let starts = self.lists.device_starts(&identity.user).await?;
        let admit = UserCommand::AdmitDevice {
            issuer: issuer.clone(),
            is_application,
            device: identity.device,
            name: device_name.clone(),
            issued_at: *issued_at,
            start_seqs: starts.start_seqs,
            list_start: starts.list_start,
        };
        match self.propose(&identity.user, &admit).await?.outcome {
            Outcome::Refused(Refusal::NoSuchDevice | Refusal::UserDeleted) => {
                Err(Problem::from_code(ProblemCode::SessionEnded))
            }
            Outcome::Refused(Refusal::NotAllowed) => Err(other_origin()),
            Outcome::Refused(Refusal::NoSuchUser) => {
                let detail = "the token's subject is already in use as a group id";
                Err(Problem::new(ProblemCode::Unauthenticated, detail))
            }
            outcome => require_accepted(&outcome),
        }
    }
}
