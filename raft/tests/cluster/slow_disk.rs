//! Tests that a node with a slow disk gives up leadership, and that leadership does not flap.

use std::time::Duration;

use raft::{Config, GroupId, NodeId};

use crate::harness::{Cluster, eventually, nodes::preferred_leader};

const GROUPS: u32 = 6;
const SLOW_FSYNC: Duration = Duration::from_millis(150);
/// How quickly a slow node must give up leadership.
const DEADLINE: Duration = Duration::from_secs(10);

/// Configures leadership to return to the preferred leader almost immediately, so that a test
/// quickly notices when it does not return.
fn fast_rebalance(config: &mut Config) {
    config.rebalance_delay = Duration::from_millis(50);
}

/// Returns how many groups `node` leads.
fn leader_count(cluster: &Cluster, node: NodeId) -> usize {
    let is_leader = |group: &GroupId| cluster.group(node, *group).status().is_leader;
    groups().filter(is_leader).count()
}

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=GROUPS).map(GroupId)
}

async fn wait_for_preferred_leaders(cluster: &Cluster) {
    for group in groups() {
        eventually("each group has its preferred leader", || async {
            cluster.leader(group).await == preferred_leader(group)
        })
        .await;
    }
}

#[tokio::test]
async fn slow_node_gives_up_leadership_and_does_not_regain_it_soon() {
    let cluster = Cluster::start(GROUPS, fast_rebalance).await;
    wait_for_preferred_leaders(&cluster).await;
    let slow = NodeId(1);
    cluster.latency(slow).set(SLOW_FSYNC);
    let started = tokio::time::Instant::now();
    while leader_count(&cluster, slow) > 0 {
        for group in groups() {
            cluster.write(group, "said meanwhile").await;
        }
        assert!(
            started.elapsed() < DEADLINE,
            "the slow node still leads {} groups",
            leader_count(&cluster, slow)
        );
    }
    assert!(cluster.raft(slow).health().slow_disk);
    // The disk is fast again, but the node does not regain leadership yet: the recovery may be
    // temporary.
    cluster.latency(slow).set(Duration::ZERO);
    let deadline = tokio::time::Instant::now() + Duration::from_secs(2);
    while tokio::time::Instant::now() < deadline {
        cluster.write(GroupId(1), "and afterwards").await;
        assert_eq!(leader_count(&cluster, slow), 0);
        assert!(
            cluster.group(slow, GroupId(1)).status().voters.contains(&slow),
            "it is still a voter"
        );
    }
    cluster.stop().await;
}

#[tokio::test]
async fn leadership_is_stable_when_all_disks_are_slow() {
    let cluster = Cluster::start(GROUPS, fast_rebalance).await;
    wait_for_preferred_leaders(&cluster).await;
    let all = cluster.running();
    all.iter().for_each(|node| cluster.latency(*node).set(SLOW_FSYNC));
    eventually("all nodes report a slow disk", || async {
        cluster.write(GroupId(1), "said").await;
        all.iter().all(|node| cluster.raft(*node).health().slow_disk)
    })
    .await;
    // Wait for leadership to settle. The node that became slow first may still be transferring
    // leadership to nodes that were not slow at that time.
    let terms = || groups().map(|group| cluster.group(all[0], group).status().term);
    eventually("no leader changes for a second", || async {
        let before: Vec<u64> = terms().collect();
        let deadline = tokio::time::Instant::now() + Duration::from_secs(1);
        while tokio::time::Instant::now() < deadline {
            cluster.write(GroupId(2), "said").await;
        }
        terms().eq(before)
    })
    .await;
    cluster.stop().await;
}
