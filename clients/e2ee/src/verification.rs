//! Applies the [`TrustStore`] to conversations: finds unapproved devices, pauses sending, and reads
//! the key packages that may end a pause.
//!
//! `docs/design/encryption.md` explains encryption and verification with an example.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, DeviceId, UserId};
use proto::frames::{self, SignerCheck, sealed::Content};

use crate::cross_signing::{DeviceKey, DeviceList};
use crate::{DeviceIdentity, KeyRequest, KeyResponse, Keyring, TrustStore};
use crate::{IdentityError, NewDevice};

/// What the user's verification of a contact says about that contact in a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// The contact is not verified. New devices are announced, but pause nothing.
    Unverified,
    /// The verified identity has approved all of the contact's devices in the conversation.
    Verified,
    /// The contact has an unapproved device here, which pauses sending, or there is a
    /// [warning](TrustStore::warnings) about one.
    UnapprovedDevice,
    /// The contact has another identity now, or was verified with version 0.1. Sending is paused
    /// until the user verifies them again or removes the verification.
    Changed,
}

/// Another user in an encrypted conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVerification {
    /// The user.
    pub user: UserId,
    /// What the verification of that user says about them here.
    pub state: Verification,
    /// Their devices in the MLS group.
    pub devices: Vec<DeviceId>,
}

impl Keyring {
    /// Returns the user's identity and verified contacts.
    pub fn trust(&self) -> &TrustStore {
        &self.trust
    }

    /// Runs `change`, and replaces the key package if it has to say something else now.
    pub fn change_trust<T>(&mut self, change: impl FnOnce(&mut TrustStore) -> T) -> T {
        let revision = self.trust.revision();
        let own_user = &self.device.identity().user;
        let old_key = self.trust.trusted_key(own_user).map(|key| key.to_vec());
        let result = change(&mut self.trust);
        self.is_identity_unannounced |=
            old_key.is_some_and(|old| self.trust.trusted_key(own_user) != Some(&old));
        if self.trust.revision() != revision {
            self.has_trust_changed = true;
            // If this fails, the old package stays published until it is renewed for its age.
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

    /// Schedules a commit in every group once a replaced identity is published. The handshake makes
    /// contacts read it, and removes the devices that the user has signed out.
    pub(crate) fn announce_identity(&mut self) {
        if self.is_package_published() == Some(true)
            && std::mem::take(&mut self.is_identity_unannounced)
        {
            self.start_commits();
        }
    }

    /// Learns from a list that the application has just had read.
    pub fn observe_devices(&mut self, list: &DeviceList) {
        self.lookups.on_overtaken(&list.user);
        self.change_trust(|trust| trust.observe(list));
    }

    /// Returns the warnings, if the state of verification may have changed since the last call.
    pub fn take_trust_change(&mut self) -> Option<Vec<NewDevice>> {
        // Most new devices turn out to be approved, so a warning waits for its lookup.
        let has_changed =
            self.newly_warned.is_empty() && std::mem::take(&mut self.has_trust_changed);
        (has_changed && self.trust.has_contacts()).then(|| self.trust.warnings())
    }

    /// Returns the verified contacts of an encrypted conversation and the own user, each with their
    /// unapproved leaves. Empty if it has no verified contact.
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

    /// Returns the users because of whom nothing may be encrypted in the conversation.
    pub fn paused_by(&self, id: ConversationId) -> Vec<UserId> {
        let mut users = self.checked_users(id);
        users.retain(|user, unapproved| !unapproved.is_empty() || self.trust.is_outdated(user));
        users.into_keys().collect()
    }

    /// Like [`Keyring::paused_by`], but without the moment that it takes to look up a new device.
    pub fn lastingly_paused_by(&self, id: ConversationId) -> Vec<UserId> {
        let mut users = self.paused_by(id);
        users.retain(|it| self.trust.is_outdated(it) || self.lookups.is_pause_confirmed(it, id));
        users
    }

    /// Returns the other users who have a device in the conversation's MLS group or are verified
    /// members, ordered by id.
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

    /// Returns the warnings about the conversation's verified contacts and, if it has any, about
    /// the own user. A conversation that has one must not be shown as verified. A warning stays
    /// when its user leaves, because a node can remove any member.
    pub fn warnings_in(&self, id: ConversationId) -> Vec<NewDevice> {
        let users = self.checked_users(id);
        let mut warnings = self.trust.warnings();
        let group = self.groups.get(id);
        warnings.retain(|it| users.contains_key(&it.user) || group.was_warned_of(&it.user));
        warnings
    }

    /// Ties the conversation's warnings to it. Call it before its members or leaves change.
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

    /// Notes a message or handshake in the conversation, which makes lookups due sooner.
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

    /// Returns the signer of a message, and records a warning if it is unapproved. It need not be in
    /// the current tree: the message may be of a past epoch or a retired group.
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

    /// Whether a message of `user` is marked unless its device is approved.
    ///
    /// For the own user, that does not depend on the conversation's members. A node could remove
    /// the verified ones, write in the user's name, and add them again.
    fn needs_approval(&self, user: &UserId) -> bool {
        if *user == self.device.identity().user {
            self.trust.has_verified_contacts()
        } else {
            self.trust.has_verification(user)
        }
    }

    /// Brings the check of a message's signer up to date with what this device knows now.
    ///
    /// Ben's new phone may write before Ann has looked it up: that message loses its mark once she
    /// has. And a message from before she verified him gains one if its device is not known to be
    /// approved. A message that was approved when it arrived stays so, because Ben may have signed
    /// that device out long ago.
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

    /// Records the conversation's unapproved leaves, and schedules lookups of their users. Returns
    /// all users about whom a lookup could tell something: it cannot renew an outdated verification.
    pub(crate) fn check_leaves(&mut self, id: ConversationId) -> Vec<UserId> {
        let mut users = Vec::new();
        for (user, unapproved) in self.checked_users(id) {
            let is_paused = !unapproved.is_empty();
            unapproved.into_iter().for_each(|leaf| self.warn(&user, leaf));
            self.remember_warning(id, &user);
            if self.trust.is_outdated(&user) {
                continue;
            }
            // A user who has left the chat group cannot send there, so no lookup would help.
            if is_paused && !self.groups.get(id).has_left(&self.device) {
                if !self.lookups.is_paused(id) {
                    // The pause is stored as unfinished work.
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

    /// Returns whether the cluster has accepted the newest key package. `None` until it has
    /// answered, and while a device without an identity has yet to look for one.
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
