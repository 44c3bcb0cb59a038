//! Detects replicas whose state has diverged, by comparing digests of their state machines.
//!
//! Invariant: replicas with the same applied index have the same state. To check it, a group's
//! leader picks a log index slightly in the future, or the last one if the group is idle. Each
//! replica takes a lazy view of its state at exactly that index and computes a digest. The leader
//! polls for the digests, compares them, and reports any divergence to all replicas.
//!
//! The protocol does not go through the Raft log, so a replica may be unable to answer: it does not
//! support the request, has already passed the index, skipped it by installing a snapshot, does not
//! run the group, or is too busy. Only the digests that arrive are compared.
//!
//! A digest covers what a snapshot would contain, which is the state that the log determines: the
//! slots' rows, the outbox and the applied state. Node-local data (the search index, caches, damage
//! markers, staged rows) is excluded.
//!
//! A replica that disagrees with the majority leads only if no other replica can. A replica that
//! alone disagrees with all others is repaired from one of them (see `repair`). Less clear cases are
//! left to the operator. See `docs/decisions/0025-replica-comparison.md`.

mod comparison;
mod divergence;
mod hasher;
mod repair;
mod replica;

use std::sync::Arc;
use std::time::Duration;

use raft::{NodeId, Raft};
use runtime::background::BackgroundRuntime;
use runtime::clock::Clock;
use shard::routing::peers::PeerClient;

use comparison::ComparisonTask;
use repair::RepairTask;

pub use divergence::Divergence;
#[cfg(test)]
pub(crate) use divergence::StateDigest;
pub use replica::DigestService;

/// The version of the digest algorithm. Digests of different versions are not comparable.
pub(crate) const DIGEST_VERSION: u32 = 2;

/// A busy group is compared after this many entries.
const ENTRIES_THRESHOLD: u64 = 10_000;
/// Minimum time between comparisons of a group, because each one flushes the tables.
const INTERVAL_MIN: Duration = Duration::from_secs(10 * 60);
/// Maximum time between comparisons of a group. Even an idle group is compared this often, because
/// one of its replicas may have been replaced or damaged.
const INTERVAL_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// How often to check whether a comparison is due, and to poll the replicas during one.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A replica that has not applied the chosen index within this time gives no digest.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// A replica that has not hashed its rows within this time is left out.
const HASH_TIMEOUT: Duration = Duration::from_secs(2 * 60 * 60);
/// The maximum rate at which rows are read for hashing.
///
/// The replicas of a busy group are compared so often that, without a limit, the node would read at
/// full speed all the time.
///
/// The limit applies to table engines that keep no summaries of their rows. It is lifted if
/// computing a digest takes too long.
const BYTES_PER_SECOND: u64 = 4 << 20;

/// Minimum time between automatic repairs of one replica. Recurring divergence needs an operator to
/// find its cause.
const REPAIR_COOLDOWN: Duration = Duration::from_secs(24 * 60 * 60);

const _: () = assert!(APPLY_TIMEOUT.as_secs() < HASH_TIMEOUT.as_secs());
const _: () = assert!(INTERVAL_MIN.as_secs() < INTERVAL_MAX.as_secs());

/// When replicas are compared, and how much I/O a comparison may use. Production uses the default;
/// simulations use shorter intervals.
#[derive(Clone, Copy, Debug)]
pub struct DigestSchedule {
    /// A group is due for comparison after this many entries, once `interval_min` has passed.
    pub entries_threshold: u64,
    /// Minimum time between comparisons of a group.
    pub interval_min: Duration,
    /// Maximum time between comparisons of a group, even an idle one.
    pub interval_max: Duration,
    /// How often to check whether a comparison is due, and to poll the replicas during one.
    pub poll_interval: Duration,
    /// How long a replica waits to apply the chosen index before it gives up.
    pub apply_timeout: Duration,
    /// How long the leader waits for a replica's digest before it leaves the replica out.
    pub hash_timeout: Duration,
    /// Maximum rate at which rows are read for a digest, in bytes per second.
    ///
    /// The limit applies only for a while: each digest gets a share of `interval_max`. If the
    /// digest is not finished by then, its remaining rows are read at full speed.
    pub bytes_per_second: u64,
    /// Whether rows are read on a blocking thread instead of in the async task.
    pub use_blocking_thread: bool,
    /// Minimum time between automatic repairs of one replica. `None` disables repair, so divergence
    /// is only reported.
    pub repair_cooldown: Option<Duration>,
}

impl Default for DigestSchedule {
    fn default() -> Self {
        Self {
            entries_threshold: ENTRIES_THRESHOLD,
            interval_min: INTERVAL_MIN,
            interval_max: INTERVAL_MAX,
            poll_interval: POLL_INTERVAL,
            apply_timeout: APPLY_TIMEOUT,
            hash_timeout: HASH_TIMEOUT,
            bytes_per_second: BYTES_PER_SECOND,
            use_blocking_thread: true,
            repair_cooldown: Some(REPAIR_COOLDOWN),
        }
    }
}

impl DigestSchedule {
    /// Returns how long the computation of one digest is held to the rate `bytes_per_second`. After
    /// that, it reads its remaining rows at full speed.
    ///
    /// A quarter of `interval_max` is divided evenly among the `groups` groups. That leaves three
    /// quarters of the interval for reading at full speed.
    fn paced_duration(&self, groups: usize) -> Duration {
        self.interval_max / 4 / u32::try_from(groups.max(1)).unwrap_or(u32::MAX)
    }
}

/// Computes digests of this node's replicas, compares the groups that it leads, and repairs its
/// diverged replicas. Never returns.
pub async fn run(
    node: NodeId,
    raft: Raft,
    peers: PeerClient,
    digests: DigestService,
    clock: Arc<dyn Clock>,
    background: BackgroundRuntime,
) {
    let repair = RepairTask::new(node, raft.clone(), peers.clone(), digests.clone()).run();
    let serve = digests.clone().run(background);
    let notify = comparison::notify_new_leaders(digests.clone(), raft.clone(), peers.clone(), node);
    let comparisons = ComparisonTask { digests, raft, peers, node, clock, comparison_id: 0 }.run();
    futures::future::join4(serve, comparisons, repair, notify).await;
}
