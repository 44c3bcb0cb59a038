//! Reads the verifications that version 0.1 has stored or backed up.
//!
//! That version verified single devices, and had no identity keys. Verification is now based on
//! identity keys, so an old verification cannot be checked any more. It is marked as *outdated*,
//! and the user is asked to verify the contact again.

use std::collections::BTreeMap;

use chat::UserId;
use proto::frames::BackedUpIdentity;
use serde::Deserialize;

use super::{Contact, ContactVersion, TrustStore};
use crate::KeysError;
use crate::key_store::KeyStore;

/// The entry of the key store that has the verified devices of contacts.
pub(super) const CONTACTS_ENTRY: &str = "contacts";

#[derive(Deserialize)]
struct StoredContact {
    keys: Vec<Vec<u8>>,
}

impl TrustStore {
    /// Handles an entry of the key backup in which version 0.1 recorded a verification of `user`.
    /// Stores the verification as outdated, unless `user` already has a contact record.
    pub fn merge_entry_of_0_1(&mut self, user: &UserId) {
        if !self.stored.contacts.contains_key(user) {
            self.merge_entry(user, &BackedUpIdentity { outdated: true, ..Default::default() });
        }
    }
}

/// Returns the verifications that version 0.1 stored, each marked as outdated.
pub(super) fn contacts(key_store: &KeyStore) -> Result<BTreeMap<UserId, Contact>, KeysError> {
    let Some(entry) = key_store.entry(CONTACTS_ENTRY) else { return Ok(BTreeMap::new()) };
    let mut contacts: BTreeMap<UserId, StoredContact> =
        proto::json::from_slice(&entry).map_err(KeysError::corrupt)?;
    contacts.retain(|_, contact| !contact.keys.is_empty());
    let version = ContactVersion { is_outdated: true, ..ContactVersion::default() };
    let outdated = |user| (user, Contact { version: version.clone(), is_uploaded: false });
    Ok(contacts.into_keys().map(outdated).collect())
}
