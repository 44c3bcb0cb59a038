//! Applies the commands that create an account, or change its password, state or settings.

use std::collections::BTreeMap;

use super::result::{accepted, no_op, outcome_only, refused};
use super::session::{end_all_sessions, open_session, record_address};
use crate::event::{UserApplyResult, UserEvent, UserWriteSet};
use crate::id::DeviceId;
use crate::number::Timestamp;
use crate::outcome::{CommitInfo, Outcome, Refusal};
use crate::state::{
    AccountOrigin, AccountState, AddressDigest, Cleanup, Device, ListHead, UndatedTokens, User,
};

pub(super) fn create(
    state: &mut Option<User>,
    at: Timestamp,
    password_hash: &str,
    origin: &AccountOrigin,
    taken: bool,
) -> UserApplyResult {
    if taken {
        return refused(Refusal::NameTaken);
    }
    *state = Some(User {
        origin: origin.clone(),
        state: AccountState::Active,
        known_addresses: Vec::new(),
        password_hash: password_hash.to_owned(),
        created_at: at,
        last_seen: Timestamp(0),
        hide_read: false,
        hide_presence: false,
        display_name: String::new(),
        avatar: None,
        custom: None,
        issuer_name: None,
        evicted_devices: BTreeMap::new(),
        signed_out_at: Timestamp(0),
        undated_tokens: UndatedTokens::default(),
        device_last_seen: BTreeMap::new(),
        devices: BTreeMap::new(),
        list: ListHead::default(),
        conversations: BTreeMap::new(),
        blocks: BTreeMap::new(),
        pushes: BTreeMap::new(),
        cleanup: Cleanup::default(),
    });
    let writes = UserWriteSet { account: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::Created), writes)
}

pub(super) fn configure(user: &mut User, at: Timestamp, hide_read: bool) -> UserApplyResult {
    if user.hide_read == hide_read {
        return no_op(at);
    }
    user.hide_read = hide_read;
    let writes = UserWriteSet { settings: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::SettingsChanged), writes)
}

pub(super) fn hide_presence(user: &mut User, at: Timestamp, hidden: bool) -> UserApplyResult {
    if user.hide_presence == hidden {
        return no_op(at);
    }
    user.hide_presence = hidden;
    let writes = UserWriteSet { settings: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::VisibilityChanged), writes)
}

pub(super) fn open_password_session(
    user: &mut User,
    at: Timestamp,
    password_hash: &str,
    address: AddressDigest,
    id: DeviceId,
    device: Device,
) -> UserApplyResult {
    // Check that the password is still the one that the proposer verified. Verification is slow, so
    // the password may have changed in the meantime.
    if password_hash != user.password_hash {
        return refused(Refusal::NotAllowed);
    }
    let mut applied = open_session(user, at, id, device);
    if matches!(applied.outcome, Outcome::Accepted(_)) {
        applied.writes.account |= record_address(user, address);
    }
    applied
}

pub(super) fn mark_seen(
    user: &mut User,
    at: Timestamp,
    seen_at: Timestamp,
    device: Option<DeviceId>,
) -> UserApplyResult {
    let mut writes = UserWriteSet::default();
    if seen_at > user.last_seen {
        user.last_seen = seen_at;
        writes.account = true;
    }
    let newer = |device: &DeviceId| {
        user.device_last_seen.get(device).is_none_or(|before| seen_at > *before)
    };
    let has_session = |device: &DeviceId| user.devices.contains_key(device);
    if let Some(device) = device.filter(has_session).filter(newer) {
        user.device_last_seen.insert(device, seen_at);
        writes.account = true;
    }
    assert!(
        user.device_last_seen.len() <= user.devices.len(),
        "only devices with a session have a last-seen time"
    );
    accepted(at, None, writes)
}

/// Replaces the password as a compare-and-set on the old hash, so that only one of two concurrent
/// changes succeeds.
pub(super) fn change_password(
    user: &mut User,
    at: Timestamp,
    old: &str,
    new: &str,
    keep: DeviceId,
) -> UserApplyResult {
    if user.password_hash == new && old != new {
        return outcome_only(Outcome::Duplicate(CommitInfo { at, ..CommitInfo::default() }));
    }
    if !user.devices.contains_key(&keep) {
        return refused(Refusal::NoSuchDevice);
    }
    if user.password_hash != old {
        return refused(Refusal::NotAllowed);
    }
    user.password_hash = new.to_owned();
    let writes = end_all_sessions(user, at, Some(keep));
    accepted(at, Some(UserEvent::PasswordChanged { ended: writes.devices.clone() }), writes)
}

pub(super) fn sign_out(
    user: &mut User,
    at: Timestamp,
    password_hash: Option<&str>,
) -> UserApplyResult {
    if let Some(hash) = password_hash {
        // Hashes are salted, so even the same password gets a different hash each time. An
        // identical hash therefore means that this command is a retry. A retry must not end the
        // sessions opened since the first attempt.
        if user.password_hash == hash {
            return outcome_only(Outcome::Duplicate(CommitInfo { at, ..CommitInfo::default() }));
        }
        user.password_hash = hash.to_owned();
    }
    let writes = end_all_sessions(user, at, None);
    accepted(at, Some(UserEvent::SignedOut { ended: writes.devices.clone() }), writes)
}

pub(super) fn suspend(user: &mut User, at: Timestamp, suspended: bool) -> UserApplyResult {
    let state = if suspended { AccountState::Suspended } else { AccountState::Active };
    if user.state == state {
        return no_op(at);
    }
    user.state = state;
    let writes = UserWriteSet { account: true, ..UserWriteSet::default() };
    accepted(at, Some(UserEvent::StateChanged { state }), writes)
}
