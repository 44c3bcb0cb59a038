//! Name claims, which make user and group ids unique regardless of letter case.
//!
//! `Maria` and `maria` hash to different slots, so the shard of one spelling cannot tell whether
//! the other is taken. The shard of the lowercase form therefore decides for all spellings. That
//! shard stores a claim, which records the only spelling under which a user or group may be
//! created.

use serde::{Deserialize, Serialize};

use crate::id::{GroupId, UserId};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome, Refusal};

/// How long a claim lasts, in milliseconds, if its user or group is never created. After that,
/// another spelling can replace it.
///
/// This is far longer than a request needs between claiming the name and creating the user or
/// group.
pub const NAME_CLAIM_LEASE_MS: u64 = 10 * 60 * 1000;

/// A claim on a name, which records the one spelling of it that may be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameClaim {
    /// The id of the user or group, in its own letter case.
    pub name: UserId,
    /// When it was last claimed.
    pub at: Timestamp,
}

/// Who chose a group's id.
///
/// No origin is recorded in these cases:
/// - The id was generated.
/// - The backend created the group, other than by an import.
/// - The command that created the group named no origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupOrigin {
    /// A user chose the id. History must not be imported into such a group, because the history may
    /// belong to a different group that has the same id and has not been imported yet.
    User,
    /// The group was created by an import, which supplied the id.
    Import,
}

impl UserId {
    /// Returns the id in lowercase. This form is the key under which the name's `NameClaim` is
    /// stored. Ids are ASCII, so only ASCII letters need converting.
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

/// Claims `name`, or renews its claim. Refuses with [`Refusal::NameTaken`] if the name is already
/// claimed with another spelling.
///
/// The exception is an abandoned claim, which is replaced. If the proposer finds that no user or
/// group exists under the claimed spelling, it passes that spelling as `uncreated_holder`. The
/// claim counts as abandoned if it is still for that spelling and its lease has ended.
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
