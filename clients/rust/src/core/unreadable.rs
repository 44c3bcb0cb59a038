//! Tracks which messages of a conversation may be encrypted.
//!
//! A read confirmation lists the messages that the device could not decrypt as unreadable ranges,
//! so that they do not count as read. A client without keys must do this too.
//!
//! Another device may have enabled encryption at any time, so every message that is not known to be
//! plaintext is treated as possibly encrypted. If the conversation is in fact unencrypted, the
//! cluster ignores the unreadable ranges.

use std::collections::BTreeMap;

use chat::{ConversationId, Seq};
use e2ee::status as encryption_status;
use proto::frames;

use crate::EncryptionStatus;

/// For each conversation, the seq up to which it is known to be unencrypted. This is based only on
/// the messages received since the client started.
#[derive(Debug, Default)]
pub(super) struct EncryptionBoundaries {
    /// The seq of each conversation's last known plaintext message. Encryption cannot be turned off
    /// once it is on, so no earlier message is encrypted either.
    last_plaintext: BTreeMap<ConversationId, Seq>,
}

impl EncryptionBoundaries {
    pub(super) fn observe(&mut self, messages: &[frames::Message]) {
        for message in messages.iter().filter(|message| !encryption_status::is_deleted(message)) {
            let Ok(id) = ConversationId::from_bytes(&message.conversation) else { continue };
            if EncryptionStatus::of(message) == EncryptionStatus::Plaintext {
                let last = self.last_plaintext.entry(id).or_default();
                *last = Seq(last.0.max(message.seq));
            }
        }
    }

    /// Forgets a conversation whose history was rewritten.
    pub(super) fn reset(&mut self, conversation: ConversationId) {
        self.last_plaintext.remove(&conversation);
    }

    /// Returns the range of seqs that may hold encrypted messages, among those after `read` and up
    /// to `last`. Returns `None` if there are none.
    pub(super) fn encrypted_range(
        &self,
        conversation: ConversationId,
        read: Seq,
        last: Seq,
    ) -> Option<frames::SeqRange> {
        let after = read.max(self.last_plaintext.get(&conversation).copied().unwrap_or_default());
        (after < last).then(|| frames::SeqRange { first: after.0 + 1, last: last.0 })
    }
}
