//! Wrapper around an OpenMLS group: creating, joining, committing, encrypting and decrypting, with
//! messages as bytes. The `group_state` module decides when to do each.

use std::collections::BTreeSet;

use chat::limits::HANDSHAKE_BYTES_MAX;
use chat::{ConversationId, Epoch, mls_base_epoch, mls_group_id};
use openmls::messages::group_info::VerifiableGroupInfo;
use openmls::prelude::tls_codec::{Deserialize as _, Serialize as _, Size as _, VLBytes};
use openmls::prelude::{
    BasicCredential, CommitMessageBundle, Credential, GroupId, KeyPackage, KeyPackageVerifyError,
    LeafNodeIndex, MIXED_PLAINTEXT_WIRE_FORMAT_POLICY, MlsGroup, MlsGroupJoinConfig,
    MlsMessageBodyIn, MlsMessageOut, OpenMlsProvider as _, OpenMlsSignaturePublicKey,
    ProcessMessageError, ProcessedMessageContent, Sender, SenderRatchetConfiguration,
    StagedWelcome, ValidationError, Verifiable as _,
};
use proto::mls::MessageKind;

use crate::crypto::CIPHER_SUITE;
use crate::device::LocalDevice;
use crate::key_store::KeyStore;
use crate::{DeviceIdentity, KeysError, limits};

/// Number of past epochs whose messages can still be decrypted. The cluster accepts messages from
/// the same number of past epochs.
pub(crate) const PAST_EPOCHS: usize = 3;
/// How far out of order a sender's message may arrive, in generations. A generation is a message's
/// position in its sender's MLS key ratchet.
const OUT_OF_ORDER_MAX: u32 = 32;
/// How many consecutive generations of a sender may be skipped. Such a gap arises when the cluster
/// refuses a message and the sender encrypts it again, which uses a new generation.
const SKIPPED_MAX: u32 = 2000;
/// Messages are padded to a multiple of this size, so their length reveals less.
const PADDING_BYTES: usize = 64;
/// The size of one record in the stored leaf keys of a past epoch: the leaf's index, followed by
/// its Ed25519 key.
const LEAF_KEY_BYTES: usize = 4 + 32;
/// Bytes of an `MLSMessage` before its body: the version and the wire format.
pub(crate) const HEADER_BYTES: usize = 4;

/// A serialized commit with its Welcome (empty if it adds no device) and the new epoch's GroupInfo.
pub(crate) struct CommitBundle {
    pub(crate) commit: Vec<u8>,
    pub(crate) welcome: Vec<u8>,
    pub(crate) group_info: Vec<u8>,
}

impl CommitBundle {
    /// Whether the cluster would refuse this handshake for its size.
    pub(crate) fn is_oversized(&self) -> bool {
        self.commit.len() + self.welcome.len() + self.group_info.len() > HANDSHAKE_BYTES_MAX
    }
}

/// A decrypted application message, with its authenticated sender and additional authenticated
/// data.
pub(crate) struct DecryptedMessage {
    pub(crate) sender: DeviceIdentity,
    /// The key that signed the message. Empty if the message is from a past epoch whose leaf keys
    /// are not stored.
    pub(crate) sender_key: Vec<u8>,
    pub(crate) aad: Vec<u8>,
    pub(crate) content: Vec<u8>,
}

/// The result of processing another device's commit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CommitOutcome {
    Merged,
    /// The commit removed this device.
    Removed,
    /// The commit adds a key package whose `Lifetime` is not current on this device's clock. This
    /// device [adds no such package](crate::device::parse_key_package), but another member may.
    ///
    /// OpenMLS refuses such a commit, although it may have been valid when it was made.
    PackageExpired,
}

pub(crate) struct OpenMlsGroup {
    mls: MlsGroup,
    /// The epoch of the conversation in which this MLS group was created. It is 0 for the
    /// conversation's first group, and higher for a group that replaced an earlier one (a reset).
    base: u64,
}

impl OpenMlsGroup {
    /// Loads the group from the key store, if it is there.
    pub(crate) fn load(
        key_store: &KeyStore,
        id: ConversationId,
        base: u64,
    ) -> Result<Option<OpenMlsGroup>, KeysError> {
        let group = MlsGroup::load(key_store.provider().storage(), &group_id(id, base));
        Ok(group.map_err(KeysError::failed)?.map(|mls| OpenMlsGroup { mls, base }))
    }

    /// Wraps an MLS group that this device has just joined. Fails unless the group belongs to
    /// conversation `id`.
    fn for_conversation(id: ConversationId, mls: MlsGroup) -> Result<OpenMlsGroup, KeysError> {
        let base = mls_base_epoch(id, mls.group_id().as_slice());
        let base = base.ok_or_else(|| {
            KeysError::invalid_input("the MLS group belongs to another conversation")
        })?;
        Ok(OpenMlsGroup { mls, base: base.0 })
    }

    /// Creates a group with this device as its only member, in epoch `base` of the conversation.
    pub(crate) fn create(
        key_store: &KeyStore,
        device: &LocalDevice,
        id: ConversationId,
        base: u64,
    ) -> Result<OpenMlsGroup, KeysError> {
        OpenMlsGroup::with_id(key_store, device, group_id(id, base), base)
    }

    fn with_id(
        key_store: &KeyStore,
        device: &LocalDevice,
        id: GroupId,
        base: u64,
    ) -> Result<OpenMlsGroup, KeysError> {
        let mls = MlsGroup::builder()
            .with_group_id(id)
            .ciphersuite(CIPHER_SUITE)
            .with_wire_format_policy(MIXED_PLAINTEXT_WIRE_FORMAT_POLICY)
            .use_ratchet_tree_extension(true)
            .max_past_epochs(PAST_EPOCHS)
            .padding_size(PADDING_BYTES)
            .sender_ratchet_configuration(sender_ratchet_config())
            .build(key_store.provider(), device.signer(), device.credential())
            .map_err(KeysError::failed)?;
        Ok(OpenMlsGroup { mls, base })
    }

    /// Joins by a Welcome. Returns `None` if it matches none of this device's key packages.
    pub(crate) fn join_by_welcome(
        key_store: &KeyStore,
        id: ConversationId,
        welcome: &[u8],
    ) -> Result<Option<OpenMlsGroup>, KeysError> {
        let message = limits::parse_message(welcome, MessageKind::Welcome)?;
        let MlsMessageBodyIn::Welcome(welcome) = message.extract() else {
            return Err(KeysError::InvalidInput("the MLS message is not a Welcome".to_owned()));
        };
        let provider = key_store.provider();
        let joining = StagedWelcome::build_from_welcome(provider, &join_config(), welcome);
        let joining = match joining {
            Err(openmls::prelude::WelcomeError::NoMatchingKeyPackage) => return Ok(None),
            other => other.map_err(KeysError::invalid_input)?,
        };
        limits::check_welcome_info(joining.processed_welcome().unverified_group_info())?;
        // Skip the check of the leaves' lifetimes. A long-time member's leaf can be older than the
        // lifetime of a key package, and would fail that check.
        let joining =
            joining.skip_lifetime_validation().build().map_err(KeysError::invalid_input)?;
        let mls = joining.into_group(provider).map_err(KeysError::invalid_input)?;
        OpenMlsGroup::for_conversation(id, mls).map(Some)
    }

    /// Joins by an external commit, built from a GroupInfo. The returned group is already in the
    /// new epoch, so discard it if the cluster refuses the commit.
    pub(crate) fn join_by_external_commit(
        key_store: &KeyStore,
        device: &LocalDevice,
        id: ConversationId,
        group_info: &[u8],
    ) -> Result<(OpenMlsGroup, CommitBundle), KeysError> {
        let group_info = parse_group_info(group_info)?;
        let provider = key_store.provider();
        let (group, bundle) = MlsGroup::external_commit_builder()
            .with_config(join_config())
            .skip_lifetime_validation()
            .build_group(provider, group_info, device.credential())
            .map_err(KeysError::invalid_input)?
            .load_psks(provider.storage())
            .map_err(KeysError::invalid_input)?
            .build(provider.rand(), provider.crypto(), device.signer(), |_| true)
            .map_err(KeysError::invalid_input)?
            .finalize(provider)
            .map_err(KeysError::invalid_input)?;
        Ok((OpenMlsGroup::for_conversation(id, group)?, serialize_commit(bundle)?))
    }

    /// Stages a commit that updates this device's leaf and applies `removals` and `additions`. It
    /// takes effect with [`OpenMlsGroup::merge_pending_commit`].
    pub(crate) fn prepare_commit(
        &mut self,
        key_store: &KeyStore,
        device: &LocalDevice,
        removals: Vec<LeafNodeIndex>,
        additions: Vec<KeyPackage>,
    ) -> Result<CommitBundle, KeysError> {
        limits::check_additions(&additions)?;
        // A validly signed key package can still be unusable. If one such package kept the others
        // out, its publisher could make absent devices lose messages. So on failure try again with
        // the usable packages, and only then with none. The devices that are left out join later by
        // an external commit.
        self.stage_commit(key_store, device, removals.clone(), additions.clone())
            .or_else(|_| {
                let usable = self.usable_packages(device, additions)?;
                self.stage_commit(key_store, device, removals.clone(), usable)
            })
            .or_else(|_| self.stage_commit(key_store, device, removals, Vec::new()))
    }

    /// Returns the packages that can be added to an empty group, and that share no key with a leaf
    /// or with an earlier package. The work for each package does not depend on the group's size.
    fn usable_packages(
        &self,
        device: &LocalDevice,
        packages: Vec<KeyPackage>,
    ) -> Result<Vec<KeyPackage>, KeysError> {
        let scratch = KeyStore::default();
        let mut trial = OpenMlsGroup::with_id(&scratch, device, self.mls.group_id().clone(), 0)?;
        let mut keys: BTreeSet<Vec<u8>> = self.mls.members().map(|it| it.encryption_key).collect();
        let mut usable = Vec::new();
        for package in packages {
            let init_key = package.hpke_init_key().as_slice().to_vec();
            let leaf_key = encryption_key(&package)?;
            if keys.contains(&init_key) || keys.contains(&leaf_key) {
                continue;
            }
            if trial.stage_commit(&scratch, device, Vec::new(), vec![package.clone()]).is_ok() {
                trial.clear_pending_commit(&scratch)?;
                keys.extend([init_key, leaf_key]);
                usable.push(package);
            }
        }
        Ok(usable)
    }

    fn stage_commit(
        &mut self,
        key_store: &KeyStore,
        device: &LocalDevice,
        removals: Vec<LeafNodeIndex>,
        additions: Vec<KeyPackage>,
    ) -> Result<CommitBundle, KeysError> {
        let provider = key_store.provider();
        let bundle = self
            .mls
            .commit_builder()
            .force_self_update(true)
            .propose_removals(removals)
            .propose_adds(additions)
            .load_psks(provider.storage())
            .map_err(KeysError::failed)?
            .build(provider.rand(), provider.crypto(), device.signer(), |_| true)
            .map_err(KeysError::failed)?
            .stage_commit(provider)
            .map_err(KeysError::failed)?;
        serialize_commit(bundle)
    }

    /// Advances to the next epoch after the cluster accepted the staged commit.
    pub(crate) fn merge_pending_commit(&mut self, key_store: &KeyStore) -> Result<(), KeysError> {
        self.store_leaf_keys(key_store);
        self.mls.merge_pending_commit(key_store.provider()).map_err(KeysError::failed)
    }

    /// Discards the staged commit after the cluster refused it.
    pub(crate) fn clear_pending_commit(&mut self, key_store: &KeyStore) -> Result<(), KeysError> {
        self.mls.clear_pending_commit(key_store.provider().storage()).map_err(KeysError::failed)
    }

    /// Processes and merges another device's commit.
    pub(crate) fn process_commit(
        &mut self,
        key_store: &KeyStore,
        commit: &[u8],
    ) -> Result<CommitOutcome, KeysError> {
        let message = limits::parse_message(commit, MessageKind::Commit)?;
        let message = message.try_into_protocol_message().map_err(KeysError::invalid_input)?;
        let processed = match self.mls.process_message(key_store.provider(), message) {
            Err(ProcessMessageError::ValidationError(ValidationError::KeyPackageVerifyError(
                KeyPackageVerifyError::LifetimeError(_),
            ))) => return Ok(CommitOutcome::PackageExpired),
            other => other.map_err(KeysError::invalid_input)?,
        };
        match processed.into_content() {
            ProcessedMessageContent::StagedCommitMessage(staged) => {
                self.store_leaf_keys(key_store);
                let merged = self.mls.merge_staged_commit(key_store.provider(), *staged);
                merged.map_err(KeysError::failed)?;
                Ok(if self.mls.is_active() {
                    CommitOutcome::Merged
                } else {
                    CommitOutcome::Removed
                })
            }
            _ => Err(KeysError::InvalidInput(
                "the MLS message is not another member's commit".to_owned(),
            )),
        }
    }

    /// Encrypts `content` as an application message. `aad` is authenticated but not encrypted.
    pub(crate) fn encrypt(
        &mut self,
        key_store: &KeyStore,
        device: &LocalDevice,
        aad: &[u8],
        content: &[u8],
    ) -> Result<Vec<u8>, KeysError> {
        self.mls.set_aad(aad.to_vec());
        let message = self.mls.create_message(key_store.provider(), device.signer(), content);
        serialize_message(message.map_err(KeysError::failed)?)
    }

    /// Decrypts an application message. This works only once, because its key is deleted after use.
    pub(crate) fn decrypt(
        &mut self,
        key_store: &KeyStore,
        ciphertext: &[u8],
    ) -> Result<DecryptedMessage, KeysError> {
        let message = limits::parse_message(ciphertext, MessageKind::Application)?;
        let message = message.try_into_protocol_message().map_err(KeysError::invalid_input)?;
        let processed = self
            .mls
            .process_message(key_store.provider(), message)
            .map_err(KeysError::invalid_input)?;
        let sender = credential_identity(processed.credential()).ok_or_else(|| {
            KeysError::InvalidInput("the sender's credential does not identify a device".to_owned())
        })?;
        let sender_key = self
            .sender_key(key_store, processed.epoch().as_u64(), processed.sender())
            .unwrap_or_default();
        let aad = processed.aad().to_vec();
        match processed.into_content() {
            ProcessedMessageContent::ApplicationMessage(message) => {
                Ok(DecryptedMessage { sender, sender_key, aad, content: message.into_bytes() })
            }
            _ => Err(KeysError::InvalidInput(
                "the MLS message is not an application message".to_owned(),
            )),
        }
    }

    /// Stores the leaves' signature keys for the epoch that is about to end, so that the sender of
    /// a late message from that epoch can still be identified.
    ///
    /// For a message from a past epoch, OpenMLS reports only the sender's credential. That is not
    /// enough to identify the sender, because any leaf can claim any credential.
    fn store_leaf_keys(&self, key_store: &KeyStore) {
        let epoch = self.mls.epoch().as_u64();
        let mut keys = Vec::new();
        for leaf in self.mls.members() {
            let mut record = [&leaf.index.u32().to_be_bytes()[..], &leaf.signature_key].concat();
            record.resize(LEAF_KEY_BYTES, 0);
            keys.extend(record);
        }
        key_store.put_mls_value(&leaf_keys_name(epoch), Some(keys));
        if let Some(expired) = epoch.checked_sub(PAST_EPOCHS as u64) {
            key_store.put_mls_value(&leaf_keys_name(expired), None);
        }
    }

    /// Returns the signature key that `sender` had in the MLS epoch `epoch`.
    fn sender_key(&self, key_store: &KeyStore, epoch: u64, sender: &Sender) -> Option<Vec<u8>> {
        let Sender::Member(index) = sender else { return None };
        if epoch == self.mls.epoch().as_u64() {
            return self.mls.member_at(*index).map(|leaf| leaf.signature_key);
        }
        let keys = key_store.mls_value(&leaf_keys_name(epoch))?;
        let mut records = keys.chunks_exact(LEAF_KEY_BYTES);
        records.find_map(|it| it.strip_prefix(&index.u32().to_be_bytes())).map(<[u8]>::to_vec)
    }

    /// Returns the conversation's current epoch, which is the MLS group's own epoch plus `base`.
    pub(crate) fn epoch(&self) -> u64 {
        self.base.saturating_add(self.mls.epoch().as_u64())
    }

    /// Returns whether this device's leaf in the group is the leaf node from `package`.
    pub(crate) fn was_added_with(&self, package: &KeyPackage) -> bool {
        self.mls.own_leaf_node() == Some(package.leaf_node())
    }

    /// Returns a value that identifies the group's current epoch, and reveals none of its keys
    /// (RFC 9420, 8.7).
    pub(crate) fn epoch_authenticator(&self) -> &[u8] {
        self.mls.epoch_authenticator().as_slice()
    }

    /// Returns this device's signature key.
    pub(crate) fn own_key(&self) -> Option<&[u8]> {
        self.mls.own_leaf_node().map(|leaf| leaf.signature_key().as_slice())
    }

    pub(crate) fn base(&self) -> u64 {
        self.base
    }

    /// Checks that `group_info` describes exactly this group's current state and is signed by a
    /// member. A device that joins with such a `group_info` ends up in this same group.
    ///
    /// # Errors
    /// [`KeysError::InvalidInput`] if the check fails.
    pub(crate) fn verify_group_info(
        &self,
        key_store: &KeyStore,
        device: &LocalDevice,
        group_info: &[u8],
    ) -> Result<(), KeysError> {
        let crypto = key_store.provider().crypto();
        let own = self.mls.export_group_info(crypto, device.signer(), true);
        let own = parse_group_info(&serialize_message(own.map_err(KeysError::failed)?)?)?;
        let info = parse_group_info(group_info)?;
        let context = info.group_context();
        let extensions = info.extensions();
        let is_same = context == own.group_context()
            && extensions.ratchet_tree() == own.extensions().ratchet_tree()
            && extensions.external_pub() == own.extensions().external_pub();
        // The library has no accessors for the next two fields, the confirmation tag and the signer
        // (RFC 9420, 12.4.3).
        let offset = HEADER_BYTES + context.tls_serialized_len() + extensions.tls_serialized_len();
        let tag =
            self.mls.confirmation_tag().tls_serialize_detached().map_err(KeysError::failed)?;
        let signer = group_info.get(offset..).and_then(|rest| rest.strip_prefix(tag.as_slice()));
        let signer = signer.and_then(<[u8]>::first_chunk).map(|index| u32::from_be_bytes(*index));
        let signer =
            self.mls.members().find(|member| is_same && Some(member.index.u32()) == signer);
        let signer = signer.ok_or_else(|| {
            KeysError::invalid_input("the GroupInfo does not match the group's state")
        })?;
        let key = signer.signature_key.into();
        let key =
            OpenMlsSignaturePublicKey::from_signature_key(key, CIPHER_SUITE.signature_algorithm());
        info.verify_no_out(crypto, &key).map_err(KeysError::invalid_input)
    }

    /// Returns the index, identity and signature key of every leaf. The identity is `None` if the
    /// credential does not identify a device.
    pub(crate) fn leaves(&self) -> Vec<(LeafNodeIndex, Option<DeviceIdentity>, Vec<u8>)> {
        let members = self.mls.members();
        members
            .map(|leaf| (leaf.index, credential_identity(&leaf.credential), leaf.signature_key))
            .collect()
    }
}

/// Returns the encryption key of a package's leaf. OpenMLS reveals it only in encoded form.
fn encryption_key(package: &KeyPackage) -> Result<Vec<u8>, KeysError> {
    let encoded = package.leaf_node().encryption_key().tls_serialize_detached();
    let key = encoded.and_then(VLBytes::tls_deserialize_exact).map_err(KeysError::failed)?;
    Ok(key.as_slice().to_vec())
}

fn leaf_keys_name(epoch: u64) -> String {
    format!("leaf-keys/{epoch:016x}")
}

fn group_id(id: ConversationId, base: u64) -> GroupId {
    GroupId::from_slice(&mls_group_id(id, Epoch(base)))
}

fn parse_group_info(bytes: &[u8]) -> Result<VerifiableGroupInfo, KeysError> {
    match limits::parse_message(bytes, MessageKind::GroupInfo)?.extract() {
        MlsMessageBodyIn::GroupInfo(group_info) => Ok(group_info),
        _ => Err(KeysError::invalid_input("the MLS message is not a GroupInfo")),
    }
}

pub(crate) fn credential_identity(credential: &Credential) -> Option<DeviceIdentity> {
    let credential = BasicCredential::try_from(credential.clone()).ok()?;
    DeviceIdentity::parse(credential.identity())
}

fn join_config() -> MlsGroupJoinConfig {
    MlsGroupJoinConfig::builder()
        .wire_format_policy(MIXED_PLAINTEXT_WIRE_FORMAT_POLICY)
        .use_ratchet_tree_extension(true)
        .max_past_epochs(PAST_EPOCHS)
        .padding_size(PADDING_BYTES)
        .sender_ratchet_configuration(sender_ratchet_config())
        .build()
}

fn sender_ratchet_config() -> SenderRatchetConfiguration {
    SenderRatchetConfiguration::new(OUT_OF_ORDER_MAX, SKIPPED_MAX)
}

fn serialize_commit(bundle: CommitMessageBundle) -> Result<CommitBundle, KeysError> {
    let (commit, welcome, group_info) = bundle.into_messages();
    let group_info =
        group_info.ok_or_else(|| KeysError::Failed("the commit has no GroupInfo".to_owned()))?;
    let welcome = welcome.map(serialize_message).transpose()?.unwrap_or_default();
    Ok(CommitBundle {
        commit: serialize_message(commit)?,
        welcome,
        group_info: serialize_message(group_info)?,
    })
}

fn serialize_message(message: MlsMessageOut) -> Result<Vec<u8>, KeysError> {
    message.tls_serialize_detached().map_err(KeysError::failed)
}
