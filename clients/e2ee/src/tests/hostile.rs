//! Tests of a device whose MLS input is correctly signed by an attacker.

use chat::{ConversationId, DeviceId, Handshake, UserId};
use openmls::prelude::{Capabilities, CredentialType, ExtensionType, KeyPackage};

use crate::crypto::CIPHER_SUITE;
use crate::device::{LocalDevice, parse_key_package};
use crate::group::{CommitBundle, OpenMlsGroup};
use crate::group_state::MlsGroupState;
use crate::key_store::{KeyStore, SecretMap};
use crate::metadata::MembershipState;
use crate::{DeviceIdentity, KeysError};

fn user(name: &str) -> UserId {
    UserId::parse(name).expect("valid")
}

fn conversation() -> ConversationId {
    ConversationId::direct(&user("anna"), &user("mallory"))
}

fn new_device(name: &str) -> LocalDevice {
    let identity = DeviceIdentity { user: user(name), device: DeviceId(1) };
    let mut device = LocalDevice::restore(identity, &SecretMap::new()).expect("new");
    device.renew_package().expect("created");
    device
}

fn package_of(device: &LocalDevice) -> KeyPackage {
    let bytes = device.key_package().expect("created");
    parse_key_package(device.key_store.provider(), bytes).expect("valid")
}

/// Returns the handshake with which Mallory creates a group in `epoch`.
fn invite(epoch: u64, packages: Vec<KeyPackage>) -> Result<Handshake, KeysError> {
    let mallory = new_device("mallory");
    let key_store = KeyStore::default();
    let mut group = OpenMlsGroup::create(&key_store, &mallory, conversation(), epoch)?;
    let CommitBundle { welcome, group_info, .. } =
        group.prepare_commit(&key_store, &mallory, Vec::new(), packages)?;
    Ok(Handshake { welcome, group_info, ..Handshake::default() })
}

#[test]
fn a_valid_tree_beyond_the_limits_is_refused_in_a_welcome_and_in_a_group_info() {
    let mut anna = new_device("anna");
    let other = new_device("mallory");
    let extensions: Vec<ExtensionType> = (0xf000..0xf100).map(ExtensionType::Unknown).collect();
    let oversized = KeyPackage::builder()
        .leaf_node_capabilities(Capabilities::new(None, None, Some(&extensions), None, None))
        .build(CIPHER_SUITE, other.key_store.provider(), other.signer(), other.credential())
        .expect("built");
    let packages = vec![package_of(&anna), oversized.key_package().clone()];
    let handshake = invite(0, packages).expect("created");

    let joined = OpenMlsGroup::join_by_welcome(&anna.key_store, conversation(), &handshake.welcome);
    assert!(joined.is_err_and(|error| error.to_string().contains("oversized list")));
    let mut state = MlsGroupState::new(conversation());
    assert!(state.process_handshake(&mut anna, 1, 0, &handshake).is_err());
    assert!(state.needs_reset());
}

#[test]
fn unusable_key_package_keeps_no_other_device_out() {
    let other = new_device("mallory");
    let credentials = [CredentialType::X509];
    let unsupported = KeyPackage::builder()
        .leaf_node_capabilities(Capabilities::new(None, None, None, None, Some(&credentials)))
        .build(CIPHER_SUITE, other.key_store.provider(), other.signer(), other.credential())
        .expect("built");
    for mut packages in [vec![unsupported.key_package().clone()], vec![package_of(&other); 2]] {
        let mut anna = new_device("anna");
        let expected_devices = packages.len() + 1;
        packages.push(package_of(&anna));
        let handshake = invite(0, packages).expect("created");
        let mut state = MlsGroupState::new(conversation());
        state.process_handshake(&mut anna, 1, 0, &handshake).expect("valid");
        assert_eq!(state.membership(), MembershipState::Joined);
        assert_eq!(state.devices().len(), expected_devices);
    }
}

#[test]
fn additions_that_cannot_fit_in_a_handshake_are_refused() {
    let packages = vec![package_of(&new_device("anna")); 2000];
    assert!(matches!(invite(0, packages), Err(KeysError::InvalidInput(_))));
}

#[test]
fn welcomes_to_one_key_package_do_not_evict_it() {
    let mut anna = new_device("anna");
    let package = package_of(&anna);
    let mut state = MlsGroupState::new(conversation());
    for epoch in 0..6 {
        let handshake = invite(epoch, vec![package.clone()]).expect("created");
        state.process_handshake(&mut anna, epoch + 1, epoch, &handshake).expect("valid");
        assert_eq!(state.membership(), MembershipState::Joined, "epoch {epoch}");
    }
    assert_ne!(package_of(&anna), package, "a used package is replaced");
}

#[test]
fn a_message_in_the_last_epoch_causes_no_overflow() {
    let mut anna = new_device("anna");
    let handshake = invite(u64::MAX - 1, vec![package_of(&anna)]).expect("created");
    let mut state = MlsGroupState::new(conversation());
    state.process_handshake(&mut anna, 1, u64::MAX - 1, &handshake).expect("valid");
    assert!(state.decrypt(anna.identity(), "id", u64::MAX, &[]).is_err());
}
