//! Attachment index keys: `conversation, asset, seq -> ()`. A row records that a message refers to
//! an asset, and exists until the message is deleted or expires.

use std::ops::Range;

use bytes::Bytes;
use chat::{AssetId, ConversationId, Seq};

use super::encoding::{ATTACHMENT, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the key which records that message `seq` refers to `asset`.
pub fn attachment(conversation: ConversationId, asset: AssetId, seq: Seq) -> Bytes {
    KeyBuilder::conversation(ATTACHMENT, conversation).bytes(asset.as_bytes()).u64(seq.0).finish()
}

/// Returns the key range of the messages that refer to `asset`, starting at seq `from`.
pub fn attachment_range(conversation: ConversationId, asset: AssetId, from: Seq) -> Range<Bytes> {
    attachment(conversation, asset, from)..attachment(conversation, asset, Seq(u64::MAX))
}

/// Decodes an attachment key.
///
/// # Errors
/// If `key` is not an attachment key.
pub fn decode_attachment(key: &[u8]) -> Result<(ConversationId, AssetId, Seq), DecodeError> {
    let mut reader = KeyReader::new(key, "key.attachment");
    let conversation = reader.conversation(ATTACHMENT)?;
    let asset = AssetId::new(reader.array()?);
    let seq = Seq(reader.u64()?);
    reader.finish((conversation, asset, seq))
}
