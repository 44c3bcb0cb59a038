//! Encoding of changes (such as edits, deletions and reactions), patches (the combined effect of
//! all changes on one message) and the index that deduplicates changes by id.

use bytes::Bytes;
use chat::{
    Change, ChangeDedupRecord, ChangeKind, ChangeNumber, ConversationId, MessagePatch, Reaction,
    Seq, Timestamp,
};
use prost::Message as _;

use crate::keys::EditableField;
use crate::{DecodeError, change, convert, frames, rows};

/// Where the text of an edit is stored, if the edit did not change the message's text. Such an edit
/// refers to the earlier text instead of storing a second copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextSource {
    /// The message as it was sent.
    Message,
    /// The earlier edit with this change number, which stores the text itself.
    Edit(ChangeNumber),
}

/// A change as it is stored: without the content that other rows already hold (decision 0094).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredChange {
    /// The change. The text of a reaction is not stored here, nor is the text of an edit that has a
    /// `text_source`.
    pub change: Change,
    /// For an edit that left the text unchanged, where to find that text. It stays set until the
    /// edited message is deleted or expires.
    pub text_source: Option<TextSource>,
}

impl StoredChange {
    /// Creates the stored form of `change` by dropping the content that other rows already hold.
    pub fn new(mut change: Change, text_source: Option<TextSource>) -> Self {
        match &mut change.kind {
            ChangeKind::Reacted { reaction, .. } => reaction.clear(),
            ChangeKind::Edited { text, .. } if text_source.is_some() => *text = None,
            _ => {}
        }
        Self { change, text_source }
    }
}

/// Encodes a change. Its conversation and number are in the key.
pub fn encode_change(stored: &StoredChange) -> Bytes {
    let change = &stored.change;
    let row = rows::Change {
        by: change.by.as_str().to_owned(),
        at_ms: change.at.0,
        after: change.after.0,
        kind: Some(frames::ChangeKind::from(&change.kind)),
        text_source: stored.text_source.map(|source| match source {
            TextSource::Message => 0,
            TextSource::Edit(number) => number.0,
        }),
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
) -> Result<StoredChange, DecodeError> {
    let row = rows::Change::decode(bytes).map_err(DecodeError::for_field("change"))?;
    let change = Change {
        conversation,
        number,
        by: convert::user("change.by", &row.by)?,
        at: Timestamp(row.at_ms),
        after: Seq(row.after),
        kind: change::kind("change.kind", row.kind)?,
    };
    let text_source = row.text_source.map(|number| match number {
        0 => TextSource::Message,
        number => TextSource::Edit(ChangeNumber(number)),
    });
    Ok(StoredChange { change, text_source })
}

/// Removes the edited `field` from `patch`, and returns it encoded as a row of its own. Returns
/// `None` if no edit has replaced the field.
///
/// To read the whole patch again, concatenate these field rows with the row of the remaining patch,
/// and pass the result to [`decode_patch`]. This works because protobuf merges concatenated
/// messages.
pub fn take_edited_field(patch: &mut MessagePatch, field: EditableField) -> Option<Bytes> {
    let mut part = MessagePatch::default();
    match field {
        EditableField::Text => part.text = Some(patch.text.take()?),
        EditableField::Custom => part.metadata.custom = Some(patch.metadata.custom.take()?),
        EditableField::Mentions => part.metadata.mentions = Some(patch.metadata.mentions.take()?),
    }
    Some(encode_patch(&part))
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

/// An entry of the index that deduplicates changes by their client-chosen id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeRef {
    /// An edit. The edit's own row may be large, so a retried request is compared with the digests
    /// in this record instead.
    Edit(ChangeDedupRecord),
    /// A deletion or a reaction. A retried request is compared with the stored change that has this
    /// number.
    Other(ChangeNumber),
}

impl From<ChangeDedupRecord> for ChangeRef {
    fn from(record: ChangeDedupRecord) -> Self {
        match record.text_digest {
            Some(_) => Self::Edit(record),
            None => Self::Other(record.number),
        }
    }
}

/// Encodes an entry of the change id index.
pub fn encode_change_ref(change_ref: &ChangeRef) -> Bytes {
    let row = match change_ref {
        ChangeRef::Edit(record) => rows::ChangeRef {
            number: record.number.0,
            digest: Bytes::copy_from_slice(&record.digest.0),
            at_ms: record.at.0,
            text_digest: record
                .text_digest
                .map_or_else(Bytes::new, |text| Bytes::copy_from_slice(&text.0)),
        },
        ChangeRef::Other(number) => rows::ChangeRef { number: number.0, ..Default::default() },
    };
    row.encode_to_vec().into()
}

/// Decodes an entry of the change id index.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_change_ref(bytes: &[u8]) -> Result<ChangeRef, DecodeError> {
    let row = rows::ChangeRef::decode(bytes).map_err(DecodeError::for_field("change_ref"))?;
    let number = ChangeNumber(row.number);
    if row.text_digest.is_empty() {
        return Ok(ChangeRef::Other(number));
    }
    Ok(ChangeRef::Edit(ChangeDedupRecord {
        number,
        at: Timestamp(row.at_ms),
        digest: convert::digest("change_ref.digest", &row.digest)?,
        text_digest: Some(convert::digest("change_ref.text_digest", &row.text_digest)?),
    }))
}
