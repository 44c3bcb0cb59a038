//! Tests that need real processes: for TLS, QUIC, the Rust client, disks or recorded metrics.
//! `cargo test-processes` builds the binary and runs them.

#![allow(clippy::too_many_lines, reason = "a test may be one long scenario")]

mod asset_repair;
#[path = "authorisation/main.rs"]
mod authorisation;
mod backup;
mod bad_input;
mod client_library;
mod conformance;
mod disks;
mod e2ee_client;
mod full_restart;
mod issuers;
mod link_previews;
#[path = "messenger/main.rs"]
mod messenger;
mod metrics;
mod mobile_push;
mod node_identity;
mod offline;
mod search_index;
mod search_indexing;
mod telemetry;
mod tls_chat;
mod web;
