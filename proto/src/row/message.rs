//! Encoding of messages and the message id index.

use bytes::Bytes;
use chat::{ConversationId, Message, OrderNumber, SendDedupRecord, Seq, Timestamp};
use prost::Message as _;

use crate::{DecodeError, convert, rows, wire};

/// Encodes a message. Its conversation and seq are in the key. The text is copied only once, into
/// the row.
pub fn encode_message(message: &Message) -> Bytes {
    let mut out = Vec::with_capacity(wire::body_capacity(&message.body));
    wire::string(&mut out, 1, message.sender.as_str());
    wire::fixed64(&mut out, 2, message.device.0);
    wire::uint64(&mut out, 3, message.order.0);
    wire::string(&mut out, 4, message.message_id.as_str());
    wire::uint64(&mut out, 5, message.at.0);
    wire::nested(&mut out, 6, |out| wire::body(out, &message.body));
    wire::bytes(&mut out, 7, &message.chain.0);
    if let Some(erased) = &message.erased {
        wire::bytes(&mut out, 10, &erased.0);
    }
    wire::bytes(&mut out, 15, convert::salt_bytes(&message.body.salt));
    wire::shrink_to_bytes(out)
}

/// Decodes the message stored under the key for `conversation` and `seq`.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_message(
    conversation: ConversationId,
    seq: Seq,
    bytes: &[u8],
) -> Result<Message, DecodeError> {
    let row = rows::StoredMessage::decode(bytes).map_err(DecodeError::for_field("message"))?;
    Ok(Message {
        conversation,
        seq,
        sender: convert::user("message.sender", &row.sender)?,
        device: convert::device("message.device", row.device)?,
        order: convert::order(row.order).ok_or_else(|| DecodeError::missing("message.order"))?,
        message_id: convert::message_id("message.message_id", &row.message_id)?,
        at: Timestamp(row.at_ms),
        body: convert::salted_body("message.body", row.body, &row.salt)?,
        chain: convert::chain("message.chain", &row.chain)?,
        erased: convert::optional_digest("message.erased", &row.erased)?,
    })
}

/// Encodes an entry of the message id index.
pub fn encode_message_ref(message_ref: &SendDedupRecord) -> Bytes {
    let mut out = Vec::with_capacity(80);
    wire::uint64(&mut out, 1, message_ref.seq.0);
    wire::uint64(&mut out, 2, message_ref.order.0);
    if let Some(digest) = &message_ref.digest {
        wire::bytes(&mut out, 3, &digest.0);
    }
    wire::uint64(&mut out, 4, message_ref.at.0);
    wire::shrink_to_bytes(out)
}

/// Decodes an entry of the message id index.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn decode_message_ref(bytes: &[u8]) -> Result<SendDedupRecord, DecodeError> {
    let row = rows::MessageRef::decode(bytes).map_err(DecodeError::for_field("message_ref"))?;
    Ok(SendDedupRecord {
        seq: Seq(row.seq),
        at: Timestamp(row.at_ms),
        order: OrderNumber(row.order),
        digest: convert::optional_digest("message_ref.digest", &row.digest)?,
    })
}
