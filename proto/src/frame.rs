//! Encoding of the binary client protocol (`synod/1`), and conversions between its frames and the
//! types of `chat`.
//!
//! The transport passes in one complete frame at a time and has already enforced the size limit.

mod change;
mod deliver;
mod request;
mod request_ids;

use bytes::Bytes;
use chat::Body;
use prost::Message as _;

use crate::{DecodeError, convert, frames};

pub use crate::unreadable::{unreadable_from_wire, unreadable_to_wire};
pub use change::ChangeRequest;
pub use deliver::{
    encode_changed_message, encode_deliver_frame, encode_message, message_from_wire,
};
pub use frames::client_frame::Frame as ClientFrame;
pub use frames::server_frame::Frame as ServerFrame;
pub use request::{HistoryRequest, HistoryTarget, SendRequest, SendTarget};
pub use request_ids::{ChangeIds, RequestIds, SendIds};

/// The protocol version, sent in [`frames::Hello::version`].
pub const VERSION: u32 = 1;

/// Encodes a frame from a client to a node.
pub fn encode_client_frame(frame: ClientFrame) -> Bytes {
    frames::ClientFrame { frame: Some(frame) }.encode_to_vec().into()
}

/// Decodes a frame from a client. Fields share the buffer of `bytes` where possible.
///
/// # Errors
/// [`DecodeError`] if the frame is malformed, empty or of an unknown kind.
pub fn decode_client_frame(bytes: Bytes) -> Result<ClientFrame, DecodeError> {
    let decoded = frames::ClientFrame::decode(bytes).map_err(DecodeError::for_field("frame"))?;
    decoded.frame.ok_or_else(|| DecodeError::new("frame", "empty, or of an unknown kind"))
}

/// Encodes a frame from a node to a client.
pub fn encode_server_frame(frame: ServerFrame) -> Bytes {
    frames::ServerFrame { frame: Some(frame) }.encode_to_vec().into()
}

/// Decodes a frame from a node. Returns `None` for an unknown kind of frame, so that an older
/// client can skip it.
///
/// # Errors
/// [`DecodeError`] if the frame is malformed.
pub fn decode_server_frame(bytes: Bytes) -> Result<Option<ServerFrame>, DecodeError> {
    let decoded = frames::ServerFrame::decode(bytes).map_err(DecodeError::for_field("frame"))?;
    Ok(decoded.frame)
}

/// Encodes a message body on its own. This is the plaintext of an end-to-end encrypted message.
pub fn encode_body(body: Body) -> Bytes {
    frames::MessageBody::from(body).encode_to_vec().into()
}

/// Decodes a body that was encoded with [`encode_body`]. A [`frames::Relation`] is dropped; see
/// [`split_relation`].
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid body.
pub fn decode_body(bytes: Bytes) -> Result<Body, DecodeError> {
    let decoded = frames::MessageBody::decode(bytes).map_err(DecodeError::for_field("body"))?;
    convert::body("body", Some(decoded))
}

/// Validates a decrypted body and returns its relation separately, because [`Body`] has no field
/// for a relation. The inverse is `frames::MessageBody { relation, ..body.into() }`.
///
/// # Errors
/// [`DecodeError`] naming the invalid field.
pub fn split_relation(
    mut body: frames::MessageBody,
) -> Result<(Body, Option<frames::Relation>), DecodeError> {
    let relation = body.relation.take();
    Ok((convert::body("body", Some(body))?, relation))
}

#[cfg(test)]
mod tests;
