//! Black-box tests of the `synod` binary. All files in this directory are modules of one test
//! program, so that it is linked once and the tests wait concurrently. Each test has its own home
//! directory, ports and processes. `cargo xtask verify` detects a file that is not included here.

#![allow(clippy::too_many_lines, reason = "a test may be one long scenario")]

#[path = "support/api.rs"]
mod api;
#[path = "support/nodes.rs"]
mod node_clients;
#[path = "support/synod.rs"]
mod synod;

mod abuse;
mod access;
mod accounts;
mod address_change;
mod admission_secrets;
mod api_keys;
mod backend_groups;
mod backup;
mod bootstrap;
mod cert;
mod channels;
mod chat_command;
mod command_line;
mod completions;
mod config_reload;
mod damaged_tail;
mod data_ownership;
mod defaults;
mod deleted_users;
mod demo;
mod diagnostics;
mod divergence;
mod drain;
mod emoji;
mod erasure;
mod events;
mod files;
mod frozen_formats;
mod groups_and_presence;
mod hidden_messages;
mod import;
mod inbox;
mod incidents;
mod limits;
mod lost_shards;
mod membership;
mod moderation;
mod nested_json;
mod operator_races;
mod partial_failures;
mod pasted_input;
mod policies;
mod receipts;
mod recover;
mod remote_shards;
mod repair;
mod rest_messages;
mod search;
mod sender_order;
mod shard_explain;
mod shard_split;
mod slow_link;
mod trace;
mod upgrade;
mod users;

use harness::{SmallDisk, load, mls_framing, ports};
