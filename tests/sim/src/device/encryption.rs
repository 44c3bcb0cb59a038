//! A simulated device's view of the keys of an end-to-end encrypted conversation.
//!
//! The keys are changed by a *handshake*, also called a *key commit*: a message that starts a new
//! epoch. The device sends plaintext until it learns of a handshake, then encrypts under the latest
//! epoch that it knows. It sometimes sends a key commit itself, possibly at the same time as
//! another device.
//!
//! There is no real cryptography: the cluster checks only the framing of handshakes, so the content
//! is plain bytes that name the epoch.

use std::sync::Arc;

use chat::{Body, ConversationId, EncryptedPayload, Epoch, MlsContent};
use harness::mls_framing;
use proto::frames::{Problem, sealed};

use super::Device;
use crate::rng::SeededRng;

/// Probability that a device which may enable encryption sends the first handshake instead of
/// plaintext.
const FIRST_COMMIT_PER_MILLE: u64 = 500;
/// Probability that a send in an encrypted conversation is a key commit.
const REKEY_PER_MILLE: u64 = 150;

/// Stands in for one device's MLS group state.
#[derive(Debug)]
pub(super) struct KeyState {
    id: ConversationId,
    /// The number of key commits; 0 while the conversation is not encrypted.
    epoch: u64,
    /// The number of the conversation's latest change (such as a membership change) that the device
    /// knows of. The device knows the membership as of that change.
    known_change: u64,
    /// True for the owner of a group, and for both users of a direct conversation.
    may_enable_encryption: bool,
}

impl KeyState {
    pub(super) fn new(id: ConversationId, may_enable_encryption: bool) -> Self {
        Self { id, epoch: 0, known_change: 0, may_enable_encryption }
    }

    pub(super) fn observe_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Builds the body of a new message: plaintext, encrypted, or at random a key commit.
    pub(super) fn new_body(&self, text: &str, rng: &mut SeededRng) -> Body {
        let changes_keys = match self.epoch {
            0 => self.may_enable_encryption && rng.chance(FIRST_COMMIT_PER_MILLE),
            _ => rng.chance(REKEY_PER_MILLE),
        };
        if changes_keys { self.key_commit(text) } else { self.encrypt(text, self.epoch) }
    }

    /// Builds a message encrypted under `epoch`, or a plaintext one for epoch 0.
    pub(super) fn encrypt(&self, text: &str, epoch: u64) -> Body {
        match epoch {
            0 => Body { text: text.to_owned(), ..Body::default() },
            _ => encrypted_body(epoch, MlsContent::Message(fake_ciphertext(epoch, text))),
        }
    }

    /// Builds a handshake that ends the current epoch.
    pub(super) fn key_commit(&self, text: &str) -> Body {
        let label = fake_ciphertext(self.epoch, text);
        let handshake = mls_framing::handshake(self.id, self.epoch, self.known_change, &label);
        encrypted_body(self.epoch, MlsContent::Handshake(handshake))
    }

    /// Builds a message encrypted under the next epoch. It is meant to follow a key commit that has
    /// not been acknowledged yet.
    pub(super) fn encrypt_for_next_epoch(&self, text: &str) -> Body {
        self.encrypt(text, self.epoch + 1)
    }

    /// Updates the epoch and the change number from a refusal. A real client would fetch the
    /// current keys and members, but the simulation needs only the numbers that the cluster
    /// expects.
    pub(super) fn update_from_refusal(&mut self, problem: &Problem) {
        match problem.code.as_str() {
            "stale_epoch" => self.observe_epoch(problem.expected),
            "stale_members" => self.known_change = self.known_change.max(problem.expected),
            // The conversation is encrypted, so the epoch is at least 1. If it is higher, the next
            // refusal will report it.
            "encrypted_only" => self.observe_epoch(1),
            _ => {}
        }
    }
}

/// Returns whether `code` is a permanent refusal that is due only to the message's keys. Such a
/// message can be sent again under other keys.
pub(super) fn is_key_refusal(code: &str) -> bool {
    matches!(code, "stale_epoch" | "stale_members" | "rekey_due" | "encrypted_only")
}

fn fake_ciphertext(epoch: u64, text: &str) -> Vec<u8> {
    format!("{epoch}: {text}").into_bytes()
}

fn encrypted_body(epoch: u64, content: MlsContent) -> Body {
    Body {
        encrypted: Some(Arc::new(EncryptedPayload { epoch: Epoch(epoch), content, silent: false })),
        ..Body::default()
    }
}

impl Device {
    /// Advances the epoch if the delivered message is a handshake.
    pub(super) fn on_encrypted_message(
        &mut self,
        id: ConversationId,
        sealed: &proto::frames::Sealed,
    ) {
        let is_handshake = matches!(sealed.content, Some(sealed::Content::Handshake(_)));
        if let Some(keys) = self.key_state_mut(id).filter(|_| is_handshake) {
            keys.observe_epoch(sealed.epoch + 1);
        }
    }

    /// Records a delivered change, which may have altered the membership.
    pub(super) fn observe_change(&mut self, id: ConversationId, change: u64) {
        if let Some(keys) = self.key_state_mut(id) {
            keys.known_change = keys.known_change.max(change);
        }
    }

    fn key_state_mut(&mut self, id: ConversationId) -> Option<&mut KeyState> {
        self.lanes.iter_mut().find(|lane| lane.id == id)?.keys.as_mut()
    }
}
