//! Converts the state of a conversation that version 0.1 or 0.2 has stored.

use proto::mls::LEAVES_MAX;

use super::{KNOWN_KEYS_ENTRY, MlsGroupState};
use crate::KeysError;
use crate::device::{LocalDevice, PACKAGES_RETAINED};
use crate::group::OpenMlsGroup;
use crate::metadata::UsedWelcomes;

/// Brings a state that was just loaded up to date.
pub(super) fn upgrade(state: &mut MlsGroupState) -> Result<(), KeysError> {
    // Version 0.2 did not record the Welcomes that it used.
    let metadata = &mut state.metadata;
    if metadata.welcomes.is_none() {
        metadata.welcomes.insert(UsedWelcomes::default()).unrecorded_until = metadata.since;
    }
    // Version 0.1 accepted a tree of any width.
    if state.group.as_ref().is_some_and(is_too_wide) {
        state.handshake_refused(true)?;
        state.leave();
    }
    // A group may have been joined by a client that did not record the keys in its tree.
    if state.key_store.entry(KNOWN_KEYS_ENTRY).is_none() {
        state.record_tree();
    }
    Ok(())
}

fn is_too_wide(group: &OpenMlsGroup) -> bool {
    group.leaves().iter().any(|(index, _, _)| index.usize() >= LEAVES_MAX)
}

/// Whether the device may have used a Welcome to `epoch` while it ran version 0.2, and may still
/// have the key package that opens it. That version did not count its packages, so they are all gone
/// once the count reaches [`PACKAGES_RETAINED`].
pub(super) fn may_have_used_welcome(
    welcomes: &UsedWelcomes,
    device: &LocalDevice,
    epoch: u64,
) -> bool {
    epoch <= welcomes.unrecorded_until && device.package_count() < PACKAGES_RETAINED as u64
}
