//! The contacts whose safety number the user has compared, with the signature keys that it covered.
//!
//! A verification belongs to a user, not to a conversation, because a device has the same signature
//! key everywhere.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chat::{ConversationId, UserId};
use proto::frames::BackedUpContact;
use serde::{Deserialize, Serialize};

use super::key_store::KeyStore;
use super::{Keyring, KeysError, MlsGroupState};
use crate::Verification;

const CONTACTS_ENTRY: &str = "contacts";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Contacts(BTreeMap<UserId, Contact>);

#[derive(Debug, Serialize, Deserialize)]
struct Contact {
    /// Empty if the verification was removed.
    keys: BTreeSet<Vec<u8>>,
    /// Unix time in milliseconds. Of two versions, the later one counts.
    changed_at: u64,
    is_uploaded: bool,
}

impl Contacts {
    pub(super) fn restore(key_store: &KeyStore) -> Result<Contacts, KeysError> {
        match key_store.entry(CONTACTS_ENTRY) {
            Some(stored) => proto::json::from_slice(&stored).map_err(KeysError::corrupt),
            None => Ok(Contacts::default()),
        }
    }

    /// Returns the verified keys of `user`, or `None` if the user is not verified.
    fn keys(&self, user: &UserId) -> Option<&BTreeSet<Vec<u8>>> {
        self.0.get(user).map(|contact| &contact.keys).filter(|keys| !keys.is_empty())
    }
}

impl Keyring {
    /// Verifies the devices that `user` has in the conversation. Returns false, and changes nothing,
    /// unless the digits of `number` are those of the current safety number.
    pub(crate) fn verify(
        &mut self,
        id: ConversationId,
        user: &UserId,
        number: &str,
        now_ms: u64,
    ) -> bool {
        let digits = |text: &str| text.split_whitespace().collect::<String>();
        if self.safety_number(id, user).is_none_or(|current| digits(&current) != digits(number)) {
            return false;
        }
        let mut keys = BTreeSet::new();
        // A device that was verified earlier stays so while it is in another conversation. Otherwise
        // two conversations with different devices of the user would pause each other in turn.
        for (conversation, group) in &self.groups {
            let is_verified = |key: &Vec<u8>| {
                *conversation == id || self.contacts.keys(user).is_some_and(|old| old.contains(key))
            };
            let own = group.devices().into_iter().filter(|(device, _)| device.user == *user);
            keys.extend(own.map(|(_, key)| key).filter(is_verified));
        }
        self.set_contact(user, keys, now_ms);
        true
    }

    /// Removes the verification of `user`, if there is one.
    pub(crate) fn unverify(&mut self, user: &UserId, now_ms: u64) {
        if self.contacts.keys(user).is_some() {
            self.set_contact(user, BTreeSet::new(), now_ms);
        }
    }

    fn set_contact(&mut self, user: &UserId, keys: BTreeSet<Vec<u8>>, now_ms: u64) {
        // The new version must be the later one even if this device's clock is behind.
        let earliest = self.contacts.0.get(user).map_or(0, |old| old.changed_at.saturating_add(1));
        let contact = Contact { keys, changed_at: now_ms.max(earliest), is_uploaded: false };
        self.contacts.0.insert(user.clone(), contact);
        self.save_contacts();
    }

    fn save_contacts(&mut self) {
        let stored = serde_json::to_vec(&self.contacts).expect("user ids are valid JSON keys");
        self.device.key_store.put_entry(CONTACTS_ENTRY, stored);
    }

    /// Returns the verified users who have a leaf with an unverified key in the conversation.
    pub(crate) fn changed_contacts(&self, id: ConversationId) -> Vec<UserId> {
        let group = self.groups.get(&id).filter(|_| !self.contacts.0.is_empty());
        let devices = group.map(MlsGroupState::devices).unwrap_or_default();
        let changed = devices.into_iter().filter(|(device, key)| {
            self.contacts.keys(&device.user).is_some_and(|keys| !keys.contains(key))
        });
        let users: BTreeSet<UserId> = changed.map(|(device, _)| device.user).collect();
        users.into_iter().collect()
    }

    /// Returns whether the devices that `user` has in the conversation are verified.
    pub(crate) fn verification(&self, id: ConversationId, user: &UserId) -> Verification {
        match self.contacts.keys(user) {
            None => Verification::Unverified,
            Some(_) if self.changed_contacts(id).contains(user) => Verification::Changed,
            Some(_) => Verification::Verified,
        }
    }

    /// Returns the contacts whose latest version is not in the key backup.
    pub(crate) fn contacts_to_upload(&self) -> Vec<(UserId, BackedUpContact)> {
        let due = self.contacts.0.iter().filter(|(_, contact)| !contact.is_uploaded);
        let entries = due.map(|(user, contact)| {
            let signature_keys = contact.keys.iter().cloned().map(Bytes::from).collect();
            let changed_at = contact.changed_at;
            (user.clone(), BackedUpContact { signature_keys, changed_at, user: String::new() })
        });
        entries.collect()
    }

    /// Takes note of what the key backup has for `user`, and adopts it unless it is older.
    pub(crate) fn merge_contact(&mut self, user: UserId, entry: &BackedUpContact) {
        match self.contacts.0.get_mut(&user) {
            Some(own) if own.changed_at > entry.changed_at => own.is_uploaded = false,
            _ => {
                let keys = entry.signature_keys.iter().map(|key| key.to_vec()).collect();
                let contact = Contact { keys, changed_at: entry.changed_at, is_uploaded: true };
                self.contacts.0.insert(user, contact);
            }
        }
        self.save_contacts();
    }

    pub(super) fn reset_contact_uploads(&mut self) {
        self.contacts.0.values_mut().for_each(|contact| contact.is_uploaded = false);
        self.save_contacts();
    }
}
