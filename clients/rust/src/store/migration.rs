//! Converts what version 0.2 has put into a store of any kind. `sqlite::migration` converts the
//! schema of the SQLite store.

use chat::DeviceId;

use super::{Record, StoredState};

/// The name of the secret that records which device the other secrets were made for, as 16 hex
/// digits.
///
/// The keyring uses it to detect that a new device has adopted the store, and then discards the
/// previous device's keys.
const DEVICE_SECRET: &[u8] = b"synod/device";

/// Returns the record which says that the secrets were made for `owner`, unless the store already
/// names their device. Version 0.2 did not name it.
pub(super) fn device_record(state: &StoredState, owner: DeviceId) -> Option<Record> {
    let is_named = state.secrets.iter().any(|(name, _)| name == DEVICE_SECRET);
    (!is_named).then(|| Record::Secret {
        conversation: None,
        name: DEVICE_SECRET.to_vec(),
        value: Some(format!("{:016x}", owner.0).into_bytes()),
    })
}
