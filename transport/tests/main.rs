//! Integration tests of the client listener and the peer transport.
//!
//! All files in this directory are modules of one binary, so that it is linked only once.
//! `cargo xtask verify` detects files that are not included here.

#[path = "client_listener/main.rs"]
mod client_listener;
#[path = "peer_support/nodes.rs"]
mod nodes;

mod peer_bulk;
mod peer_calls;
mod peer_faults;
mod peer_identity;
mod peer_incarnation;
mod peer_version;
