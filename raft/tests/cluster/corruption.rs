//! Tests recovery from corruption: a damaged journal on a running node, lost tables with an intact
//! log, and diverged rows. No acknowledged write may be lost, and no operator may be needed.

use std::time::Duration;

use raft::{Config, GroupId, NodeId};
use store::Disk as _;
use tokio::time::Instant;

use crate::harness::{
    Cluster, eventually,
    nodes::{ALL_NODES, preferred_leader},
};

const GROUP: GroupId = GroupId(1);

/// Takes snapshots often and retains almost no log.
fn frequent_snapshots(config: &mut Config) {
    config.snapshot_entries = 50;
    config.retain_entries = 10;
    config.chunk_bytes = 64;
}

/// Scrubs a node's journal and returns the numbers of the damaged segments.
fn damaged_segments(cluster: &Cluster, node: NodeId) -> Vec<u32> {
    let mut after = 0;
    let mut corrupt = Vec::new();
    while let Some(mut scrub) = cluster.raft(node).scrub_journal(after) {
        after = scrub.segment();
        while scrub.read_chunk().expect("the disk is readable") > 0 {}
        if scrub.verify().is_err() {
            corrupt.push(after);
        }
    }
    corrupt
}

/// Flips a random bit in the used part of a node's journal.
fn flip_random_bit(cluster: &Cluster, node: NodeId, rng_state: &mut u64) {
    let disk = cluster.disk(node);
    let names = disk.list().expect("a live disk");
    let names: Vec<_> = names.into_iter().filter(|name| name.ends_with(".segment")).collect();
    let mut random_below = |bound: usize| {
        *rng_state = rng_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (*rng_state >> 33) as usize % bound
    };
    let name = &names[random_below(names.len())];
    let bytes = disk.contents(name).expect("present");
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(60, |last| last + 1);
    let offset = random_below(used);
    let bit = random_below(8);
    disk.flip_bits(name, offset as u64, 1 << bit).expect("present");
}

#[tokio::test]
async fn damaged_segment_is_retired_before_a_restart_needs_it() {
    let mut cluster = Cluster::start(2, |_| {}).await;
    let mut rng_state = 7;
    let mut hits = 0;
    for round in 0..60 {
        for number in 0..5 {
            cluster.write(GROUP, &format!("{round}.{number}")).await;
            cluster.write(GroupId(2), &format!("{round}.{number}")).await;
        }
        let node = ALL_NODES[round % ALL_NODES.len()];
        flip_random_bit(&cluster, node, &mut rng_state);
        let corrupt = damaged_segments(&cluster, node);
        hits += corrupt.len();
        for segment in corrupt {
            cluster.raft(node).retire_segment(segment).await;
        }
        let is_intact = || async { damaged_segments(&cluster, node).is_empty() };
        eventually("the damaged segment is retired", is_intact).await;
        cluster.kill(node).await;
        cluster.lose_power(node, round as u64);
        cluster.report_down(node);
        cluster.boot(node).await;
        cluster.report_up(node);
        cluster.wait_converged(&ALL_NODES, GROUP, (round + 1) * 5).await;
    }
    assert!(hits >= 15, "too few flipped bits hit a record: {hits}");
    cluster.wait_converged(&ALL_NODES, GroupId(2), 300).await;
    cluster.stop().await;
}

#[tokio::test]
async fn replica_with_lost_tables_restores_them_from_a_peer() {
    let mut cluster = Cluster::start(2, frequent_snapshots).await;
    for round in 0..6 {
        for number in 0..150 {
            cluster.write(GROUP, &format!("{round}.{number}")).await;
        }
        let node = ALL_NODES[round % ALL_NODES.len()];
        let min_purged = (round as u64 + 1) * 150 - 75;
        let purged = || async { cluster.purged_entries(node, GROUP) >= min_purged };
        eventually("the log is purged", purged).await;
        cluster.kill(node).await;
        cluster.lose_power(node, round as u64);
        cluster.lose_tables(node);
        cluster.report_down(node);
        cluster.write(GROUP, &format!("{round} without it")).await;
        cluster.boot(node).await;
        cluster.report_up(node);
        cluster.wait_converged(&ALL_NODES, GROUP, (round + 1) * 151).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn one_intact_replica_restores_two_with_lost_tables() {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    for number in 0..200 {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    cluster.wait_converged(&ALL_NODES, GROUP, 200).await;
    let purged =
        || async { ALL_NODES.iter().all(|node| cluster.purged_entries(*node, GROUP) >= 100) };
    eventually("all logs are purged", purged).await;
    for node in ALL_NODES {
        cluster.kill(node).await;
    }
    cluster.lose_tables(NodeId(1));
    cluster.lose_tables(NodeId(2));
    // Nodes 1 and 2 must get their state from node 3 while the group has no leader. That is safe,
    // because everything that node 3 has applied is committed.
    for node in [NodeId(3), NodeId(1), NodeId(2)] {
        cluster.boot(node).await;
    }
    cluster.write(GROUP, "after").await;
    cluster.wait_converged(&ALL_NODES, GROUP, 201).await;
    cluster.stop().await;
}

async fn followers(cluster: &Cluster) -> Vec<NodeId> {
    let leader = cluster.leader(GROUP).await;
    ALL_NODES.into_iter().filter(|node| *node != leader).collect()
}

/// Overwrites a row of a running replica.
fn corrupt_row(cluster: &Cluster, node: NodeId) {
    let table = cluster.table(node, GROUP);
    table.memory.lock().expect("not poisoned").list[7] = "something else".into();
}

#[tokio::test]
async fn diverged_replica_is_repaired_when_idle_and_under_load() {
    let cluster = Cluster::start(1, frequent_snapshots).await;
    for number in 0..50 {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    cluster.wait_converged(&ALL_NODES, GROUP, 50).await;
    let followers = followers(&cluster).await;

    // First repair a follower while the group is idle. The leader then has no entry that this
    // follower lacks.
    corrupt_row(&cluster, followers[0]);
    cluster.group(followers[0], GROUP).repair().await.expect("another replica has the rows");
    cluster.wait_converged(&ALL_NODES, GROUP, 50).await;

    corrupt_row(&cluster, followers[1]);
    let writes = async {
        for number in 0..100 {
            cluster.write(GROUP, &format!("meanwhile {number}")).await;
        }
    };
    let group = cluster.group(followers[1], GROUP);
    let (result, ()) = tokio::join!(group.repair(), writes);
    result.expect("another replica has the rows");
    cluster.write(GROUP, "after").await;
    cluster.wait_converged(&ALL_NODES, GROUP, 151).await;
    cluster.stop().await;
}

#[tokio::test]
async fn leader_and_voter_needed_for_quorum_are_repaired_but_not_from_a_diverged_replica() {
    let mut cluster = Cluster::start(1, frequent_snapshots).await;
    for number in 0..20 {
        cluster.write(GROUP, &format!("{number}")).await;
    }
    cluster.wait_converged(&ALL_NODES, GROUP, 20).await;
    let leader = cluster.leader(GROUP).await;
    let followers = followers(&cluster).await;
    corrupt_row(&cluster, leader);
    cluster.group(leader, GROUP).repair().await.expect("a follower has the rows");
    cluster.wait_converged(&ALL_NODES, GROUP, 20).await;

    cluster.kill(followers[1]).await;
    cluster.report_down(followers[1]);
    corrupt_row(&cluster, followers[0]);
    let group = cluster.group(followers[0], GROUP);
    group.set_diverged([leader].into());
    assert!(group.repair().await.is_err(), "the only other replica has diverged");
    group.set_diverged([].into());
    group.repair().await.expect("the remaining replica has the rows");
    cluster.write(GROUP, "after").await;
    cluster.wait_converged(&[leader, followers[0]], GROUP, 21).await;
    cluster.stop().await;
}

#[tokio::test]
async fn diverged_replica_does_not_lead_while_another_can() {
    let cluster =
        Cluster::start(2, |config| config.rebalance_delay = Duration::from_millis(50)).await;
    let diverged = preferred_leader(GROUP);
    let other = GroupId(2);
    let leads = |group| cluster.group(preferred_leader(group), group).status().is_leader;
    eventually("both groups have their preferred leader", || async {
        leads(GROUP) && leads(other)
    })
    .await;
    let set_diverged = |replicas: &[NodeId]| {
        for node in ALL_NODES {
            cluster.group(node, GROUP).set_diverged(replicas.iter().copied().collect());
        }
    };
    set_diverged(&[diverged]);
    eventually("the diverged replica steps down", || async { !leads(GROUP) }).await;
    let deadline = Instant::now() + Duration::from_secs(1);
    while Instant::now() < deadline {
        cluster.write(GROUP, "meanwhile").await;
        assert!(!leads(GROUP), "leadership returned to the diverged replica");
    }
    assert!(leads(other), "other groups are not affected");
    set_diverged(&[]);
    eventually("it leads again", || async { leads(GROUP) }).await;
    set_diverged(&ALL_NODES);
    let term = cluster.group(diverged, GROUP).status().term;
    for _ in 0..20 {
        cluster.write(GROUP, "whoever leads is no better").await;
    }
    assert_eq!(cluster.group(diverged, GROUP).status().term, term);
    cluster.stop().await;
}
