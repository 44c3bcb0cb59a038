//! Stores whom this device trusts.
//!
//! That includes its user's identity, the verified identities of contacts, the devices that those
//! identities have signed, and the warnings about devices that they have not signed.
//!
//! All of this is kept per user, not per conversation, and is stored among the device's secrets. So
//! nothing that a node does to a conversation's history changes it.
//!
//! `docs/design/encryption.md` explains encryption and verification with an example.

mod migration;

use std::collections::BTreeMap;

use chat::{ConversationId, DeviceId, UserId};
use prost::Message as _;
use proto::frames::{BackedUpIdentity, CrossSigning};
use serde::{Deserialize, Serialize};

use crate::backup::{self, BackupKey};
use crate::cross_signing::{
    ApprovalSecrets, CREATED_AT_MAX, DeviceKey, DeviceList, GRANTS_MAX, OwnIdentity,
    PublicIdentity, make_grant,
};
use crate::device::LocalDevice;
use crate::key_store::KeyStore;
use crate::{ApprovalCode, IdentityError, NewDevice, entropy};
use crate::{KeysError, digests};

const TRUST_ENTRY: &str = "trust";
/// The maximum number of signed devices that are remembered for each user.
///
/// A device's signature is in its key package. The device's leaf can stay in an MLS group after
/// that package is gone, so the store must remember that the device was signed.
const SIGNED_DEVICES_MAX: usize = 64;
/// The maximum number of warnings that are kept for each user.
const WARNINGS_MAX: usize = 16;

/// Whether this device holds its user's current identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdentityStatus {
    /// The device can show safety numbers, verify contacts and approve other devices.
    Approved,
    /// The device does not hold the user's identity key. Show the code, so that the user can type
    /// it on an approved device.
    Unapproved(ApprovalCode),
    /// Another device has reset the user's identity, or a node claims so. This device needs
    /// approval again.
    Superseded(ApprovalCode),
}

/// One version of a contact's verification state: either a verification, or the removal of one.
/// When two versions are merged, the one that is greater in this type's ordering wins.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ContactVersion {
    /// Unix time in milliseconds.
    changed_at: u64,
    /// The contact's identity key. Empty if the verification was removed, or is outdated and names
    /// no key.
    key: Vec<u8>,
    is_outdated: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Contact {
    version: ContactVersion,
    is_uploaded: bool,
}

/// The user's identity key, encrypted for a newly approved device. That device is the one that
/// publishes `approval_id`.
#[derive(Serialize, Deserialize)]
struct Grant {
    approval_id: String,
    data: Vec<u8>,
}

#[derive(Default, Serialize, Deserialize)]
struct StoredTrust {
    identity: Option<OwnIdentity>,
    is_identity_uploaded: bool,
    approval_code: [u8; ApprovalCode::BYTES],
    /// The seed of this device's key pair for approvals. Another device encrypts a grant (the
    /// user's identity key) to that key pair.
    #[serde(default)]
    approval_seed: [u8; 32],
    /// The user's devices as they were last listed, each with the identity that has signed it.
    own_devices: Option<Vec<(DeviceId, Option<PublicIdentity>)>>,
    grants: Vec<Grant>,
    contacts: BTreeMap<UserId, Contact>,
    /// The devices that each user's trusted identity has signed, oldest first.
    signed: BTreeMap<UserId, Vec<DeviceKey>>,
    warnings: BTreeMap<UserId, Vec<DeviceKey>>,
}

/// The user's identity and verified contacts. Change it through
/// [`Keyring::change_trust`](crate::Keyring::change_trust).
pub struct TrustStore {
    user: UserId,
    stored: StoredTrust,
    /// Whether all conversations must be checked again. Set when a verification or the user's
    /// identity changes, because that may pause or resume sending in any conversation.
    needs_review: bool,
    /// The verified contacts, by the id of the direct conversation with each.
    peers: BTreeMap<ConversationId, UserId>,
    /// Counts the changes to `stored`.
    revision: u64,
    saved_revision: u64,
}

impl std::fmt::Debug for TrustStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TrustStore").finish_non_exhaustive()
    }
}

impl TrustStore {
    pub(crate) fn restore(user: UserId, key_store: &mut KeyStore) -> Result<TrustStore, KeysError> {
        let entry = key_store.entry(TRUST_ENTRY);
        let stored = match &entry {
            Some(entry) => proto::json::from_slice(entry).map_err(KeysError::corrupt)?,
            None => StoredTrust::default(),
        };
        let mut trust = TrustStore {
            user,
            stored,
            needs_review: false,
            peers: BTreeMap::new(),
            revision: 0,
            saved_revision: 0,
        };
        if entry.is_none() {
            trust.renew_approval_secrets();
        }
        migration::upgrade(&mut trust, key_store)?;
        let verified = trust.stored.contacts.keys().filter(|user| trust.has_verification(user));
        let peers = verified.map(|user| (ConversationId::direct(&trust.user, user), user.clone()));
        trust.peers = peers.collect();
        Ok(trust)
    }

    pub(crate) fn save(&mut self, key_store: &mut KeyStore) {
        if self.saved_revision != self.revision {
            self.saved_revision = self.revision;
            let stored = serde_json::to_vec(&self.stored).expect("user ids are valid JSON keys");
            key_store.put_entry(TRUST_ENTRY, stored);
        }
    }

    /// Returns a number that increases with every change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    fn stored_mut(&mut self) -> &mut StoredTrust {
        self.revision += 1;
        &mut self.stored
    }

    fn approval_code(&self) -> ApprovalCode {
        ApprovalCode(self.stored.approval_code)
    }

    fn approval_secrets(&self) -> ApprovalSecrets {
        ApprovalSecrets { code: self.approval_code(), seed: self.stored.approval_seed }
    }

    fn renew_approval_secrets(&mut self) {
        let stored = self.stored_mut();
        stored.approval_code = entropy::random_bytes();
        stored.approval_seed = entropy::random_bytes();
    }

    pub(crate) fn take_needs_review(&mut self) -> bool {
        std::mem::take(&mut self.needs_review)
    }

    /// Returns the user's current identity, according to the last list of their devices.
    fn published(&self) -> Option<&PublicIdentity> {
        self.stored.own_devices.iter().flatten().filter_map(|(_, identity)| identity.as_ref()).max()
    }

    /// Returns the user's devices as they were last listed, and whether the current identity has
    /// approved each. `None` until they have been looked up.
    pub fn own_devices(&self) -> Option<Vec<(DeviceId, bool)>> {
        let current = self.approved_identity().ok().map(|own| &own.public).or(self.published());
        let devices = self.stored.own_devices.as_ref()?.iter();
        Some(devices.map(|(id, by)| (*id, by.is_some() && by.as_ref() == current)).collect())
    }

    /// Whether the device holds an identity of its user, even a superseded one.
    pub fn has_identity(&self) -> bool {
        self.stored.identity.is_some()
    }

    /// Returns the user's identity that this device holds. Fails if it holds none, or if a later
    /// identity has been published.
    fn approved_identity(&self) -> Result<&OwnIdentity, IdentityError> {
        let is_current = |own: &&OwnIdentity| Some(&own.public) >= self.published();
        self.stored.identity.as_ref().filter(is_current).ok_or(IdentityError::NotApproved)
    }

    /// Returns whether this device is approved, as of the last lookup of its user.
    pub fn status(&self) -> IdentityStatus {
        match self.approved_identity() {
            Ok(_) => IdentityStatus::Approved,
            Err(_) if self.has_identity() => IdentityStatus::Superseded(self.approval_code()),
            Err(_) => IdentityStatus::Unapproved(self.approval_code()),
        }
    }

    /// Returns the `CrossSigning` that the device's key package must carry.
    pub(crate) fn extension(&self, device: &LocalDevice) -> Vec<u8> {
        let identity = self.stored.identity.as_ref();
        let approval = identity.map(|own| own.approve(device.identity(), device.public_key()));
        let grants = self.stored.grants.iter().map(|grant| grant.data.clone().into()).collect();
        let content = CrossSigning { grants, ..approval.unwrap_or_default() };
        self.approval_secrets().publish(content).encode_to_vec()
    }

    fn adopt(&mut self, identity: OwnIdentity) {
        if self.trusted_key(&self.user) != Some(&identity.public.key) {
            self.stored.signed.remove(&self.user);
            self.stored.grants.clear();
        }
        let stored = self.stored_mut();
        stored.identity = Some(identity);
        stored.is_identity_uploaded = false;
        // Replace the approval code. If the old code stayed valid, a node could replay a grant and
        // so bring an old identity back.
        self.renew_approval_secrets();
        self.needs_review = true;
    }

    /// Replaces the user's identity with a new one, which is dated later than every identity that
    /// this device knows of. `now_ms` is Unix time.
    ///
    /// # Errors
    /// [`IdentityError::ResetBlocked`].
    pub fn reset_identity(&mut self, now_ms: u64) -> Result<(), IdentityError> {
        let own = self.stored.identity.as_ref().map(|own| &own.public);
        let earliest = own.max(self.published()).map_or(0, |old| old.created_at + 1);
        if earliest > CREATED_AT_MAX {
            return Err(IdentityError::ResetBlocked);
        }
        self.adopt(OwnIdentity::generate(now_ms.max(earliest)));
        Ok(())
    }

    /// Approves the device in `own_devices` that displays `code`, by adding a grant: the user's
    /// identity key, encrypted for that device.
    ///
    /// # Errors
    /// [`IdentityError::NotApproved`] or [`IdentityError::WrongCode`].
    pub fn approve_device(
        &mut self,
        own_devices: &DeviceList,
        code: &ApprovalCode,
    ) -> Result<(), IdentityError> {
        let identity = self.approved_identity()?;
        if *code == self.approval_code() || own_devices.user != self.user {
            return Err(IdentityError::WrongCode);
        }
        let data = make_grant(identity, own_devices, code)?;
        let approval_id = code.key().id;
        if self.stored.grants.iter().all(|grant| grant.approval_id != approval_id) {
            let grants = &mut self.stored_mut().grants;
            grants.push(Grant { approval_id, data });
            grants.drain(..grants.len().saturating_sub(GRANTS_MAX));
        }
        Ok(())
    }

    /// Updates the store from a user's device list that was just fetched.
    pub(crate) fn observe(&mut self, list: &DeviceList) {
        if list.user == self.user {
            self.observe_own(list);
        }
        let Some(trusted) = self.trusted_key(&list.user).map(<[u8]>::to_vec) else { return };
        if list.current_identity().is_some_and(|current| current.key != trusted)
            && let Some(contact) = self.stored.contacts.get_mut(&list.user)
            && !contact.version.is_outdated
        {
            // The contact has a new identity key, so mark the verification as outdated. Leave
            // `changed_at` as it is, so that a later verification on another device still takes
            // precedence.
            contact.version.is_outdated = true;
            contact.is_uploaded = false;
            self.revision += 1;
            self.needs_review = true;
        }
        for device in &list.devices {
            let is_signed = device.approved_by.as_ref().is_some_and(|it| it.key == trusted);
            if is_signed && !self.is_signed(&list.user, &device.leaf) {
                self.add_signed(&list.user, &device.leaf);
            }
        }
    }

    fn observe_own(&mut self, list: &DeviceList) {
        let listed = list.devices.iter().map(|it| (it.leaf.device, it.approved_by.clone()));
        let listed = Some(listed.collect());
        if self.stored.own_devices != listed {
            self.stored_mut().own_devices = listed;
        }
        let secrets = self.approval_secrets();
        let mut grants = list.devices.iter().flat_map(|device| &device.grants);
        let granted = grants.find_map(|grant| secrets.open_grant(&self.user, grant));
        if let Some(identity) = granted {
            self.adopt(identity);
        }
        if let Some(now_ms) = list.no_backup_at
            && !self.has_identity()
            && !list.has_identity()
        {
            self.adopt(OwnIdentity::generate(now_ms));
        }
        let is_awaited = |grant: &Grant| list.has_approval_id(&grant.approval_id);
        if !self.stored.grants.iter().all(is_awaited) {
            self.stored_mut().grants.retain(is_awaited);
        }
    }

    /// Returns the identity key that must have signed the devices of `user`.
    pub(crate) fn trusted_key(&self, user: &UserId) -> Option<&[u8]> {
        let key = if *user == self.user {
            &self.stored.identity.as_ref()?.public.key
        } else {
            &self.stored.contacts.get(user)?.version.key
        };
        (!key.is_empty()).then_some(key)
    }

    pub(crate) fn is_signed(&self, user: &UserId, leaf: &DeviceKey) -> bool {
        self.stored.signed.get(user).is_some_and(|signed| signed.contains(leaf))
    }

    /// Returns the devices that the trusted identity of `user` is known to have signed.
    pub fn approved_devices(&self, user: &UserId) -> &[DeviceKey] {
        self.stored.signed.get(user).map_or(&[], Vec::as_slice)
    }

    /// Returns the contacts that have a verification, even an outdated one.
    pub fn verified_contacts(&self) -> impl Iterator<Item = &UserId> {
        self.peers.values()
    }

    pub(crate) fn add_signed(&mut self, user: &UserId, leaf: &DeviceKey) {
        let stored = self.stored_mut();
        let signed = stored.signed.entry(user.clone()).or_default();
        signed.push(leaf.clone());
        signed.drain(..signed.len().saturating_sub(SIGNED_DEVICES_MAX));
        if let Some(warnings) = stored.warnings.get_mut(user) {
            warnings.retain(|warning| warning != leaf);
        }
    }

    /// Whether `user` has a verification, even an outdated one.
    pub(crate) fn has_verification(&self, user: &UserId) -> bool {
        let contact = self.stored.contacts.get(user);
        contact.is_some_and(|it| it.version.is_outdated || !it.version.key.is_empty())
    }

    pub(crate) fn is_outdated(&self, user: &UserId) -> bool {
        self.stored.contacts.get(user).is_some_and(|contact| contact.version.is_outdated)
    }

    pub(crate) fn has_verified_contacts(&self) -> bool {
        !self.peers.is_empty()
    }

    /// Whether the user has ever verified a contact.
    pub(crate) fn has_contacts(&self) -> bool {
        !self.stored.contacts.is_empty()
    }

    /// If `id` is the direct conversation with a verified contact, returns that contact.
    pub(crate) fn peer(&self, id: ConversationId) -> Option<&UserId> {
        self.peers.get(&id)
    }

    /// Returns the safety number that is computed from this user's stored identity and the current
    /// identity in a contact's device list.
    ///
    /// # Errors
    /// [`IdentityError::OwnUser`], [`IdentityError::NotApproved`] or [`IdentityError::NoIdentity`].
    pub fn safety_number(&self, contact: &DeviceList) -> Result<String, IdentityError> {
        if contact.user == self.user {
            return Err(IdentityError::OwnUser);
        }
        let own = &self.approved_identity()?.public;
        let other = contact.current_identity().ok_or(IdentityError::NoIdentity)?;
        let keys = [(&self.user, own.key.as_slice()), (&contact.user, other.key.as_slice())];
        Ok(digests::safety_number(&BTreeMap::from(keys)))
    }

    /// Marks the contact's current identity as verified, provided that the digits in `number` match
    /// the safety number.
    pub(crate) fn verify(
        &mut self,
        contact: &DeviceList,
        number: &str,
        now_ms: u64,
    ) -> Result<(), IdentityError> {
        let digits = |text: &str| text.split_whitespace().collect::<String>();
        if digits(&self.safety_number(contact)?) != digits(number) {
            return Err(IdentityError::NotCurrent);
        }
        let identity = contact.current_identity().ok_or(IdentityError::NoIdentity)?;
        self.change_contact(&contact.user, identity.key.clone(), now_ms);
        self.observe(contact);
        Ok(())
    }

    /// Removes the verification of `user`, if there is one.
    pub fn unverify(&mut self, user: &UserId, now_ms: u64) {
        if self.has_verification(user) {
            self.change_contact(user, Vec::new(), now_ms);
        }
    }

    fn change_contact(&mut self, user: &UserId, key: Vec<u8>, now_ms: u64) {
        // The new version must have a later timestamp than the old one, even if this device's clock
        // is behind, so that it wins when versions are merged.
        let old = self.stored.contacts.get(user);
        let earliest = old.map_or(0, |old| old.version.changed_at.saturating_add(1));
        let version = ContactVersion { changed_at: now_ms.max(earliest), key, is_outdated: false };
        self.set_contact(user, Contact { version, is_uploaded: false });
        self.dismiss_warnings(user);
    }

    fn set_contact(&mut self, user: &UserId, contact: Contact) {
        if self.trusted_key(user) != Some(&contact.version.key) {
            self.stored.signed.remove(user);
        }
        let old = self.stored.contacts.get(user);
        self.needs_review |= old.is_none_or(|old| old.version != contact.version);
        self.stored_mut().contacts.insert(user.clone(), contact);
        let direct = ConversationId::direct(&self.user, user);
        if self.has_verification(user) {
            self.peers.insert(direct, user.clone());
        } else {
            self.peers.remove(&direct);
        }
    }

    /// Records an unapproved device. Returns whether that changed the warnings.
    pub(crate) fn warn(&mut self, user: &UserId, leaf: DeviceKey) -> bool {
        // Do not warn about a contact who has no trusted identity key. Without the key, none of the
        // contact's devices could count as approved, so all of them would cause warnings.
        if *user != self.user && self.trusted_key(user).is_none() {
            return false;
        }
        let warnings = self.stored.warnings.entry(user.clone()).or_default();
        if warnings.contains(&leaf) {
            return false;
        }
        // When the list of warnings is full, its last warning stands for all further devices. That
        // warning gets an empty key, so no approval can ever remove it.
        //
        // Simply dropping further warnings would allow an attack. A node could hide the approvals
        // of genuine devices until their warnings fill the list, add a device of its own, and then
        // reveal the approvals. No warning would be left, not even for the node's device.
        match warnings.get_mut(WARNINGS_MAX - 1) {
            None => warnings.push(leaf),
            Some(last) if last.key.is_empty() => return false,
            Some(last) => *last = DeviceKey { key: Vec::new(), ..leaf },
        }
        self.revision += 1;
        true
    }

    pub(crate) fn has_warning(&self, user: &UserId) -> bool {
        self.stored.warnings.get(user).is_some_and(|warnings| !warnings.is_empty())
    }

    /// Returns the unapproved devices that have been seen in a verified conversation.
    pub fn warnings(&self) -> Vec<NewDevice> {
        let all = self.stored.warnings.iter().flat_map(|(user, leaves)| {
            leaves.iter().map(|leaf| NewDevice { user: user.clone(), device: leaf.device })
        });
        all.collect()
    }

    /// Removes the warnings about `user`. If one of the user's devices still pauses a conversation,
    /// a new warning about it is recorded later.
    pub fn dismiss_warnings(&mut self, user: &UserId) {
        self.stored_mut().warnings.remove(user);
    }

    /// Returns the identities whose latest version is not in the key backup.
    pub fn entries_to_upload(&self) -> Vec<(UserId, BackedUpIdentity)> {
        let own = self.stored.identity.iter().filter(|_| !self.stored.is_identity_uploaded);
        let own = own.map(|identity| (self.user.clone(), identity.to_entry()));
        let due = self.stored.contacts.iter().filter(|(_, contact)| !contact.is_uploaded);
        let contacts = due.map(|(user, Contact { version, .. })| {
            let entry = BackedUpIdentity {
                public_key: version.key.clone().into(),
                changed_at: version.changed_at,
                outdated: version.is_outdated,
                ..BackedUpIdentity::default()
            };
            (user.clone(), entry)
        });
        own.chain(contacts).collect()
    }

    /// Merges the key backup's entry for `user` into this store. The entry replaces the local
    /// version of that contact, unless the local version is newer.
    ///
    /// Existing warnings are kept. A node controls when this device sees the entry, so it could
    /// otherwise use the entry to clear a warning.
    pub fn merge_entry(&mut self, user: &UserId, entry: &BackedUpIdentity) {
        if *user == self.user {
            return self.merge_own_entry(entry);
        }
        let theirs = ContactVersion {
            changed_at: entry.changed_at,
            key: entry.public_key.to_vec(),
            is_outdated: entry.outdated,
        };
        let old = self.stored.contacts.get(user);
        let version = old.map_or(&theirs, |old| (&old.version).max(&theirs)).clone();
        let is_uploaded = version == theirs;
        if old.is_none_or(|old| old.version != version || old.is_uploaded != is_uploaded) {
            self.set_contact(user, Contact { version, is_uploaded });
        }
    }

    fn merge_own_entry(&mut self, entry: &BackedUpIdentity) {
        let Some(theirs) = OwnIdentity::from_entry(entry) else { return };
        let order = self.stored.identity.as_ref().map(|own| &own.public).cmp(&Some(&theirs.public));
        if order.is_lt() {
            self.adopt(theirs);
        }
        if self.stored.is_identity_uploaded != order.is_le() {
            self.stored_mut().is_identity_uploaded = order.is_le();
        }
    }

    /// Decrypts a key backup entry about the user's identity or about a contact, and merges it.
    /// Also call this after uploading an entry, to record that the backup now has it. Returns false
    /// if the entry is damaged or of another kind.
    pub fn merge_encrypted(&mut self, key: &BackupKey, entry: &backup::Entry) -> bool {
        let Some((owner, identity)) = backup::decrypt_identity(key, &self.user, entry) else {
            return migration::merge_contact_entry(self, key, entry);
        };
        self.merge_entry(&owner, &identity);
        true
    }

    /// Notes that the device now uses a different key backup, which contains none of the
    /// identities. They must all be uploaded again.
    pub fn reset_uploads(&mut self) {
        let stored = self.stored_mut();
        stored.is_identity_uploaded = false;
        stored.contacts.values_mut().for_each(|contact| contact.is_uploaded = false);
    }
}
