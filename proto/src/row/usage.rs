//! Encoding of the rows that count a user's bytes in a conversation.

use bytes::Bytes;
use chat::{ChannelAuthor, DeviceId, Timestamp, Usage, UsageReport};
use prost::Message as _;

use super::{
    decode_member_history, decode_sender_state, encode_member_history, encode_sender_state,
};
use crate::{DecodeError, rows};

/// Encodes one user's storage usage in a conversation.
pub fn encode_usage(usage: &Usage) -> Bytes {
    let Usage { current: UsageReport { bytes, changed_at }, reported } = *usage;
    rows::Usage { bytes, changed_at_ms: changed_at.0, reported }.encode_to_vec().into()
}

/// Decodes one user's storage usage in a conversation.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_usage(bytes: &[u8]) -> Result<Usage, DecodeError> {
    rows::Usage::decode(bytes).map(usage_from_wire).map_err(DecodeError::for_field("usage"))
}

/// Encodes a user's usage and send states in a channel.
pub fn encode_channel_author(author: &ChannelAuthor) -> Bytes {
    let devices = author.sender_states.iter().map(|(device, state)| rows::AuthorDevice {
        device: device.0,
        sender_state: encode_sender_state(state),
    });
    let row = rows::ChannelAuthor {
        bytes: author.usage.current.bytes,
        changed_at_ms: author.usage.current.changed_at.0,
        reported: author.usage.reported,
        devices: devices.collect(),
        history: author.history.as_ref().map(encode_member_history),
    };
    row.encode_to_vec().into()
}

/// Decodes a user's usage and send states in a channel.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_channel_author(row: &[u8]) -> Result<ChannelAuthor, DecodeError> {
    let rows::ChannelAuthor { bytes, changed_at_ms, reported, devices, history } =
        rows::ChannelAuthor::decode(row).map_err(DecodeError::for_field("channel_author"))?;
    let sender_states =
        devices.iter().map(|it| Ok((DeviceId(it.device), decode_sender_state(&it.sender_state)?)));
    Ok(ChannelAuthor {
        usage: usage_from_wire(rows::Usage { bytes, changed_at_ms, reported }),
        sender_states: sender_states.collect::<Result<_, DecodeError>>()?,
        history: history.as_deref().map(decode_member_history).transpose()?,
    })
}

pub(super) fn usage_from_wire(row: rows::Usage) -> Usage {
    let current = UsageReport { bytes: row.bytes, changed_at: Timestamp(row.changed_at_ms) };
    Usage { current, reported: row.reported }
}

/// Encodes the last usage that a conversation reported for a user, as stored in the user's shard.
pub fn encode_usage_report(report: UsageReport) -> Bytes {
    usage_report_to_wire(report).encode_to_vec().into()
}

/// Decodes the last usage that a conversation reported for a user.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_usage_report(bytes: &[u8]) -> Result<UsageReport, DecodeError> {
    let row = rows::UsageReport::decode(bytes).map_err(DecodeError::for_field("usage_report"))?;
    Ok(usage_report_from_wire(row))
}

pub(crate) fn usage_report_to_wire(report: UsageReport) -> rows::UsageReport {
    rows::UsageReport { bytes: report.bytes, changed_at_ms: report.changed_at.0 }
}

pub(crate) fn usage_report_from_wire(row: rows::UsageReport) -> UsageReport {
    UsageReport { bytes: row.bytes, changed_at: Timestamp(row.changed_at_ms) }
}
