//! A message being fanned out. It is encoded at most once per wire format and shared by all
//! sessions.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use chat::{ConversationKind, Message};
use shard::state::Audience;

/// A stored message with its lazily computed encodings.
pub struct SharedMessage {
    message: Arc<Message>,
    audience: Arc<Audience>,
    binary: OnceLock<Bytes>,
    text: OnceLock<Bytes>,
}

impl std::fmt::Debug for SharedMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedMessage")
            .field("id", &self.message.canonical_id())
            .finish_non_exhaustive()
    }
}

impl SharedMessage {
    /// Wraps a message, which is encoded on first use.
    pub fn new(message: Arc<Message>, audience: Arc<Audience>) -> Self {
        Self { message, audience, binary: OnceLock::new(), text: OnceLock::new() }
    }

    /// Returns the message as it is stored.
    pub fn message(&self) -> &Arc<Message> {
        &self.message
    }

    /// Returns the complete binary frame. `encode` is called at most once across all sessions.
    pub fn binary(&self, encode: impl FnOnce(&Message, &ConversationKind) -> Bytes) -> Bytes {
        self.binary.get_or_init(|| encode(&self.message, &self.audience.kind)).clone()
    }

    /// Returns the message's payload item for the JSON protocol. `encode` is called at most once
    /// across all sessions.
    pub fn text(&self, encode: impl FnOnce(&Message, &Audience) -> Bytes) -> &Bytes {
        self.text.get_or_init(|| encode(&self.message, &self.audience))
    }
}
