//! The [`Keyring`]: all MLS state of one device, and what it decides about outgoing messages.
//!
//! It tracks the MLS group of each conversation, and encrypts messages once it has the keys. The
//! conversation's log orders the handshakes (the messages that change the keys). The client that
//! uses the keyring is called the *driver*. The keyring's other methods are in `requests` (getting
//! and changing keys), `incoming`, `verification` and `review`.
//!
//! `docs/design/encryption.md` explains encryption and verification with an example.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{
    Body, ChangeNumber, ConversationId, EncryptedPayload, Epoch, MessageId, Timestamp, UserId,
};
use proto::frame::SendTarget;

use crate::device::LocalDevice;
use crate::group_cache::GroupCache;
use crate::group_state::{CIPHERTEXT_PREFIX, MlsEntry};
use crate::key_store::SecretMap;
use crate::lookups::LookupSchedule;
use crate::metadata::MembershipState;
use crate::requests::PendingKeyWork;
use crate::{
    DeviceIdentity, EncryptionRefusal, KeysError, Secret, SecretSource, TrustStore, outgoing,
};

/// Prefix of the entries in the device's key store that mark a conversation as having unfinished
/// work. Only those conversations are loaded at startup.
const UNFINISHED_PREFIX: &str = "unfinished/";
/// Name of the key store entry that records when the device last started to check all its
/// conversations for unfinished work.
///
/// The entry holds the device's generation at that time. The generation is a counter that grows
/// with each new sign-in.
const REVIEWED_GENERATION_ENTRY: &str = "reviewed-generation";
/// Stored instead of a ciphertext for a message that was sent as plaintext.
const PLAINTEXT_MARKER: &[u8] = b"";

/// An update of one stored secret. The secret belongs either to a conversation or to the device as
/// a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretChange {
    /// The conversation, or `None` for a secret of the device.
    pub conversation: Option<ConversationId>,
    /// The secret's name, which may be any bytes. It is unique among the secrets of the
    /// conversation, or among those of the device if `conversation` is `None`.
    pub name: Vec<u8>,
    /// `None` if the secret was deleted.
    pub value: Option<Vec<u8>>,
}

/// Why the cluster refused a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandshakeRefusal {
    /// Another handshake was accepted for the same epoch.
    StaleEpoch,
    /// A member was removed. The value is a change number, and the handshake must reflect the
    /// conversation's members as of that change.
    StaleMembers(u64),
    /// This device is not allowed to make the change.
    Permanent(EncryptionRefusal),
}

impl HandshakeRefusal {
    /// Classifies the error `problem` with which a node refused a handshake. The argument
    /// `expected` is the error's `expected` field. For the code `stale_members`, it holds a change
    /// number.
    pub fn of(problem: EncryptionRefusal, expected: u64) -> HandshakeRefusal {
        match problem.code.as_str() {
            "stale_epoch" => HandshakeRefusal::StaleEpoch,
            "stale_members" => HandshakeRefusal::StaleMembers(expected),
            _ => HandshakeRefusal::Permanent(problem),
        }
    }
}

/// All MLS state of one device. The [crate's documentation](crate) shows how to drive it.
///
/// Every `now` is the time on the driver's monotonic clock.
pub struct Keyring {
    pub(crate) device: LocalDevice,
    pub(crate) trust: TrustStore,
    /// Whether the application has yet to learn of a change to `trust`.
    pub(crate) has_trust_changed: bool,
    /// The users for whom there is a new security warning. The application is notified of the
    /// warning after the next lookup of that user's key packages.
    pub(crate) newly_warned: BTreeSet<UserId>,
    pub(crate) lookups: LookupSchedule,
    /// The conversations in which a message or handshake has occurred, and which have not been
    /// reported to `lookups` since.
    pub(crate) active: BTreeSet<ConversationId>,
    pub(crate) groups: GroupCache,
    /// Records of which messages were shown, kept here until they are stored. They prevent a
    /// message from being shown twice.
    pub(crate) newly_shown: BTreeSet<(ConversationId, Vec<u8>)>,
    pub(crate) pending_work: BTreeMap<ConversationId, PendingKeyWork>,
    pub(crate) publish_work: PendingKeyWork,
    /// The key package that the cluster is known to have. Since this process started, the device
    /// has either sent that package or seen it in a response from the cluster.
    pub(crate) published_package: Option<Vec<u8>>,
    /// The device has replaced its user's identity key, and has not announced the new key in its
    /// conversations yet.
    pub(crate) is_identity_unannounced: bool,
    /// Conversations with a handshake that has not been sent yet.
    pub(crate) unsent_handshakes: BTreeSet<ConversationId>,
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keyring").finish_non_exhaustive()
    }
}

impl Keyring {
    /// Restores the keyring from the device's stored secrets, which are those that belong to no
    /// conversation. If there are no such secrets, creates the keys of a new device.
    ///
    /// The secrets must belong to the same user as this device. They may come from another device
    /// of that user, as after a new sign-in. In that case, the user's identity key, verified
    /// contacts and warnings are kept, but this device gets keys of its own and joins the MLS
    /// groups again.
    ///
    /// # Errors
    /// [`KeysError::Corrupt`] if the secrets cannot be decoded.
    pub fn restore(
        own: DeviceIdentity,
        secrets: Vec<Secret>,
        source: Box<dyn SecretSource>,
    ) -> Result<Keyring, KeysError> {
        let is_new = secrets.is_empty();
        let mut device = LocalDevice::restore(own, &SecretMap::from_iter(secrets))?;
        let trust = TrustStore::restore(device.identity().user.clone(), &mut device.key_store)?;
        device.set_cross_signing(trust.extension(&device))?;
        let mut lookups = LookupSchedule::default();
        lookups.request(&device.identity().user);
        let generation = device.generation();
        let mut keys = Keyring {
            trust,
            has_trust_changed: false,
            newly_warned: BTreeSet::new(),
            lookups,
            active: BTreeSet::new(),
            device,
            groups: GroupCache::new(source, generation),
            newly_shown: BTreeSet::new(),
            pending_work: BTreeMap::new(),
            publish_work: PendingKeyWork::default(),
            published_package: None,
            is_identity_unannounced: false,
            unsent_handshakes: BTreeSet::new(),
        };
        for id in keys.unfinished() {
            keys.resume(id);
        }
        // Check every conversation for unfinished work, unless that was done in this generation.
        // After a new sign-in, the device must join every MLS group again.
        let generation = generation.to_be_bytes().to_vec();
        if !is_new && keys.entry(REVIEWED_GENERATION_ENTRY).as_ref() != Some(&generation) {
            keys.start_review();
        }
        keys.set_entry(REVIEWED_GENERATION_ENTRY, generation);
        Ok(keys)
    }

    /// Returns the user and the device that the keys belong to.
    pub fn identity(&self) -> &DeviceIdentity {
        self.device.identity()
    }

    /// Returns the conversations whose requests or handshakes were unfinished when the client last
    /// stopped. The keyring loads their secrets by itself, even if the driver passes none of their
    /// ids.
    pub fn unfinished(&self) -> Vec<ConversationId> {
        let names = self.device.key_store.entry_names_under(UNFINISHED_PREFIX);
        names.iter().filter_map(|name| std::str::from_utf8(name).ok()?.parse().ok()).collect()
    }

    pub(crate) fn is_unfinished(&self, id: ConversationId) -> bool {
        let group = self.groups.get(id);
        if group.membership() != MembershipState::Joined {
            return self.is_encrypted(id) == Some(true) && group.refusal().is_none();
        }
        // A device that has joined by a Welcome does not fetch the member list until it first sends
        // a message. Until then, every other leaf would seem to belong to a non-member and to need
        // removing. So look for such leaves only if the members are known. Otherwise the group
        // would count as unfinished, and be loaded for nothing.
        let has_leaves_to_remove =
            group.knows_members() && !group.non_member_leaves(&self.device).is_empty();
        group.has_pending_handshake() || has_leaves_to_remove || self.lookups.is_paused(id)
    }

    pub(crate) fn resume(&mut self, id: ConversationId) {
        self.schedule(id);
        self.unsent_handshakes.insert(id);
    }

    /// Returns the conversations whose keys are in memory. Any other is read from the
    /// [`SecretSource`] when a call names it.
    pub fn loaded(&self) -> Vec<ConversationId> {
        self.groups.loaded()
    }

    /// Creates a new key package if the device has no fresh one at the cluster time `now`.
    ///
    /// # Errors
    /// [`KeysError::Failed`] if OpenMLS cannot create one.
    pub fn renew_package_if_due(&mut self, now: Timestamp) -> Result<(), KeysError> {
        if self.device.needs_new_package(now) {
            self.device.renew_package()?;
        }
        Ok(())
    }

    /// Returns the secrets that changed since the last call, and frees the memory of conversations
    /// that are not in use.
    ///
    /// Store the changes in one transaction with the decrypted messages, before sending or showing
    /// anything. Also store them before calling any other method. That method may need a
    /// conversation that was just evicted from memory, and the keyring then reads it back from the
    /// store.
    ///
    /// # Errors
    /// Fails if a secret could not be read since the last call. Everything that the keyring has
    /// returned since then is invalid: send and show none of it, and drop the keyring.
    pub fn take_changes(&mut self) -> Result<Vec<SecretChange>, KeysError> {
        let mut changes = Vec::new();
        for id in self.groups.take_dirty()? {
            let entry = format!("{UNFINISHED_PREFIX}{id}");
            if self.is_unfinished(id) {
                self.device.key_store.put_entry(&entry, Vec::new());
            } else {
                self.device.key_store.remove_entry(&entry);
            }
            for (name, value) in self.groups.get_clean(id).take_changes()? {
                changes.push(SecretChange { conversation: Some(id), name, value });
            }
        }
        for (id, name) in std::mem::take(&mut self.newly_shown) {
            changes.push(SecretChange { conversation: Some(id), name, value: Some(Vec::new()) });
        }
        self.trust.save(&mut self.device.key_store);
        for (name, value) in self.device.key_store.take_changes() {
            changes.push(SecretChange { conversation: None, name, value });
        }
        // Evict loaded conversations from memory, except those that the keyring still has to work
        // on by itself, for example to retry a request. The keyring could not load those again: in
        // the browser, the driver supplies a conversation's secrets only before a call that passes
        // the conversation's id.
        self.groups.evict(|id| {
            self.pending_work.contains_key(&id)
                || self.unsent_handshakes.contains(&id)
                || self.active.contains(&id)
                || self.lookups.is_paused(id)
        });
        Ok(changes)
    }

    /// Returns a value that the driver keeps among the device's secrets.
    pub fn entry(&self, name: &str) -> Option<Vec<u8>> {
        self.device.key_store.entry(name)
    }

    /// Stores a value among the device's secrets. It outlasts a new sign-in. The name must not be
    /// one that this crate uses.
    pub fn set_entry(&mut self, name: &str, value: Vec<u8>) {
        self.device.key_store.put_entry(name, value);
    }

    /// Starts tracking a conversation to which a message is about to be sent.
    ///
    /// `to` is recorded as the conversation's recipient, but only if it really addresses the
    /// conversation `id`.
    pub fn track(&mut self, id: ConversationId, to: &SendTarget) {
        // Avoid a store write in the common case that the recipient is already known.
        let is_known = self.groups.get(id).recipient().as_ref() == Some(to);
        if !is_known && self.device.identity().reaches(to, id) {
            self.groups.get_mut(id).set_recipient(to);
        }
        self.schedule(id);
    }

    /// Schedules a check of whether the conversation needs key work, such as joining its MLS group
    /// or making a commit.
    pub fn schedule(&mut self, id: ConversationId) {
        self.work(id).is_dormant = false;
    }

    pub(crate) fn work(&mut self, id: ConversationId) -> &mut PendingKeyWork {
        self.pending_work.entry(id).or_default()
    }

    /// Returns the recipient by which the conversation is addressed.
    pub fn recipient(&self, id: ConversationId) -> SendTarget {
        self.groups.get(id).recipient().unwrap_or(SendTarget::Conversation(id))
    }

    /// Requests encryption for a conversation. Nothing is sent to it as plaintext afterwards, unless
    /// the application calls [`Keyring::cancel_encryption`].
    pub fn require_encryption(&mut self, id: ConversationId, to: &SendTarget) {
        self.schedule_now(id, to);
        self.groups.get_mut(id).request_encryption();
    }

    /// Returns why the cluster refused to turn encryption on.
    ///
    /// After such a refusal, the device does not try again by itself. It sends nothing until the
    /// request is cancelled or repeated. If it fell back to plaintext, a node could read messages
    /// that were meant to be encrypted, simply by refusing.
    pub fn encryption_refusal(&self, id: ConversationId) -> Option<EncryptionRefusal> {
        self.groups.get(id).refusal().cloned()
    }

    /// Withdraws a request for encryption, and returns true. Returns false if the conversation is
    /// already encrypted, because encryption is permanent. A handshake that was already sent may
    /// still succeed.
    ///
    /// Call this only when the user or the application asks for it. Before the call, the driver
    /// must fail the messages that are waiting in the outbox, because they were meant to be sent
    /// encrypted.
    pub fn cancel_encryption(&mut self, id: ConversationId) -> bool {
        self.work(id).retry_now();
        self.groups.get_mut(id).cancel_encryption()
    }

    /// Whether the conversation is permanently encrypted. If so, a request for encryption can no
    /// longer be cancelled.
    pub fn was_encrypted(&self, id: ConversationId) -> bool {
        self.groups.get(id).was_encrypted()
    }

    /// Schedules the conversation's key work, such as joining its MLS group, to run immediately.
    /// This applies even if the device had given up on that work.
    pub fn schedule_now(&mut self, id: ConversationId, to: &SendTarget) {
        self.track(id, to);
        self.work(id).retry_now();
    }

    /// Whether a message can be sent to the conversation now, encrypted or not.
    pub fn can_send(&self, id: ConversationId) -> bool {
        let group = self.groups.get(id);
        match group.membership() {
            MembershipState::NotEncrypted => {
                self.is_encrypted(id) == Some(false) && !group.has_pending_handshake()
            }
            // Wait until new members have the keys, so that they can read the next message.
            MembershipState::Joined => {
                let is_adding_members =
                    |work: &PendingKeyWork| !work.users_to_add.is_empty() && !work.given_up;
                !self.pending_work.get(&id).is_some_and(is_adding_members)
                    && group.non_member_leaves(&self.device).is_empty()
                    && self.paused_by(id).is_empty()
            }
            MembershipState::Unknown | MembershipState::NotJoined => false,
        }
    }

    /// Notes that the conversation is encrypted, which the driver has seen in its history or in the
    /// conversation list. The device waits briefly for a Welcome, and joins by itself if none
    /// arrives.
    pub fn note_encrypted(&mut self, now: Duration, id: ConversationId) {
        let is_news = {
            let group = self.groups.get(id);
            matches!(group.membership(), MembershipState::Unknown | MembershipState::NotEncrypted)
                && (!group.is_encryption_requested() || group.refusal().is_some())
        };
        if is_news {
            self.groups.get_mut(id).set_encrypted(true);
            self.work(id).defer(now);
        }
    }

    /// Returns whether messages to the conversation must be encrypted, or `None` if that is
    /// unknown.
    pub fn is_encrypted(&self, id: ConversationId) -> Option<bool> {
        let group = self.groups.get(id);
        if group.is_encryption_requested() || group.was_encrypted() {
            Some(true)
        } else {
            (group.membership() == MembershipState::NotEncrypted).then_some(false)
        }
    }

    /// Whether this device is in the conversation's MLS group.
    pub fn has_keys(&self, id: ConversationId) -> bool {
        self.groups.get(id).membership() == MembershipState::Joined
    }

    /// Encrypts an encoded `MessageBody`, and returns the epoch and the MLS message.
    ///
    /// This is for a driver that stores the ciphertext itself until the cluster answers the send.
    /// Other drivers use [`Keyring::encrypt`].
    ///
    /// # Errors
    /// [`KeysError::Failed`] unless the device has the keys and [may send](Keyring::can_send).
    pub fn encrypt_content(
        &mut self,
        id: ConversationId,
        message_id: &str,
        content: &[u8],
    ) -> Result<(Epoch, Vec<u8>), KeysError> {
        if !self.can_send(id) {
            return Err(KeysError::failed("the conversation is waiting for keys or an approval"));
        }
        self.groups.get_mut(id).encrypt_content(&self.device, message_id, content)
    }

    /// Returns the body to send: encrypted if the device has the keys, otherwise unchanged.
    /// Requires [`Keyring::can_send`]. `ticket` is the message's number in the outbox.
    ///
    /// The result is persisted, so retries get the same bytes until [`Keyring::discard_ciphertext`]
    /// or [`Keyring::finish_send`], even after a restart.
    ///
    /// # Errors
    /// A [`KeysError`] if the message cannot be encrypted now. Try again later.
    pub fn encrypt(
        &mut self,
        id: ConversationId,
        ticket: u64,
        message_id: &MessageId,
        body: Body,
    ) -> Result<Body, KeysError> {
        let name = ciphertext_entry_name(ticket);
        match self.groups.get(id).entry(&name) {
            Some(cached) if cached == PLAINTEXT_MARKER => return Ok(body),
            Some(cached) => {
                return proto::frame::decode_body(Bytes::from(cached)).map_err(KeysError::corrupt);
            }
            None => {}
        }
        let group = self.groups.get_mut(id);
        if group.membership() != MembershipState::Joined {
            if outgoing::outgoing_relation(&body).is_some() {
                group.request_encryption();
                return Err(KeysError::failed("an edit or reaction waits for the group's keys"));
            }
            group.set_entry(&name, Some(PLAINTEXT_MARKER.to_vec()));
            return Ok(body);
        }
        let encrypted = group.encrypt(&self.device, message_id, body)?;
        group.set_entry(&name, Some(proto::frame::encode_body(encrypted.clone()).to_vec()));
        Ok(encrypted)
    }

    /// Whether the keyring holds a ciphertext for the message `ticket`. If so, the cluster may have
    /// stored that ciphertext during an earlier attempt to send.
    pub fn has_ciphertext(&self, id: ConversationId, ticket: u64) -> bool {
        self.groups.get(id).entry(&ciphertext_entry_name(ticket)).is_some()
    }

    /// Drops the ciphertext of a refused message, so that the next attempt is encrypted again.
    pub fn discard_ciphertext(&mut self, id: ConversationId, ticket: u64) {
        self.finish_send(id, ticket);
        self.schedule(id);
    }

    /// Notes that the cluster only accepts encrypted messages in the conversation.
    pub fn mark_encrypted(&mut self, id: ConversationId) {
        self.groups.get_mut(id).set_encrypted(true);
        self.schedule(id);
    }

    /// Removes the stored ciphertext of a completed send, and returns that ciphertext. Returns
    /// `None` if the message was not encrypted.
    pub fn finish_send(
        &mut self,
        id: ConversationId,
        ticket: u64,
    ) -> Option<Arc<EncryptedPayload>> {
        let name = ciphertext_entry_name(ticket);
        let cached = self.groups.get(id).entry(&name)?;
        self.groups.get_mut(id).set_entry(&name, None);
        proto::frame::decode_body(Bytes::from(cached)).ok()?.encrypted
    }

    /// Notes that an encrypted message is stored at `seq`, so that plaintext from `seq` on is
    /// hidden.
    ///
    /// Call this for each encrypted message that [`Keyring::receive`] does not see: the device's
    /// own message, a message in a page of history, or an entry of the key backup.
    ///
    /// These messages are evidence of where encryption began. A new device needs that evidence,
    /// because it is never delivered the first handshake, and a dishonest node could report too
    /// high a seq for that handshake.
    pub fn on_ciphertext_stored(&mut self, id: ConversationId, seq: u64) {
        if !self.is_encrypted_at(id, seq) {
            self.groups.get_mut(id).record_encrypted_seq(Some(seq));
        }
    }

    /// Returns the next handshake to send. Each handshake is returned only once while the process
    /// runs. If the cluster has not answered it, it is returned again after a restart.
    pub fn next_handshake(&mut self) -> Option<(ConversationId, MessageId, Body)> {
        while let Some(id) = self.unsent_handshakes.pop_first() {
            if let Ok(Some((message_id, body))) = self.groups.get(id).pending_handshake() {
                return Some((id, message_id, body));
            }
        }
        None
    }

    /// Whether the handshake with this message id still waits for the cluster's answer.
    pub fn is_handshake_pending(&self, id: ConversationId, message_id: &str) -> bool {
        self.groups.get(id).pending_handshake_id() == Some(message_id)
    }

    /// Discards the keys of a conversation whose history was rewritten.
    pub fn on_history_rewritten(&mut self, id: ConversationId) {
        if !self.groups.get(id).is_untracked() {
            self.remember_warnings(id);
            let group = self.groups.get_mut(id);
            group.mark_rewritten();
            group.discard_history();
            self.pending_work.insert(id, PendingKeyWork::default());
        }
    }

    /// Handles the acceptance of this device's handshake `message_id` at `seq`. The keyring may
    /// already have inferred the acceptance from a later message.
    ///
    /// # Errors
    /// [`KeysError::Failed`] if OpenMLS cannot merge the commit.
    pub fn on_handshake_accepted(
        &mut self,
        id: ConversationId,
        message_id: &str,
        seq: u64,
    ) -> Result<(), KeysError> {
        self.on_ciphertext_stored(id, seq);
        if self.is_handshake_pending(id, message_id) { self.accept_handshake(id) } else { Ok(()) }
    }

    /// Treats this device's pending handshake as accepted if `entry` proves that the cluster has
    /// accepted it.
    ///
    /// `entry` is a commit or a message that another device sent in `epoch`. It is proof if it is
    /// valid under the keys that the pending handshake creates.
    pub(crate) fn infer_acceptance(
        &mut self,
        id: ConversationId,
        epoch: u64,
        entry: MlsEntry<'_>,
    ) -> Result<(), KeysError> {
        let is_proven = self.groups.get(id).is_acceptance_proven(epoch, entry);
        if is_proven { self.accept_handshake(id) } else { Ok(()) }
    }

    fn accept_handshake(&mut self, id: ConversationId) -> Result<(), KeysError> {
        self.work(id).complete();
        self.remember_warnings(id);
        self.groups.get_mut(id).handshake_accepted()?;
        self.check_leaves(id);
        self.note_activity(id);
        Ok(())
    }

    /// Handles the refusal of this device's handshake `message_id`.
    ///
    /// # Errors
    /// [`KeysError::Failed`] if OpenMLS cannot discard the commit.
    pub fn on_handshake_refused(
        &mut self,
        now: Duration,
        id: ConversationId,
        message_id: &str,
        refusal: HandshakeRefusal,
    ) -> Result<(), KeysError> {
        if !self.is_handshake_pending(id, message_id) {
            return Ok(());
        }
        let group = self.groups.get_mut(id);
        group.handshake_refused(refusal == HandshakeRefusal::StaleEpoch)?;
        let work = self.pending_work.entry(id).or_default();
        match refusal {
            // Another device's handshake was accepted for this epoch. It may already have achieved
            // what this device's handshake was meant to do, such as rotating the keys.
            HandshakeRefusal::StaleEpoch => {
                work.needs_rekey = false;
                work.needs_epoch_check = true;
                work.defer(now);
            }
            HandshakeRefusal::StaleMembers(change) => {
                group.advance_last_change(ChangeNumber(change));
            }
            HandshakeRefusal::Permanent(reason) => {
                group.refuse_encryption(reason);
                work.give_up_handshake(now, group.membership());
            }
        }
        Ok(())
    }

    /// Schedules a key rotation, which the cluster requires before it accepts more messages.
    pub fn request_rekey(&mut self, id: ConversationId) {
        self.work(id).needs_rekey = true;
    }

    /// Notes that the device may have missed a handshake, for example after the cluster refused a
    /// message with `stale_epoch`.
    ///
    /// Suppose that Ben is removed from a chat group, the others change the keys, and he is added
    /// again. He is never sent the handshake that he missed, so waiting for it would block his
    /// messages. The device therefore asks the cluster whether it can still catch up. If it cannot,
    /// it joins the MLS group again.
    pub fn check_epoch(&mut self, id: ConversationId) {
        self.work(id).needs_epoch_check = true;
    }

    /// Schedules adding the devices of `users` to the MLS group, if this device is in it.
    pub fn add_members(&mut self, id: ConversationId, users: &[UserId]) {
        if self.has_keys(id) {
            let work = self.work(id);
            work.users_to_add.extend(users.iter().cloned());
            work.users_in_request.retain(|user| !users.contains(user));
        }
    }

    /// Whether the device has stopped trying to get the conversation's keys for now. It stops if
    /// the cluster refuses, or if no other member is able to decrypt messages.
    pub fn has_given_up(&self, id: ConversationId) -> bool {
        self.pending_work.get(&id).is_some_and(|work| work.given_up)
    }
}

fn ciphertext_entry_name(ticket: u64) -> String {
    format!("{CIPHERTEXT_PREFIX}{ticket:016x}")
}
