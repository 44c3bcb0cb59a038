//! The commands that an operator runs against a running cluster.
//!
//! Most send one request to any node, with the client from `crate::admin`, and print the response.
//! Those that need each node's own view, such as `status` and `top`, use `crate::node_clients`. The
//! `wait` module tracks the progress of a change that continues in the background.

pub(crate) mod api_key;
pub(crate) mod args;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod cert;
pub(crate) mod dead_letter;
pub(crate) mod debug_bundle;
pub(crate) mod import;
pub(crate) mod node;
pub(crate) mod operator;
pub(crate) mod rebalance;
pub(crate) mod repair;
pub(crate) mod settings;
pub(crate) mod shard;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod trace;
pub(crate) mod upgrade;
pub(crate) mod user;
mod wait;
