//! Payloads of end-to-end encrypted conversations. They are MLS (RFC 9420) messages that the
//! cluster size-checks and orders but never parses. Keys change in *epochs*, and each epoch is
//! started by a handshake, which is a message of the conversation.
//!
//! `docs/design/encryption.md` explains encryption and verification with an example.

use serde::{Deserialize, Serialize};

use crate::number::{ChangeNumber, Epoch};
use crate::slot::ConversationId;

/// An end-to-end encrypted message or a handshake, with its epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedPayload {
    /// The epoch in which it was created.
    pub epoch: Epoch,
    /// The MLS data.
    pub content: MlsContent,
    /// Set by the sender for an edit or a reaction, so that it triggers no push notification and
    /// does not count as unread. It is only a hint, and not part of the
    /// [digest](crate::Body::digest).
    pub silent: bool,
}

/// The MLS data of an [`EncryptedPayload`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MlsContent {
    /// An application message: an MLS `PrivateMessage`.
    Message(#[serde(with = "serde_bytes")] Vec<u8>),
    /// A key change from this epoch to the next.
    Handshake(Handshake),
}

/// A key change, which starts a new epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handshake {
    /// An MLS `PublicMessage` with a commit. Empty if the handshake creates an MLS group, which
    /// happens in a conversation's first handshake and in a reset.
    #[serde(with = "serde_bytes")]
    pub commit: Vec<u8>,
    /// An MLS `Welcome` for the devices that the handshake adds.
    #[serde(with = "serde_bytes")]
    pub welcome: Vec<u8>,
    /// The MLS `GroupInfo` of the new epoch, including the ratchet tree. A device that missed the
    /// `Welcome` uses this to join the MLS group.
    #[serde(with = "serde_bytes")]
    pub group_info: Vec<u8>,
    /// The number of the last entry in the conversation's change log that the handshake's author
    /// had seen.
    ///
    /// If a later change removed a member, the author did not know of the removal, and may have
    /// given the new keys to the removed member.
    pub change: ChangeNumber,
}

/// Returns the id of the MLS group that was created in epoch `base` of a conversation.
///
/// The id is the conversation's id, followed by `base` as 8 big-endian bytes. If `base` is 0, those
/// bytes are omitted. Epoch `n` of that MLS group is epoch `base + n` of the conversation (decision
/// 55).
pub fn mls_group_id(conversation: ConversationId, base: Epoch) -> Vec<u8> {
    let mut id = conversation.as_bytes().to_vec();
    if base > Epoch(0) {
        id.extend(base.0.to_be_bytes());
    }
    id
}

/// The inverse of [`mls_group_id`]; `None` if `group_id` does not belong to `conversation`.
pub fn mls_base_epoch(conversation: ConversationId, group_id: &[u8]) -> Option<Epoch> {
    match group_id.strip_prefix(conversation.as_bytes())? {
        [] => Some(Epoch(0)),
        suffix => {
            Some(Epoch(u64::from_be_bytes(suffix.try_into().ok()?))).filter(|base| base.0 > 0)
        }
    }
}

impl EncryptedPayload {
    /// Returns the handshake, if the payload is one.
    pub fn handshake(&self) -> Option<&Handshake> {
        match &self.content {
            MlsContent::Handshake(handshake) => Some(handshake),
            MlsContent::Message(_) => None,
        }
    }

    /// Returns the size of the MLS data in bytes.
    pub fn byte_len(&self) -> usize {
        match &self.content {
            MlsContent::Message(message) => message.len(),
            MlsContent::Handshake(Handshake { commit, welcome, group_info, .. }) => {
                commit.len() + welcome.len() + group_info.len()
            }
        }
    }
}
