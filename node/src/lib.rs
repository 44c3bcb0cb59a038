//! The Synod server, assembled from the crates in `node/`.
//!
//! Each subsystem is a crate that knows only those below it; `ARCHITECTURE.md` lists them. This
//! crate depends on all of them. It constructs each subsystem, gives it the handles that it needs,
//! and owns its long-running tasks. It defines neither the semantics of messages (`chat` does) nor
//! consensus (`raft` does).
//!
//! # The life of a node
//!
//! 1. [`run()`] opens the data directory.
//! 2. It starts the peer transport (`run/peer_setup.rs`) and the metadata group. `peer_server`
//!    dispatches each request from a peer to the subsystem that is responsible for it.
//! 3. It builds the parts that read and write the shards (`run/shard_access.rs`), the REST API and
//!    the sessions (`run/client_setup.rs`).
//! 4. Once the cluster is at a feature level at which this build serves, it starts the shards, the
//!    background services and the client listener (`run/listener.rs`). `run/delivery_setup.rs`
//!    connects the shards' events to this node's sessions.
//! 5. Before the node stops, `run/shutdown.rs` moves leaderships and connections to other nodes.
//!
//! [`EmbeddedNode`] assembles the same components on a journal, tables, clock, entropy and peer
//! transport that the caller provides. The simulator and the tests run whole nodes this way.
//!
//! # Invariants
//!
//! * No shard or background service starts below `FeatureLevel::MIN`.
//! * Clients are served only after the shards have started, and storage is closed only after all
//!   writers have stopped.
//! * If a Raft group or a long-running task fails, the process exits with the reason.
//! * An embedded node behaves like a real one, but has no sockets, certificates or metrics.

mod connection_balance;
mod embedded;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod node_handle;
mod peer_server;
mod progress;
mod revocation;
mod run;
mod systemd;
#[cfg(test)]
mod tests;

pub use backup;
pub use control::{identity, recover};
pub use runtime::{config, node_key};

pub use control::digest::DigestSchedule;
pub use delivery::fanout::MailboxConfig;
pub use embedded::{
    ClientGateway, EmbeddedNode, Environment, GroupSummary, HttpEnvironment, NodeView,
};
pub use run::{Error, check_config, run, run_reloadable};
pub use runtime::blocking::run_blocking_work_inline;
pub use runtime::clock::{Clock, Entropy, ManualClock, SeededEntropy, SystemClock, SystemEntropy};
pub use runtime::disk::{ROW_LAYOUT, SavedPeer, load_peers, open_stopped_tables};
pub use runtime::log_queue::LogQueue;
pub use runtime::outgoing::{NoOutgoingHttp, OutgoingHttp};
pub use runtime::reload::{ConfigReloader, ReloadError, ReloadReport, SetLogFilter};
pub use shard::read::conversation_lists::DormancyLimits;
pub use shard::routing::peer_network::PeerNetwork;

/// Returns the method and path of every HTTP route of a node, in three lists: the client API, the
/// cluster API on the client listener, and the operations port. `/chat` is not included, because the
/// client listener serves it itself.
///
/// For tests and documentation that must cover every route.
#[must_use]
pub fn http_routes() -> [Vec<(&'static str, &'static str)>; 3] {
    [
        api::methods_and_paths(),
        operator::cluster_api::methods_and_paths(),
        operator::operations::endpoints(),
    ]
}

/// Returns the OpenAPI description of the cluster API, which is merged into that of the client API.
fn admin_openapi() -> utoipa::openapi::OpenApi {
    operator::cluster_api::openapi()
}
