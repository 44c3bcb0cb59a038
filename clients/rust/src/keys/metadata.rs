//! Per-conversation MLS bookkeeping that is stored, as JSON, next to the key material.

use std::collections::BTreeSet;

use chat::{GroupId, UserId};
use proto::frame::SendTarget;
use serde::{Deserialize, Serialize};

use crate::NewDevice;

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
pub(super) enum HandshakeKind {
    Create,
    ExternalJoin,
    Commit,
}

/// A handshake of this device that the cluster has neither accepted nor refused yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingHandshake {
    pub(super) kind: HandshakeKind,
    pub(super) epoch: u64,
    pub(super) message_id: String,
    /// Another device's handshake was accepted for the same epoch, so this one will be refused.
    pub(super) superseded: bool,
}

/// A group that an invalid handshake or a reset ended. The cluster still accepts messages of its
/// last epochs, so its keys are archived to decrypt them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetiredGroup {
    /// The epoch in which the group was created.
    pub(super) base: u64,
    /// The first epoch that this device can decrypt.
    pub(super) since: u64,
    /// The last epoch that this device can decrypt.
    pub(super) until: u64,
}

impl RetiredGroup {
    /// Returns the prefix of the group's archive in the key store.
    pub(super) fn archive_prefix(&self) -> String {
        format!("retired/{:016x}/", self.since)
    }
}

/// Everything stored about a conversation's MLS group, apart from key material.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct GroupMetadata {
    pub(super) membership: MembershipState,
    /// The first epoch whose messages this device can read.
    pub(super) since: u64,
    /// The epoch in which the current group was created.
    pub(super) base: u64,
    /// The latest epoch, if its group is invalid: this device must reset the group, not join it.
    pub(super) reset_in: Option<u64>,
    pub(super) retired: Vec<RetiredGroup>,
    pub(super) pending_handshake: Option<PendingHandshake>,
    /// The members of a group conversation, as last reported by the cluster. Those of a direct
    /// conversation follow from its id.
    pub(super) members: BTreeSet<String>,
    /// The number of the latest known membership change.
    pub(super) last_change: u64,
    /// The seq of the earliest handshake or ciphertext seen. Every later message must be encrypted.
    pub(super) encrypted_from: Option<u64>,
    /// Encrypted messages up to this seq have been processed: their plaintext is in the store and
    /// their keys are deleted.
    pub(super) processed_seq: u64,
    /// The application requested encryption, so nothing more is sent in plaintext.
    pub(super) encryption_requested: bool,
    pub(super) recipient: Option<StoredRecipient>,
    /// Devices that were added to the group and are not listed in a stored handshake yet.
    pub(super) unannounced: Vec<NewDevice>,
}

/// The user or group id by which the conversation is addressed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StoredRecipient {
    User(String),
    Group(String),
}

impl GroupMetadata {
    /// Records the user or group by which the conversation is addressed. Ignores a bare
    /// conversation id.
    pub(super) fn set_recipient(&mut self, to: &SendTarget) {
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

    pub(super) fn recipient(&self) -> Option<SendTarget> {
        match self.recipient.as_ref()? {
            StoredRecipient::User(user) => UserId::parse(user).ok().map(SendTarget::Receiver),
            StoredRecipient::Group(group) => GroupId::parse(group).ok().map(SendTarget::Group),
        }
    }

    /// Whether the conversation's id is known to be that of a chat group. Only then does a member
    /// list from a node count.
    pub(super) fn is_group(&self) -> bool {
        matches!(self.recipient, Some(StoredRecipient::Group(_)))
    }

    /// Adds (`are_members`) or removes `users`, unless change number `change` is already known.
    pub(super) fn apply_membership_change(
        &mut self,
        users: &[String],
        are_members: bool,
        change: u64,
    ) {
        if change <= self.last_change {
            return;
        }
        self.last_change = change;
        match are_members {
            // The roster has not been fetched yet, so there is no list to update.
            _ if self.members.is_empty() => {}
            true => self.members.extend(users.iter().cloned()),
            false => self.members.retain(|member| !users.contains(member)),
        }
    }
}
