//! Tests replica divergence after one node silently loses a row.
//!
//! While there is no majority to decide which replica is right, the cluster reports the nodes, the
//! shard and the slot that differ. Once a majority agrees, the node that lost the row is repaired.

#![allow(clippy::disallowed_methods, reason = "it watches and alters real processes in real time")]

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::api::metrics;
use crate::load::BackgroundLoad;
use crate::node_clients::{TestCluster, post_signed};
use crate::synod::{TestHome, eventually, stdout};
use bytes::Bytes;
use proto::keys::{self, Key};
use serde_json::Value;
use store::tables::{Batch, KeyRange, Tables};
use synod_client::Config;

/// How long the test pauses after it triggers a comparison of the replicas. A comparison takes
/// about three seconds and the leader may change, so the test triggers it repeatedly.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);

fn open_tables(path: &Path) -> std::sync::Arc<dyn Tables> {
    let data = path.parent().expect("a data directory");
    node::open_stopped_tables(data, None, path).expect("the tables are not in use")
}

/// Deletes one message's deduplication row, without which a retried send would be stored twice.
/// Returns the row's key and slot.
fn delete_dedup_row(tables: &Path) -> (Bytes, u16) {
    let tables = open_tables(tables);
    let all = keys::slot_range(0, chat::SLOTS);
    let mut rows = tables.view(KeyRange::new(all.start, all.end)).expect("readable");
    let lost = loop {
        let (key, _) = rows.next().expect("readable").expect("messages were stored");
        if let Ok(Key::MessageRef(conversation, ..)) = keys::parse(&key) {
            break (key, conversation.slot());
        }
    };
    drop(rows);
    let mut batch = Batch::new();
    batch.delete(lost.0.clone());
    tables.write(batch).expect("writable");
    tables.flush().expect("writable");
    lost
}

/// Returns the number of this node's comparisons in which all replicas matched.
fn matching_comparisons(address: &SocketAddr) -> f64 {
    let metrics = metrics(*address);
    let is_same = |line: &&str| {
        line.starts_with("synod_digest_comparisons_total") && line.contains("\"same\"")
    };
    let count = |line: &str| line.rsplit(' ').next().and_then(|count| count.parse().ok());
    metrics.lines().find(is_same).and_then(count).unwrap_or_default()
}

/// Returns the group that owns `slot`.
fn owning_group(cluster: &TestCluster<'_>, slot: u16) -> u32 {
    let shards = cluster.shards();
    let owner = shards.iter().find(|shard| {
        // Group 0 has no slots.
        let bound = |index: usize| shard["slots"][index].as_u64().unwrap_or_default();
        (bound(0)..bound(1)).contains(&u64::from(slot))
    });
    let owner = owner.unwrap_or_else(|| panic!("{slot} has an owner: {shards:?}"));
    u32::try_from(owner["group"].as_u64().expect("a number")).expect("it fits in a u32")
}

/// Triggers a comparison of the groups that these nodes lead.
fn trigger_comparison(cluster: &TestCluster<'_>, operations: &[SocketAddr]) {
    for node in cluster.nodes.iter().filter(|node| operations.contains(&node.operations)) {
        assert_eq!(post_signed(node, "/compare", Value::Null), 202);
    }
    std::thread::sleep(COMPARE_INTERVAL);
}

/// Returns a node's `shard explain` verdict for a group.
fn verdict(cluster: &TestCluster<'_>, group: u32, node: usize) -> Value {
    cluster.get_from(node, &["shards", &group.to_string(), "explanation"])["verdict"].clone()
}

/// Returns whether the node reports exactly `groups` diverged groups.
fn reports_diverged(address: &SocketAddr, groups: u32) -> bool {
    let count = format!("\nsynod_groups_diverged {groups}\n");
    metrics(*address).contains(&count)
}

/// Asserts that nodes 1 and 2, the only ones running, report their divergence in `slot` through
/// `shard explain`, metrics, `health` and the log, and for no other shard.
fn assert_divergence_reported(
    home: &TestHome,
    cluster: &TestCluster<'_>,
    operations: &[SocketAddr],
    slot: u16,
) {
    let group = owning_group(cluster, slot);
    for (node, address) in (1..).zip(operations) {
        eventually("each node reports the divergence", || {
            trigger_comparison(cluster, operations);
            verdict(cluster, group, node) == "diverged"
        });
        let shard = group.to_string();
        let node_arg = node.to_string();
        let explanation = cluster.run_unchecked(&["shard", "explain", &shard, "--addr", &node_arg]);
        assert_eq!(explanation["next"], "synod node show 1", "{explanation}");
        let text = explanation.to_string();
        for expected in ["the states of nodes 1, 2 differ", &format!("slots {slot}\"")] {
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
        assert!(reports_diverged(address, 1));
        let port = address.to_string();
        eventually("health names the nodes that differ", || {
            let health = stdout(&home.run(&["health", "--operations", &port, "--json"]));
            health.contains("the states of nodes 1, 2 differ")
        });
    }
    for shard in (0..=4).filter(|shard| *shard != group) {
        assert_ne!(
            verdict(cluster, shard, 1),
            "diverged",
            "shard {shard} is not reported as diverged"
        );
    }
    assert!(
        cluster.nodes[0].log().contains("replicas have diverged"),
        "{}",
        cluster.nodes[0].log()
    );
}

#[test]
fn lost_row_is_detected_and_repaired_from_the_majority() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    cluster.wait_for_voters(4);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    let load = BackgroundLoad::start(&Config::new(all, ca));
    load.wait_for_acks(60);
    drop(load.stop());
    let operations: Vec<_> = cluster.nodes.iter().map(|node| node.operations).collect();
    eventually("the replicas are compared and match", || {
        trigger_comparison(&cluster, &operations);
        operations.iter().map(matching_comparisons).sum::<f64>() >= 5.0
    });
    for shard in 0..=4 {
        assert_ne!(verdict(&cluster, shard, 1), "diverged");
    }

    cluster.nodes[1].terminate();
    eventually("node 2 has stopped", || cluster.nodes[1].has_exited());
    let tables = cluster.nodes[1].data.join("tables");
    let (key, slot) = delete_dedup_row(&tables);
    // With only two replicas running, there is no majority to decide which one is wrong.
    cluster.kill(3);
    cluster.restart(2);
    assert_divergence_reported(&home, &cluster, &operations[..2], slot);

    cluster.restart(3);
    eventually("the majority repairs node 2", || {
        trigger_comparison(&cluster, &operations);
        operations.iter().all(|address| reports_diverged(address, 0))
    });
    let log = cluster.nodes[1].log();
    assert!(log.contains("the state of node 2 differs from that of nodes 1, 3"), "{log}");
    cluster.nodes[1].terminate();
    eventually("node 2 has stopped", || cluster.nodes[1].has_exited());
    let tables = open_tables(&tables);
    assert!(tables.get(&key).expect("readable").is_some(), "the row is restored");
}
