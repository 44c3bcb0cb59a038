//! The sans-IO key management of one device, for end-to-end encryption with MLS (RFC 9420).
//!
//! It tracks the MLS group of each conversation, decides which requests and handshakes are needed
//! to obtain or change its keys, and encrypts and decrypts messages. The conversation's log orders
//! the handshakes.
//!
//! Invariants:
//!
//! 1. Nothing is encrypted for a non-member, and nothing is sent as plaintext where encryption was
//!    requested or may be enabled.
//! 2. A message is retried with the same bytes until it is answered, and encrypted again only after
//!    a refusal. The cluster treats different bodies with one message id as a conflict.
//! 3. The result of [`Keyring::take_changes`] must be stored before any ciphertext leaves the
//!    device, and in the same transaction as decrypted messages. That way no key is used twice,
//!    even after a crash.
//! 4. A message that cannot be decrypted is marked as unreadable and blocks nothing.
//! 5. After an invalid handshake the device replaces the MLS group with a new one (decision 55).
//! 6. In a conversation with a verified contact, nothing is encrypted while that contact or the own
//!    user has a leaf that their identity has not signed (decision 87).

mod cross_signing;
mod device;
mod digests;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod group;
mod group_state;
mod identity;
mod key_store;
mod limits;
mod lookups;
mod metadata;
mod requests;
mod trust;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{
    Body, ChangeNumber, ConversationId, EncryptedPayload, GroupId, Handshake, MessageId, Timestamp,
    UserId,
};

use proto::frame::SendTarget;
use proto::frames;

use crate::dormant::ListScan;
use crate::key_backup::StoredBackup;
use crate::{NewDevice, UnreadableReason, relations};
use device::LocalDevice;
use group_state::MlsGroupState;
use key_store::SecretMap;
use lookups::LookupSchedule;
use metadata::MembershipState;
use requests::PendingKeyWork;

pub(crate) use cross_signing::DeviceList;
pub(crate) use identity::DeviceIdentity;
pub(crate) use requests::{KeyRequest, KeyResponse, PackageSelection};
pub(crate) use trust::TrustStore;

/// An internal key management error. The application only sees its effect: an unreadable message,
/// or a retry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeysError {
    /// Input from another device or from the cluster is invalid.
    #[error("invalid MLS input: {0}")]
    InvalidInput(String),
    /// The stored keys cannot be decoded.
    #[error("the stored keys are corrupt: {0}")]
    Corrupt(String),
    /// The MLS library failed.
    #[error("MLS operation failed: {0}")]
    Failed(String),
}

impl KeysError {
    fn invalid_input(error: impl std::fmt::Display) -> KeysError {
        KeysError::InvalidInput(error.to_string())
    }

    fn corrupt(error: impl std::fmt::Display) -> KeysError {
        KeysError::Corrupt(error.to_string())
    }

    fn failed(error: impl std::fmt::Display) -> KeysError {
        KeysError::Failed(error.to_string())
    }
}

/// An update of one stored secret. It belongs to a conversation or, without one, to the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SecretChange {
    pub(crate) conversation: Option<ConversationId>,
    pub(crate) name: Vec<u8>,
    /// `None` if the secret was deleted.
    pub(crate) value: Option<Vec<u8>>,
}

/// All MLS state of one device.
pub(crate) struct Keyring {
    device: LocalDevice,
    trust: TrustStore,
    /// Whether the application has yet to learn of a change to `trust`.
    has_trust_changed: bool,
    /// Users with a warning that is announced after their next lookup.
    newly_warned: BTreeSet<UserId>,
    lookups: LookupSchedule,
    /// Conversations with a message or handshake that `lookups` does not reflect yet.
    active: BTreeSet<ConversationId>,
    groups: BTreeMap<ConversationId, MlsGroupState>,
    /// Conversations whose secrets may have changed since the last [`Keyring::take_changes`].
    dirty: BTreeSet<ConversationId>,
    pending_work: BTreeMap<ConversationId, PendingKeyWork>,
    publish_work: PendingKeyWork,
    published_package: Option<Vec<u8>>,
    /// The device has replaced its identity, and has yet to tell its conversations.
    is_identity_unannounced: bool,
    /// Conversations with a handshake that has not been sent yet.
    unsent_handshakes: BTreeSet<ConversationId>,
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keyring").field("groups", &self.groups.len()).finish_non_exhaustive()
    }
}

impl Keyring {
    /// Restores the keys from stored secrets. Without any, creates those of a new device.
    ///
    /// # Errors
    /// [`KeysError::Corrupt`] if the secrets cannot be decoded.
    pub(crate) fn restore(
        own_member: DeviceIdentity,
        secrets: impl IntoIterator<Item = (Option<ConversationId>, Vec<u8>, Vec<u8>)>,
    ) -> Result<Keyring, KeysError> {
        let mut scopes: BTreeMap<Option<ConversationId>, SecretMap> = BTreeMap::new();
        for (conversation, name, value) in secrets {
            scopes.entry(conversation).or_default().insert(name, value);
        }
        let mut device =
            LocalDevice::restore(own_member, scopes.remove(&None).unwrap_or_default())?;
        let trust = TrustStore::restore(device.identity().user.clone(), &device.key_store)?;
        device.set_cross_signing(trust.extension(&device))?;
        let mut lookups = LookupSchedule::default();
        lookups.request(&device.identity().user);
        let groups = scopes.into_iter().filter_map(|(conversation, values)| {
            let id = conversation?;
            Some(MlsGroupState::restore(id, values).map(|group| (id, group)))
        });
        let groups: BTreeMap<_, _> = groups.collect::<Result<_, _>>()?;
        // Resume the requests and handshakes that the previous run left unfinished.
        let pending_work = groups.keys().map(|id| (*id, PendingKeyWork::default())).collect();
        let unsent_handshakes = groups.iter().filter(|(_, group)| group.has_pending_handshake());
        let unsent_handshakes = unsent_handshakes.map(|(id, _)| *id).collect();
        Ok(Keyring {
            trust,
            has_trust_changed: false,
            newly_warned: BTreeSet::new(),
            lookups,
            active: BTreeSet::new(),
            device,
            groups,
            dirty: BTreeSet::new(),
            pending_work,
            publish_work: PendingKeyWork::default(),
            published_package: None,
            is_identity_unannounced: false,
            unsent_handshakes,
        })
    }

    /// Creates a new key package if the device has no fresh one at the cluster time `now`.
    pub(crate) fn renew_package_if_due(&mut self, now: Timestamp) -> Result<(), KeysError> {
        if self.device.needs_new_package(now) {
            self.device.renew_package()?;
        }
        Ok(())
    }

    /// Returns the secrets that changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Result<Vec<SecretChange>, KeysError> {
        self.trust.save(&mut self.device.key_store);
        let to_change = |conversation: Option<ConversationId>| {
            move |(name, value)| SecretChange { conversation, name, value }
        };
        let mut changes: Vec<_> =
            self.device.key_store.take_changes().into_iter().map(to_change(None)).collect();
        for id in std::mem::take(&mut self.dirty) {
            if let Some(group) = self.groups.get_mut(&id) {
                changes.extend(group.take_changes()?.into_iter().map(to_change(Some(id))));
            }
        }
        Ok(changes)
    }

    fn group_mut(&mut self, id: ConversationId) -> Result<&mut MlsGroupState, KeysError> {
        self.dirty.insert(id);
        match self.groups.entry(id) {
            std::collections::btree_map::Entry::Occupied(known) => Ok(known.into_mut()),
            std::collections::btree_map::Entry::Vacant(new) => {
                Ok(new.insert(MlsGroupState::restore(id, SecretMap::new())?))
            }
        }
    }

    /// Starts tracking a conversation to which a message is about to be sent.
    pub(crate) fn track(&mut self, id: ConversationId, to: &SendTarget) -> Result<(), KeysError> {
        // Avoid a store write in the common case that the recipient is already known.
        let is_known = |group: &MlsGroupState| group.recipient().as_ref() == Some(to);
        if !self.groups.get(&id).is_some_and(is_known) {
            self.group_mut(id)?.set_recipient(to);
        }
        self.schedule(id);
        Ok(())
    }

    /// Schedules a check of whether the conversation needs key work.
    pub(crate) fn schedule(&mut self, id: ConversationId) {
        self.pending_work.entry(id).or_default();
    }

    /// Returns the recipient by which the conversation is addressed.
    pub(crate) fn recipient(&self, id: ConversationId) -> SendTarget {
        let peer = self.groups.get(&id).and_then(MlsGroupState::recipient);
        peer.unwrap_or(SendTarget::Conversation(id))
    }

    /// Requests encryption for a conversation. Nothing is sent to it as plaintext afterwards.
    pub(crate) fn require_encryption(
        &mut self,
        id: ConversationId,
        to: &SendTarget,
    ) -> Result<(), KeysError> {
        self.schedule_now(id, to)?;
        self.group_mut(id)?.request_encryption();
        Ok(())
    }

    /// Schedules the conversation's key work immediately, even if it was given up before.
    pub(crate) fn schedule_now(
        &mut self,
        id: ConversationId,
        to: &SendTarget,
    ) -> Result<(), KeysError> {
        self.track(id, to)?;
        self.pending_work.entry(id).or_default().retry_now();
        Ok(())
    }

    /// Whether a message can be sent to the conversation now, encrypted or not.
    pub(crate) fn can_send(&self, id: ConversationId) -> bool {
        self.groups.get(&id).is_some_and(|group| match group.membership() {
            MembershipState::NotEncrypted => !group.is_encryption_requested(),
            // Wait until new members have the keys, so that they can read the next message.
            MembershipState::Joined => {
                let is_adding_members =
                    |work: &PendingKeyWork| !work.users_to_add.is_empty() && !work.given_up;
                !self.pending_work.get(&id).is_some_and(is_adding_members)
                    && group.non_member_leaves(&self.device).is_empty()
                    && self.paused_by(id).is_empty()
            }
            MembershipState::Unknown | MembershipState::NotJoined => false,
        })
    }

    /// Notes that history has an encrypted message that was not delivered yet. The conversation is
    /// encrypted, and a Welcome may still arrive.
    pub(crate) fn note_encrypted_history(
        &mut self,
        now: Duration,
        id: ConversationId,
    ) -> Result<(), KeysError> {
        if self.is_encrypted(id) != Some(true) {
            self.group_mut(id)?.set_encrypted(true);
            self.pending_work.entry(id).or_default().defer(now);
        }
        Ok(())
    }

    /// Returns whether messages to the conversation must be encrypted, or `None` if that is
    /// unknown.
    pub(crate) fn is_encrypted(&self, id: ConversationId) -> Option<bool> {
        let group = self.groups.get(&id)?;
        match group.membership() {
            _ if group.is_encryption_requested() => Some(true),
            MembershipState::Unknown => None,
            MembershipState::NotEncrypted => Some(false),
            MembershipState::NotJoined | MembershipState::Joined => Some(true),
        }
    }

    /// Whether this device is in the conversation's MLS group.
    pub(crate) fn has_keys(&self, id: ConversationId) -> bool {
        self.groups.get(&id).is_some_and(|group| group.membership() == MembershipState::Joined)
    }

    /// Returns the body to send: encrypted if the device has the keys, otherwise unchanged.
    /// Requires [`Keyring::can_send`].
    ///
    /// The result is persisted, so retries get the same bytes until [`Keyring::discard_ciphertext`]
    /// or [`Keyring::finish_send`], even after a restart.
    pub(crate) fn encrypt(
        &mut self,
        id: ConversationId,
        ticket: u64,
        message_id: &MessageId,
        body: Body,
    ) -> Result<Body, KeysError> {
        let device = &self.device;
        let Some(group) = self.groups.get_mut(&id) else { return Ok(body) };
        let name = ciphertext_entry_name(ticket);
        match group.entry(&name) {
            Some(cached) if cached == PLAINTEXT_MARKER => return Ok(body),
            Some(cached) => {
                return proto::frame::decode_body(Bytes::from(cached)).map_err(KeysError::corrupt);
            }
            None => self.dirty.insert(id),
        };
        if group.membership() != MembershipState::Joined {
            if relations::outgoing_relation(&body).is_some() {
                group.request_encryption();
                return Err(KeysError::failed("an edit or reaction waits for the group's keys"));
            }
            group.set_entry(&name, Some(PLAINTEXT_MARKER.to_vec()));
            return Ok(body);
        }
        let encrypted = group.encrypt(device, message_id, body)?;
        group.set_entry(&name, Some(proto::frame::encode_body(encrypted.clone()).to_vec()));
        Ok(encrypted)
    }

    /// Whether a message was encrypted for an attempt that the cluster may have stored.
    pub(crate) fn has_ciphertext(&self, id: ConversationId, ticket: u64) -> bool {
        let name = ciphertext_entry_name(ticket);
        self.groups.get(&id).is_some_and(|group| group.entry(&name).is_some())
    }

    /// Drops the ciphertext of a refused message, so that the next attempt is encrypted again.
    pub(crate) fn discard_ciphertext(&mut self, id: ConversationId, ticket: u64) {
        self.finish_send(id, ticket);
        self.schedule(id);
    }

    /// Notes that the cluster only accepts encrypted messages in the conversation.
    pub(crate) fn mark_encrypted(&mut self, id: ConversationId) -> Result<(), KeysError> {
        self.group_mut(id)?.set_encrypted(true);
        self.schedule(id);
        Ok(())
    }

    /// Drops the ciphertext of a completed send and returns it, if the message was encrypted.
    pub(crate) fn finish_send(
        &mut self,
        id: ConversationId,
        ticket: u64,
    ) -> Option<Arc<EncryptedPayload>> {
        let group = self.groups.get_mut(&id)?;
        let name = ciphertext_entry_name(ticket);
        let cached = group.entry(&name)?;
        group.set_entry(&name, None);
        self.dirty.insert(id);
        proto::frame::decode_body(Bytes::from(cached)).ok()?.encrypted
    }

    /// Notes that an encrypted message of this device was stored at `seq`. A node may have given the
    /// first handshake a later number, or none.
    pub(crate) fn on_ciphertext_stored(&mut self, id: ConversationId, seq: u64) {
        if let Ok(group) = self.group_mut(id) {
            group.record_encrypted_seq(Some(seq));
        }
    }

    /// Whether a reply to the group or the other user that `message` names would go to `id`.
    pub(crate) fn is_addressed_to(&self, id: ConversationId, message: &frames::Message) -> bool {
        let own = self.device.identity();
        let to = if !message.group.is_empty() {
            GroupId::parse(&message.group).ok().map(SendTarget::Group)
        } else if message.sender == own.user.as_str() {
            UserId::parse(&message.receiver).ok().map(SendTarget::Receiver)
        } else {
            UserId::parse(&message.sender).ok().map(SendTarget::Receiver)
        };
        to.is_some_and(|to| own.reaches(&to, id))
    }

    /// Decrypts an incoming message.
    pub(crate) fn decrypt(
        &mut self,
        id: ConversationId,
        sender: &DeviceIdentity,
        message_id: &str,
        epoch: u64,
        ciphertext: &[u8],
    ) -> Result<frames::MessageBody, UnreadableReason> {
        let group = self.group_mut(id).map_err(|_| UnreadableReason::AuthenticationFailed)?;
        let decrypted = group.decrypt(sender, message_id, epoch, ciphertext);
        if group.membership() != MembershipState::Joined {
            self.schedule(id);
        }
        let (body, sender_key) = decrypted?;
        let own = self.device.identity();
        let is_direct =
            self.trust.peer(id).is_some() || matches!(self.recipient(id), SendTarget::Receiver(_));
        if is_direct && sender.user != own.user && !own.is_direct_with(&sender.user, id) {
            return Err(UnreadableReason::AuthenticationFailed);
        }
        self.check_sender(id, sender, sender_key);
        Ok(body)
    }

    /// Whether a message at `seq` must be encrypted.
    pub(crate) fn is_encrypted_at(&self, id: ConversationId, seq: u64) -> bool {
        self.groups.get(&id).is_some_and(|group| group.is_encrypted_at(seq))
    }

    /// Applies another device's handshake.
    ///
    /// # Errors
    /// [`KeysError::InvalidInput`] if it is invalid. This device then resets the group.
    pub(crate) fn apply_handshake(
        &mut self,
        now: Duration,
        id: ConversationId,
        seq: u64,
        epoch: u64,
        handshake: &Handshake,
    ) -> Result<(), KeysError> {
        self.group_mut(id)?;
        let group = self.groups.get_mut(&id).expect("inserted above");
        let result = group.process_handshake(&mut self.device, seq, epoch, handshake);
        if group.membership() != MembershipState::Joined {
            self.pending_work.entry(id).or_default().defer(now);
        }
        for user in self.check_leaves(id) {
            self.lookups.on_handshake(&user);
        }
        self.note_activity(id);
        result
    }

    /// Returns the devices that handshakes have added to the conversation since the last call.
    pub(crate) fn take_new_devices(&mut self, id: ConversationId) -> Vec<NewDevice> {
        self.group_mut(id).map(MlsGroupState::take_new_devices).unwrap_or_default()
    }

    /// Returns what the device knows about the user's key backup.
    pub(crate) fn backup(&self) -> StoredBackup {
        let stored = self.device.key_store.entry(BACKUP_ENTRY);
        stored.and_then(|stored| proto::json::from_slice(&stored).ok()).unwrap_or_default()
    }

    /// Replaces the state of the key backup. Under another key, identities are uploaded again.
    pub(crate) fn set_backup(&mut self, backup: &StoredBackup) {
        if self.backup().key != backup.key {
            self.trust.reset_uploads();
        }
        let stored = serde_json::to_vec(backup).expect("the state is valid JSON");
        self.device.key_store.put_entry(BACKUP_ENTRY, stored);
    }

    /// Returns how far the device has searched the conversation list for MLS groups to join.
    pub(crate) fn list_scan(&self) -> ListScan {
        let stored = self.device.key_store.entry(LIST_SCAN_ENTRY);
        stored.and_then(|stored| proto::json::from_slice(&stored).ok()).unwrap_or_default()
    }

    pub(crate) fn set_list_scan(&mut self, scan: &ListScan) {
        let stored = serde_json::to_vec(scan).expect("the state is valid JSON");
        self.device.key_store.put_entry(LIST_SCAN_ENTRY, stored);
    }

    /// Notes that `users` were added to or removed from a group by change number `change`.
    pub(crate) fn on_members_changed(
        &mut self,
        id: ConversationId,
        users: &[String],
        are_members: bool,
        change: u64,
    ) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.apply_membership_change(users, are_members, change);
            self.dirty.insert(id);
        }
    }

    /// Returns the next handshake to send. An unanswered handshake is returned once per run.
    pub(crate) fn next_handshake(&mut self) -> Option<(ConversationId, MessageId, Body)> {
        while let Some(id) = self.unsent_handshakes.pop_first() {
            if let Some(Ok(Some((message_id, body)))) =
                self.groups.get(&id).map(MlsGroupState::pending_handshake)
            {
                return Some((id, message_id, body));
            }
        }
        None
    }

    /// Marks the encrypted message at `seq` as processed. Returns false if it already was, in which
    /// case the result is in the store.
    pub(crate) fn mark_processed(&mut self, id: ConversationId, seq: u64) -> bool {
        self.group_mut(id).is_ok_and(|group| group.mark_processed(seq))
    }

    /// Discards the keys of a conversation whose history was rewritten.
    pub(crate) fn on_history_rewritten(&mut self, id: ConversationId) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.discard_history();
            self.dirty.insert(id);
            self.pending_work.insert(id, PendingKeyWork::default());
        }
    }

    /// Handles the acceptance of this device's handshake at `seq`.
    pub(crate) fn on_handshake_accepted(
        &mut self,
        id: ConversationId,
        seq: u64,
    ) -> Result<(), KeysError> {
        if let Some(work) = self.pending_work.get_mut(&id) {
            work.complete();
        }
        self.group_mut(id)?.handshake_accepted(Some(seq))?;
        self.check_leaves(id);
        self.note_activity(id);
        Ok(())
    }

    /// Handles the refusal of this device's handshake.
    pub(crate) fn on_handshake_refused(
        &mut self,
        now: Duration,
        id: ConversationId,
        refusal: HandshakeRefusal,
    ) -> Result<(), KeysError> {
        let group = self.group_mut(id)?;
        group.handshake_refused(refusal == HandshakeRefusal::StaleEpoch)?;
        if let HandshakeRefusal::StaleMembers(change) = refusal {
            group.advance_last_change(ChangeNumber(change));
        }
        let work = self.pending_work.entry(id).or_default();
        match refusal {
            // The winning handshake may already have done what this one was for.
            HandshakeRefusal::StaleEpoch => {
                work.needs_rekey = false;
                work.defer(now);
            }
            HandshakeRefusal::StaleMembers(_) => {}
            HandshakeRefusal::Permanent => work.give_up(now),
        }
        Ok(())
    }

    /// Schedules a key rotation, which the cluster requires before it accepts more messages.
    pub(crate) fn request_rekey(&mut self, id: ConversationId) {
        let work = self.pending_work.entry(id).or_default();
        work.needs_rekey = true;
    }

    /// Schedules adding the devices of `users` to the MLS group.
    pub(crate) fn add_members(&mut self, id: ConversationId, users: &[UserId]) {
        self.pending_work.entry(id).or_default().users_to_add.extend(users.iter().cloned());
    }

    /// Whether the device has stopped trying to get the conversation's keys for now, because the
    /// cluster refused or no other member can decrypt.
    pub(crate) fn has_given_up(&self, id: ConversationId) -> bool {
        self.pending_work.get(&id).is_some_and(|work| work.given_up)
    }
}

/// Why the cluster refused a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeRefusal {
    /// Another handshake was accepted for the same epoch.
    StaleEpoch,
    /// A member was removed. The handshake must reflect the members as of this change number.
    StaleMembers(u64),
    /// This device is not allowed to make the change.
    Permanent,
}

/// The entry of the device's key store that holds its [`StoredBackup`].
const BACKUP_ENTRY: &str = "backup";
/// The entry that holds its [`ListScan`].
const LIST_SCAN_ENTRY: &str = "list-scan";

/// Stored instead of a ciphertext for a message that was sent as plaintext.
const PLAINTEXT_MARKER: &[u8] = b"";

fn ciphertext_entry_name(ticket: u64) -> String {
    format!("ciphertext/{ticket:016x}")
}

#[cfg(test)]
mod tests;
