//! Abandons a shard move that takes far longer than expected for the shard's size, so that it does
//! not block other moves.
//!
//! To abandon a move, the leader marks the receiving node with `failed_move` in the cluster config.
//! The planner then chooses another node or keeps the old voters, and `synod health` reports the
//! mark. The mark is cleared after a while, so that the node is tried again.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_config::{ClusterConfig, Command, GroupId, NodeId};
use tokio::time::Instant;

/// The timeout for moving an empty shard. A larger shard gets additional time for copying its data.
const MOVE_TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// How much slower than its rate limit a move may be before it counts as stuck. A move's timeout
/// allows for copying the shard at `storage.snapshot_bytes_per_s` divided by this number.
const SLOWDOWN_MAX: u64 = 64;
/// After a move to a node has been abandoned, that node is given no new replicas for this long.
const RETRY_AFTER: Duration = Duration::from_secs(5 * 60);

/// The timers with which the metadata group's leader detects stuck moves. A new leader starts them
/// from zero.
#[derive(Default)]
pub(super) struct StuckMoves {
    /// For each group and each node that the group is moving to, the time at which the move to that
    /// node was first seen.
    receiving: BTreeMap<(GroupId, NodeId), Instant>,
    /// For each node that is marked as having failed a move, the time since which it has had that
    /// mark.
    marked: BTreeMap<NodeId, Instant>,
}

impl StuckMoves {
    /// Updates the timers. Returns the commands that mark a node whose move is stuck, or that clear
    /// such a mark.
    pub(super) fn check(
        &mut self,
        config: &ClusterConfig,
        is_reachable: impl Fn(NodeId) -> bool,
        snapshot_bytes_per_s: u64,
        now: Instant,
    ) -> Vec<Command> {
        let before = std::mem::take(self);
        let mut commands = Vec::new();
        for group in config.groups() {
            let voters = config.replicas(group);
            // If the group has no quorum, no move can succeed. That is not the fault of the
            // receiving node, so do not time the move.
            if voters.iter().filter(|node| is_reachable(**node)).count() * 2 <= voters.len() {
                continue;
            }
            let bytes = config.shards.get(&group).map_or(0, |shard| shard.size.bytes);
            let copying = bytes.saturating_mul(SLOWDOWN_MAX) / snapshot_bytes_per_s.max(1);
            let timeout = MOVE_TIMEOUT_MIN.saturating_add(Duration::from_secs(copying));
            for &node in config.target_voters(group).iter().filter(|node| !voters.contains(node)) {
                let since = before.receiving.get(&(group, node)).copied().unwrap_or(now);
                self.receiving.insert((group, node), since);
                if now - since >= timeout && config.nodes[&node].failed_move.is_none() {
                    commands.push(Command::SetFailedMove { node, group: Some(group) });
                }
            }
        }
        for (&node, _) in config.nodes.iter().filter(|(_, node)| node.failed_move.is_some()) {
            let since = before.marked.get(&node).copied().unwrap_or(now);
            self.marked.insert(node, since);
            if now - since >= RETRY_AFTER {
                commands.push(Command::SetFailedMove { node, group: None });
            }
        }
        commands
    }
}
