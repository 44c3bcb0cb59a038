//! The cryptography of the key backup: its keys, and the ids and contents of its entries.
//!
//! A key backup stores a user's decrypted messages, identity key and verified contacts in the
//! cluster. Each item is encrypted on the device and stored as an *entry*.
//!
//! The driver (the client that uses this crate) decides when to upload and download. The formats
//! are in `docs/reference/end-to-end-encryption.md`, "Key backup".

mod key;

use chat::{CanonicalId, Seq, UserId};
use prost::Message;
use proto::frames::{BackedUpIdentity, BackedUpMessage};
use sha2::{Digest as _, Sha256};

use crate::{entropy, incoming, status};

pub use key::{ApprovalCode, BackupKey, InvalidRecoveryKey, RecoveryKey};

/// The cluster's limit on an entry id.
const ENTRY_ID_BYTES_MAX: usize = 160;
/// The prefix of the ids of entries that hold a message.
pub const MESSAGE_PREFIX: &str = "m/";
/// The prefix of the ids of entries that hold the user's own identity or that of a verified
/// contact.
pub const IDENTITY_PREFIX: &str = "i/";

/// An entry as the cluster stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Identifies the message or the user that the entry is about. The id is not encrypted, so the
    /// cluster can read it.
    pub id: String,
    /// The nonce, the ciphertext and the tag.
    pub data: Vec<u8>,
}

/// Returns the id of a message's entry.
pub fn message_entry_id(id: CanonicalId) -> String {
    format!("{MESSAGE_PREFIX}{}/{:016x}", id.conversation, id.seq.0)
}

/// The inverse of [`message_entry_id`]; `None` for any other id.
pub fn parse_message_entry_id(entry_id: &str) -> Option<CanonicalId> {
    let (conversation, seq) = entry_id.strip_prefix(MESSAGE_PREFIX)?.split_once('/')?;
    let seq = Seq(u64::from_str_radix(seq, 16).ok()?);
    Some(CanonicalId { conversation: conversation.parse().ok()?, seq })
}

fn fits_entry_id(owner: &UserId) -> bool {
    IDENTITY_PREFIX.len() + owner.as_str().len() <= ENTRY_ID_BYTES_MAX
}

/// Returns the id of the entry with the identity of `owner`.
pub fn identity_entry_id(owner: &UserId) -> String {
    if fits_entry_id(owner) {
        format!("{IDENTITY_PREFIX}{owner}")
    } else {
        // The user id is too long for an entry id, so use its hash. The space after the prefix
        // keeps this form distinct from the one above, because no user id contains a space.
        format!("{IDENTITY_PREFIX} {}", hex::encode(Sha256::digest(owner.as_str())))
    }
}

/// Encrypts `content` as the entry `id` in the backup of `user`.
pub fn encrypt(key: &BackupKey, user: &UserId, id: String, content: &impl Message) -> Entry {
    let data = key.encrypt(user, &id, entropy::random_bytes(), &content.encode_to_vec());
    Entry { id, data }
}

/// Encrypts the identity of `owner` as an entry for the key backup of `user`.
pub fn encrypt_identity(
    key: &BackupKey,
    user: &UserId,
    owner: &UserId,
    content: &BackedUpIdentity,
) -> Entry {
    let mut content = content.clone();
    if !fits_entry_id(owner) {
        content.user = owner.to_string();
    }
    encrypt(key, user, identity_entry_id(owner), &content)
}

pub(crate) fn decrypt<T: Message + Default>(
    key: &BackupKey,
    user: &UserId,
    entry: &Entry,
) -> Option<T> {
    T::decode(key.decrypt(user, &entry.id, &entry.data)?.as_slice()).ok()
}

/// Returns the message in an entry, or `None` if the entry is damaged.
pub fn decrypt_message(
    key: &BackupKey,
    user: &UserId,
    entry: &Entry,
) -> Option<(CanonicalId, BackedUpMessage)> {
    let mut content: BackedUpMessage = decrypt(key, user, entry)?;
    content.body = Some(status::validate_plaintext(content.body.take()?)?);
    Some((parse_message_entry_id(&entry.id)?, content))
}

/// Returns the name of a marker that records that a message was restored from the backup.
///
/// The driver stores the marker among the conversation's secrets, under this name and with an empty
/// value. It does so in the same transaction in which it stores the message. Without the marker, a
/// node could later deliver the message's ciphertext again, and the device would show it as a new
/// message.
pub fn shown_name(content: &BackedUpMessage) -> Vec<u8> {
    let text = content.body.as_ref().map_or("", |body| &body.text);
    incoming::restored_name(&content.sender, &content.message_id, text)
}

/// Decrypts an identity entry. Returns the user whom the identity belongs to and the identity, or
/// `None` if the entry is damaged.
pub fn decrypt_identity(
    key: &BackupKey,
    user: &UserId,
    entry: &Entry,
) -> Option<(UserId, BackedUpIdentity)> {
    let mut content: BackedUpIdentity = decrypt(key, user, entry)?;
    let owner = entry_owner(entry, IDENTITY_PREFIX, &std::mem::take(&mut content.user))?;
    Some((owner, content))
}

/// Returns the user that an entry is about.
///
/// The user id is normally the part of the entry's id after `prefix`. A user id that does not fit
/// in an entry id is stored in the entry's content instead, and passed here as `long_id`.
///
/// The entry's id must start with `prefix` in both cases. Without that check, a node could return
/// an entry of another kind, whose fields would be misread.
pub(crate) fn entry_owner(entry: &Entry, prefix: &str, long_id: &str) -> Option<UserId> {
    let name = entry.id.strip_prefix(prefix)?;
    UserId::parse(if long_id.is_empty() { name } else { long_id }).ok()
}
