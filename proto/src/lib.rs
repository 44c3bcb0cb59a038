//! The binary wire formats and the storage formats. Keeping them in one crate makes every format
//! change deliberate.
//!
//! `chat` and `cluster-config` say what a value means, and `transport`, `raft` and `store` move
//! bytes that they do not understand. This crate converts between the two. The JSON that clients
//! see is in `api-types`.
//!
//! # The forms of one message
//!
//! 1. A client sends it in a protobuf *frame* ([`frame`]).
//! 2. The node encodes it as a [`Command`], and, if another node leads the shard, forwards the
//!    command to that leader ([`peer`]).
//! 3. The leader puts several commands and its own time into one Raft log *entry*
//!    ([`encode_entry`]).
//! 4. Every replica applies the entry and stores *rows* ([`row`]) under *keys* ([`keys`]). A key
//!    starts with its *slot*, the hash bucket that the row belongs to. A shard is a range of slots
//!    and therefore a range of keys, so it can be split without moving data.
//! 5. The *outcome* goes back to the node that proposed the command ([`encode_outcome`]). A refusal
//!    reaches the client as a [`Problem`], whose code is the same in every protocol.
//!
//! The metadata group (Raft group 0) has its own commands and state ([`cluster`]), and a [`backup`]
//! holds rows and entries in chunks. [`migration`] reads what only earlier releases wrote.
//!
//! # Changing a format
//!
//! [`frames`], [`log`], [`rows`] and [`peer`] are generated from the protobuf files in `schema/`.
//! Add a field there, and convert it in the module that encodes the value. To add a new kind of
//! key, add one entry to the table in [`keys`]. The files in `golden/` record the expected bytes of
//! every format.
//!
//! # Invariants
//!
//! * Decoding is strict and never panics. A [`DecodeError`] names the invalid field.
//! * JSON from outside sources is parsed only through [`json`], which limits how deeply it may
//!   nest.
//! * MLS messages are checked against the limits in [`mls`] before a library decodes them.

mod adder;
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
mod group_settings;
pub mod json;
pub mod keys;
pub mod log;
pub mod migration;
pub mod mls;
mod outcome;
pub mod peer;
pub mod problem;
pub mod row;
pub mod rows;
mod status;
pub mod text;
pub mod time;
mod unreadable;
mod wire;

pub use command::{
    ActivityStep, Command, decode_command, encode_asset_command, encode_conversation_command,
    encode_outbox_done, encode_raise_grant_epoch, encode_receipts, encode_split,
    encode_storage_command, encode_user_command, is_receipts,
};
pub use destination::Destination;
pub use entry::{decode_entry, encode_entry, encode_entry_with_level};
pub use error::DecodeError;
pub use outcome::{
    CommandResponse, Wake, decode_command_response, decode_cost, decode_outcome,
    decode_receipt_responses, decode_receipt_wakes, decode_wake, encode_moved, encode_outcome,
    encode_outcome_with_cost, encode_outcome_with_wake, encode_receipt_responses,
    encode_unreadable,
};
pub use problem::{Problem, ProblemCode};
pub use status::DeliveryStatus;
