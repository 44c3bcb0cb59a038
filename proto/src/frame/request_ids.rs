//! Reads only the ids from a `ClientFrame`, that is, the fields by which a client matches a
//! response to its request.
//!
//! These fields can be decoded even if a text in the frame is not valid UTF-8. The node can then
//! refuse that one request instead of closing the connection.

use bytes::Bytes;
use prost::Message;

/// The ids in a `ClientFrame`. Only the kinds of frame that carry text written by a user are
/// covered.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RequestIds {
    /// Set if the frame is a `Send`.
    #[prost(message, optional, tag = "2")]
    pub send: Option<SendIds>,
    /// Set if the frame is a `ChangeMessage`.
    #[prost(message, optional, tag = "10")]
    pub change: Option<ChangeIds>,
}

/// The identifying fields of a `Send`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SendIds {
    /// The request's tag.
    #[prost(uint64, tag = "1")]
    pub tag: u64,
    /// The client-chosen message id.
    #[prost(string, tag = "6")]
    pub message_id: String,
}

/// The identifying fields of a `ChangeMessage`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeIds {
    /// The request's tag.
    #[prost(uint64, tag = "1")]
    pub tag: u64,
    /// The client-chosen change id.
    #[prost(string, tag = "4")]
    pub change_id: String,
}

impl RequestIds {
    /// Reads the ids of a client frame. If the ids themselves cannot be decoded, both fields of the
    /// result are `None`.
    pub fn from_frame(frame: Bytes) -> RequestIds {
        RequestIds::decode(frame).unwrap_or_default()
    }
}
