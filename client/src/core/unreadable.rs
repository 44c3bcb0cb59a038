//! Tracks which messages of a conversation may be encrypted, so that a read confirmation never
//! covers one that the device could not decrypt. This also applies to a client without keys.

use std::collections::BTreeMap;

use chat::{ConversationId, Seq};
use proto::frames;

use crate::{EncryptionStatus, encryption_status};

/// What the messages received in this run show about each conversation.
#[derive(Debug, Default)]
pub(super) struct EncryptionBoundaries {
    conversations: BTreeMap<ConversationId, Boundary>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Boundary {
    /// Encryption is permanent, so no message before a plaintext one is encrypted.
    last_plaintext: Seq,
    is_encrypted: bool,
}

impl EncryptionBoundaries {
    pub(super) fn observe(&mut self, messages: &[frames::Message]) {
        for message in messages.iter().filter(|message| !encryption_status::is_deleted(message)) {
            let Ok(id) = ConversationId::from_bytes(&message.conversation) else { continue };
            let boundary = self.conversations.entry(id).or_default();
            match EncryptionStatus::of(message) {
                EncryptionStatus::Plaintext => {
                    boundary.last_plaintext = boundary.last_plaintext.max(Seq(message.seq));
                }
                _ => boundary.is_encrypted = true,
            }
        }
    }

    /// Forgets a conversation whose history was rewritten.
    pub(super) fn reset(&mut self, conversation: ConversationId) {
        self.conversations.remove(&conversation);
    }

    /// Returns the seqs above `read` and up to `last` that may be encrypted. `is_encrypted` is what
    /// the device's keys say about the conversation.
    pub(super) fn encrypted_range(
        &self,
        conversation: ConversationId,
        is_encrypted: bool,
        read: Seq,
        last: Seq,
    ) -> Option<frames::SeqRange> {
        let boundary = self.conversations.get(&conversation).copied().unwrap_or_default();
        let after = read.max(boundary.last_plaintext);
        ((is_encrypted || boundary.is_encrypted) && after < last)
            .then(|| frames::SeqRange { first: after.0 + 1, last: last.0 })
    }
}
