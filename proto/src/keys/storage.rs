//! Storage accounting keys: `user -> total usage` and `user, asset -> charge`. The slot is derived
//! from the user id.

use std::ops::Range;

use bytes::Bytes;
use chat::{AssetId, UserId};

use super::encoding::{ASSETS, CHARGE, KeyBuilder, KeyReader, STORAGE, USAGE};
use crate::DecodeError;

fn user_prefix(user: &UserId) -> KeyBuilder {
    KeyBuilder::slot(user.slot(), ASSETS).byte(STORAGE).text(user.as_str())
}

/// Returns the key of a user's total storage usage.
pub fn storage_usage(user: &UserId) -> Bytes {
    user_prefix(user).byte(USAGE).finish()
}

/// Returns the key of one asset's charge against a user's quota.
pub fn storage_charge(user: &UserId, asset: AssetId) -> Bytes {
    user_prefix(user).byte(CHARGE).bytes(asset.as_bytes()).finish()
}

/// Returns the key range of the usage totals and charges of all users in a slot.
pub fn storage_range(slot: u16) -> Range<Bytes> {
    KeyBuilder::slot(slot, ASSETS).byte(STORAGE).prefix_range()
}

/// Decodes a storage usage key.
///
/// # Errors
/// If `key` is not a storage usage key.
pub fn decode_storage_usage(key: &[u8]) -> Result<UserId, DecodeError> {
    let mut reader = KeyReader::new(key, "key.storage");
    let user = reader.storage_user()?;
    reader.expect(USAGE)?;
    reader.finish(user)
}

/// Decodes a storage charge key.
///
/// # Errors
/// If `key` is not a storage charge key.
pub fn decode_storage_charge(key: &[u8]) -> Result<(UserId, AssetId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.storage_charge");
    let user = reader.storage_user()?;
    reader.expect(CHARGE)?;
    let asset = AssetId::new(reader.array()?);
    reader.finish((user, asset))
}
