//! Applies the [`TrustStore`] to conversations: finds unapproved devices, pauses sending, and reads
//! the key packages that may end a pause.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, UserId};

use super::cross_signing::{DeviceKey, DeviceList};
use super::{DeviceIdentity, KeyRequest, KeyResponse, Keyring, TrustStore};
use crate::{IdentityError, NewDevice, Verification};

impl Keyring {
    pub(crate) fn trust(&self) -> &TrustStore {
        &self.trust
    }

    /// Runs `change`, and replaces the key package if it has to say something else now.
    pub(crate) fn change_trust<T>(&mut self, change: impl FnOnce(&mut TrustStore) -> T) -> T {
        let revision = self.trust.revision();
        let own_user = &self.device.identity().user;
        let old_key = self.trust.trusted_key(own_user).map(|key| key.to_vec());
        let result = change(&mut self.trust);
        self.is_identity_unannounced |=
            old_key.is_some_and(|old| self.trust.trusted_key(own_user) != Some(&old));
        if self.trust.revision() != revision {
            self.has_trust_changed = true;
            let extension = self.trust.extension(&self.device);
            if let Err(error) = self.device.set_cross_signing(extension) {
                tracing::warn!(%error, "end-to-end encryption: cannot create a key package");
            }
        }
        result
    }

    /// Schedules a commit in every group once a replaced identity is published. The handshake makes
    /// contacts read it, and removes the devices that the user has signed out.
    pub(super) fn announce_identity(&mut self) {
        if self.is_package_published() == Some(true)
            && std::mem::take(&mut self.is_identity_unannounced)
        {
            let joined = self.groups.keys().copied().filter(|id| self.has_keys(*id));
            for id in Vec::from_iter(joined) {
                self.request_rekey(id);
            }
        }
    }

    /// Learns from a list that the application has just had read.
    pub(crate) fn observe_devices(&mut self, list: &DeviceList) {
        self.lookups.on_overtaken(&list.user);
        self.change_trust(|trust| trust.observe(list));
    }

    /// Returns the warnings, if the state of verification may have changed since the last call.
    pub(crate) fn take_trust_change(&mut self) -> Option<Vec<NewDevice>> {
        // Most new devices turn out to be approved, so a warning waits for its lookup.
        let has_changed =
            self.newly_warned.is_empty() && std::mem::take(&mut self.has_trust_changed);
        (has_changed && self.trust.has_contacts()).then(|| self.trust.warnings())
    }

    /// Returns the verified contacts of an encrypted conversation and the own user, each with their
    /// unapproved leaves. Empty if it has no verified contact.
    fn checked_users(&self, id: ConversationId) -> BTreeMap<UserId, Vec<DeviceKey>> {
        let is_relevant = self.trust.has_verified_contacts() && self.is_encrypted(id) == Some(true);
        let Some(group) = self.groups.get(&id).filter(|_| is_relevant) else {
            return BTreeMap::new();
        };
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
    pub(crate) fn paused_by(&self, id: ConversationId) -> Vec<UserId> {
        let mut users = self.checked_users(id);
        users.retain(|user, unapproved| !unapproved.is_empty() || self.trust.is_outdated(user));
        users.into_keys().collect()
    }

    /// Like [`Keyring::paused_by`], but without the moment that it takes to look up a new device.
    pub(crate) fn lastingly_paused_by(&self, id: ConversationId) -> Vec<UserId> {
        let mut users = self.paused_by(id);
        users.retain(|it| self.trust.is_outdated(it) || self.lookups.is_pause_confirmed(it, id));
        users
    }

    pub(crate) fn verification(&self, id: ConversationId, user: &UserId) -> Verification {
        if !self.trust.has_verification(user) {
            Verification::Unverified
        } else if self.trust.is_outdated(user) {
            Verification::Changed
        } else if self.trust.has_warning(user) || self.paused_by(id).contains(user) {
            Verification::UnapprovedDevice
        } else {
            Verification::Verified
        }
    }

    /// Notes a message or handshake in the conversation, which makes lookups due sooner.
    pub(crate) fn note_activity(&mut self, id: ConversationId) {
        if self.trust.has_verified_contacts() {
            self.active.insert(id);
        }
    }

    /// Verifies a contact, and checks the leaves of all conversations.
    pub(crate) fn verify(
        &mut self,
        contact: &DeviceList,
        number: &str,
        now_ms: u64,
    ) -> Result<(), IdentityError> {
        self.change_trust(|trust| trust.verify(contact, number, now_ms))?;
        for id in Vec::from_iter(self.groups.keys().copied()) {
            self.check_leaves(id);
        }
        Ok(())
    }

    /// Records the sender of a message if it is unapproved. It need not be in the current tree: the
    /// message may be of a past epoch or a retired group.
    pub(super) fn check_sender(
        &mut self,
        id: ConversationId,
        sender: &DeviceIdentity,
        key: Vec<u8>,
    ) {
        self.note_activity(id);
        let leaf = DeviceKey { device: sender.device, key };
        if !self.trust.has_verified_contacts() || self.is_approved(&sender.user, &leaf) {
            return;
        }
        let is_checked = match sender.user == self.device.identity().user {
            // Outside the group, this device cannot rule out that it has a verified contact.
            true => !self.has_keys(id) || !self.checked_users(id).is_empty(),
            false => self.trust.has_verification(&sender.user),
        };
        if is_checked {
            self.warn(&sender.user, leaf);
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
    pub(super) fn check_leaves(&mut self, id: ConversationId) -> Vec<UserId> {
        let mut users = Vec::new();
        for (user, unapproved) in self.checked_users(id) {
            let is_paused = !unapproved.is_empty();
            unapproved.into_iter().for_each(|leaf| self.warn(&user, leaf));
            if self.trust.is_outdated(&user) {
                continue;
            }
            if is_paused {
                self.lookups.on_paused(&user, id);
            }
            users.push(user);
        }
        users
    }

    /// Returns the next lookup that is due, and marks it as in flight.
    pub(crate) fn next_lookup(&mut self, now: Duration) -> Option<KeyRequest> {
        while let Some(id) = self.active.pop_first() {
            for user in self.check_leaves(id) {
                self.lookups.on_activity(now, &user);
            }
        }
        let user = self.lookups.start_next(now)?;
        Some(KeyRequest::FetchDevices { needs_identity: self.needs_identity(&user), user })
    }

    /// Whether `user` is this device's user, and the device has no identity.
    pub(crate) fn needs_identity(&self, user: &UserId) -> bool {
        *user == self.device.identity().user && !self.trust.has_identity()
    }

    /// Returns the next time at which [`Keyring::next_lookup`] may return a request.
    pub(crate) fn next_lookup_deadline(&self, now: Duration) -> Option<Duration> {
        self.lookups.next_deadline(now)
    }

    pub(super) fn handle_lookup(&mut self, now: Duration, user: &UserId, response: &KeyResponse) {
        if !self.lookups.accept_response(user) {
            return;
        }
        self.has_trust_changed |= self.newly_warned.remove(user);
        if let KeyResponse::Devices(list) = response {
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
            !unapproved.is_empty() && !self.trust.is_outdated(user)
        });
        self.lookups.finish(now, user, paused, *response == KeyResponse::Unavailable);
    }

    /// Returns whether the cluster has accepted the newest key package. `None` until it has
    /// answered, and while a device without an identity has yet to look for one.
    pub(crate) fn is_package_published(&self) -> Option<bool> {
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
