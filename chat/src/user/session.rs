//! Applies session commands for a user's devices: sign-in, sign-out, token refresh and key
//! packages.

use std::collections::BTreeSet;

use super::push;
use super::result::{accepted, no_op, outcome_only, refused};
use crate::digest::Digest;
use crate::event::{UserApplyResult, UserEvent, UserWriteSet};
use crate::id::DeviceId;
use crate::limits::{DEVICES_MAX, KNOWN_ADDRESSES_MAX, LAST_SEEN_AGE_MAX_MS};
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Conflict, Outcome, Refusal};
use crate::state::{AccountState, AddressDigest, Device, User};

/// The placeholder digest of a session that has no refresh token.
pub(super) const NO_REFRESH_TOKEN: Digest = Digest([0; 32]);

pub(super) fn end_session(user: &mut User, at: Timestamp, device: DeviceId) -> UserApplyResult {
    let Some(session) = user.devices.get(&device) else {
        return refused(Refusal::NoSuchDevice);
    };
    let revokes_tokens = session.refresh_digest == NO_REFRESH_TOKEN;
    let mut writes = remove_devices(user, [device].into());
    if revokes_tokens {
        revoke_issued_tokens(user, at);
        writes.account = true;
    }
    accepted(at, Some(UserEvent::SessionEnded { device }), writes)
}

/// Ends every session except that of the device `keep`. Also revokes the tokens that an issuer (an
/// external identity provider) has issued so far.
pub(super) fn end_all_sessions(
    user: &mut User,
    at: Timestamp,
    keep: Option<DeviceId>,
) -> UserWriteSet {
    let ended = user.devices.keys().copied().filter(|device| Some(*device) != keep).collect();
    revoke_issued_tokens(user, at);
    UserWriteSet { account: true, ..remove_devices(user, ended) }
}

/// Revokes all tokens that an issuer has made so far, so that they cannot open a new session.
fn revoke_issued_tokens(user: &mut User, at: Timestamp) {
    user.signed_out_at = user.signed_out_at.max(at).max(user.undated_tokens.latest());
}

/// Removes devices with their last-seen times and push registrations.
fn remove_devices(user: &mut User, devices: BTreeSet<DeviceId>) -> UserWriteSet {
    let account = devices.iter().any(|device| user.device_last_seen.contains_key(device));
    user.devices.retain(|device, _| !devices.contains(device));
    user.device_last_seen.retain(|device, _| !devices.contains(device));
    let push = push::remove_for_devices(user, &devices);
    UserWriteSet { account, devices, push, ..UserWriteSet::default() }
}

/// Removes the least recently seen device. A device that appears to be connected is chosen only if
/// all devices appear to be connected. The tokens of the other devices are not revoked.
fn evict_device(user: &mut User, at: Timestamp) -> UserWriteSet {
    let (&device, session) = user
        .devices
        .iter()
        .min_by_key(|(device, session)| {
            let seen = user.device_last_seen.get(*device).copied();
            let is_connected =
                seen.is_some_and(|seen| at.0.saturating_sub(seen.0) <= LAST_SEEN_AGE_MAX_MS);
            (is_connected, seen.unwrap_or_default().max(session.created_at))
        })
        .expect("a user at the device limit has devices");
    let is_of_issuer = session.refresh_digest == NO_REFRESH_TOKEN;
    let mut writes = remove_devices(user, [device].into());
    if is_of_issuer {
        let evicted = &mut user.evicted_devices;
        evicted.insert(device, at);
        if evicted.len() > DEVICES_MAX
            && let Some((&oldest, _)) = evicted.iter().min_by_key(|(_, at)| **at)
        {
            evicted.remove(&oldest);
        }
        writes.account = true;
    }
    writes
}

/// Opens the session of a device that presented an issuer's token made at `issued_at`.
pub(super) fn admit_device(
    user: &mut User,
    at: Timestamp,
    device: DeviceId,
    issued_at: Timestamp,
    new: Device,
) -> UserApplyResult {
    let new = Device { tokens_revoked_at: user.signed_out_at, ..new };
    // An evicted device cannot sign in again with a token that was issued before its eviction.
    //
    // The token is accepted if it is unclear which came first: if it was issued in the same second
    // as the eviction, or has no time of issue. Such cases are accepted because an eviction is not
    // a sign-out. It only frees a place under the device limit.
    let evicted_at = user.evicted_devices.get(&device);
    let predates_eviction =
        evicted_at.is_some_and(|evicted| (1..evicted.0 / 1000).contains(&(issued_at.0 / 1000)));
    let is_stale = match user.devices.get(&device) {
        Some(existing) => existing.is_revoked(issued_at),
        None => new.is_revoked(issued_at) || predates_eviction,
    };
    if is_stale { refused(Refusal::NoSuchDevice) } else { open_session(user, at, device, new) }
}

/// Opens a session. If the user is at the device limit, another session is evicted. If the sign-in
/// were refused instead, a user who had lost the tokens of all their devices could never sign in
/// again.
pub(super) fn open_session(
    user: &mut User,
    at: Timestamp,
    device: DeviceId,
    mut new: Device,
) -> UserApplyResult {
    if user.state == AccountState::Suspended {
        return refused(Refusal::Suspended);
    }
    if let Some(existing) = user.devices.get(&device) {
        let same = existing.refresh_digest == new.refresh_digest && existing.name == new.name;
        let info = CommitInfo { at: existing.created_at, ..CommitInfo::default() };
        return outcome_only(if same {
            Outcome::Duplicate(info)
        } else {
            Outcome::Conflict(Conflict::DeviceUsed)
        });
    }
    let is_full = user.devices.len() >= DEVICES_MAX;
    let mut writes = if is_full { evict_device(user, at) } else { UserWriteSet::default() };
    let evicted = writes.devices.first().copied();
    if new.list_start.is_some() {
        new.list_version = user.list.advance();
    }
    user.devices.insert(device, new);
    writes.devices.insert(device);
    assert!(user.devices.len() <= DEVICES_MAX, "devices are bounded");
    accepted(at, Some(UserEvent::SessionOpened { device, evicted }), writes)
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
    if user.state == AccountState::Suspended {
        return refused(Refusal::Suspended);
    }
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
    if device.key_package == package {
        return no_op(at);
    }
    device.key_package = package.to_owned();
    accepted(at, None, device_changed(id))
}

fn device_changed(device: DeviceId) -> UserWriteSet {
    UserWriteSet { devices: BTreeSet::from([device]), ..UserWriteSet::default() }
}
