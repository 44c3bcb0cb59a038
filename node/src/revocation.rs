//! Closes the connections whose sessions may have ended without this node being notified.
//!
//! The end of a session is an event of the user's shard. A node that is cut off from that shard
//! misses the event, and would keep serving the connection from the other shards.
//!
//! A shard that has no leader, although all of its voters are reachable, is a different case. It
//! cannot commit anything, so no session can end unnoticed, and its users stay connected.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use cluster_config::GroupId;
use futures::future::join_all;
use shard::routing::replica_status::has_quorum;
use shard::routing::router::Router;
use tokio::time::{Instant, sleep, timeout};

use crate::node_handle::NodeHandle;

/// The time between two checks, which is also how long a read barrier may take.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the checks of a shard must keep failing before its users' connections are closed. This
/// amounts to seven checks.
///
/// The connection of an ended session must be closed within 5 s. That time must also cover the
/// delay before the checks start to fail: the failure detector needs 0.4 s to notice the outage, or
/// 2 s if the link still works in one direction.
const CLOSE_AFTER: Duration = Duration::from_millis(3_400);

/// Runs the checks. Never returns. Sends no requests unless a shard is out of reach.
pub(crate) async fn disconnect_users_of_unreachable_shards(node: NodeHandle, router: Router) {
    // For each shard, the time of the first failed check, and whether its users have been
    // disconnected since.
    let mut failing_since = BTreeMap::<GroupId, (Instant, bool)>::new();
    loop {
        let started_at = Instant::now();
        let suspects = unreachable_shards(&node);
        // A shard is suspect if this node cannot reach its leader or most of its voters. This node
        // may still be able to read such a shard through any follower that it does reach. So check
        // with a read barrier whether each suspect shard is really out of reach.
        let mut barriers = Vec::new();
        for (_, slots) in &suspects {
            barriers.push(timeout(CHECK_INTERVAL, router.read_barrier(slots.start)));
        }
        let (results, ()) = tokio::join!(join_all(barriers), sleep(CHECK_INTERVAL));
        let before = std::mem::take(&mut failing_since);
        for ((group, slots), result) in suspects.into_iter().zip(results) {
            if matches!(result, Ok(Ok(()))) {
                continue;
            }
            let (since, was_closed) = before.get(&group).copied().unwrap_or((started_at, false));
            let is_closed = since.elapsed() >= CLOSE_AFTER;
            failing_since.insert(group, (since, is_closed));
            if is_closed && !was_closed {
                tracing::warn!(shard = group.0, "cannot reach a shard; disconnecting its users");
            }
            if is_closed {
                node.session_registry.send_away_users_in(&slots);
            }
        }
    }
}

/// Returns the shards that could commit entries without this node learning of them, with their
/// slots.
///
/// That is the case if most of a shard's voters are unreachable, or if an unreachable voter may be
/// the leader.
fn unreachable_shards(node: &NodeHandle) -> Vec<(GroupId, Range<u16>)> {
    let Some(config) = node.cluster_config() else { return Vec::new() };
    let is_reachable = |other: raft::NodeId| other == node.id || node.peers.is_alive(other.0);
    let reaches_leader = |group: GroupId| {
        let local = node.raft.group(group).and_then(|group| group.status().leader);
        local.is_some() || node.remote_reports.leader(group).0.is_some_and(is_reachable)
    };
    let shards = config.shards.iter();
    shards
        .filter(|(_, shard)| !shard.replicas.iter().copied().all(is_reachable))
        .filter(|(group, shard)| {
            let voters = shard.replicas.iter().copied().collect();
            !has_quorum(&voters, is_reachable) || !reaches_leader(**group)
        })
        .map(|(group, shard)| (*group, shard.slots.clone()))
        .collect()
}
