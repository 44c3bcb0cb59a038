//! Integration tests of the client.
//!
//! All files in this directory are modules of one binary, so that it is linked only once.
//! `cargo xtask verify` detects files that are not included here.

mod channels;
mod end_to_end;
mod offline;
mod over_network;
mod sync_scripts;
