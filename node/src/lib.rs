//! The Synod server: everything between a client connection and the replicated log, and between two
//! nodes.
//!
//! This crate defines neither the semantics of messages (the `chat` crate does) nor consensus (the
//! `raft` crate does). It wires them together and implements their traits.
//!
//! It is divided into layers. Each may use only parts above it in this table: `runtime`, `shard`
//! and those named in its row. `cargo xtask edges` reads the table and checks all non-test code.
//!
//! | Part | Contents | Also uses |
//! | --- | --- | --- |
//! | `runtime` | configuration, clocks, tasks, the data directory, outgoing HTTP | |
//! | `shard` | state machines, routing to leaders, history reads, peer RPCs | |
//! | `auth` | tokens, API keys, external issuers, passwords, rate limits | |
//! | `control` | identity, bootstrap, membership, replica comparison, recovery | |
//! | `assets` | uploaded files and object stores | |
//! | `cleanup` | erasure of deleted users, removal of ended devices | `assets` |
//! | `search` | the full-text index | |
//! | `delivery` | fan-out, presence, typing, push, retention, the event feed, webhooks | `auth` |
//! | `backup` | backup, log archive and restore | `control`, `assets` |
//! | `send` | policies, quota and hook before a send | `auth`, `assets`, `delivery` |
//! | `session` | the protocol of a client connection | `auth`, `assets`, `delivery`, `send` |
//! | `api` | the REST API | `auth`, `assets`, `search`, `delivery`, `send` |
//! | `admin` | cluster API, operations port | `auth`, `control`, `delivery`, `backup`, `api` |
//!
//! The remaining modules assemble the parts, and no part may use them: [`run`] starts a node and
//! owns its long-running tasks, and [`EmbeddedNode`] does the same with injected I/O.

mod admin;
mod api;
mod assets;
mod auth;
pub mod backup;
mod cleanup;
mod control;
mod delivery;
mod embedded;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod node_handle;
mod peer_server;
mod run;
mod runtime;
mod search;
mod send;
mod session;
mod shard;
mod systemd;
#[cfg(test)]
mod tests;

pub use control::{identity, recover};
pub use runtime::{config, node_key};

pub use control::digest::DigestSchedule;
pub use delivery::fanout::MailboxConfig;
pub use embedded::{ClientGateway, EmbeddedNode, Environment, GroupSummary, NodeView};
pub use run::{Error, run, run_reloadable};
pub use runtime::clock::{Clock, Entropy, ManualClock, SeededEntropy, SystemClock, SystemEntropy};
pub use runtime::log_queue::LogQueue;
pub use runtime::outgoing::{NoOutgoingHttp, OutgoingHttp};
pub use runtime::reload::{ConfigReloader, ReloadError, ReloadReport, SetLogFilter};
pub use shard::peer_network::PeerNetwork;

/// Returns the method and path of every HTTP route of a node, in three lists: the client API, the
/// admin API on the client listener, and the operations port. `/chat` is not included, because the
/// client listener serves it itself.
///
/// For tests and documentation that must cover every route.
#[must_use]
pub fn http_routes() -> [Vec<(&'static str, &'static str)>; 3] {
    [
        api::methods_and_paths(),
        admin::cluster_api::methods_and_paths(),
        admin::operations::endpoints(),
    ]
}

/// Returns the OpenAPI description of the admin API, which is merged into that of the client API.
fn admin_openapi() -> utoipa::openapi::OpenApi {
    admin::cluster_api::openapi()
}
