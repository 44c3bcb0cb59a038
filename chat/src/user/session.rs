//! Applies session commands for a user's devices: sign-in, sign-out, token refresh and key
//! packages.

use super::{AddressDigest, Device, User, UserApplyResult, UserEvent};
use super::{accepted, device_changed, no_op, outcome_only, push, refused};
use crate::chain::Digest;
use crate::id::DeviceId;
use crate::limits::{
    CONVERSATIONS_MAX, DEVICES_MAX, KEY_PACKAGE_BYTES_MAX, KNOWN_ADDRESSES_MAX, NAME_BYTES_MAX,
};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};

/// The placeholder digest of a session that has no refresh token.
pub(super) const NO_REFRESH_TOKEN: Digest = Digest([0; 32]);

pub(super) fn end_session(user: &mut User, at: Timestamp, device: DeviceId) -> UserApplyResult {
    let Some(ended) = user.devices.remove(&device) else {
        return refused(Refusal::NoSuchDevice);
    };
    let mut writes = device_changed(device);
    writes.push = push::remove_for_devices(user, &[device].into());
    writes.account = user.device_last_seen.remove(&device).is_some();
    if ended.refresh_digest == NO_REFRESH_TOKEN {
        user.signed_out_at = user.signed_out_at.max(at);
        writes.account = true;
    }
    accepted(at, Some(UserEvent::SessionEnded { device }), writes)
}

pub(super) fn open_session(
    user: &mut User,
    at: Timestamp,
    device: DeviceId,
    new: Device,
) -> UserApplyResult {
    if let Some(existing) = user.devices.get(&device) {
        let same = existing.refresh_digest == new.refresh_digest && existing.name == new.name;
        let info = CommitInfo { at: existing.created_at, ..CommitInfo::default() };
        return outcome_only(match same {
            true => Outcome::Duplicate(info),
            false => Outcome::Conflict(Conflict::DeviceUsed),
        });
    }
    if new.name.len() > NAME_BYTES_MAX {
        return refused(Refusal::TooLarge { limit: NAME_BYTES_MAX as u64 });
    }
    if new.start_seqs.len() > CONVERSATIONS_MAX {
        return refused(Refusal::TooManyConversations { limit: CONVERSATIONS_MAX as u64 });
    }
    if user.devices.len() >= DEVICES_MAX {
        return refused(Refusal::TooManyDevices { limit: DEVICES_MAX as u64 });
    }
    user.devices.insert(device, new);
    assert!(user.devices.len() <= DEVICES_MAX, "devices are bounded");
    accepted(at, Some(UserEvent::SessionOpened { device }), device_changed(device))
}

/// Makes `address` the newest known address. Returns whether the list changed.
pub(super) fn record_address(user: &mut User, address: AddressDigest) -> bool {
    let known = &mut user.known_addresses;
    if known.last() == Some(&address) {
        return false;
    }
    known.retain(|other| *other != address);
    known.push(address);
    known.drain(..known.len().saturating_sub(KNOWN_ADDRESSES_MAX));
    true
}

/// Rotates a single-use refresh token. Repeating the last rotation is a duplicate, so a client can
/// retry after a lost response.
pub(super) fn refresh_session(
    user: &mut User,
    at: Timestamp,
    device: DeviceId,
    old: &Digest,
    new: &Digest,
) -> UserApplyResult {
    let Some(session) = user.devices.get_mut(&device) else {
        return refused(Refusal::NoSuchDevice);
    };
    if session.refresh_digest == *new {
        return outcome_only(Outcome::Duplicate(CommitInfo { at, ..CommitInfo::default() }));
    }
    if session.refresh_digest != *old {
        return refused(Refusal::StaleRefresh);
    }
    session.refresh_digest = *new;
    accepted(at, None, device_changed(device))
}

pub(super) fn set_key_package(
    user: &mut User,
    at: Timestamp,
    id: DeviceId,
    package: &[u8],
) -> UserApplyResult {
    let Some(device) = user.devices.get_mut(&id) else {
        return refused(Refusal::NoSuchDevice);
    };
    if package.len() > KEY_PACKAGE_BYTES_MAX {
        return refused(Refusal::TooLarge { limit: KEY_PACKAGE_BYTES_MAX as u64 });
    }
    if device.key_package == package {
        return no_op(at);
    }
    device.key_package = package.to_owned();
    accepted(at, None, device_changed(id))
}
