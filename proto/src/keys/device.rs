//! Device keys: `user, device -> device`, the device's name and session.

use std::ops::Range;

use bytes::Bytes;
use chat::{DeviceId, UserId};

use super::encoding::{DEVICE, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key of a device.
pub fn device(user: &UserId, device: DeviceId) -> Bytes {
    KeyBuilder::user(user).byte(DEVICE).u64(device.0).finish()
}

/// Returns the key range of a user's devices, sorted by id.
pub fn device_range(user: &UserId) -> Range<Bytes> {
    KeyBuilder::user(user).byte(DEVICE).prefix_range()
}

/// Decodes a device key.
///
/// # Errors
/// If `key` is not a device key.
pub fn decode_device(key: &[u8]) -> Result<(UserId, DeviceId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.device");
    let user = reader.user()?;
    reader.expect(DEVICE)?;
    let device = reader.device()?;
    reader.finish((user, device))
}
