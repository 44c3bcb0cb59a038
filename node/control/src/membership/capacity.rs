//! Keeps this node's [`Capacity`] in the cluster config up to date, so that the planner places no
//! shards on a full disk and moves shards away from it.

use std::time::Duration;

use cluster_config::{Capacity, Command, PlanLimits};
use tokio::time::{Instant, sleep};

use super::{MembershipController, RECONCILE_INTERVAL};

/// When this node's capacity gets worse, the node waits this long before it reports the change. The
/// delay is needed because compaction makes the free space fluctuate.
const WORSE_AFTER: Duration = Duration::from_secs(5);
/// When this node's capacity gets better, the node waits this long before it reports the change.
const BETTER_AFTER: Duration = Duration::from_secs(30);
/// The free space that a node needs for new journal segments, in addition to its disk reserve and
/// the space for arriving shards.
const HEADROOM_BYTES: u64 = 64 << 20;

impl MembershipController {
    /// Checks the free disk space periodically, and reports lasting changes of this node's capacity
    /// to the metadata group. Never returns.
    pub(super) async fn report_capacity(self) {
        let mut agreed_at = Instant::now();
        loop {
            sleep(RECONCILE_INTERVAL).await;
            let config = self.meta.config();
            let journal = self.raft.journal_stats();
            let (Some(node), Some(free)) = (config.nodes.get(&self.node), journal.free_bytes)
            else {
                continue;
            };
            let largest = config.shards.values().map(|shard| shard.size.bytes).max();
            let capacity = classify(free, journal.reserve_bytes, largest.unwrap_or(0));
            let delay = if capacity > node.capacity { WORSE_AFTER } else { BETTER_AFTER };
            if capacity == node.capacity {
                agreed_at = Instant::now();
            } else if agreed_at.elapsed() > delay {
                self.propose(&Command::ReportCapacity { node: self.node, capacity }).await;
                agreed_at = Instant::now();
            }
        }
    }
}

fn classify(free_bytes: u64, reserve_bytes: u64, largest_shard_bytes: u64) -> Capacity {
    let arriving = largest_shard_bytes.saturating_mul(PlanLimits::default().moves_per_node as u64);
    match free_bytes.checked_sub(reserve_bytes) {
        None => Capacity::Full,
        Some(spare) if spare < arriving.saturating_add(HEADROOM_BYTES) => Capacity::Limited,
        Some(_) => Capacity::Available,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_available_only_if_two_more_shards_leave_its_reserve_free() {
        let with_free = |mebibytes: u64| classify(mebibytes << 20, 512 << 20, 100 << 20);
        use Capacity::{Available, Full, Limited};
        assert_eq!([511, 512, 775, 776].map(with_free), [Full, Limited, Limited, Available]);
    }
}
