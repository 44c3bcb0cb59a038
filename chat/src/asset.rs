//! State machines for asset metadata and per-user storage quotas. An asset is a file that messages
//! refer to.
//!
//! This module never handles the file's bytes. An asset record contains the owner, the hash, the
//! holders and the grants. A holder is a node or object store that has the bytes on stable storage.
//! A grant gives one conversation access to the asset. Read access depends on the grants, and on
//! who is a member of those conversations at the time of the read.
//!
//! The record lives in the shard of the asset id, but a user's storage usage lives in the user's
//! shard. Quota is therefore reserved in the user's shard before the record is created.

mod grant_epoch;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::hex;
use crate::id::{IdError, UserId};
use crate::limits::{GRANTS_MAX, HOLDERS_MAX};
use crate::number::{GrantEpoch, Timestamp};
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};
use crate::slot::{ConversationId, slot_of};
pub use grant_epoch::raise_grant_epoch;
pub use storage::{AssetCharge, StorageCommand, StorageUsage, apply_storage, apply_usage_report};

/// An asset id: 128 unguessable random bits, written as 32 lowercase hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AssetId(#[serde(with = "serde_bytes")] [u8; 16]);

impl AssetId {
    /// Creates an id from raw bytes. Any 16 bytes are valid.
    pub fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the slot of the asset's record.
    pub fn slot(&self) -> u16 {
        slot_of(&self.0)
    }

    /// Returns the raw bytes.
    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Parses the id from an asset path, `/v1.0/asset/{id}` or `/asset/{id}`. Returns `None` if the
    /// path has neither prefix, and an error if it has the prefix but a malformed id.
    pub fn from_path(path: &str) -> Option<Result<Self, IdError>> {
        let id = path.strip_prefix("/v1.0/asset/").or_else(|| path.strip_prefix("/asset/"))?;
        Some(id.parse())
    }

    /// Creates an id from the output of [`AssetId::as_bytes`].
    ///
    /// # Errors
    /// If `bytes` is not 16 bytes long.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, IdError> {
        bytes.try_into().map(Self).map_err(|_| IdError::NotHex)
    }
}

impl fmt::Display for AssetId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex::write(&self.0, out)
    }
}

impl fmt::Debug for AssetId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        hex::write(&self.0, out)
    }
}

impl FromStr for AssetId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        hex::read(text).map(Self).ok_or(IdError::NotHex)
    }
}

/// Identifies a node, or the object store, that has an asset's bytes on stable storage. Opaque to
/// this crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Holder(pub u64);

impl Holder {
    /// The object store shared by all nodes. No node has this id.
    pub const STORE: Self = Self(0);
}

/// The metadata record of an asset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asset {
    /// The user who uploaded it.
    pub owner: UserId,
    /// Size in bytes.
    pub size: u64,
    /// SHA-256 of the content.
    pub sha256: Digest,
    /// The file name, or empty if it has none.
    pub name: String,
    /// The media type.
    pub media_type: String,
    /// When the record was created.
    pub created_at: Timestamp,
    /// The holders that store the bytes.
    pub holders: BTreeSet<Holder>,
    /// The conversations that have been granted access to the asset. Each maps to the highest grant
    /// epoch of the `Grant` commands for that conversation.
    pub grants: BTreeMap<ConversationId, GrantEpoch>,
    /// The numbers of the open moderation reports that keep the asset from being deleted. Each
    /// number in this set is called a hold.
    pub holds: BTreeSet<u64>,
    /// Whether the owner deleted the asset while an open report was listed in `holds`. Only
    /// moderators can read a withdrawn asset. It is deleted when its last hold is removed.
    pub withdrawn: bool,
}

/// The maximum size of [`Asset::holds`]. Once an asset has this many holds, further reports are not
/// recorded there.
const HOLDS_MAX: usize = 1024;

impl Asset {
    /// Returns whether neither a conversation nor a report needs the asset.
    pub fn is_unused(&self) -> bool {
        self.grants.is_empty() && self.holds.is_empty()
    }
}

/// A command to an asset record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssetCommand {
    /// Creates the record. All `holders` already have the bytes on stable storage.
    Create {
        /// The user who uploaded the asset.
        owner: UserId,
        /// Size in bytes.
        size: u64,
        /// SHA-256 of the content.
        sha256: Digest,
        /// The file name, or empty if it has none.
        name: String,
        /// The media type.
        media_type: String,
        /// The holders that store the bytes.
        holders: BTreeSet<Holder>,
    },
    /// Grants a conversation access, before a message that refers to the asset is sent there. The
    /// proposer has already checked that `by` may read the asset.
    Grant {
        /// The conversation that gains access.
        conversation: ConversationId,
        /// The user who shares the asset.
        by: UserId,
        /// The conversation's grant epoch, as last seen by the proposer.
        grant_epoch: GrantEpoch,
    },
    /// Revokes a conversation's access to the asset after a scan found no message in that
    /// conversation that refers to the asset. Does nothing if the grant has been renewed since the
    /// scan began.
    Revoke {
        /// The conversation that loses access.
        conversation: ConversationId,
        /// The grant is revoked only if its epoch is lower than this value. The conversation's
        /// grant epoch was raised to this value before its messages were scanned for references to
        /// the asset.
        below: GrantEpoch,
    },
    /// Records an additional holder of the bytes.
    AddHolder {
        /// The new holder.
        holder: Holder,
    },
    /// Adds or removes a report's hold on the asset (see [`Asset::holds`]). An asset is not deleted
    /// while it has a hold.
    SetHold {
        /// The report's number.
        report: u64,
        /// `true` adds the report's hold on the asset, and `false` removes it.
        is_held: bool,
    },
    /// Deletes the record if it has no grants or holds, and is old enough.
    Delete {
        /// The record must have been created before this time.
        created_before: Timestamp,
    },
    /// Deletes the record even if it has grants. If an open report prevents the deletion, marks the
    /// asset as withdrawn instead. Messages that refer to the asset are not deleted.
    DeleteByOwner {
        /// The requesting user, who must be the owner.
        by: UserId,
    },
}

/// The result of applying an [`AssetCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssetApplyResult {
    /// The response to the proposer.
    pub outcome: Outcome,
    /// Whether the record changed. If the command deleted the record, the caller must delete its
    /// row.
    pub changed: bool,
}

/// Applies one command to an asset record. Like [`apply`](crate::apply), it never fails. `state` is
/// `None` while there is no record.
pub fn apply_asset(
    state: &mut Option<Asset>,
    at: Timestamp,
    command: &AssetCommand,
) -> AssetApplyResult {
    if let Err(refusal) = command.check_size() {
        return AssetApplyResult { outcome: Outcome::Refused(refusal), changed: false };
    }
    let before = state.clone();
    let outcome = match (state.as_mut(), command) {
        (existing, AssetCommand::Create { owner, size, sha256, name, media_type, holders }) => {
            let new = Asset {
                owner: owner.clone(),
                size: *size,
                sha256: *sha256,
                name: name.clone(),
                media_type: media_type.clone(),
                created_at: at,
                holders: holders.clone(),
                grants: BTreeMap::new(),
                holds: BTreeSet::new(),
                withdrawn: false,
            };
            match existing {
                Some(existing) => duplicate_or_conflict(existing, &new),
                None => create(state, new),
            }
        }
        (None, _) => Outcome::Refused(Refusal::NoSuchAsset),
        (Some(asset), AssetCommand::Grant { .. }) if asset.withdrawn => {
            Outcome::Refused(Refusal::NoSuchAsset)
        }
        (Some(asset), AssetCommand::Grant { conversation, by, grant_epoch }) => {
            grant(asset, at, *conversation, *grant_epoch, by)
        }
        (Some(asset), AssetCommand::Revoke { conversation, below }) => {
            revoke(asset, at, *conversation, *below)
        }
        (Some(asset), AssetCommand::AddHolder { holder }) => add_holder(asset, at, *holder),
        (Some(asset), AssetCommand::DeleteByOwner { by }) if *by != asset.owner => {
            Outcome::Refused(Refusal::NotAllowed)
        }
        (Some(asset), AssetCommand::DeleteByOwner { .. }) => {
            asset.withdrawn = true;
            accepted(at)
        }
        (Some(asset), AssetCommand::SetHold { report, is_held }) => {
            asset.holds.remove(report);
            asset.holds.extend((*is_held && asset.holds.len() < HOLDS_MAX).then_some(report));
            accepted(at)
        }
        (Some(asset), AssetCommand::Delete { created_before }) => {
            let deletable = asset.is_unused() && asset.created_at < *created_before;
            if deletable {
                *state = None;
                accepted(at)
            } else {
                Outcome::Refused(Refusal::NotAllowed)
            }
        }
    };
    state.take_if(|asset| asset.withdrawn && asset.holds.is_empty());
    let changed = before != *state;
    let is_accepted = matches!(outcome, Outcome::Accepted(_));
    assert!(is_accepted || !changed, "only accepted commands change state");
    if let (Some(before), Some(after)) = (&before, &state) {
        let is_retained = |id: &ConversationId| after.grants.contains_key(id);
        let revokes = matches!(command, AssetCommand::Revoke { .. });
        assert!(revokes || before.grants.keys().all(is_retained), "only Revoke removes a grant");
        assert!(
            before.sha256 == after.sha256 && before.owner == after.owner,
            "hash and owner never change"
        );
    }
    AssetApplyResult { outcome, changed }
}

fn create(state: &mut Option<Asset>, new: Asset) -> Outcome {
    if new.holders.is_empty() {
        return Outcome::Refused(Refusal::NotAllowed);
    }
    let at = new.created_at;
    *state = Some(new);
    accepted(at)
}

/// Handles `Create` for an existing record: an identical request is a duplicate, any other is a
/// conflict.
fn duplicate_or_conflict(existing: &Asset, new: &Asset) -> Outcome {
    let same = existing.owner == new.owner
        && existing.size == new.size
        && existing.sha256 == new.sha256
        && existing.media_type == new.media_type;
    if same {
        Outcome::Duplicate(CommitInfo { at: existing.created_at, ..CommitInfo::default() })
    } else {
        Outcome::Conflict(Conflict::MessageIdUsed)
    }
}

fn grant(
    asset: &mut Asset,
    at: Timestamp,
    id: ConversationId,
    grant_epoch: GrantEpoch,
    by: &UserId,
) -> Outcome {
    if asset.grants.is_empty() && *by != asset.owner {
        // The asset has no grants yet, so only the owner can read it. Nobody else may share it.
        return Outcome::Refused(Refusal::AssetNotAccessible);
    }
    if let Some(granted) = asset.grants.get_mut(&id) {
        *granted = grant_epoch.max(*granted);
        return accepted(at);
    }
    if asset.grants.len() >= GRANTS_MAX {
        return Outcome::Refused(Refusal::TooManyGrants { limit: GRANTS_MAX as u64 });
    }
    asset.grants.insert(id, grant_epoch);
    accepted(at)
}

/// Removes the conversation's grant if the grant's epoch is lower than `below`.
///
/// A grant with an epoch of `below` or more has been renewed, and is kept. It may belong to a new
/// message that the scan for references to the asset did not see.
fn revoke(asset: &mut Asset, at: Timestamp, id: ConversationId, below: GrantEpoch) -> Outcome {
    if asset.grants.get(&id).is_some_and(|granted| *granted < below) {
        asset.grants.remove(&id);
    }
    accepted(at)
}

fn add_holder(asset: &mut Asset, at: Timestamp, holder: Holder) -> Outcome {
    if asset.holders.len() >= HOLDERS_MAX && !asset.holders.contains(&holder) {
        return Outcome::Refused(Refusal::NotAllowed);
    }
    asset.holders.insert(holder);
    accepted(at)
}

fn accepted(at: Timestamp) -> Outcome {
    Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
}

#[cfg(test)]
mod tests;
