//! All wire and storage formats: client frames, peer messages, log entries, table rows and their
//! keys, backups, and the JSON client protocol. Keeping them in one crate makes every format change
//! deliberate.
//!
//! [`frames`], [`log`], [`rows`] and [`peer`] are generated from the protobuf files in `schema/`.
//! The other modules convert between the encoded forms and the types of `chat`. Decoding is strict
//! and never panics; a [`DecodeError`] names the invalid field. The meaning of a value is defined
//! in `chat` and `cluster-config`, and I/O happens in `transport`, `raft` and `store`.
//!
//! The files in `golden/` pin the formats: their bytes must stay decodable forever.

#[cfg(test)]
mod arbitrary;
pub mod backup;
mod change;
pub mod cluster;
mod command;
mod convert;
mod destination;
mod encrypted;
mod entry;
mod error;
pub mod frame;
pub mod frames;
pub mod json;
pub mod keys;
pub mod log;
mod outcome;
pub mod peer;
pub mod problem;
pub mod row;
pub mod rows;
mod status;
pub mod time;
mod unreadable;
mod wire;

pub use command::{
    Command, decode_command, encode_asset_command, encode_conversation_command, encode_outbox_done,
    encode_raise_grant_epoch, encode_split, encode_storage_command, encode_user_command,
};
pub use destination::Destination;
pub use entry::{decode_entry, encode_entry};
pub use error::DecodeError;
pub use outcome::{
    CommandResponse, decode_command_response, decode_outcome, encode_moved, encode_outcome,
};
pub use problem::{Problem, ProblemCode};
pub use status::DeliveryStatus;
