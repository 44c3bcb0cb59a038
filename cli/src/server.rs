//! The commands that work on this machine's configuration file or data directory: preparing,
//! running, checking and recovering one node.
//!
//! `start` runs the node, and `dev` sets up and runs a node for a developer. `inspect`,
//! `rotate_key`, `restore` and `recover` require the node to be stopped.

pub(crate) mod args;
pub(crate) mod config;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod init;
pub(crate) mod inspect;
mod log_fields;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod rotate_key;
pub(crate) mod start;
