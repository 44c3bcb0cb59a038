//! Encoding of changes (such as edits, deletions and reactions), patches (the combined effect of
//! all changes on one message) and the index that deduplicates changes by id.

use bytes::Bytes;
use chat::{
    Change, ChangeDedupRecord, ChangeNumber, ConversationId, MessagePatch, Reaction, Seq, Timestamp,
};
use prost::Message as _;

use crate::{DecodeError, change, convert, frames, rows};

/// Encodes a change. Its conversation and number are in the key.
pub fn encode_change(change: &Change) -> Bytes {
    let row = rows::Change {
        by: change.by.as_str().to_owned(),
        at_ms: change.at.0,
        after: change.after.0,
        kind: Some(frames::ChangeKind::from(&change.kind)),
    };
    row.encode_to_vec().into()
}

/// Decodes the change stored under the key for `conversation` and `number`.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_change(
    conversation: ConversationId,
    number: ChangeNumber,
    bytes: &[u8],
) -> Result<Change, DecodeError> {
    let row = rows::Change::decode(bytes).map_err(DecodeError::for_field("change"))?;
    Ok(Change {
        conversation,
        number,
        by: convert::user("change.by", &row.by)?,
        at: Timestamp(row.at_ms),
        after: Seq(row.after),
        kind: change::kind("change.kind", row.kind)?,
    })
}

/// Encodes a message's patch.
pub fn encode_patch(patch: &MessagePatch) -> Bytes {
    let row = rows::MessagePatch {
        text: patch.text.clone(),
        edits: patch.edits.iter().map(|number| number.0).collect(),
        edit_bytes: patch.edit_bytes,
        edited_at_ms: patch.edited_at.0,
        deleted: patch.deleted.unwrap_or_default().0,
        reactions: change::reactions_to_wire(patch),
        metadata: change::metadata_to_wire(&patch.metadata),
        replies: patch.replies,
    };
    row.encode_to_vec().into()
}

/// Decodes a message's patch.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_patch(bytes: &[u8]) -> Result<MessagePatch, DecodeError> {
    let row = rows::MessagePatch::decode(bytes).map_err(DecodeError::for_field("patch"))?;
    let reaction = |wire: frames::Reaction| {
        let user = convert::user("patch.reactions", &wire.user)?;
        Ok((user, Reaction { text: wire.text, change: ChangeNumber(wire.change) }))
    };
    Ok(MessagePatch {
        text: row.text,
        metadata: change::metadata_from_wire("patch.metadata", row.metadata)?,
        replies: row.replies,
        edits: row.edits.into_iter().map(ChangeNumber).collect(),
        edit_bytes: row.edit_bytes,
        edited_at: Timestamp(row.edited_at_ms),
        deleted: (row.deleted != 0).then_some(ChangeNumber(row.deleted)),
        reactions: row.reactions.into_iter().map(reaction).collect::<Result<_, DecodeError>>()?,
    })
}

/// Encodes an entry of the change id index.
pub fn encode_change_ref(change_ref: &ChangeDedupRecord) -> Bytes {
    let row = rows::ChangeRef {
        number: change_ref.number.0,
        digest: Bytes::copy_from_slice(&change_ref.digest.0),
        at_ms: change_ref.at.0,
        text_digest: change_ref
            .text_digest
            .map_or_else(Bytes::new, |text| Bytes::copy_from_slice(&text.0)),
    };
    row.encode_to_vec().into()
}

/// Decodes an entry of the change id index.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_change_ref(bytes: &[u8]) -> Result<ChangeDedupRecord, DecodeError> {
    let row = rows::ChangeRef::decode(bytes).map_err(DecodeError::for_field("change_ref"))?;
    Ok(ChangeDedupRecord {
        number: ChangeNumber(row.number),
        at: Timestamp(row.at_ms),
        digest: convert::digest("change_ref.digest", &row.digest)?,
        text_digest: convert::optional_digest("change_ref.text_digest", &row.text_digest)?,
    })
}
