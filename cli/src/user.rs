//! The commands that chat as a user, on top of `synod_client::Client`.
//!
//! `login` saves a device's session, and `session` connects with it for the other commands. `chat`
//! is the interactive client; `send`, `history`, `search` and `tail` suit scripts.

pub(crate) mod args;
pub(crate) mod chat;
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
