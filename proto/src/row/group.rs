//! Encoding of a Raft group's own rows: its applied state, and its transactional outbox of commands
//! that are still to be proposed to other groups.

use std::ops::Range;

use bytes::Bytes;
use chat::OutboxOp;
use prost::Message as _;

use crate::{DecodeError, convert, rows};

/// Encodes an outbox item.
pub fn encode_outbox_item(item: &OutboxOp) -> Bytes {
    let row = match item {
        OutboxOp::AddToList { user, conversation, to, adder } => {
            let (adder, is_channel) = crate::adder::to_fields(*adder);
            let (peer, group) = convert::list_target_fields(to);
            rows::OutboxItem {
                user: user.as_str().to_owned(),
                conversation: convert::conversation_bytes(*conversation),
                peer,
                group,
                adder,
                is_channel,
                ..rows::OutboxItem::default()
            }
        }
        OutboxOp::ListBlock { user, conversation, other, entry } => rows::OutboxItem {
            user: user.as_str().to_owned(),
            conversation: convert::conversation_bytes(*conversation),
            list_block: Some(super::list_block_to_wire(other, *entry)),
            ..rows::OutboxItem::default()
        },
        OutboxOp::ReportUsage { user, conversation, report } => rows::OutboxItem {
            user: user.as_str().to_owned(),
            conversation: convert::conversation_bytes(*conversation),
            usage: Some(super::usage_report_to_wire(*report)),
            ..rows::OutboxItem::default()
        },
        OutboxOp::WakeEntry { user, conversation, wake } => rows::OutboxItem {
            user: user.as_str().to_owned(),
            conversation: convert::conversation_bytes(*conversation),
            wake: Some(wake.0),
            ..rows::OutboxItem::default()
        },
        OutboxOp::RemoveFromList { user, conversation } => rows::OutboxItem {
            user: user.as_str().to_owned(),
            conversation: convert::conversation_bytes(*conversation),
            remove_from_list: true,
            ..rows::OutboxItem::default()
        },
    };
    row.encode_to_vec().into()
}

/// Decodes an outbox item.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_outbox_item(bytes: &[u8]) -> Result<OutboxOp, DecodeError> {
    let row = rows::OutboxItem::decode(bytes).map_err(DecodeError::for_field("outbox"))?;
    let user = convert::user("outbox.user", &row.user)?;
    let conversation = convert::conversation("outbox.conversation", &row.conversation)?;
    if let Some(update) = &row.list_block {
        let (other, entry) = super::list_block_from_wire(update)?;
        return Ok(OutboxOp::ListBlock { user, conversation, other, entry });
    }
    if let Some(report) = row.usage.map(super::usage_report_from_wire) {
        return Ok(OutboxOp::ReportUsage { user, conversation, report });
    }
    if let Some(wake) = row.wake.map(chat::WakeId) {
        return Ok(OutboxOp::WakeEntry { user, conversation, wake });
    }
    if row.remove_from_list {
        return Ok(OutboxOp::RemoveFromList { user, conversation });
    }
    let to = convert::list_target("outbox.to", &row.peer, &row.group)?;
    let adder = crate::adder::from_fields("outbox.adder", &row.adder, row.is_channel)?;
    Ok(OutboxOp::AddToList { user, conversation, to, adder })
}

/// Encodes a group's applied state.
pub fn encode_applied(applied: &rows::AppliedState) -> Bytes {
    applied.encode_to_vec().into()
}

/// Decodes a group's applied state.
///
/// # Errors
/// [`DecodeError`] if the row is malformed or its slot range is invalid.
pub fn decode_applied(bytes: &[u8]) -> Result<rows::AppliedState, DecodeError> {
    let row = rows::AppliedState::decode(bytes).map_err(DecodeError::for_field("applied"))?;
    owned_slots(&row)?;
    Ok(row)
}

/// Returns the slots that the group owns according to its applied state. `None` means that the
/// group still owns the slots that it started with.
///
/// # Errors
/// [`DecodeError`] if the slot range is invalid.
pub fn owned_slots(row: &rows::AppliedState) -> Result<Option<Range<u16>>, DecodeError> {
    if (row.slots_from, row.slots_end) == (0, 0) {
        return Ok(None);
    }
    convert::slots("applied.slots", row.slots_from, row.slots_end).map(Some)
}
