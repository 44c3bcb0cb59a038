//! The JSON frames of `/chat`, from the specification.
//!
//! The types in [`server`] are the frames that a node sends. The node serializes them, and they
//! also generate the AsyncAPI document.
//!
//! The types in [`client`] only describe the frames that a client sends. A node reads those frames
//! with [`parse`], which is more lenient than a derived parser: unknown fields are ignored, a value
//! of the wrong type is rejected with the field's name, and an invalid item does not affect the
//! other items. The parser does no authorization.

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

// The schema attributes cannot refer to the constant, because they accept only literals. If you
// change the constant, change those literals too.
const _: () = assert!(PAYLOAD_ITEMS_MAX == 256);

#[cfg(test)]
mod tests;
