//! Integration tests of the conversation and user state machines.
//!
//! All files in this directory are modules of one binary, so that it is linked only once.
//! `cargo xtask verify` detects files that are not included here.

mod channels;
mod model;
mod moderation_limits;
mod scripts;
mod unreadable;
