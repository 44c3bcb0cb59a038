//! Closes a connection when the token that opened it expires, unless the client has presented a
//! fresh token. This applies to tokens from an external issuer, such as an OpenID provider.
//!
//! An issuer revokes access by issuing no more tokens, so expiry is the only way in which the
//! cluster learns of a revocation (decision 0048).

use auth::problems::from_token;
use auth::tokens::{Identity, TokenError};
use chat::InstallationId;
use proto::Problem;
use ring::digest::{Digest, SHA256, digest};
use tokio::time::Instant;

use super::Session;
use crate::protocol::Action;

/// A verified token from an external issuer, and the time until which it keeps the connection open.
#[derive(Debug)]
pub(crate) struct TokenExpiry {
    /// A hash of the token, used to recognise it when the client sends it again. The token itself
    /// is not kept, because it can be many kilobytes long.
    digest: Digest,
    /// The id that the client gave for its device. Later tokens on this connection are verified
    /// with the same id.
    installation: Option<InstallationId>,
    at: Instant,
}

impl TokenExpiry {
    pub(crate) fn new(token: &str, installation: Option<InstallationId>, at: Instant) -> Self {
        Self { digest: digest(&SHA256, token.as_bytes()), installation, at }
    }

    fn is_of(&self, token: &str) -> bool {
        self.digest.as_ref() == digest(&SHA256, token.as_bytes()).as_ref()
    }
}

impl Session {
    /// Handles the result of verifying a token: the one that opened the connection, or a later one.
    ///
    /// A refused token closes the connection. A token that expires earlier than the current one
    /// does not shorten the connection's lifetime.
    pub(crate) fn handle_token(&mut self, verified: Result<TokenExpiry, Problem>) {
        self.renewing = false;
        match verified {
            Ok(expiry) => {
                let at = self.expires_at().map_or(expiry.at, |before| before.max(expiry.at));
                self.expiry = Some(Box::new(TokenExpiry { at, ..expiry }));
            }
            Err(problem) => self.reject_token(problem),
        }
    }

    /// Handles a token that the client presents on the open connection. Some clients repeat their
    /// token in every frame.
    pub(super) fn present_token(&mut self, identity: &Identity, token: String) {
        if let Some(expiry) = self.expiry.as_ref().filter(|expiry| !expiry.is_of(&token)) {
            self.renewing = true;
            let (identity, installation) = (identity.clone(), expiry.installation.clone());
            self.actions.push_back(Action::Reauthenticate { identity, installation, token });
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
