//! Per-conversation MLS bookkeeping that is stored, as JSON, next to the key material.

use std::collections::BTreeSet;

use chat::{GroupId, UserId};
use proto::frame::SendTarget;
use serde::{Deserialize, Serialize};

use crate::NewDevice;
use crate::device::PACKAGES_RETAINED;

/// The maximum number of Welcomes that the device accepts in one conversation while it has the same
/// key packages. Once the limit is reached, the device joins by an external commit instead.
const USED_WELCOMES_MAX: usize = 64;

/// Whether the conversation is encrypted, and whether this device is in its MLS group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembershipState {
    /// It is not yet known whether the conversation is encrypted. Nothing may be sent in plaintext.
    #[default]
    Unknown,
    /// The conversation is not encrypted, so the cluster can read its messages.
    NotEncrypted,
    /// The conversation is encrypted, but this device is not a member in the current epoch.
    NotJoined,
    /// This device is a member of the group.
    Joined,
}

/// The purpose of a handshake that this device sends: to create a group, to join one by an external
/// commit, or to commit as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HandshakeKind {
    Create,
    ExternalJoin,
    Commit,
}

/// A handshake of this device that the cluster has neither accepted nor refused yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingHandshake {
    pub(crate) kind: HandshakeKind,
    pub(crate) epoch: u64,
    pub(crate) message_id: String,
    /// Whether the cluster's response to this handshake no longer matters.
    ///
    /// This is set when another device's handshake arrives, in two cases:
    ///
    /// - The other handshake is for the same epoch. The cluster accepted it instead of this one.
    /// - The other handshake is for a later epoch, and is not valid under the keys that this one
    ///   creates. The group has then moved on to keys that this device does not have.
    pub(crate) superseded: bool,
}

/// An MLS group that was ended by an invalid handshake or by a reset. The cluster still accepts
/// messages of the group's last epochs, so its keys are archived to decrypt those messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetiredGroup {
    /// The epoch in which the group was created.
    pub(crate) base: u64,
    /// The first epoch that this device can decrypt.
    pub(crate) since: u64,
    /// The last epoch that this device can decrypt.
    pub(crate) until: u64,
}

impl RetiredGroup {
    /// Returns the prefix of the group's archive in the key store.
    pub(crate) fn archive_prefix(&self) -> String {
        format!("retired/{:016x}/", self.since)
    }
}

/// The Welcomes by which this device has joined a conversation's groups.
///
/// The device's key packages are last-resort packages, so their private keys are kept after the
/// first Welcome. If a node delivered that Welcome again, the device would derive keys that it has
/// already used and deleted. To prevent this, the device remembers each Welcome for as long as it
/// has a package that could open it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsedWelcomes {
    /// The highest epoch for which a Welcome may have been used without being recorded.
    pub(crate) unrecorded_until: u64,
    /// One pair for each Welcome that the device has used. The pair holds the number of key
    /// packages that the device had created by then, and the authenticator of the Welcome's epoch.
    used: Vec<(u64, String)>,
}

impl UsedWelcomes {
    /// Records that the device uses a Welcome. Returns false if the Welcome must not be
    /// used, because it has been used before or the limit on Welcomes is reached.
    pub(crate) fn record(&mut self, package_count: u64, authenticator: &[u8]) -> bool {
        let can_be_opened = |count_then: u64| package_count < count_then + PACKAGES_RETAINED as u64;
        self.used.retain(|(count_then, _)| can_be_opened(*count_then));
        let authenticator = hex::encode(authenticator);
        let is_new = self.used.iter().all(|(_, used)| *used != authenticator)
            && self.used.len() < USED_WELCOMES_MAX;
        if is_new {
            self.used.push((package_count, authenticator));
        }
        is_new
    }
}

/// The cluster's reason for refusing the handshake that would have turned encryption on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionRefusal {
    /// The code of the problem, such as `not_allowed`.
    pub code: String,
    /// Its explanation, for a person.
    pub detail: String,
}

/// Everything stored about a conversation's MLS group, apart from key material.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GroupMetadata {
    pub(crate) membership: MembershipState,
    /// The first epoch whose messages this device can read.
    pub(crate) since: u64,
    /// The epoch in which the current MLS group was created.
    pub(crate) base: u64,
    /// Set to the conversation's latest epoch if the MLS group of that epoch is invalid. This
    /// device must then reset the group instead of joining it.
    pub(crate) reset_in: Option<u64>,
    pub(crate) retired: Vec<RetiredGroup>,
    pub(crate) pending_handshake: Option<PendingHandshake>,
    /// The members of a group conversation, as last reported by the cluster. Those of a direct
    /// conversation follow from its id.
    pub(crate) members: BTreeSet<String>,
    /// The number of the latest known membership change.
    pub(crate) last_change: u64,
    /// The seq of the earliest handshake or ciphertext seen. Every later message must be encrypted.
    pub(crate) encrypted_from: Option<u64>,
    /// Whether a node has claimed that the conversation's history was rewritten, at a time when the
    /// conversation was already encrypted.
    pub(crate) was_rewritten: bool,
    /// The users about whom a security warning was recorded while they were in the conversation.
    /// They are stored here so that a node cannot hide a warning by removing the user.
    pub(crate) warned_users: BTreeSet<String>,
    /// Encrypted messages up to this seq have been processed: their plaintext is in the store and
    /// their keys are deleted.
    pub(crate) processed_seq: u64,
    /// The application requested encryption, so nothing more is sent in plaintext.
    pub(crate) encryption_requested: bool,
    /// Why the request for encryption failed. The request stays in effect until the application
    /// cancels or repeats it.
    pub(crate) refusal: Option<EncryptionRefusal>,
    /// The device's generation when this metadata was written. If it is lower than the current
    /// generation, the metadata belongs to an earlier sign-in.
    pub(crate) generation: u64,
    /// The Welcomes that the device has already used. `None` if it has kept no record yet.
    pub(crate) welcomes: Option<UsedWelcomes>,
    pub(crate) recipient: Option<StoredRecipient>,
    /// The devices that were added to the MLS group, but have not been announced as new yet. This
    /// device announces them by listing them in the body that it stores for a handshake message.
    pub(crate) unannounced: Vec<NewDevice>,
}

/// The user or group id by which the conversation is addressed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoredRecipient {
    User(String),
    Group(String),
}

impl GroupMetadata {
    /// Records the user or group by which the conversation is addressed. Ignores a bare
    /// conversation id.
    pub(crate) fn set_recipient(&mut self, to: &SendTarget) {
        match to {
            SendTarget::Receiver(user) => {
                self.recipient = Some(StoredRecipient::User(user.as_str().to_owned()))
            }
            SendTarget::Group(group) => {
                self.recipient = Some(StoredRecipient::Group(group.as_str().to_owned()))
            }
            SendTarget::Conversation(_) => {}
        }
    }

    pub(crate) fn recipient(&self) -> Option<SendTarget> {
        match self.recipient.as_ref()? {
            StoredRecipient::User(user) => UserId::parse(user).ok().map(SendTarget::Receiver),
            StoredRecipient::Group(group) => GroupId::parse(group).ok().map(SendTarget::Group),
        }
    }

    /// Whether the conversation's id is known to be that of a chat group. The device accepts a
    /// member list from a node only for such a conversation.
    pub(crate) fn is_group(&self) -> bool {
        matches!(self.recipient, Some(StoredRecipient::Group(_)))
    }

    /// Applies the membership change with the number `change`. Adds `users` if `are_members` is
    /// true, and removes them otherwise. Does nothing if that change is already known.
    pub(crate) fn apply_membership_change(
        &mut self,
        users: &[String],
        are_members: bool,
        change: u64,
    ) {
        if change <= self.last_change {
            return;
        }
        self.last_change = change;
        if !are_members {
            self.members.retain(|member| !users.contains(member));
        } else if !self.members.is_empty() {
            // Add the users only to a list that is not empty. An empty list means that the members
            // have not been fetched yet, so it must stay empty.
            self.members.extend(users.iter().cloned());
        }
    }
}
