//! The JSON client protocol from the specification: the text frames on `/chat` and the responses of
//! `GET /messages/…`.
//!
//! This module defines field names, shapes and defaults. It does no authorization. When parsing,
//! unknown fields are ignored, a value of the wrong type is rejected with the field's name, and an
//! invalid payload item does not affect the other items. Output is written directly into one
//! buffer, in the specification's field order.

mod change;
mod encrypted;
mod inbound;
mod item;
mod outbound;
mod presence;
mod time;
mod writer;

pub use change::{
    ChangeItem, ChangesBuilder, DAY_SECONDS, InvalidChange, changes_page, parse_role,
    retention_json, role_name, typing_frame,
};
pub use inbound::{InboundFrame, TypingRequest, TypingTarget, parse};
pub use item::{
    ConfirmItem, InvalidItem, JsonError, MessageItem, PayloadItem, Recipient, parse_message_item,
    whole_number,
};
pub use outbound::{
    DeliveryStatus, MessageDetail, MessageEcho, MessageView, NextPage, PayloadBuilder,
    connected_frame, history_page, message_detail, partial_frame, stored_item,
};
pub use presence::{PresenceItem, presence_frame};
pub use time::{parse_rfc3339, rfc3339};

/// Maximum number of items in one payload. Each item becomes a separate proposal, so this bounds
/// the work that one frame can cause.
pub const PAYLOAD_ITEMS_MAX: usize = 256;

#[cfg(test)]
mod tests;
