//! Encoding of messages for delivery. A message is encoded once for all recipients, and `Deliver`
//! frames are assembled from the shared bytes.

use bytes::Bytes;
use chat::{Message, MessagePatch, OrderNumber, Seq, Timestamp};
use prost::Message as _;

use crate::{DecodeError, Destination, convert, frames, wire};

/// Encodes a [`frames::Message`] that has no patch. The result is the same for every recipient,
/// so it can be shared.
pub fn encode_message(message: &Message, to: Destination<'_>) -> Bytes {
    let mut out = Vec::with_capacity(wire::body_capacity(&message.body));
    wire::bytes(&mut out, 1, message.conversation.as_bytes());
    wire::uint64(&mut out, 2, message.seq.0);
    wire::string(&mut out, 3, message.sender.as_str());
    wire::fixed64(&mut out, 4, message.device.0);
    match to {
        Destination::Receiver(receiver) => wire::string(&mut out, 5, receiver),
        Destination::Group(group) => wire::string(&mut out, 6, group),
    }
    wire::uint64(&mut out, 7, message.order.0);
    wire::string(&mut out, 8, message.message_id.as_str());
    wire::uint64(&mut out, 9, message.at.0);
    wire::nested(&mut out, 10, |out| wire::body(out, &message.body));
    wire::bytes(&mut out, 11, &message.chain.0);
    wire::bytes(&mut out, 15, convert::salt_bytes(&message.body.salt));
    out.into()
}

/// Encodes a [`frames::Message`] with its patch applied.
pub fn encode_changed_message(
    message: &Message,
    to: Destination<'_>,
    patch: &MessagePatch,
) -> Bytes {
    frames::Message::from_message(message, to, Some(patch)).encode_to_vec().into()
}

/// Encodes a complete [`frames::ServerFrame`] that delivers `messages`, each produced by
/// [`encode_message`].
pub fn encode_deliver_frame(messages: &[Bytes], catching_up: bool) -> Bytes {
    let capacity: usize = messages.iter().map(|message| message.len() + 6).sum();
    let mut out = Vec::with_capacity(capacity + 16);
    wire::nested(&mut out, 3, |out| {
        for message in messages {
            wire::bytes_always(out, 1, message);
        }
        wire::boolean(out, 2, catching_up);
    });
    out.into()
}

impl frames::Message {
    /// Converts a stored message to its wire form, with its patch applied.
    pub fn from_message(
        message: &Message,
        to: Destination<'_>,
        patch: Option<&MessagePatch>,
    ) -> frames::Message {
        let mut body = message.body.clone();
        let mut salt = convert::salt_bytes(&message.body.salt);
        if let Some(edited) = patch.filter(|patch| patch.is_edited()) {
            edited.apply_to(&mut body);
            // Omit the salt of an edited message. The reader gets the digest of the original body,
            // and a reader who also had the salt could recover the replaced text by testing guesses
            // against that digest.
            salt = &[];
        }
        let (receiver, group) = match to {
            Destination::Receiver(receiver) => (receiver.to_owned(), String::new()),
            Destination::Group(group) => (String::new(), group.to_owned()),
        };
        frames::Message {
            conversation: convert::conversation_bytes(message.conversation),
            seq: message.seq.0,
            sender: message.sender.as_str().to_owned(),
            device: message.device.0,
            receiver,
            group,
            order: message.order.0,
            message_id: message.message_id.as_str().to_owned(),
            at_ms: message.at.0,
            body: Some(body.into()),
            chain: Bytes::copy_from_slice(&message.chain.0),
            state: patch.map(|patch| frames::MessageState::from_patch(message, patch)),
            salt: Bytes::copy_from_slice(salt),
        }
    }
}

/// Validates and converts a delivered message.
///
/// The destination and the message state are not part of the result; the caller reads them from the
/// frame. If the message was edited or deleted, `erased` holds the digest of the original body.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn message_from_wire(message: frames::Message) -> Result<Message, DecodeError> {
    if message.receiver.is_empty() == message.group.is_empty() {
        return Err(DecodeError::new(
            "message.receiver",
            "exactly one of receiver and group must be set",
        ));
    }
    if message.seq == 0 {
        return Err(DecodeError::missing("message.seq"));
    }
    Ok(Message {
        conversation: convert::conversation("message.conversation", &message.conversation)?,
        seq: Seq(message.seq),
        sender: convert::user("message.sender", &message.sender)?,
        device: convert::device("message.device", message.device)?,
        order: OrderNumber(message.order),
        message_id: convert::message_id("message.message_id", &message.message_id)?,
        at: Timestamp(message.at_ms),
        body: convert::salted_body("message.body", message.body, &message.salt)?,
        chain: convert::chain("message.chain", &message.chain)?,
        erased: match message.state {
            Some(state) => convert::optional_digest("message.state.digest", &state.digest)?,
            None => None,
        },
    })
}
