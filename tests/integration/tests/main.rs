//! Tests of features. Each starts its own cluster in virtual time, or on real processes if
//! `SYNOD_TEST_BINARY` is set; see `docs/testing.md`.
//!
//! The files are modules of one binary, so that it is linked once. `cargo xtask verify` reports a
//! file that is not listed here.

#![allow(clippy::too_many_lines, reason = "a test may be one long scenario")]

mod access;
mod accounts;
mod admin_api;
mod api_keys;
mod assets;
#[path = "authorisation/main.rs"]
mod authorisation;
mod backend_groups;
mod backup;
mod bad_input;
mod before_send_hook;
mod changes;
mod channels;
mod conformance;
mod connection_balance;
mod daily_use;
mod damage;
mod data_ownership;
mod deleted_users;
mod devices;
mod emoji;
mod encryption;
mod events;
mod failover;
mod files;
mod groups;
mod groups_and_presence;
mod hidden_messages;
mod history;
mod import;
mod inbox;
mod issuers;
mod key_backup;
mod large_inbox;
mod limits;
mod managed_groups;
mod messages;
mod moderation;
mod nested_json;
mod operator_races;
mod ordinary_people;
mod pasted_input;
mod policies;
mod presence;
mod profiles;
#[path = "push/main.rs"]
mod push;
mod remote_shards;
mod rest_messages;
mod resume;
mod retention;
mod search;
mod sessions;
mod slow_requests;
mod smoke;
mod status;
mod users;
mod virtual_time;
