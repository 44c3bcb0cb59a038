//! Applies the [`TrustStore`] to conversations.
//!
//! It finds devices that their user has not approved, and pauses sending in the conversations that
//! have such a device. It also looks up key packages, which may show the approval and so end the
//! pause.
//!
//! `docs/design/encryption.md` explains encryption and verification with an example.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, DeviceId, UserId};
use proto::frames::{self, SignerCheck, sealed::Content};

use crate::cross_signing::{DeviceKey, DeviceList};
use crate::{DeviceIdentity, KeyRequest, KeyResponse, Keyring, TrustStore};
use crate::{IdentityError, NewDevice};

/// A contact's verification state in one conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// The contact is not verified. Their new devices are announced, but do not pause sending.
    Unverified,
    /// The verified identity has approved all of the contact's devices in the conversation.
    Verified,
    /// The contact has an unapproved device in this conversation, which pauses sending, or there is
    /// a [warning](TrustStore::warnings) about such a device.
    UnapprovedDevice,
    /// The contact's identity has changed since it was verified, or the verification names no key.
    /// Sending is paused until the user verifies the contact again or removes the verification.
    Changed,
}

/// Another user in an encrypted conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVerification {
    /// The user.
    pub user: UserId,
    /// That user's verification state in this conversation.
    pub state: Verification,
    /// Their devices in the MLS group.
    pub devices: Vec<DeviceId>,
}

impl Keyring {
    /// Returns the user's identity and verified contacts.
    pub fn trust(&self) -> &TrustStore {
        &self.trust
    }

    /// Runs `change` on the trust store, and replaces the key package if its cross-signing
    /// extension has changed as a result.
    pub fn change_trust<T>(&mut self, change: impl FnOnce(&mut TrustStore) -> T) -> T {
        let revision = self.trust.revision();
        let own_user = &self.device.identity().user;
        let old_key = self.trust.trusted_key(own_user).map(|key| key.to_vec());
        let result = change(&mut self.trust);
        self.is_identity_unannounced |=
            old_key.is_some_and(|old| self.trust.trusted_key(own_user) != Some(&old));
        if self.trust.revision() != revision {
            self.has_trust_changed = true;
            // Ignore an error. The old key package then stays published until it is old enough for
            // its regular renewal.
            let _ = self.device.set_cross_signing(self.trust.extension(&self.device));
        }
        if self.trust.take_needs_review() {
            self.start_review();
        }
        if self.trust.revision() != revision {
            for id in self.groups.loaded() {
                self.check_leaves(id);
            }
        }
        result
    }

    /// If the user has a new identity key and it has been published, schedules a commit in every
    /// MLS group.
    ///
    /// Each such commit makes the contacts in the group look up the new identity. It also removes
    /// the devices that the user has signed out.
    pub(crate) fn announce_identity(&mut self) {
        if self.is_package_published() == Some(true)
            && std::mem::take(&mut self.is_identity_unannounced)
        {
            self.start_commits();
        }
    }

    /// Updates the trust store from a device list that was just fetched at the application's
    /// request.
    pub fn observe_devices(&mut self, list: &DeviceList) {
        self.lookups.on_overtaken(&list.user);
        self.change_trust(|trust| trust.observe(list));
    }

    /// If any verification state may have changed since the last call, returns the current
    /// warnings. Otherwise returns `None`.
    pub fn take_trust_change(&mut self) -> Option<Vec<NewDevice>> {
        // After a new warning about a user's device, do not report the change until that user's
        // devices have been looked up. The lookup shows most new devices to be approved.
        let has_changed =
            self.newly_warned.is_empty() && std::mem::take(&mut self.has_trust_changed);
        (has_changed && self.trust.has_contacts()).then(|| self.trust.warnings())
    }

    /// Returns the users whose devices must be approved in an encrypted conversation, each with
    /// their unapproved leaves.
    ///
    /// These are the conversation's verified contacts and this device's own user. The result is
    /// empty if the conversation has no verified contact.
    fn checked_users(&self, id: ConversationId) -> BTreeMap<UserId, Vec<DeviceKey>> {
        if !self.trust.has_verified_contacts() || self.is_encrypted(id) != Some(true) {
            return BTreeMap::new();
        }
        let group = self.groups.get(id);
        let leaves = group.devices();
        let named = leaves.iter().map(|(device, _)| device.user.clone());
        let present = named.chain(group.group_members()).chain(self.trust.peer(id).cloned());
        let verified = present.filter(|user| self.trust.has_verification(user));
        let mut users: BTreeMap<_, _> = verified.map(|user| (user, Vec::new())).collect();
        if !users.is_empty() {
            users.insert(self.device.identity().user.clone(), Vec::new());
        }
        for (DeviceIdentity { user, device }, key) in leaves {
            let leaf = DeviceKey { device, key };
            if let Some(unapproved) = users.get_mut(&user)
                && !self.is_approved(&user, &leaf)
            {
                unapproved.push(leaf);
            }
        }
        users
    }

    fn is_approved(&self, user: &UserId, leaf: &DeviceKey) -> bool {
        leaf.key == self.device.public_key() || self.trust.is_signed(user, leaf)
    }

    /// Returns the users who cause sending to be paused. Nothing may be encrypted in the
    /// conversation while there is such a user.
    pub fn paused_by(&self, id: ConversationId) -> Vec<UserId> {
        let mut users = self.checked_users(id);
        users.retain(|user, unapproved| !unapproved.is_empty() || self.trust.is_outdated(user));
        users.into_keys().collect()
    }

    /// Like [`Keyring::paused_by`], but ignores the brief pause while a new device is being looked
    /// up.
    pub fn lastingly_paused_by(&self, id: ConversationId) -> Vec<UserId> {
        let mut users = self.paused_by(id);
        users.retain(|it| self.trust.is_outdated(it) || self.lookups.is_pause_confirmed(it, id));
        users
    }

    /// Returns the verification state of the conversation's other users, ordered by id. It covers
    /// the users who have a device in the MLS group, and the members who are verified.
    pub fn verifications(&self, id: ConversationId) -> Vec<MemberVerification> {
        let checked = self.checked_users(id).into_keys();
        let mut members: BTreeMap<_, _> = checked.map(|user| (user, Vec::new())).collect();
        for (DeviceIdentity { user, device }, _) in self.groups.get(id).devices() {
            members.entry(user).or_default().push(device);
        }
        members.remove(&self.device.identity().user);
        let paused = self.paused_by(id);
        let describe = |(user, devices)| MemberVerification {
            state: self.state_of(&user, &paused),
            user,
            devices,
        };
        members.into_iter().map(describe).collect()
    }

    /// Returns the warnings about the conversation's verified contacts. If the conversation has
    /// such contacts, the warnings about this device's own user are included.
    ///
    /// A conversation with a warning must not be shown as verified. A warning stays when its user
    /// leaves the conversation, because a node could otherwise hide it by removing that user.
    pub fn warnings_in(&self, id: ConversationId) -> Vec<NewDevice> {
        let users = self.checked_users(id);
        let mut warnings = self.trust.warnings();
        let group = self.groups.get(id);
        warnings.retain(|it| users.contains_key(&it.user) || group.was_warned_of(&it.user));
        warnings
    }

    /// Records in the conversation's metadata which of its users have warnings. Call this before
    /// changing the conversation's members or the leaves of its MLS tree.
    pub(crate) fn remember_warnings(&mut self, id: ConversationId) {
        if self.trust.warnings().is_empty() {
            return;
        }
        for warning in self.warnings_in(id) {
            self.remember_warning(id, &warning.user);
        }
    }

    fn remember_warning(&mut self, id: ConversationId, user: &UserId) {
        // Avoid a store write in the common case that nothing changes.
        if self.trust.has_warning(user) && !self.groups.get(id).was_warned_of(user) {
            self.groups.get_mut(id).add_warned_user(user);
        }
    }

    /// Returns the state of `user` in the conversation.
    pub fn verification(&self, id: ConversationId, user: &UserId) -> Verification {
        self.state_of(user, &self.paused_by(id))
    }

    fn state_of(&self, user: &UserId, paused_by: &[UserId]) -> Verification {
        if !self.trust.has_verification(user) {
            Verification::Unverified
        } else if self.trust.is_outdated(user) {
            Verification::Changed
        } else if self.trust.has_warning(user) || paused_by.contains(user) {
            Verification::UnapprovedDevice
        } else {
            Verification::Verified
        }
    }

    /// Notes that the conversation has had a message or handshake. After such activity, the key
    /// packages of the conversation's users are looked up sooner.
    pub fn note_activity(&mut self, id: ConversationId) {
        if self.trust.has_verified_contacts() {
            self.active.insert(id);
        }
    }

    /// Verifies the contact's current identity, if `number` is the safety number for it.
    ///
    /// # Errors
    /// [`IdentityError::NotCurrent`], or those of [`TrustStore::safety_number`].
    pub fn verify(
        &mut self,
        contact: &DeviceList,
        number: &str,
        now_ms: u64,
    ) -> Result<(), IdentityError> {
        self.change_trust(|trust| trust.verify(contact, number, now_ms))
    }

    /// Returns the signer of a message, and records a warning if that device is unapproved.
    ///
    /// The signer need not be in the current MLS tree, because the message may be from a past epoch
    /// or a retired group.
    pub(crate) fn check_sender(
        &mut self,
        id: ConversationId,
        sender: &DeviceIdentity,
        key: Vec<u8>,
    ) -> frames::Signer {
        self.note_activity(id);
        let leaf = DeviceKey { device: sender.device, key };
        let check = if self.is_approved(&sender.user, &leaf) {
            SignerCheck::Approved
        } else if self.needs_approval(&sender.user) {
            self.warn(&sender.user, leaf.clone());
            self.remember_warning(id, &sender.user);
            SignerCheck::Unapproved
        } else {
            SignerCheck::Unspecified
        };
        frames::Signer { device: leaf.device.0, key: leaf.key.into(), check: check.into() }
    }

    /// Whether messages from `user` must come from an approved device. If so, a message from any
    /// other device is marked as unapproved.
    ///
    /// For this device's own user, the answer does not depend on whether the conversation has
    /// verified members. If it did, a node could remove the verified members, write in the user's
    /// name, and add the members again.
    fn needs_approval(&self, user: &UserId) -> bool {
        if *user == self.device.identity().user {
            self.trust.has_verified_contacts()
        } else {
            self.trust.has_verification(user)
        }
    }

    /// Updates the approval status of a message's signer, using what this device knows now.
    ///
    /// Suppose that Ben's new phone writes before Ann's device has looked the phone up. That
    /// message is marked as unapproved, and loses the mark after her lookup. Conversely, a message
    /// from before she verified Ben gets the mark if its device is not known to be approved. A
    /// message that was approved when it arrived stays approved, because Ben may have signed that
    /// device out long ago.
    pub fn recheck_signer(&self, sender: &str, signer: &mut frames::Signer) {
        let Ok(user) = UserId::parse(sender) else { return };
        let leaf = DeviceKey { device: DeviceId(signer.device), key: signer.key.to_vec() };
        if self.is_approved(&user, &leaf) {
            signer.set_check(SignerCheck::Approved);
        } else if signer.check() == SignerCheck::Unspecified && self.needs_approval(&user) {
            signer.set_check(SignerCheck::Unapproved);
        }
    }

    /// Applies [`Keyring::recheck_signer`] to a stored message, if it has a signer.
    pub fn recheck_message(&self, message: &mut frames::Message) {
        let sealed = message.body.as_mut().and_then(|body| body.sealed.as_mut());
        if let Some(Content::Signer(signer)) = sealed.and_then(|sealed| sealed.content.as_mut()) {
            self.recheck_signer(&message.sender, signer);
        }
    }

    fn warn(&mut self, user: &UserId, leaf: DeviceKey) {
        if self.trust.warn(user, leaf) {
            self.lookups.request(user);
            self.newly_warned.insert(user.clone());
        }
    }

    /// Records the conversation's unapproved leaves, and schedules lookups of their users.
    ///
    /// Returns all users for whom a lookup could be useful. Users with an outdated verification are
    /// left out, because a lookup cannot make their verification valid again.
    pub(crate) fn check_leaves(&mut self, id: ConversationId) -> Vec<UserId> {
        let mut users = Vec::new();
        for (user, unapproved) in self.checked_users(id) {
            let is_paused = !unapproved.is_empty();
            unapproved.into_iter().for_each(|leaf| self.warn(&user, leaf));
            self.remember_warning(id, &user);
            if self.trust.is_outdated(&user) {
                continue;
            }
            // If this device's user has left the chat group, it cannot send there, so no lookup
            // would help.
            if is_paused && !self.groups.get(id).has_left(&self.device) {
                if !self.lookups.is_paused(id) {
                    // The result is not needed: accessing the group mutably marks it as changed.
                    // The group is then stored again, with the pause recorded as unfinished work.
                    self.groups.get_mut(id);
                }
                self.lookups.on_paused(&user, id);
            }
            users.push(user);
        }
        users
    }

    /// Returns the next lookup that is due, and marks it as in flight.
    pub fn next_lookup(&mut self, now: Duration) -> Option<KeyRequest> {
        while let Some(id) = self.active.pop_first() {
            for user in self.check_leaves(id) {
                self.lookups.on_activity(now, &user);
            }
        }
        let user = self.lookups.start_next(now)?;
        Some(KeyRequest::FetchDevices { needs_identity: self.needs_identity(&user), user })
    }

    /// Whether `user` is this device's user, and the device has no identity.
    pub fn needs_identity(&self, user: &UserId) -> bool {
        *user == self.device.identity().user && !self.trust.has_identity()
    }

    /// Returns the next time at which [`Keyring::next_lookup`] may return a request.
    pub fn next_lookup_deadline(&self, now: Duration) -> Option<Duration> {
        self.lookups.next_deadline(now)
    }

    pub(crate) fn handle_lookup(&mut self, now: Duration, user: &UserId, response: &KeyResponse) {
        if !self.lookups.accept_response(user) {
            return;
        }
        self.has_trust_changed |= self.newly_warned.remove(user);
        if let KeyResponse::Devices(list) = response {
            let newest = self.device.key_package();
            if let Some(own) = list.devices.iter().find(|it| Some(it.package.as_slice()) == newest)
            {
                self.device.on_package_accepted(&own.package);
                self.published_package = Some(own.package.clone());
            }
            self.change_trust(|trust| trust.observe(list));
        }
        let mut paused = self.lookups.paused_conversations(user);
        paused.retain(|id| {
            let unapproved = self.checked_users(*id).remove(user).unwrap_or_default();
            if let KeyResponse::Devices(list) = response
                && unapproved.iter().any(|leaf| list.devices.iter().all(|it| it.leaf != *leaf))
            {
                self.pending_work.entry(*id).or_default().users_to_check.insert(user.clone());
            }
            let is_paused = !unapproved.is_empty()
                && !self.trust.is_outdated(user)
                && !self.groups.get(*id).has_left(&self.device);
            if !is_paused {
                self.groups.get_mut(*id);
            }
            is_paused
        });
        self.lookups.finish(now, user, paused, *response == KeyResponse::Unavailable);
    }

    /// Returns whether the cluster has accepted the newest key package.
    ///
    /// Returns `None` until the cluster has answered. Also returns `None` while the device has no
    /// identity key and is still looking up its own user to find one.
    pub fn is_package_published(&self) -> Option<bool> {
        let package = self.device.key_package()?;
        if !self.trust.has_identity() && !self.lookups.has_finished(&self.device.identity().user) {
            None
        } else if self.device.was_accepted(package) {
            Some(true)
        } else {
            (self.published_package.as_deref() == Some(package)).then_some(false)
        }
    }
}
