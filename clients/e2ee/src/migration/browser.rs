//! Imports the state stored by version 0.2 of the TypeScript SDK.
//!
//! That version used its own MLS library. Its MLS groups and key packages are not converted, so the
//! device joins its groups again. The device does keep its signature key, so its contacts see no
//! new device and its approval stays valid.

use chat::{ConversationId, UserId};
use proto::frame::SendTarget;

use crate::crypto::SigningKey;
use crate::{DeviceKey, Keyring, KeysError};

/// What version 0.2 knew about an encrypted conversation, apart from its keys.
#[derive(Debug)]
pub struct OldConversation {
    /// The other user or the group that messages in this conversation are addressed to.
    pub recipient: Option<SendTarget>,
    /// The seq of the earliest handshake or ciphertext seen.
    pub encrypted_from: Option<u64>,
    /// Encrypted messages up to this seq have been processed.
    pub processed_seq: u64,
    /// The signature keys, in hexadecimal, of the leaves in the last MLS ratchet tree that the
    /// device knew.
    pub known_keys: Vec<String>,
}

/// Replaces the signature key of a keyring that has no key package yet.
///
/// # Errors
/// [`KeysError::Failed`] if the key cannot be stored.
pub fn import_signer(keys: &mut Keyring, seed: Vec<u8>, public: Vec<u8>) -> Result<(), KeysError> {
    keys.device.set_signer(SigningKey { private: seed, public })?;
    keys.device.set_cross_signing(keys.trust.extension(&keys.device))
}

/// Records a device that the trusted identity of `user` has signed. Import that identity first,
/// with [`TrustStore::merge_entry`](crate::TrustStore::merge_entry).
pub fn import_approval(keys: &mut Keyring, user: &UserId, device: &DeviceKey) {
    keys.trust.add_signed(user, device);
}

/// Records a warning about an unapproved device of `user`.
pub fn import_warning(keys: &mut Keyring, user: &UserId, device: DeviceKey) {
    keys.trust.warn(user, device);
}

/// Records an encrypted conversation, and starts joining its MLS group.
pub fn import_conversation(keys: &mut Keyring, id: ConversationId, old: &OldConversation) {
    if let Some(to) = &old.recipient {
        keys.track(id, to);
    }
    let group = keys.groups.get_mut(id);
    group.mark_processed(old.processed_seq);
    group.record_encrypted_seq(old.encrypted_from);
    group.set_known_keys(&old.known_keys);
    keys.schedule(id);
}
