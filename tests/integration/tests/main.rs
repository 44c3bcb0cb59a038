//! The main integration test binary. The test files are modules of one binary, so that it is linked
//! once and their waits overlap.
//!
//! Tests that inject no faults share one cluster; the others start their own. Tests that need a
//! process to themselves are separate binaries, listed with reasons in `Cargo.toml`.
//! `cargo xtask verify` reports test files that no binary includes.

#![allow(clippy::too_many_lines, reason = "a test may be one long scenario")]

mod accounts;
mod admin_api;
mod assets;
#[path = "authorisation/main.rs"]
mod authorisation;
mod backup;
mod bad_input;
mod changes;
mod conformance;
mod devices;
mod e2ee_client;
mod encryption;
mod failover;
mod groups;
mod history;
mod issuers;
mod key_backup;
mod limits;
mod messages;
mod offline;
mod presence;
mod process_cluster;
mod profiles;
#[path = "push/main.rs"]
mod push;
mod resume;
mod retention;
mod search;
mod sessions;
mod smoke;
mod status;
mod telemetry;
mod web;
