//! Encoding of the activity marks of version 0.2, which are stored under
//! [`Key::Activity`](crate::keys::Key::Activity).

use bytes::Bytes;
use prost::Message as _;

use crate::{DecodeError, rows};

/// The row with which version 0.2 marks a conversation as active, meaning that its summaries in the
/// members' lists may be out of date. Inactive conversations have no such row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The conversation may have changed since its summaries were written to its members' lists.
    Active,
    /// The conversation has not changed since this log index, at which its shard began to send new
    /// summaries to the members' lists.
    Deactivating(u64),
}

/// Encodes a conversation's activity.
pub fn encode_activity(activity: Activity) -> Bytes {
    let round = match activity {
        Activity::Active => 0,
        Activity::Deactivating(round) => round,
    };
    rows::Activity { round }.encode_to_vec().into()
}

/// Decodes a conversation's activity.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_activity(bytes: &[u8]) -> Result<Activity, DecodeError> {
    Ok(match rows::Activity::decode(bytes).map_err(DecodeError::for_field("activity"))?.round {
        0 => Activity::Active,
        round => Activity::Deactivating(round),
    })
}
