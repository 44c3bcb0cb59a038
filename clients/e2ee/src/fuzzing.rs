//! Fuzz entry point for MLS input. Feeds arbitrary bytes to a device that shares a group with one
//! other device. Used only by tests.

use std::cell::RefCell;

use chat::{ConversationId, DeviceId, UserId};

use crate::device::{LocalDevice, parse_key_package};
use crate::group::{CommitOutcome, OpenMlsGroup};
use crate::key_store::{KeyStore, SecretMap};
use crate::{DeviceIdentity, DeviceList, KeysError};

/// A device in a group, and one valid sample of each kind of input: application message, commit,
/// Welcome, GroupInfo and key package.
struct FuzzFixture {
    id: ConversationId,
    device: LocalDevice,
    key_store: KeyStore,
    group: OpenMlsGroup,
    samples: [Vec<u8>; 5],
}

impl FuzzFixture {
    fn new() -> Result<FuzzFixture, KeysError> {
        let device = |name: &str, number: u64| {
            let member = DeviceIdentity {
                user: UserId::parse(name).expect("valid"),
                device: DeviceId(number),
            };
            let mut device = LocalDevice::restore(member, &SecretMap::new())?;
            device.renew_package()?;
            Ok::<_, KeysError>(device)
        };
        let peer = device("anna", 1)?;
        let device = device("ben", 2)?;
        let id = ConversationId::direct(&peer.identity().user, &device.identity().user);
        let package = device.key_package().expect("the package was just generated").to_vec();
        let peer_store = KeyStore::default();
        let mut group = OpenMlsGroup::create(&peer_store, &peer, id, 0)?;
        let key_package = parse_key_package(peer_store.provider(), &package)?;
        let first = group.prepare_commit(&peer_store, &peer, Vec::new(), vec![key_package])?;
        group.merge_pending_commit(&peer_store)?;
        let message = group.encrypt(&peer_store, &peer, b"m1", b"hello")?;
        let next = group.prepare_commit(&peer_store, &peer, Vec::new(), Vec::new())?;
        let mut key_store = KeyStore::default();
        key_store.import_mls_values(&device.key_store);
        let joined = OpenMlsGroup::join_by_welcome(&key_store, id, &first.welcome)?
            .expect("the Welcome is for this device");
        let samples = [message, next.commit, first.welcome, next.group_info, package];
        Ok(FuzzFixture { id, device, key_store, group: joined, samples })
    }
}

/// Processes `bytes` as MLS input. The first byte selects how the rest is parsed: as an
/// application message, a commit, a Welcome, a GroupInfo or a key package.
///
/// # Panics
/// If a forgery is accepted.
pub fn process_input(bytes: &[u8]) {
    thread_local! {
        static FIXTURE: RefCell<Option<FuzzFixture>> = const { RefCell::new(None) };
    }
    let Some((kind, bytes)) = bytes.split_first() else { return };
    FIXTURE.with_borrow_mut(|fixture| {
        let fixture =
            fixture.get_or_insert_with(|| FuzzFixture::new().expect("the fixture can be created"));
        let FuzzFixture { id, device, key_store, group, .. } = fixture;
        match kind % 5 {
            0 => assert!(
                group.decrypt(key_store, bytes).is_err(),
                "forged application message was decrypted"
            ),
            1 => {
                let outcome = group.process_commit(key_store, bytes);
                let is_refused = matches!(outcome, Err(_) | Ok(CommitOutcome::PackageExpired));
                assert!(is_refused, "forged commit was merged");
            }
            2 => {
                let mut key_store = KeyStore::default();
                key_store.import_mls_values(&device.key_store);
                let joined = OpenMlsGroup::join_by_welcome(&key_store, *id, bytes);
                assert!(!matches!(joined, Ok(Some(_))), "forged Welcome was accepted");
            }
            // Accepting a GroupInfo or a key package is not a forgery, because anyone can create a
            // valid one without a shared secret. So the result is not checked.
            3 => drop(OpenMlsGroup::join_by_external_commit(
                &KeyStore::default(),
                device,
                *id,
                bytes,
            )),
            _ => {
                drop(parse_key_package(key_store.provider(), bytes));
                let publisher = device.identity();
                DeviceList::parse(&publisher.user, &[(publisher.clone(), bytes.to_vec())]);
            }
        }
    });
}

/// Returns well-formed inputs for [`process_input`], produced by a separate pair of devices.
pub fn seed_inputs() -> Vec<Vec<u8>> {
    let fixture = FuzzFixture::new().expect("the fixture can be created");
    (0u8..).zip(fixture.samples).map(|(kind, bytes)| [vec![kind], bytes].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixture_accepts_its_own_message_and_commit() {
        let FuzzFixture { key_store, mut group, samples, .. } =
            FuzzFixture::new().expect("the fixture can be created");
        assert_eq!(
            group.decrypt(&key_store, &samples[0]).expect("the message decrypts").content,
            b"hello"
        );
        let outcome = group.process_commit(&key_store, &samples[1]).expect("the commit is valid");
        assert_eq!(outcome, CommitOutcome::Merged);
    }
}
