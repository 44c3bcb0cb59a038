//! Keeps the leader from purging the log entries that a replica will need once it has installed the
//! snapshot that it is receiving.
//!
//! Without such a *hold*, a busy leader could purge those entries during every transfer, and the
//! replica would never catch up. A hold ends when the replica has caught up, is down or has left
//! the group. It is bounded in bytes, entries and time, and a leader that is low on disk space
//! holds nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::NodeId;
use crate::membership::reconfiguration::CAUGHT_UP_LAG_MAX;
use crate::replica::Replica;

/// The most bytes of one group's log that are kept from being purged because a replica still needs
/// them.
const HELD_BYTES_MAX: u64 = 1 << 30;
/// The most entries of one group's log that are held. The limit is needed because the journal keeps
/// an index of all entries in memory.
const HELD_ENTRIES_MAX: u64 = 2_000_000;
/// The maximum duration of a hold. The limit is needed because a hold delays the removal of deleted
/// messages from the journal.
const HOLD_DURATION_MAX: Duration = Duration::from_secs(4 * 60 * 60);

/// The holds on one group's log, by the node that needs the entries.
#[derive(Default)]
pub(crate) struct LogHolds(Mutex<BTreeMap<NodeId, LogHold>>);

struct LogHold {
    /// The first entry that the replica needs.
    next_index: u64,
    since: Instant,
}

/// The leader's log and replication progress.
struct ReplicationProgress {
    /// For each live replica, one past the last index that it is known to have.
    replicated: BTreeMap<NodeId, u64>,
    /// One past the last index of the log.
    log_end: u64,
    /// The first index that may be held.
    index_min: u64,
}

impl LogHolds {
    /// Keeps the entries after `snapshot_index` in the log for `node`. Replaces any earlier hold
    /// for that node.
    pub(crate) fn hold(&self, node: NodeId, snapshot_index: u64) {
        let hold = LogHold { next_index: snapshot_index + 1, since: Instant::now() };
        self.0.lock().insert(node, hold);
    }

    pub(crate) fn release(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// Updates each hold from its replica's progress, and removes the holds that have ended.
    /// Returns the lowest log index that the remaining holds keep from being purged.
    fn update(&self, progress: &ReplicationProgress) -> Option<u64> {
        let mut holds = self.0.lock();
        holds.retain(|node, hold| {
            let Some(&replicated) = progress.replicated.get(node) else { return false };
            if replicated >= hold.next_index && replicated + CAUGHT_UP_LAG_MAX >= progress.log_end {
                return false;
            }
            hold.next_index = hold.next_index.max(replicated);
            let is_within_bounds =
                hold.next_index >= progress.index_min && hold.since.elapsed() < HOLD_DURATION_MAX;
            if !is_within_bounds {
                metrics::counter!("raft_log_holds_exceeded_total").increment(1);
                tracing::warn!(%node, "a replica is too slow to catch up after its snapshot; it will need another");
            }
            is_within_bounds
        });
        holds.values().map(|hold| hold.next_index).min()
    }
}

impl Replica {
    /// Returns the first index that must not be purged, or `u64::MAX` if nothing is held.
    pub(crate) fn first_held_index(&self) -> u64 {
        planted::bug!(SnapshotLogNotHeld => return u64::MAX);
        if self.log.holds.0.lock().is_empty() {
            return u64::MAX;
        }
        let (mut replicated, log_end) = {
            let metrics = self.engine.metrics();
            let metrics = metrics.borrow_watched();
            let all = metrics.replication.iter().flatten();
            let replicated: BTreeMap<NodeId, u64> = all
                .map(|(node, matched)| (NodeId(*node), matched.map_or(0, |at| at.index + 1)))
                .collect();
            (replicated, metrics.last_log_index.map_or(0, |index| index + 1))
        };
        let has_space = !self.health.load().low_disk;
        replicated.retain(|node, _| has_space && self.is_alive(*node));
        let by_bytes = self.log.tail_start_index(HELD_BYTES_MAX);
        let index_min = by_bytes.max(log_end.saturating_sub(HELD_ENTRIES_MAX));
        let progress = ReplicationProgress { replicated, log_end, index_min };
        self.log.holds.update(&progress).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(4);

    fn progress(replicated: u64, index_min: u64) -> ReplicationProgress {
        ReplicationProgress { replicated: [(NODE, replicated)].into(), log_end: 1000, index_min }
    }

    #[tokio::test(start_paused = true)]
    async fn hold_follows_the_replica_until_it_has_caught_up() {
        let holds = LogHolds::default();
        holds.hold(NODE, 99);
        assert_eq!(holds.update(&progress(0, 0)), Some(100), "the snapshot is in transit");
        assert_eq!(holds.update(&progress(500, 0)), Some(500));
        assert_eq!(holds.update(&progress(990, 0)), None);
        assert_eq!(holds.update(&progress(500, 0)), None, "an ended hold does not return");
    }

    #[tokio::test(start_paused = true)]
    async fn hold_ends_at_its_bounds_and_when_the_replica_is_gone() {
        let holds = LogHolds::default();
        holds.hold(NODE, 99);
        assert_eq!(holds.update(&progress(0, 100)), Some(100));
        assert_eq!(holds.update(&progress(0, 101)), None, "too much of the log");
        holds.hold(NODE, 99);
        tokio::time::advance(HOLD_DURATION_MAX).await;
        assert_eq!(holds.update(&progress(0, 0)), None, "too long");
        holds.hold(NODE, 99);
        let without_it = ReplicationProgress { replicated: BTreeMap::new(), ..progress(0, 0) };
        assert_eq!(holds.update(&without_it), None);
    }
}
