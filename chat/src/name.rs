//! Name claims, which make user and group ids unique regardless of letter case.
//!
//! `Maria` and `maria` hash to different slots, so neither's shard can decide between them. The
//! shard of the lowercase form does: it stores the one spelling that may be created.

use serde::{Deserialize, Serialize};

use crate::id::{GroupId, UserId};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome, Refusal};

/// Milliseconds until a claim whose user or group was never created can be replaced. Far longer
/// than a request takes from the claim to the creation.
pub const NAME_CLAIM_LEASE_MS: u64 = 10 * 60 * 1000;

/// The spelling that holds a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameClaim {
    /// The id of the user or group, in its own letter case.
    pub name: UserId,
    /// When it was last claimed.
    pub at: Timestamp,
}

/// Who chose a group's id. It is not recorded for a generated id, for a group that the backend
/// created outside an import, or below feature level 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupOrigin {
    /// A user, who may have taken the id of a group that is yet to be imported.
    User,
    /// An import.
    Import,
}

impl UserId {
    /// Returns the lowercase form, which is the key of the name's claim. Ids are ASCII.
    #[must_use]
    pub fn to_lowercase(&self) -> Self {
        Self::parse(&self.as_str().to_ascii_lowercase()).expect("lowercase letters are valid")
    }
}

impl From<&GroupId> for UserId {
    fn from(group: &GroupId) -> Self {
        Self::parse(group.as_str()).expect("user and group ids have the same syntax")
    }
}

impl From<&UserId> for GroupId {
    fn from(user: &UserId) -> Self {
        Self::parse(user.as_str()).expect("user and group ids have the same syntax")
    }
}

/// Claims `name`, or renews its claim. Refuses with [`Refusal::NameTaken`] if another spelling
/// holds it. The exception is `uncreated_holder`, a spelling for which the proposer found no user
/// or group: its claim is replaced once its lease has ended.
pub fn claim_name(
    claim: &mut Option<NameClaim>,
    at: Timestamp,
    name: &UserId,
    uncreated_holder: Option<&UserId>,
) -> Outcome {
    let is_abandoned = |existing: &NameClaim| {
        uncreated_holder == Some(&existing.name)
            && at.0.saturating_sub(existing.at.0) >= NAME_CLAIM_LEASE_MS
    };
    if claim.as_ref().is_some_and(|existing| existing.name != *name && !is_abandoned(existing)) {
        return Outcome::Refused(Refusal::NameTaken);
    }
    *claim = Some(NameClaim { name: name.clone(), at });
    Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
}
