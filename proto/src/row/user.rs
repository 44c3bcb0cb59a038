//! Encoding of the values stored for a user: the account, the settings, and one row per device.

use std::collections::BTreeMap;

use bytes::Bytes;
use chat::{
    AccountOrigin, AccountState, AddressDigest, Cleanup, Device, DeviceId, ListVersion, NameClaim,
    Seq, Timestamp, UndatedToken, UndatedTokens, User,
};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::{list_start_from_wire, list_start_to_wire};
use crate::{DecodeError, convert, rows};

/// A user's account row. It holds the user's state except for the devices and the conversation
/// list, which have their own rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// How the account was created.
    pub origin: AccountOrigin,
    /// Whether the account may be used.
    pub state: AccountState,
    /// Digests of the addresses of the latest password sign-ins, oldest first.
    pub known_addresses: Vec<AddressDigest>,
    /// The password hash, in a string format that includes its parameters.
    pub password_hash: String,
    /// When the account was created.
    pub created_at: Timestamp,
    /// The user's last recorded activity, or 0 if there was none.
    pub last_seen: Timestamp,
    /// The display name. Empty if the user has not set one.
    pub display_name: String,
    /// The digest of the avatar, if the user has one.
    pub avatar: Option<chat::Digest>,
    /// The application's own data about the user.
    pub custom: Option<chat::CustomData>,
    /// The newest `name` claim that was applied to the account. Such a claim comes from a token of
    /// an external issuer, such as an OpenID provider.
    pub issuer_name: Option<chat::IssuerName>,
    /// The devices that were most recently evicted because the user reached the device limit, each
    /// with the time of its eviction. Lists only devices that signed in with a token of an external
    /// issuer.
    pub evicted_devices: BTreeMap<DeviceId, Timestamp>,
    /// Tokens of an external issuer that date from before this time can no longer open a session.
    ///
    /// It is the time of the last password change, or of the last end of a session that had no
    /// refresh token.
    pub signed_out_at: Timestamp,
    /// Records when each undated token was first presented. An undated token is a token of an
    /// external issuer that has no issue time.
    #[serde(default)]
    pub undated_tokens: UndatedTokens,
    /// The last recorded activity of each device that had any.
    pub devices_last_seen: BTreeMap<DeviceId, Timestamp>,
    /// The cleanup work that is still pending after sessions ended or the account was deleted.
    pub cleanup: Cleanup,
}

impl From<&User> for Account {
    fn from(user: &User) -> Account {
        Account {
            origin: user.origin.clone(),
            state: user.state,
            known_addresses: user.known_addresses.clone(),
            password_hash: user.password_hash.clone(),
            created_at: user.created_at,
            last_seen: user.last_seen,
            display_name: user.display_name.clone(),
            avatar: user.avatar,
            custom: user.custom.clone(),
            issuer_name: user.issuer_name.clone(),
            evicted_devices: user.evicted_devices.clone(),
            signed_out_at: user.signed_out_at,
            undated_tokens: user.undated_tokens.clone(),
            devices_last_seen: user.device_last_seen.clone(),
            cleanup: user.cleanup.clone(),
        }
    }
}

/// Encodes an account.
pub fn encode_account(account: &Account) -> Bytes {
    let state = match account.state {
        AccountState::Active => rows::AccountState::Active,
        AccountState::Suspended => rows::AccountState::Suspended,
        AccountState::Deleted => rows::AccountState::Deleted,
    };
    let row = rows::User {
        state: state.into(),
        issuer: convert::issuer_field(&account.origin),
        known_addresses: account.known_addresses.iter().map(|address| address.0).collect(),
        password_hash: account.password_hash.clone(),
        created_at_ms: account.created_at.0,
        last_seen_ms: account.last_seen.0,
        display_name: account.display_name.clone(),
        avatar_digest: account
            .avatar
            .map(|digest| Bytes::copy_from_slice(&digest.0))
            .unwrap_or_default(),
        provisioned: account.origin == AccountOrigin::Backend,
        custom: convert::custom_text(account.custom.as_ref()).to_owned(),
        issuer_name: account.issuer_name.as_ref().map(Into::into),
        evicted_devices: device_times_to_wire(&account.evicted_devices),
        signed_out_at_ms: account.signed_out_at.0,
        undated_tokens: account.undated_tokens.first_seen.iter().map(undated_to_wire).collect(),
        undated_dropped_up_to_ms: account.undated_tokens.dropped_up_to.0,
        devices_last_seen: device_times_to_wire(&account.devices_last_seen),
        cleanup: (account.cleanup != Cleanup::default()).then(|| rows::Cleanup {
            ended: device_times_to_wire(&account.cleanup.ended),
            requested: account.cleanup.requested,
            finished: account.cleanup.finished,
            erase: account.cleanup.erase,
        }),
    };
    row.encode_to_vec().into()
}

/// Decodes an account.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_account(bytes: &[u8]) -> Result<Account, DecodeError> {
    let row = rows::User::decode(bytes).map_err(DecodeError::for_field("user"))?;
    let state = rows::AccountState::try_from(row.state);
    let state = match state.map_err(DecodeError::for_field("user.state"))? {
        rows::AccountState::Active => AccountState::Active,
        rows::AccountState::Suspended => AccountState::Suspended,
        rows::AccountState::Deleted => AccountState::Deleted,
    };
    Ok(Account {
        state,
        origin: convert::account_origin(row.issuer, row.provisioned),
        known_addresses: row.known_addresses.into_iter().map(AddressDigest).collect(),
        password_hash: row.password_hash,
        created_at: Timestamp(row.created_at_ms),
        last_seen: Timestamp(row.last_seen_ms),
        display_name: row.display_name,
        avatar: convert::optional_digest("user.avatar_digest", &row.avatar_digest)?,
        custom: convert::custom_field("user.custom", &row.custom)?,
        issuer_name: row.issuer_name.map(Into::into),
        evicted_devices: device_times_from_wire("user.evicted", &row.evicted_devices)?,
        signed_out_at: Timestamp(row.signed_out_at_ms),
        undated_tokens: UndatedTokens {
            first_seen: row.undated_tokens.iter().map(undated_from_wire).collect(),
            dropped_up_to: Timestamp(row.undated_dropped_up_to_ms),
        },
        devices_last_seen: device_times_from_wire("user.seen", &row.devices_last_seen)?,
        cleanup: cleanup_from_wire(&row.cleanup.unwrap_or_default())?,
    })
}

pub(crate) fn undated_to_wire(
    (token, first_seen): &(UndatedToken, Timestamp),
) -> rows::UndatedToken {
    let UndatedToken { digest, expires_at } = *token;
    rows::UndatedToken { digest, expires_at_ms: expires_at.0, first_seen_ms: first_seen.0 }
}

pub(crate) fn undated_from_wire(row: &rows::UndatedToken) -> (UndatedToken, Timestamp) {
    let token = UndatedToken { digest: row.digest, expires_at: Timestamp(row.expires_at_ms) };
    (token, Timestamp(row.first_seen_ms))
}

fn cleanup_from_wire(row: &rows::Cleanup) -> Result<Cleanup, DecodeError> {
    let ended = device_times_from_wire("user.cleanup.ended", &row.ended)?;
    Ok(Cleanup { ended, requested: row.requested, finished: row.finished, erase: row.erase })
}

fn device_times_to_wire(times: &BTreeMap<DeviceId, Timestamp>) -> Vec<rows::DeviceLastSeen> {
    times
        .iter()
        .map(|(device, at)| rows::DeviceLastSeen { device: device.0, at_ms: at.0 })
        .collect()
}

fn device_times_from_wire(
    field: &'static str,
    times: &[rows::DeviceLastSeen],
) -> Result<BTreeMap<DeviceId, Timestamp>, DecodeError> {
    times
        .iter()
        .map(|row| Ok((convert::device(field, row.device)?, Timestamp(row.at_ms))))
        .collect()
}

/// A user's settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Whether read receipts are hidden from other users.
    pub hide_read: bool,
    /// Whether presence is hidden from other users.
    pub hide_presence: bool,
}

impl From<&User> for Settings {
    fn from(user: &User) -> Self {
        Self { hide_read: user.hide_read, hide_presence: user.hide_presence }
    }
}

/// Encodes a user's settings. Returns `None` for the defaults, which need no row.
pub fn encode_settings(Settings { hide_read, hide_presence }: Settings) -> Option<Bytes> {
    let row = rows::Settings { hide_read, hide_presence };
    (hide_read || hide_presence).then(|| row.encode_to_vec().into())
}

/// Decodes a user's settings.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_settings(bytes: &[u8]) -> Result<Settings, DecodeError> {
    let row = rows::Settings::decode(bytes).map_err(DecodeError::for_field("settings"))?;
    Ok(Settings { hide_read: row.hide_read, hide_presence: row.hide_presence })
}

/// Encodes a device.
pub fn encode_device(device: &Device) -> Bytes {
    let starts = device.start_seqs.iter().map(|(conversation, seq)| rows::DeviceStart {
        conversation: convert::conversation_bytes(*conversation),
        seq: seq.0,
    });
    let row = rows::Device {
        name: device.name.clone(),
        created_at_ms: device.created_at.0,
        refresh_digest: Bytes::copy_from_slice(&device.refresh_digest.0),
        starts: starts.collect(),
        key_package: Bytes::copy_from_slice(&device.key_package),
        tokens_revoked_at_ms: device.tokens_revoked_at.0,
        list_start: device.list_start.as_ref().map(list_start_to_wire),
        list_version: device.list_version.0,
    };
    row.encode_to_vec().into()
}

/// Decodes a device.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_device(bytes: &[u8]) -> Result<Device, DecodeError> {
    let row = rows::Device::decode(bytes).map_err(DecodeError::for_field("device"))?;
    let start = |start: &rows::DeviceStart| {
        let conversation = convert::conversation("device.starts", &start.conversation)?;
        Ok((conversation, Seq(start.seq)))
    };
    Ok(Device {
        refresh_digest: convert::digest("device.refresh_digest", &row.refresh_digest)?,
        start_seqs: row.starts.iter().map(start).collect::<Result<_, DecodeError>>()?,
        list_start: row.list_start.as_ref().map(list_start_from_wire).transpose()?,
        list_version: ListVersion(row.list_version),
        name: row.name,
        created_at: Timestamp(row.created_at_ms),
        key_package: row.key_package.into(),
        tokens_revoked_at: Timestamp(row.tokens_revoked_at_ms),
    })
}

/// Encodes a name claim.
pub fn encode_name_claim(claim: &NameClaim) -> Bytes {
    rows::NameClaim { name: claim.name.to_string(), at_ms: claim.at.0 }.encode_to_vec().into()
}

/// Decodes a name claim.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_name_claim(bytes: &[u8]) -> Result<NameClaim, DecodeError> {
    let row = rows::NameClaim::decode(bytes).map_err(DecodeError::for_field("name_claim"))?;
    Ok(NameClaim { name: convert::user("name_claim.name", &row.name)?, at: Timestamp(row.at_ms) })
}
