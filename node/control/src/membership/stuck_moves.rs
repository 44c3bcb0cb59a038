//! Gives up a move that takes far longer than its size explains, so that it does not block others.
//!
//! The receiving node is marked in the cluster config. The planner then chooses another node or keeps
//! the old voters, and `synod health` reports the mark. The node is tried again later.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_config::{ClusterConfig, Command, GroupId, NodeId};
use tokio::time::Instant;

/// The time that the move of an empty shard may take.
const MOVE_TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// A move may be this many times slower than `storage.snapshot_bytes_per_s` allows.
const SLOWDOWN_MAX: u64 = 64;
/// How long a node gets no replicas after a move to it was given up.
const RETRY_AFTER: Duration = Duration::from_secs(5 * 60);

/// What the metadata group's leader has seen. A new leader restarts the counts.
#[derive(Default)]
pub(super) struct StuckMoves {
    /// Since when each node has been receiving each group.
    receiving: BTreeMap<(GroupId, NodeId), Instant>,
    /// Since when each node has been marked.
    marked: BTreeMap<NodeId, Instant>,
}

impl StuckMoves {
    /// Updates the times, and returns the commands that mark or clear nodes.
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
            // Without a quorum no move succeeds, and that is not the receiver's fault.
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
