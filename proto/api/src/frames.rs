//! The JSON frames of `/chat`, from the specification.
//!
//! A node serializes the types of [`server`], which also generate the AsyncAPI document. What a
//! client sends is described by the types of [`client`], but read by [`parse`], which is more lenient
//! than a derived parser: unknown fields are ignored, a value of the wrong type is rejected with the
//! field's name, and an invalid item does not affect the other items. It does no authorization.

mod change;
pub mod client;
mod inbound;
mod item;
pub mod server;

pub use change::{ChangeItem, InvalidChange};
pub use inbound::{InboundFrame, TypingRequest, TypingTarget, parse};
pub use item::{
    ConfirmItem, InvalidItem, JsonError, MessageItem, PayloadItem, Recipient, parse_message_item,
    whole_number,
};

/// Maximum number of items in one payload. Each item becomes a separate proposal, so this bounds
/// the work that one frame can cause.
pub const PAYLOAD_ITEMS_MAX: usize = 256;

// Schema attributes accept only literals.
const _: () = assert!(PAYLOAD_ITEMS_MAX == 256);

#[cfg(test)]
mod tests;
