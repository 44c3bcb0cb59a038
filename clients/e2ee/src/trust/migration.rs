//! Converts the identities and verifications that versions 0.1 and 0.2 have stored or backed up.
//!
//! Version 0.1 verified single devices, and had no identity keys. Verification is now based on
//! identity keys, so an old verification cannot be checked any more. It is marked as *outdated*,
//! and the user is asked to verify the contact again.

use std::collections::BTreeMap;

use chat::UserId;
use proto::frames::BackedUpIdentity;
use serde::Deserialize;

use super::{Contact, ContactVersion, TRUST_ENTRY, TrustStore};
use crate::KeysError;
use crate::backup::{BackupKey, Entry};
use crate::key_store::KeyStore;
use crate::migration::decrypt_contact;

/// The entry of the key store in which version 0.1 kept the verified devices of contacts.
const CONTACTS_ENTRY: &str = "contacts";

#[derive(Deserialize)]
struct StoredContact {
    keys: Vec<Vec<u8>>,
}

/// Brings a trust store that was just read from `key_store` up to date.
pub(super) fn upgrade(trust: &mut TrustStore, key_store: &mut KeyStore) -> Result<(), KeysError> {
    if key_store.entry(TRUST_ENTRY).is_none() {
        trust.stored_mut().contacts = contacts(key_store)?;
    }
    key_store.remove_entry(CONTACTS_ENTRY);
    // Version 0.1 let users verify themselves.
    trust.stored.contacts.remove(&trust.user);
    // Version 0.2 stored no approval seed, so the field has its default. Withdraw that version's
    // grants, because they can be decrypted with the approval code alone.
    if trust.stored.approval_seed == [0; 32] {
        trust.stored.grants.clear();
        trust.renew_approval_secrets();
    }
    Ok(())
}

/// Merges an entry of the key backup in which version 0.1 recorded a verification. It is stored as
/// outdated, unless the contact already has a record. Returns false if the entry is damaged or of
/// another kind.
pub(super) fn merge_contact_entry(trust: &mut TrustStore, key: &BackupKey, entry: &Entry) -> bool {
    let Some((user, is_verified)) = decrypt_contact(key, &trust.user, entry) else { return false };
    if is_verified && !trust.stored.contacts.contains_key(&user) {
        trust.merge_entry(&user, &BackedUpIdentity { outdated: true, ..Default::default() });
    }
    true
}

/// Returns the verifications that version 0.1 stored, each marked as outdated.
fn contacts(key_store: &KeyStore) -> Result<BTreeMap<UserId, Contact>, KeysError> {
    let Some(entry) = key_store.entry(CONTACTS_ENTRY) else { return Ok(BTreeMap::new()) };
    let mut contacts: BTreeMap<UserId, StoredContact> =
        proto::json::from_slice(&entry).map_err(KeysError::corrupt)?;
    contacts.retain(|_, contact| !contact.keys.is_empty());
    let version = ContactVersion { is_outdated: true, ..ContactVersion::default() };
    let outdated = |user| (user, Contact { version: version.clone(), is_uploaded: false });
    Ok(contacts.into_keys().map(outdated).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_of_version_0_2_gets_an_approval_seed_and_loses_its_grants() {
        let stored = serde_json::json!({
            "is_identity_uploaded": false,
            "approval_code": vec![7; 15],
            "grants": [{ "approval_id": "ab", "data": [1] }],
            "contacts": {},
            "signed": {},
            "warnings": {},
        });
        let mut key_store = KeyStore::default();
        key_store.put_entry(TRUST_ENTRY, stored.to_string().into_bytes());
        let anna = UserId::parse("anna").expect("valid");
        let mut trust = TrustStore::restore(anna.clone(), &mut key_store).expect("readable");
        assert!(trust.stored.grants.is_empty());
        assert_ne!(trust.stored.approval_seed, [0; 32]);
        assert_ne!(trust.stored.approval_code, [7; 15]);
        trust.save(&mut key_store);
        let again = TrustStore::restore(anna, &mut key_store).expect("readable");
        assert_eq!(again.stored.approval_seed, trust.stored.approval_seed);
    }
}
