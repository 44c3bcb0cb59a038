//! Change id index keys: `conversation, change id, device -> change number`. The index deduplicates
//! retried changes, without a time window.

use bytes::Bytes;
use chat::{ConversationId, DeviceId, MessageId};

use super::encoding::{CHANGE_REF, CHANGES, KeyBuilder, KeyReader};
use crate::DecodeError;

/// Returns the index key for a device's change id.
pub fn change_ref(conversation: ConversationId, id: &MessageId, device: DeviceId) -> Bytes {
    let key = KeyBuilder::conversation(CHANGES, conversation).byte(CHANGE_REF);
    key.text(id.as_str()).u64(device.0).finish()
}

/// Decodes a change id index key.
///
/// # Errors
/// If `key` is not a change id index key.
pub fn decode_change_ref(key: &[u8]) -> Result<(ConversationId, MessageId, DeviceId), DecodeError> {
    let mut reader = KeyReader::new(key, "key.change_ref");
    let conversation = reader.conversation(CHANGES)?;
    reader.expect(CHANGE_REF)?;
    let id = reader.message_id()?;
    let device = reader.device()?;
    reader.finish((conversation, id, device))
}
