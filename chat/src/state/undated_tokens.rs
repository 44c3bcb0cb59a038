//! The undated tokens that an account remembers. `user/undated_tokens.rs` explains why.

use serde::{Deserialize, Serialize};

use crate::number::Timestamp;

/// How many tokens an account remembers: three for each device.
pub(crate) const TOKENS_MAX: usize = 3 * crate::limits::DEVICES_MAX;

/// Identifies a token that has neither `iat` nor `nbf`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndatedToken {
    /// The first bytes of the SHA-256 of the token's signed part.
    pub digest: u64,
    /// Its claim `exp`.
    pub expires_at: Timestamp,
}

/// The undated tokens that were presented for one account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndatedTokens {
    /// The remembered tokens, each with the time at which it was first presented. When the list is
    /// full, the tokens that expire last are kept.
    pub first_seen: Vec<(UndatedToken, Timestamp)>,
    /// The latest expiry time among the tokens that were dropped from `first_seen` because it was
    /// full; 0 if no token was dropped.
    ///
    /// An unknown token that expires at or before this time may be one of the dropped tokens, so it
    /// counts as older than every sign-out.
    pub dropped_up_to: Timestamp,
}

impl UndatedTokens {
    /// Returns the time that stands in for the token's `iat`, or `None` if the token is new.
    pub fn issued_at(&self, token: UndatedToken) -> Option<Timestamp> {
        let known = self.first_seen.iter().find(|(other, _)| *other == token);
        let may_be_dropped = token.expires_at <= self.dropped_up_to;
        known.map(|(_, at)| *at).or(may_be_dropped.then_some(Timestamp(0)))
    }

    /// Returns the latest time of issue that was assigned to any token; 0 if there is none.
    pub(crate) fn latest(&self) -> Timestamp {
        self.first_seen.iter().map(|(_, at)| *at).max().unwrap_or_default()
    }

    pub(crate) fn insert(&mut self, token: UndatedToken, at: Timestamp) {
        if self.first_seen.len() >= TOKENS_MAX {
            self.first_seen.sort_by_key(|(token, _)| token.expires_at);
            let (dropped, _) = self.first_seen.remove(0);
            self.dropped_up_to = self.dropped_up_to.max(dropped.expires_at);
        }
        self.first_seen.push((token, at));
    }
}
