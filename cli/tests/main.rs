//! Black-box tests of the `synod` binary, which `cargo test-processes` runs.
//!
//! All files in this directory except `smoke.rs` are modules of one test program. The program is
//! thus linked only once, and one test can run while others wait. Each test has its own home
//! directory, ports and processes. `cargo xtask verify` detects a file that is not included here.

#![allow(clippy::too_many_lines, reason = "a test may be one long scenario")]

#[path = "support/api.rs"]
mod api;
#[path = "support/nodes.rs"]
mod node_clients;
#[path = "support/synod.rs"]
mod synod;

mod abuse;
mod address_change;
mod admin_commands;
mod admission_secrets;
mod api_keys;
mod backup;
mod bootstrap;
mod cert;
mod chat_command;
mod command_line;
mod completions;
mod config_reload;
mod damaged_tail;
mod defaults;
mod demo;
mod diagnostics;
mod divergence;
mod dns;
mod drain;
mod erasure;
mod frozen_formats;
mod import;
mod incidents;
mod limits;
mod lost_shards;
mod membership;
mod operator_races;
mod partial_failures;
mod recover;
mod remote_shards;
mod repair;
mod sender_order;
mod shard_explain;
mod shard_split;
mod slow_link;
mod trace;
mod upgrade;

use harness::{SmallDisk, load, mls_framing, ports};
