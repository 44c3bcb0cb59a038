//! Per-conversation MLS state of this device: creating and joining the group, committing, applying
//! other members' commits, and encrypting and decrypting messages.
//!
//! A *handshake* is the message that carries an MLS commit and starts a new epoch. The
//! conversation's log orders all handshakes. The cluster accepts the first handshake of each epoch
//! and refuses the others. A commit of this device therefore stays pending until the device knows
//! whether it was accepted or refused.

mod migration;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chat::{
    AssetId, Body, ChangeNumber, ConversationId, EncryptedPayload, Epoch, Handshake, MessageId,
    MlsContent, UserId,
};
use openmls::prelude::{KeyPackage, LeafNodeIndex};
use prost::Message as _;
use proto::frame::SendTarget;
use proto::frames;

use crate::device::{LocalDevice, parse_key_package};
use crate::group::{CommitBundle, CommitOutcome, DecryptedMessage, OpenMlsGroup, PAST_EPOCHS};
use crate::key_store::{KeyStore, SecretChanges, SecretMap};
use crate::metadata::{
    GroupMetadata, HandshakeKind, MembershipState, PendingHandshake, RetiredGroup,
};
use crate::{DeviceIdentity, KeysError, digests};
use crate::{EncryptionRefusal, NewDevice, Secret, UnreadableReason, outgoing, status};

/// In a group with at most this many members, a device checks which devices are still signed in
/// before every commit. The check costs one request per member.
const SMALL_GROUP_MEMBERS_MAX: usize = 32;

const METADATA_ENTRY: &str = "note";
const PENDING_HANDSHAKE_ENTRY: &str = "step";
/// Name of the key store entry that lists the signature keys in the last MLS tree that this device
/// knew.
///
/// The keys are in hexadecimal and separated by spaces. The entry is kept when the device leaves or
/// resets the group.
const KNOWN_KEYS_ENTRY: &str = "known";
/// Prefix of the key store entries that map a device's identity to the signature key in its
/// published key package.
const PUBLISHED_PREFIX: &str = "published/";
/// Prefix of the entries that hold the wire form of a message that is not yet acknowledged.
pub(crate) const CIPHERTEXT_PREFIX: &str = "ciphertext/";

/// The MLS message in an entry of the conversation's log.
#[derive(Clone, Copy)]
pub(crate) enum MlsEntry<'a> {
    Commit(&'a [u8]),
    Message(&'a [u8]),
}

/// This device's view of one conversation's MLS group, including the case that there is no group or
/// the device is not in it.
pub(crate) struct MlsGroupState {
    id: ConversationId,
    key_store: KeyStore,
    group: Option<OpenMlsGroup>,
    metadata: GroupMetadata,
}

impl MlsGroupState {
    pub(crate) fn new(id: ConversationId) -> MlsGroupState {
        let metadata = GroupMetadata::default();
        MlsGroupState { id, key_store: KeyStore::default(), group: None, metadata }
    }

    /// Restores the state from its stored rows. `generation` is the device's current generation,
    /// which changes with each new sign-in.
    pub(crate) fn restore(
        id: ConversationId,
        rows: Vec<Secret>,
        generation: u64,
    ) -> Result<MlsGroupState, KeysError> {
        let key_store = KeyStore::restore(&SecretMap::from_iter(rows))?;
        let metadata: GroupMetadata = match key_store.entry(METADATA_ENTRY) {
            Some(stored) => proto::json::from_slice(&stored).map_err(KeysError::corrupt)?,
            None => GroupMetadata::default(),
        };
        let mut state = MlsGroupState {
            id,
            group: OpenMlsGroup::load(&key_store, id, metadata.base)?,
            key_store,
            metadata,
        };
        if state.metadata.pending_handshake.as_ref().is_some_and(|pending| pending.superseded) {
            // Another device's handshake has superseded this one. The device does not resend it
            // after a restart, so the cluster will never respond to it. Forget the handshake
            // instead of waiting.
            state.metadata.pending_handshake = None;
        }
        migration::upgrade(&mut state)?;
        if state.metadata.generation != generation {
            state.discard_history();
            state.key_store.remove_entries_under(CIPHERTEXT_PREFIX);
            state.metadata.generation = generation;
        }
        Ok(state)
    }

    /// Whether the device has never sent to the conversation, nor seen any encryption in it.
    pub(crate) fn is_untracked(&self) -> bool {
        self.metadata.recipient.is_none()
            && self.metadata.membership == MembershipState::Unknown
            && !self.metadata.encryption_requested
    }

    pub(crate) fn set_known_keys(&mut self, hexadecimal: &[String]) {
        if !hexadecimal.is_empty() {
            self.key_store.put_entry(KNOWN_KEYS_ENTRY, hexadecimal.join(" ").into_bytes());
        }
    }

    /// Records the signature keys in the current MLS tree.
    ///
    /// Each device that was not in the previous tree, except this one, is queued to be announced to
    /// the user as a new device.
    fn record_tree(&mut self) {
        let devices = self.devices();
        if devices.is_empty() {
            return;
        }
        let keys: Vec<String> = devices.iter().map(|(_, key)| hex::encode(key)).collect();
        if let Some(known) = self.key_store.entry(KNOWN_KEYS_ENTRY) {
            let known: BTreeSet<&[u8]> = known.split(|byte| *byte == b' ').collect();
            let own = self.group.as_ref().and_then(OpenMlsGroup::own_key).map(hex::encode);
            for ((DeviceIdentity { user, device }, _), key) in devices.into_iter().zip(&keys) {
                if !known.contains(key.as_bytes()) && own.as_ref() != Some(key) {
                    self.metadata.unannounced.push(NewDevice { user, device });
                }
            }
        }
        self.set_known_keys(&keys);
    }

    pub(crate) fn take_new_devices(&mut self) -> Vec<NewDevice> {
        std::mem::take(&mut self.metadata.unannounced)
    }

    /// Marks the encrypted message at `seq` as processed. Returns false if the device has already
    /// processed that message.
    pub(crate) fn mark_processed(&mut self, seq: u64) -> bool {
        self.set_encrypted(true);
        self.record_encrypted_seq(Some(seq).filter(|seq| *seq > 0));
        let is_new = seq > self.metadata.processed_seq;
        self.metadata.processed_seq = self.metadata.processed_seq.max(seq);
        is_new
    }

    /// Discards all MLS state because the conversation's history was rewritten.
    ///
    /// Any node can claim that there was a rewrite, so this function must not weaken the
    /// conversation's security. It keeps these protections:
    ///
    /// - If the conversation was encrypted, encryption counts as requested from now on.
    /// - The device remembers the seq at which encryption began. It keeps hiding plaintext messages
    ///   from that seq on, because only a node can have written them.
    /// - The user is still told about devices that have newly joined the conversation.
    pub(crate) fn discard_history(&mut self) {
        self.delete_group();
        self.drop_retired(u64::MAX);
        self.key_store.remove_entry(PENDING_HANDSHAKE_ENTRY);
        let old = std::mem::take(&mut self.metadata);
        let was_encrypted =
            matches!(old.membership, MembershipState::NotJoined | MembershipState::Joined);
        self.metadata = GroupMetadata {
            encryption_requested: old.encryption_requested || was_encrypted,
            encrypted_from: old.encrypted_from,
            was_rewritten: old.was_rewritten,
            warned_users: old.warned_users,
            recipient: old.recipient,
            unannounced: old.unannounced,
            refusal: old.refusal,
            generation: old.generation,
            welcomes: old.welcomes,
            ..GroupMetadata::default()
        };
    }

    /// Records that a node claims that the conversation's history differs from what this device has
    /// seen.
    pub(crate) fn mark_rewritten(&mut self) {
        self.metadata.was_rewritten = self.was_encrypted();
    }

    pub(crate) fn was_rewritten_while_encrypted(&self) -> bool {
        self.metadata.was_rewritten
    }

    /// Whether a warning about `user` was recorded while they were in the conversation.
    pub(crate) fn was_warned_of(&self, user: &UserId) -> bool {
        self.metadata.warned_users.contains(user.as_str())
    }

    pub(crate) fn add_warned_user(&mut self, user: &UserId) {
        self.metadata.warned_users.insert(user.as_str().to_owned());
    }

    pub(crate) fn membership(&self) -> MembershipState {
        self.metadata.membership
    }

    /// Records whether the cluster reports the conversation as encrypted. A conversation never goes
    /// back to unencrypted.
    pub(crate) fn set_encrypted(&mut self, encrypted: bool) {
        self.metadata.membership = match (self.metadata.membership, encrypted) {
            (MembershipState::Unknown, false) => MembershipState::NotEncrypted,
            (MembershipState::Unknown | MembershipState::NotEncrypted, true) => {
                MembershipState::NotJoined
            }
            (current, _) => current,
        };
    }

    pub(crate) fn request_encryption(&mut self) {
        self.metadata.encryption_requested = true;
        self.metadata.refusal = None;
    }

    /// Whether the device has seen that the conversation is encrypted, even if a node has since
    /// claimed to have lost that part of the history.
    pub(crate) fn was_encrypted(&self) -> bool {
        matches!(self.metadata.membership, MembershipState::NotJoined | MembershipState::Joined)
            || self.metadata.encrypted_from.is_some()
            || self.key_store.entry(KNOWN_KEYS_ENTRY).is_some()
    }

    /// Withdraws the request for encryption and returns true. Returns false, and changes nothing,
    /// if the conversation has already been encrypted.
    pub(crate) fn cancel_encryption(&mut self) -> bool {
        if self.was_encrypted() {
            return false;
        }
        self.metadata.encryption_requested = false;
        self.metadata.refusal = None;
        true
    }

    /// Records that the cluster has refused to turn encryption on. Does nothing unless the
    /// application requested encryption and the conversation is not encrypted yet.
    pub(crate) fn refuse_encryption(&mut self, refusal: EncryptionRefusal) {
        if self.metadata.encryption_requested && !self.was_encrypted() {
            self.metadata.refusal = Some(refusal);
        }
    }

    pub(crate) fn refusal(&self) -> Option<&EncryptionRefusal> {
        // Ignore the refusal if the conversation is encrypted, because another member may have
        // turned encryption on since.
        self.metadata.refusal.as_ref().filter(|_| !self.was_encrypted())
    }

    pub(crate) fn is_encryption_requested(&self) -> bool {
        self.metadata.encryption_requested
    }

    /// Records the user or group by which the conversation is addressed.
    pub(crate) fn set_recipient(&mut self, to: &SendTarget) {
        self.metadata.set_recipient(to);
    }

    pub(crate) fn recipient(&self) -> Option<SendTarget> {
        self.metadata.recipient()
    }

    /// Replaces the member list with `members`.
    ///
    /// For each user for whom `was_requested` is true, also replaces the stored signature keys of
    /// their devices with those in `published`. Forgets the keys of former members.
    pub(crate) fn update_roster(
        &mut self,
        members: &BTreeSet<UserId>,
        was_requested: impl Fn(&UserId) -> bool,
        published: BTreeMap<DeviceIdentity, Vec<u8>>,
    ) {
        self.metadata.members = members.iter().map(|user| user.as_str().to_owned()).collect();
        let known = self.key_store.entry_names_under(PUBLISHED_PREFIX);
        let known = known.iter().filter_map(|identity| DeviceIdentity::parse(identity));
        for old in
            known.filter(|member| was_requested(&member.user) || !members.contains(&member.user))
        {
            self.key_store.remove_entry(&published_entry_name(&old));
        }
        for (member, key) in published {
            self.key_store.put_entry(&published_entry_name(&member), key);
        }
    }

    /// Returns the number of the latest known membership change.
    pub(crate) fn last_change(&self) -> u64 {
        self.metadata.last_change
    }

    /// Raises the number of the latest known membership change to `change`. A member list that the
    /// device requests from now on reflects at least this change.
    pub(crate) fn advance_last_change(&mut self, change: ChangeNumber) {
        self.metadata.last_change = self.metadata.last_change.max(change.0);
    }

    /// Applies a membership change: `users` were added (`are_members`) or removed.
    pub(crate) fn apply_membership_change(
        &mut self,
        users: &[String],
        are_members: bool,
        change: u64,
    ) {
        self.metadata.apply_membership_change(users, are_members, change);
    }

    fn is_member(&self, device: &LocalDevice, user: &UserId) -> bool {
        let own = device.identity();
        own.user == *user
            || own.is_direct_with(user, self.id)
            || (self.metadata.is_group() && self.metadata.members.contains(user.as_str()))
    }

    /// Whether this device knows that its user is no longer a member of the chat group.
    pub(crate) fn has_left(&self, device: &LocalDevice) -> bool {
        let members = &self.metadata.members;
        self.metadata.is_group()
            && !members.is_empty()
            && !members.contains(device.identity().user.as_str())
    }

    /// Whether this device knows the conversation's members. This is false only for a chat group
    /// whose member list the device has not fetched yet.
    pub(crate) fn knows_members(&self) -> bool {
        !self.metadata.is_group() || !self.metadata.members.is_empty()
    }

    /// Returns the known members of a chat group, and none for a direct conversation.
    pub(crate) fn group_members(&self) -> impl Iterator<Item = UserId> {
        let members = self.metadata.members.iter().filter(|_| self.metadata.is_group());
        members.filter_map(|name| UserId::parse(name).ok())
    }

    /// Returns the leaves whose credential does not name a known member of the conversation.
    pub(crate) fn non_member_leaves(&self, device: &LocalDevice) -> Vec<LeafNodeIndex> {
        let members = self.group.as_ref().map(OpenMlsGroup::leaves).unwrap_or_default();
        let is_non_member = |identity: &Option<DeviceIdentity>| {
            identity.as_ref().is_none_or(|identity| !self.is_member(device, &identity.user))
        };
        members
            .into_iter()
            .filter(|(_, identity, _)| is_non_member(identity))
            .map(|(index, _, _)| index)
            .collect()
    }

    /// Returns whether the signature key `key` is this device's own key, or the key that the device
    /// `identity` is known to have published in its key package.
    ///
    /// The key must be checked because a leaf's credential alone proves nothing: the member that
    /// adds a leaf can put any identity in it.
    fn is_published(&self, device: &LocalDevice, identity: &DeviceIdentity, key: &[u8]) -> bool {
        key == device.public_key()
            || self
                .key_store
                .entry(&published_entry_name(identity))
                .is_some_and(|known| known == key)
    }

    /// Returns the users who have an unverified leaf in the MLS tree. A leaf is unverified if its
    /// key does not match a key package that its device is known to have published.
    pub(crate) fn unverified_users(&self, device: &LocalDevice) -> BTreeSet<UserId> {
        let devices = self.devices().into_iter();
        let unverified =
            devices.filter(|(identity, key)| !self.is_published(device, identity, key));
        unverified.map(|(identity, _)| identity.user).collect()
    }

    /// Returns the leaves that must be removed from the tree, because their key was not published
    /// by a member of the conversation.
    ///
    /// The result is only meaningful after the key packages of all
    /// [`MlsGroupState::unverified_users`] have been fetched.
    pub(crate) fn unauthorized_leaves(&self, device: &LocalDevice) -> Vec<LeafNodeIndex> {
        let members = self.group.as_ref().map(OpenMlsGroup::leaves).unwrap_or_default();
        let belongs = |identity: &DeviceIdentity, key: &[u8]| {
            self.is_member(device, &identity.user) && self.is_published(device, identity, key)
        };
        let is_unauthorized = |identity: &Option<DeviceIdentity>, key: &[u8]| {
            identity.as_ref().is_none_or(|identity| !belongs(identity, key))
        };
        let unauthorized =
            members.into_iter().filter(|(_, identity, key)| is_unauthorized(identity, key));
        unauthorized.map(|(index, _, _)| index).collect()
    }

    /// Returns the devices in the group with their signature keys. Empty unless this device is a
    /// member.
    pub(crate) fn devices(&self) -> Vec<(DeviceIdentity, Vec<u8>)> {
        let joined =
            self.group.as_ref().filter(|_| self.metadata.membership == MembershipState::Joined);
        let members = joined.map(OpenMlsGroup::leaves).unwrap_or_default();
        members.into_iter().filter_map(|(_, identity, key)| Some((identity?, key))).collect()
    }

    /// Returns the handshake that this device must send, and resend, until the cluster responds.
    pub(crate) fn pending_handshake(&self) -> Result<Option<(MessageId, Body)>, KeysError> {
        let Some(pending) = &self.metadata.pending_handshake else { return Ok(None) };
        let bytes = self
            .key_store
            .entry(PENDING_HANDSHAKE_ENTRY)
            .ok_or_else(|| KeysError::corrupt("the body of the pending handshake is missing"))?;
        let body = proto::frame::decode_body(Bytes::from(bytes)).map_err(KeysError::corrupt)?;
        let id = MessageId::parse(&pending.message_id).map_err(KeysError::corrupt)?;
        Ok(Some((id, body)))
    }

    pub(crate) fn has_pending_handshake(&self) -> bool {
        self.metadata.pending_handshake.is_some()
    }

    /// Returns the message id of the pending handshake.
    pub(crate) fn pending_handshake_id(&self) -> Option<&str> {
        self.metadata.pending_handshake.as_ref().map(|pending| pending.message_id.as_str())
    }

    /// Returns the epoch of the pending handshake. Returns `None` if there is no pending handshake,
    /// or if another device's handshake is known to have superseded it.
    fn undecided_epoch(&self) -> Option<u64> {
        let pending = self.metadata.pending_handshake.as_ref();
        pending.filter(|pending| !pending.superseded).map(|pending| pending.epoch)
    }

    /// Returns whether `entry` proves that the cluster accepted this device's pending handshake.
    /// `entry` is a commit or a message that another device sent in `epoch`.
    ///
    /// The entry is proof if it is valid under the keys that the pending handshake creates.
    ///
    /// The epoch's number alone proves nothing. Suppose that Dora prepares a handshake and is
    /// removed from the chat group, Anna's handshake starts the next epoch, and Dora is added
    /// again. Dora is never sent Anna's handshake, only the entries that follow it. So she sees
    /// entries of the next epoch although her own handshake was not accepted.
    pub(crate) fn is_acceptance_proven(&self, epoch: u64, entry: MlsEntry<'_>) -> bool {
        let is_next = self.undecided_epoch().is_some_and(|own| epoch.checked_sub(1) == Some(own));
        let Some(group) = self.group.as_ref().filter(|_| is_next) else { return false };
        // The check merges the pending commit and decrypts the entry. Neither step can be undone,
        // so both run on a copy of the key store.
        let mut copy = KeyStore::default();
        copy.import_mls_values(&self.key_store);
        let Ok(Some(mut group)) = OpenMlsGroup::load(&copy, self.id, group.base()) else {
            return false;
        };
        group.merge_pending_commit(&copy).is_ok()
            && match entry {
                MlsEntry::Commit(commit) => group.process_commit(&copy, commit).is_ok(),
                MlsEntry::Message(ciphertext) => group.decrypt(&copy, ciphertext).is_ok(),
            }
    }

    /// Prepares the handshake that creates the conversation's first group, for this device and
    /// `others`. Returns false, and prepares nothing, if there are other members but none of them
    /// has a usable key package.
    pub(crate) fn create(
        &mut self,
        device: &LocalDevice,
        others: Vec<KeyPackage>,
    ) -> Result<bool, KeysError> {
        assert!(
            self.metadata.pending_handshake.is_none()
                && self.metadata.membership != MembershipState::Joined,
            "the device must be outside the group, with no pending handshake"
        );
        let others = self.packages_to_add(device, others);
        let own = device.identity().user.as_str();
        let is_own =
            |package: &KeyPackage| user_of(package).is_some_and(|user| user.as_str() == own);
        if self.metadata.members.iter().any(|user| user != own) && others.iter().all(is_own) {
            return Ok(false);
        }
        self.create_group(device, 0, others).map(|()| true)
    }

    /// Whether the conversation's group is invalid and has to be replaced.
    pub(crate) fn needs_reset(&self) -> bool {
        self.metadata.reset_in.is_some()
    }

    /// If the group needs a reset, prepares the handshake that replaces it with a new group of this
    /// device and the devices in `others`.
    pub(crate) fn reset(
        &mut self,
        device: &LocalDevice,
        others: Vec<KeyPackage>,
    ) -> Result<(), KeysError> {
        let Some(epoch) = self.metadata.reset_in.take() else { return Ok(()) };
        let others = self.packages_to_add(device, others);
        self.create_group(device, epoch, others)
    }

    fn create_group(
        &mut self,
        device: &LocalDevice,
        epoch: u64,
        others: Vec<KeyPackage>,
    ) -> Result<(), KeysError> {
        self.delete_group();
        let mut group = OpenMlsGroup::create(&self.key_store, device, self.id, epoch)?;
        let commit = group.prepare_commit(&self.key_store, device, Vec::new(), others);
        let mut commit = commit.inspect_err(|_| self.delete_group())?;
        // Leave the commit out of the handshake. The group is new, so no other device could process
        // it. They all join through the Welcome.
        commit.commit.clear();
        self.group = Some(group);
        self.queue_handshake(HandshakeKind::Create, epoch, commit)
    }

    /// Filters `packages` down to one per device that should be added: its user is a member of the
    /// conversation, but the device is not in the MLS group yet.
    fn packages_to_add(&self, device: &LocalDevice, packages: Vec<KeyPackage>) -> Vec<KeyPackage> {
        let members = self.group.as_ref().map(OpenMlsGroup::leaves).unwrap_or_default();
        let mut present: BTreeSet<Vec<u8>> = members.into_iter().map(|(_, _, key)| key).collect();
        present.insert(device.public_key().to_vec());
        let belongs = |package: &KeyPackage| {
            user_of(package).is_some_and(|user| self.is_member(device, &user))
        };
        let mut is_new = |package: &KeyPackage| {
            present.insert(package.leaf_node().signature_key().as_slice().to_vec())
        };
        packages.into_iter().filter(|package| belongs(package) && is_new(package)).collect()
    }

    /// Prepares an external commit, by which this device joins the group, from the cluster's
    /// GroupInfo of `epoch`. If the GroupInfo is unusable, marks the group as needing a reset
    /// instead.
    pub(crate) fn join(
        &mut self,
        device: &LocalDevice,
        epoch: u64,
        group_info: &[u8],
    ) -> Result<(), KeysError> {
        assert!(
            self.metadata.pending_handshake.is_none()
                && self.metadata.membership != MembershipState::Joined,
            "the device must be outside the group, with no pending handshake"
        );
        self.delete_group();
        // The device has not verified the leaves of the tree that it is about to join. Clearing the
        // member list makes it fetch the members and their key packages as soon as it has joined.
        self.metadata.members.clear();
        match OpenMlsGroup::join_by_external_commit(&self.key_store, device, self.id, group_info) {
            Ok((group, commit))
                if !commit.is_oversized() && group.epoch().checked_sub(1) == Some(epoch) =>
            {
                self.group = Some(group);
                self.queue_handshake(HandshakeKind::ExternalJoin, epoch, commit)
            }
            Ok(_) | Err(_) => {
                self.delete_group();
                self.metadata.reset_in = Some(epoch);
                Ok(())
            }
        }
    }

    /// Returns whether the group counts as small.
    ///
    /// In a small group, the device fetches every member's key packages before each commit. The
    /// commit can then remove the devices that have signed out. In a larger group, each leaf is
    /// verified only once.
    pub(crate) fn is_small(&self) -> bool {
        self.metadata.members.len() <= SMALL_GROUP_MEMBERS_MAX
    }

    /// Prepares a commit that updates this device's leaf, removes unauthorized leaves, and adds the
    /// new devices among `packages`.
    ///
    /// If no commit can be made on the current tree, marks the group as needing a reset instead.
    pub(crate) fn prepare_commit(
        &mut self,
        device: &LocalDevice,
        packages: Vec<KeyPackage>,
    ) -> Result<(), KeysError> {
        assert!(
            self.metadata.pending_handshake.is_none()
                && self.metadata.membership == MembershipState::Joined,
            "the device must be in the group, with no pending handshake"
        );
        let removals = self.unauthorized_leaves(device);
        let additions = self.packages_to_add(device, packages);
        let group = self.group.as_mut().expect("a member device has a group");
        let epoch = group.epoch();
        match group.prepare_commit(&self.key_store, device, removals, additions) {
            // The commit failed, possibly because a key in the tree is unusable. A device notices
            // such a key only when it tries to encrypt to it. Leave the group, and mark it as
            // needing a reset.
            Err(KeysError::Failed(_)) => {
                self.retire();
                self.metadata.reset_in = Some(epoch);
                Ok(())
            }
            commit => self.queue_handshake(HandshakeKind::Commit, epoch, commit?),
        }
    }

    fn queue_handshake(
        &mut self,
        kind: HandshakeKind,
        epoch: u64,
        commit: CommitBundle,
    ) -> Result<(), KeysError> {
        if commit.is_oversized() {
            // Do not store a handshake that is too large for a frame. The device would resend it on
            // every new connection, and the oversized frame would cause each connection to be
            // closed.
            self.discard_commit(kind)?;
            return Err(KeysError::invalid_input("the group's devices do not fit in a handshake"));
        }
        let CommitBundle { commit, welcome, group_info } = commit;
        // The message id is derived from the GroupInfo. The GroupInfo is signed again for every
        // attempt at a handshake, so each attempt gets its own id.
        let message_id = digests::derive_message_id(&group_info);
        let change = ChangeNumber(self.metadata.last_change);
        let content = MlsContent::Handshake(Handshake { commit, welcome, group_info, change });
        let encrypted = EncryptedPayload { epoch: Epoch(epoch), content, silent: false };
        let body = Body { encrypted: Some(encrypted.into()), ..Body::default() };
        self.key_store.put_entry(PENDING_HANDSHAKE_ENTRY, proto::frame::encode_body(body).to_vec());
        self.metadata.pending_handshake =
            Some(PendingHandshake { kind, epoch, message_id, superseded: false });
        Ok(())
    }

    /// Merges the pending commit after the cluster accepted it.
    pub(crate) fn handshake_accepted(&mut self) -> Result<(), KeysError> {
        let Some(pending) = self.metadata.pending_handshake.take() else { return Ok(()) };
        self.key_store.remove_entry(PENDING_HANDSHAKE_ENTRY);
        let Some(group) = self.group.as_mut().filter(|_| !pending.superseded) else {
            return Ok(());
        };
        group.merge_pending_commit(&self.key_store)?;
        let epoch = group.epoch();
        if self.metadata.membership != MembershipState::Joined {
            self.metadata.membership = MembershipState::Joined;
            self.metadata.since = epoch;
        }
        self.metadata.reset_in = None;
        self.drop_retired(epoch);
        self.record_tree();
        Ok(())
    }

    /// Discards the pending handshake after the cluster definitely refused it. `encrypted` says
    /// whether the refusal shows that the conversation is encrypted.
    pub(crate) fn handshake_refused(&mut self, encrypted: bool) -> Result<(), KeysError> {
        let refused = self.metadata.pending_handshake.take();
        self.key_store.remove_entry(PENDING_HANDSHAKE_ENTRY);
        self.set_encrypted(encrypted);
        match refused {
            Some(pending) if !pending.superseded => self.discard_commit(pending.kind),
            _ => Ok(()),
        }
    }

    fn discard_commit(&mut self, kind: HandshakeKind) -> Result<(), KeysError> {
        match (kind, &mut self.group) {
            (HandshakeKind::Commit, Some(group)) => group.clear_pending_commit(&self.key_store)?,
            // The refused handshake was meant to create or join a group. The group state that was
            // prepared for it never became valid, so delete it.
            _ => self.delete_group(),
        }
        Ok(())
    }

    fn delete_group(&mut self) {
        self.group = None;
        self.key_store.clear_mls_values();
    }

    fn leave(&mut self) {
        self.metadata.membership = MembershipState::NotJoined;
        self.delete_group();
    }

    /// Leaves the MLS group if this device's copy of the group is still in an epoch before `epoch`.
    /// The device then joins the group again. Does nothing while one of the device's handshakes is
    /// pending.
    pub(crate) fn leave_if_before(&mut self, epoch: u64) {
        let is_behind = self.group.as_ref().is_some_and(|group| group.epoch() < epoch);
        if is_behind && !self.has_pending_handshake() {
            self.retire();
        }
    }

    /// Leaves the current group, and archives its keys for messages that are still in flight.
    fn retire(&mut self) {
        if let Some(group) = &self.group {
            let retired = RetiredGroup {
                base: group.base(),
                since: self.metadata.since,
                until: group.epoch(),
            };
            // Limit the number of retired groups by dropping the oldest. The limit is reached only
            // if a node delivers the same epochs repeatedly.
            let excess = self.metadata.retired.len().saturating_sub(PAST_EPOCHS);
            for old in self.metadata.retired.drain(..excess) {
                self.key_store.archive(&old.archive_prefix(), SecretMap::new());
            }
            self.key_store.archive(&retired.archive_prefix(), self.key_store.mls_values());
            self.metadata.retired.push(retired);
        }
        self.leave();
    }

    /// Deletes the retired groups whose messages the cluster no longer accepts in `epoch`.
    fn drop_retired(&mut self, epoch: u64) {
        let is_over = |old: &mut RetiredGroup| old.until < epoch.saturating_sub(PAST_EPOCHS as u64);
        for old in self.metadata.retired.extract_if(.., is_over) {
            self.key_store.archive(&old.archive_prefix(), SecretMap::new());
        }
    }

    pub(crate) fn record_encrypted_seq(&mut self, seq: Option<u64>) {
        let earliest = [self.metadata.encrypted_from, seq].into_iter().flatten().min();
        self.metadata.encrypted_from = earliest;
    }

    /// Abandons this device's pending handshake, after another device's handshake of `epoch` has
    /// arrived.
    ///
    /// There are two cases:
    ///
    /// - The pending handshake is also of `epoch`. The cluster has then accepted the other
    ///   handshake in its place.
    /// - The pending handshake is of an earlier epoch. `Keyring::infer_acceptance` has already
    ///   found that the other handshake is not valid under the keys that the pending one creates.
    ///   This device then cannot follow the group, whether or not its own handshake was accepted.
    fn supersede_pending_handshake(&mut self, epoch: u64) -> Result<(), KeysError> {
        let pending = self.metadata.pending_handshake.as_mut();
        let Some(pending) = pending.filter(|it| !it.superseded && it.epoch <= epoch) else {
            return Ok(());
        };
        pending.superseded = true;
        let kind = pending.kind;
        self.discard_commit(kind)
    }

    /// Processes another device's handshake, in log order.
    ///
    /// # Errors
    /// [`KeysError::InvalidInput`] if the handshake is invalid. The group then needs a reset.
    pub(crate) fn process_handshake(
        &mut self,
        device: &mut LocalDevice,
        seq: u64,
        epoch: u64,
        handshake: &Handshake,
    ) -> Result<(), KeysError> {
        self.record_encrypted_seq(Some(seq));
        self.supersede_pending_handshake(epoch)?;
        let next = epoch.saturating_add(1);
        self.drop_retired(next);
        let applied = self.apply_handshake(device, epoch, handshake);
        self.metadata.reset_in = matches!(applied, Err(KeysError::InvalidInput(_))).then_some(next);
        self.record_tree();
        applied
    }

    fn apply_handshake(
        &mut self,
        device: &mut LocalDevice,
        epoch: u64,
        handshake: &Handshake,
    ) -> Result<(), KeysError> {
        if let (MembershipState::Joined, Some(group)) = (self.metadata.membership, &mut self.group)
        {
            let current = group.epoch();
            if epoch < current {
                return Ok(());
            }
            if epoch > current || handshake.commit.is_empty() {
                // Either this device missed an earlier handshake, or this handshake resets the
                // group. In both cases, the device cannot continue with its current group.
                self.retire();
            } else {
                let outcome = group.process_commit(&self.key_store, &handshake.commit);
                let outcome = outcome.and_then(|outcome| {
                    if outcome == CommitOutcome::Merged {
                        group.verify_group_info(&self.key_store, device, &handshake.group_info)?;
                    }
                    Ok(outcome)
                });
                match outcome {
                    Ok(CommitOutcome::Merged) => return Ok(()),
                    Ok(CommitOutcome::Removed) => self.leave(),
                    // This device rejects the commit because of an expired key package. The other
                    // members can process the commit, so the group needs no reset. This device only
                    // has to join again.
                    Ok(CommitOutcome::PackageExpired) => self.retire(),
                    Err(error) => {
                        self.retire();
                        return Err(error);
                    }
                }
            }
        }
        self.metadata.membership = MembershipState::NotJoined;
        // If the device has its own handshake pending, it is about to join at a later epoch, so it
        // does not use this Welcome.
        let is_joining = self.undecided_epoch().is_some();
        if !is_joining && self.try_join_by_welcome(device, epoch, handshake) {
            return self.renew_used_package(device);
        }
        // A device outside the group cannot process the commit. Its only way to validate the
        // handshake is a trial join with the GroupInfo, whose result is discarded.
        OpenMlsGroup::join_by_external_commit(
            &KeyStore::default(),
            device,
            self.id,
            &handshake.group_info,
        )
        .map(drop)
    }

    /// Replaces the device's newest key package, but only if the Welcome that the device just
    /// joined with used that package.
    ///
    /// The device keeps the private keys of only its last few packages. If every Welcome caused a
    /// renewal, a few Welcomes could evict a package that other devices still use.
    fn renew_used_package(&self, device: &mut LocalDevice) -> Result<(), KeysError> {
        let provider = device.key_store.provider();
        let newest = device.key_package().and_then(|bytes| parse_key_package(provider, bytes).ok());
        match (&self.group, newest) {
            (Some(group), Some(newest)) if !group.was_added_with(&newest) => Ok(()),
            _ => device.renew_package(),
        }
    }

    /// Joins using the handshake's Welcome. Returns false if the Welcome is for other devices, has
    /// already been used, or is invalid.
    fn try_join_by_welcome(
        &mut self,
        device: &LocalDevice,
        epoch: u64,
        handshake: &Handshake,
    ) -> bool {
        self.delete_group();
        self.key_store.import_mls_values(&device.key_store);
        let joined = OpenMlsGroup::join_by_welcome(&self.key_store, self.id, &handshake.welcome);
        self.key_store.remove_imported_values(&device.key_store);
        let welcomes = self.metadata.welcomes.get_or_insert_default();
        self.group = joined.ok().flatten().filter(|group| {
            group.epoch().checked_sub(1) == Some(epoch)
                && group.verify_group_info(&self.key_store, device, &handshake.group_info).is_ok()
                && !migration::may_have_used_welcome(welcomes, device, group.epoch())
                && welcomes.record(device.package_count(), group.epoch_authenticator())
        });
        match &self.group {
            Some(group) => {
                (self.metadata.membership, self.metadata.since) =
                    (MembershipState::Joined, group.epoch())
            }
            None => self.delete_group(),
        }
        self.group.is_some()
    }

    /// Encrypts an encoded `MessageBody`, and returns the epoch and the MLS message. The message id is
    /// authenticated data, so the cluster cannot present the ciphertext under another id.
    pub(crate) fn encrypt_content(
        &mut self,
        device: &LocalDevice,
        message_id: &str,
        content: &[u8],
    ) -> Result<(Epoch, Vec<u8>), KeysError> {
        let is_joined = self.metadata.membership == MembershipState::Joined;
        let group = self.group.as_mut().filter(|_| is_joined);
        let group = group.ok_or_else(|| KeysError::failed("the device is not in the MLS group"))?;
        let message = group.encrypt(&self.key_store, device, message_id.as_bytes(), content)?;
        Ok((Epoch(group.epoch()), message))
    }

    /// Returns the wire form of `body`.
    pub(crate) fn encrypt(
        &mut self,
        device: &LocalDevice,
        message_id: &MessageId,
        body: Body,
    ) -> Result<Body, KeysError> {
        // Asset paths stay in plaintext, because the cluster controls who may download an asset.
        let assets = body.attachment_uris.iter().filter_map(|uri| asset_path(uri));
        let plaintext = Body {
            client_timestamp: body.client_timestamp.clone(),
            attachment_uris: assets.map(str::to_owned).collect(),
            ..Body::default()
        };
        let content = outgoing::outgoing_content(body);
        let silent = content.relation.is_some();
        let content = content.encode_to_vec();
        let (epoch, message) = self.encrypt_content(device, message_id.as_str(), &content)?;
        let encrypted = EncryptedPayload { epoch, content: MlsContent::Message(message), silent };
        let attachment = !plaintext.attachment_uris.is_empty();
        Ok(Body { attachment, encrypted: Some(encrypted.into()), ..plaintext })
    }

    /// Decrypts a message, and verifies that it was encrypted by `sender` under `message_id`, as
    /// the cluster claims. Returns the body and the key that signed it.
    pub(crate) fn decrypt(
        &mut self,
        sender: &DeviceIdentity,
        message_id: &str,
        epoch: u64,
        ciphertext: &[u8],
    ) -> Result<(frames::MessageBody, Vec<u8>), UnreadableReason> {
        let has_epoch = |old: &RetiredGroup| (old.since..=old.until).contains(&epoch);
        let decrypted = match self.metadata.retired.iter().copied().find(has_epoch) {
            Some(retired) => self
                .decrypt_with_retired(retired, ciphertext)
                .map_err(|_| UnreadableReason::AuthenticationFailed)?,
            None => self.decrypt_with_current(epoch, ciphertext)?,
        };
        if decrypted.sender != *sender || decrypted.aad != message_id.as_bytes() {
            return Err(UnreadableReason::AuthenticationFailed);
        }
        let body = frames::MessageBody::decode(Bytes::from(decrypted.content)).ok();
        body.and_then(status::validate_plaintext)
            .map(|body| (body, decrypted.sender_key))
            .ok_or(UnreadableReason::AuthenticationFailed)
    }

    fn decrypt_with_retired(
        &mut self,
        retired: RetiredGroup,
        ciphertext: &[u8],
    ) -> Result<DecryptedMessage, KeysError> {
        let key_store = self.key_store.load_archive(&retired.archive_prefix());
        let group = OpenMlsGroup::load(&key_store, self.id, retired.base)?;
        let mut group = group.ok_or_else(|| KeysError::corrupt("a retired group is missing"))?;
        let decrypted = group.decrypt(&key_store, ciphertext)?;
        self.key_store.archive(&retired.archive_prefix(), key_store.mls_values());
        Ok(decrypted)
    }

    fn decrypt_with_current(
        &mut self,
        epoch: u64,
        ciphertext: &[u8],
    ) -> Result<DecryptedMessage, UnreadableReason> {
        let group = match (&mut self.group, self.metadata.membership) {
            (Some(group), MembershipState::Joined) if epoch >= self.metadata.since => group,
            (_, MembershipState::Joined) => return Err(UnreadableReason::BeforeJoining),
            _ => {
                self.set_encrypted(true);
                return Err(UnreadableReason::BeforeJoining);
            }
        };
        if epoch > group.epoch() {
            // The message claims a later epoch than this device has reached.
            //
            // Normally this means that the device has missed handshakes, which were either skipped
            // or expired while it was offline. The device must then leave the group and join again.
            //
            // If the device has a pending commit, there is another explanation: the cluster has
            // accepted that commit, and this message is merely invalid. In that case, stay in the
            // group and wait for the response to the commit.
            if self.undecided_epoch().is_none() {
                self.leave();
            }
            return Err(UnreadableReason::KeysUnavailable);
        }
        let is_old = group.epoch() - epoch > PAST_EPOCHS as u64;
        group.decrypt(&self.key_store, ciphertext).map_err(|_| {
            if is_old {
                UnreadableReason::KeysUnavailable
            } else {
                UnreadableReason::AuthenticationFailed
            }
        })
    }

    pub(crate) fn encrypted_from(&self) -> Option<u64> {
        self.metadata.encrypted_from
    }

    /// Returns an entry of the key store. Such an entry holds the wire form of a message that has
    /// not been acknowledged yet.
    pub(crate) fn entry(&self, name: &str) -> Option<Vec<u8>> {
        self.key_store.entry(name)
    }

    pub(crate) fn set_entry(&mut self, name: &str, value: Option<Vec<u8>>) {
        match value {
            Some(value) => self.key_store.put_entry(name, value),
            None => self.key_store.remove_entry(name),
        }
    }

    /// Returns the key store changes since the last call, including the metadata.
    pub(crate) fn take_changes(&mut self) -> Result<SecretChanges, KeysError> {
        self.metadata.base = self.group.as_ref().map_or(0, OpenMlsGroup::base);
        let metadata = serde_json::to_vec(&self.metadata).map_err(KeysError::failed)?;
        self.key_store.put_entry(METADATA_ENTRY, metadata);
        Ok(self.key_store.take_changes())
    }
}

/// Returns the path of a cluster asset, or `None` for any other URI.
///
/// The path is sent in plaintext. The query and fragment are removed from it, because only the
/// conversation's members may see them.
fn asset_path(uri: &str) -> Option<&str> {
    let path = uri.split(['?', '#']).next()?;
    AssetId::from_path(path)?.ok().map(|_| path)
}

fn published_entry_name(identity: &DeviceIdentity) -> String {
    format!("{PUBLISHED_PREFIX}{}/{}", identity.user, identity.device)
}

fn user_of(package: &KeyPackage) -> Option<UserId> {
    crate::group::credential_identity(package.leaf_node().credential()).map(|member| member.user)
}
