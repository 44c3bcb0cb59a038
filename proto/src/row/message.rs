//! Encoding of messages and the message id index.

use bytes::Bytes;
use chat::{Chain, ConversationId, Message, OrderNumber, Seq, Timestamp};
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

/// An entry of the message id index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageRef {
    /// The message is still stored under this seq. A retried send is compared with the stored
    /// message.
    Stored(Seq),
    /// The message has expired, and only these fields are kept.
    Expired {
        /// Its position in the conversation.
        seq: Seq,
        /// When it was accepted.
        at: Timestamp,
        /// Its order number: its position among the messages of the sending device, counting from
        /// 1.
        order: OrderNumber,
    },
}

impl MessageRef {
    /// Returns the seq of the message.
    pub fn seq(self) -> Seq {
        match self {
            Self::Stored(seq) | Self::Expired { seq, .. } => seq,
        }
    }
}

/// Encodes an entry of the message id index.
pub fn encode_message_ref(message_ref: &MessageRef) -> Bytes {
    let mut row = rows::MessageRef { seq: message_ref.seq().0, ..Default::default() };
    if let MessageRef::Expired { at, order, .. } = message_ref {
        row.order = order.0;
        row.at_ms = at.0;
    }
    row.encode_to_vec().into()
}

/// Decodes an entry of the message id index.
///
/// # Errors
/// [`DecodeError`] if the row is malformed.
pub fn decode_message_ref(bytes: &[u8]) -> Result<MessageRef, DecodeError> {
    let row = rows::MessageRef::decode(bytes).map_err(DecodeError::for_field("message_ref"))?;
    let seq = Seq(row.seq);
    Ok(match convert::order(row.order) {
        Some(order) => MessageRef::Expired { seq, at: Timestamp(row.at_ms), order },
        None => MessageRef::Stored(seq),
    })
}

/// Encodes a chain checkpoint: the value of the hash chain at a conversation's last expired
/// message.
pub fn encode_chain_checkpoint(chain: &Chain) -> Bytes {
    Bytes::copy_from_slice(&chain.0)
}

/// Decodes a checkpoint of the hash chain.
///
/// # Errors
/// [`DecodeError`] unless the row has 32 bytes.
pub fn decode_chain_checkpoint(bytes: &[u8]) -> Result<Chain, DecodeError> {
    bytes.try_into().map(Chain).map_err(DecodeError::for_field("chain_checkpoint"))
}
