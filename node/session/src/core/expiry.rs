//! Closes a connection when the issuer's token that opened it expires, unless the client has
//! presented a fresh one. An issuer revokes access by issuing no more tokens, so expiry is the only
//! way in which the cluster learns of it (decision 0048).

use auth::problems::from_token;
use auth::tokens::{Identity, TokenError};
use proto::Problem;
use tokio::time::Instant;

use super::Session;
use crate::protocol::Action;

/// A verified token of an issuer, and when it stops keeping a connection open.
pub(crate) struct TokenExpiry {
    pub(crate) token: String,
    pub(crate) at: Instant,
}

impl std::fmt::Debug for TokenExpiry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenExpiry").field("at", &self.at).finish_non_exhaustive()
    }
}

impl Session {
    /// A token was verified: the one that opened the connection, or a later one. A refused token
    /// closes the connection; an older one does not shorten its life.
    pub(crate) fn handle_token(&mut self, verified: Result<TokenExpiry, Problem>) {
        self.renewing = false;
        match verified {
            Ok(TokenExpiry { token, at }) => {
                let at = self.expires_at().map_or(at, |before| before.max(at));
                self.expiry = Some(Box::new(TokenExpiry { token, at }));
            }
            Err(problem) => self.reject_token(problem),
        }
    }

    /// The client presents a token on the open connection. Some repeat theirs in every frame.
    pub(super) fn present_token(&mut self, identity: &Identity, token: String) {
        if self.expiry.as_ref().is_some_and(|expiry| expiry.token != token) {
            self.renewing = true;
            self.actions.push_back(Action::Reauthenticate { identity: identity.clone(), token });
        }
    }

    pub(super) fn expires_at(&self) -> Option<Instant> {
        self.expiry.as_ref().map(|expiry| expiry.at)
    }

    pub(super) fn close_if_expired(&mut self, now: Instant) {
        if self.expires_at().is_some_and(|at| at <= now) {
            self.reject_token(from_token(TokenError::Expired));
        }
    }
}
