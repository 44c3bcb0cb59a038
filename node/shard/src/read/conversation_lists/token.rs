//! The token with which a client asks what has changed in its conversation list. The token records
//! all that the client has seen, so no node keeps any state.
//!
//! A list has two kinds of entries, and the token tracks them differently:
//!
//! - A *dormant* entry holds a summary of an idle conversation. It changes only together with the
//!   list's version, so the version in the token shows which dormant entries have changed.
//! - A *live* entry's conversation can change without a new list version. So the token also has a
//!   [`Stamp`] (a short hash) of each live entry as the client has seen it.
//!
//! ```text
//! format u8 | owner 8 | version u64 | has cursor u8 [ at u64 | conversation 16 ] | stamp 6 ...
//! ```

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _};
use chat::{ConversationId, ListVersion, Timestamp, UserId};
use sha2::{Digest as _, Sha256};

const FORMAT: u8 = 1;
/// Maximum number of stamps in a token, so that the token fits in a URL. A live entry that has no
/// stamp in the token is always reported as changed.
const STAMPS_MAX: usize = 128;

/// A hash of everything that a response contains about one entry, except for profiles.
pub(super) type Stamp = [u8; 6];

/// Identifies the list that a token belongs to: the user, the cluster and its history epoch. A
/// restore starts a new history epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenOwner([u8; 8]);

impl TokenOwner {
    /// Returns the value that identifies the list tokens of `user` in this cluster and history
    /// epoch.
    pub fn new(cluster: &str, history_epoch: u64, user: &UserId) -> Self {
        let hash = Sha256::digest(format!("{history_epoch} {user} {cluster}"));
        Self(std::array::from_fn(|index| hash[index]))
    }
}

/// A token that records which state of its conversation list a client has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListToken {
    pub(super) owner: TokenOwner,
    /// The client has seen every change of the list up to this version.
    pub(super) version: ListVersion,
    /// Where the next page of changes continues among the live entries: the time at which the last
    /// live entry was reported, and that entry's id. Only set if more pages follow.
    pub(super) cursor: Option<(Timestamp, ConversationId)>,
    pub(super) stamps: BTreeSet<Stamp>,
}

impl ListToken {
    pub(super) fn add_stamp(&mut self, stamp: Stamp) {
        if self.stamps.len() < STAMPS_MAX {
            self.stamps.insert(stamp);
        }
    }

    /// Encodes the token, in at most 802 bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend(self.owner.0);
        bytes.put_u64(self.version.0);
        bytes.push(u8::from(self.cursor.is_some()));
        if let Some((at, id)) = self.cursor {
            bytes.put_u64(at.0);
            bytes.extend(id.as_bytes());
        }
        bytes.extend(self.stamps.iter().flatten());
        bytes
    }

    /// Decodes a token. Returns `None` if it is malformed.
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        if bytes.try_get_u8().ok()? != FORMAT {
            return None;
        }
        let owner = TokenOwner(bytes.try_get_u64().ok()?.to_be_bytes());
        let version = ListVersion(bytes.try_get_u64().ok()?);
        let mut cursor = None;
        if bytes.try_get_u8().ok()? != 0 {
            let at = Timestamp(bytes.try_get_u64().ok()?);
            let id = bytes.try_get_u128().ok()?.to_be_bytes();
            cursor = Some((at, ConversationId::from_bytes(&id).ok()?));
        }
        let (stamps, rest) = bytes.as_chunks();
        let is_valid = rest.is_empty() && stamps.len() <= STAMPS_MAX;
        is_valid.then(|| Self { owner, version, cursor, stamps: stamps.iter().copied().collect() })
    }
}
