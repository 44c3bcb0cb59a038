//! The commands that chat as a user. `login` saves a device's session, which the others use.
//!
//! `chat` is the terminal client. It and `logout` open the device's store and keys, and work through
//! a `Messenger` (see `device`). `send`, `history`, `search` and `tail` suit scripts. They must run
//! beside `chat`, which locks the store, so each has only a connection (see `session`).

pub(crate) mod args;
pub(crate) mod chat;
mod device;
mod encryption;
pub(crate) mod history;
pub(crate) mod input;
pub(crate) mod login;
pub(crate) mod logout;
mod message_output;
pub(crate) mod register;
pub(crate) mod search;
pub(crate) mod send;
mod session;
pub(crate) mod tail;
mod verification;
