//! Reads what earlier versions have stored in a browser or in a key backup.
//!
//! The secrets that earlier versions of this crate stored are converted when they are loaded:
//! those of the device in `trust::migration`, and those of a conversation in
//! `group_state::migration`.

pub mod browser;

use chat::UserId;
use proto::frames::BackedUpContact;

use crate::backup::{self, BackupKey, Entry};

/// The prefix of the ids of the key backup's entries in which version 0.1 recorded verifications.
/// A driver downloads them after those under [`backup::IDENTITY_PREFIX`].
pub const CONTACT_PREFIX: &str = "v/";

/// Decrypts an entry under [`CONTACT_PREFIX`]. Returns the contact and whether they were verified,
/// or `None` if the entry is damaged.
pub(crate) fn decrypt_contact(
    key: &BackupKey,
    user: &UserId,
    entry: &Entry,
) -> Option<(UserId, bool)> {
    let content: BackedUpContact = backup::decrypt(key, user, entry)?;
    let contact = backup::entry_owner(entry, CONTACT_PREFIX, &content.user)?;
    Some((contact, !content.signature_keys.is_empty()))
}
