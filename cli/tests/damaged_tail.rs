//! Tests a bit flip in the last batch of a node's journal while most of the cluster is down.
//!
//! The node must wait for the other voters instead of electing a leader without that batch, and
//! `health` must explain why.

#![allow(clippy::disallowed_methods, reason = "it watches and damages real processes in real time")]

use std::path::Path;

use synod_client::Config;

use crate::load::{BackgroundLoad, assert_history};
use crate::node_clients::TestCluster;
use crate::synod::{TestHome, eventually, stderr, stdout};

/// Flips a bit in the checksum of the first record of the journal's last batch.
fn damage_last_batch(data: &Path) {
    const BATCH_MAGIC: &[u8] = b"BNYS";
    const CHECKSUM_OFFSET: usize = 52;
    let files = std::fs::read_dir(data.join("journal")).expect("readable");
    let mut segments: Vec<_> = files.map(|file| file.expect("readable").path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "segment"));
    segments.sort();
    for segment in segments.iter().rev() {
        let mut bytes = std::fs::read(segment).expect("readable");
        if let Some(word) = bytes.chunks(8).rposition(|word| word.starts_with(BATCH_MAGIC)) {
            bytes[word * 8 + CHECKSUM_OFFSET] ^= 1;
            return std::fs::write(segment, bytes).expect("writable");
        }
    }
    panic!("no segment holds a batch");
}

#[test]
fn damaged_last_batch_makes_a_node_wait_for_voters_or_an_operator() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    cluster.wait_for_voters(4);
    eventually("three nodes vote in every group", || {
        let shards = cluster.shards();
        shards.iter().all(|shard| shard["votersInForce"].as_array().map(Vec::len) == Some(3))
    });
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    let operations = cluster.nodes[1].operations.to_string();
    let health = || stdout(&home.run(&["health", "--operations", &operations, "--json"]));
    let crash_and_restart_without_node_1 = |cluster: &mut TestCluster<'_>| {
        for node in 1..=3 {
            cluster.kill(node);
        }
        damage_last_batch(&cluster.nodes[1].data);
        cluster.restart(2);
        cluster.restart(3);
        eventually("health explains the wait", || health().contains("or from nodes 1. Start"));
        let log = cluster.nodes[1].log();
        assert!(log.contains("cutting a damaged last batch"), "{log}");
    };

    // Kill node 3 partway through the load, so that only nodes 1 and 2 have the last messages.
    let load = BackgroundLoad::start(&Config::new(all.clone(), ca.clone()));
    load.wait_for_acks(20);
    cluster.kill(3);
    load.wait_for_acks(20);
    let (runtime, sent) = load.stop();
    crash_and_restart_without_node_1(&mut cluster);
    cluster.restart(2);
    eventually("a restart does not end the wait", || health().contains("recover accept-loss"));
    cluster.restart(1);
    let markers = cluster.nodes[1].data.join("journal");
    let is_verified = || {
        let mut files = std::fs::read_dir(&markers).expect("readable").flatten();
        !files.any(|file| file.path().extension().is_some_and(|end| end == "suspect"))
    };
    eventually("the wait ends by itself", is_verified);
    assert_history(&runtime, &sent, &all, &ca);

    // Damage node 2's last batch again, but this time keep node 3 running. Node 2 truncates the
    // damaged batch, and node 3 remembers that node 2 had it. Node 3 must still let node 2 rejoin.
    cluster.kill(1);
    std::thread::sleep(std::time::Duration::from_secs(2));
    cluster.kill(2);
    damage_last_batch(&cluster.nodes[1].data);
    cluster.restart(2);
    cluster.restart(1);
    eventually("the node verifies its log", is_verified);
    assert_history(&runtime, &sent, &all, &ca);

    // This time node 1 stays down, and node 3 has every message.
    crash_and_restart_without_node_1(&mut cluster);
    cluster.kill(2);
    let file = cluster.nodes[1].config_path().to_owned();
    let accept = |name| home.run(&["recover", "accept-loss", "--config", &file, "--confirm", name]);
    assert_eq!(accept("another").status.code(), Some(5));
    let accepted = accept("synod");
    assert!(stdout(&accepted).contains("will vote again"), "{}", stderr(&accepted));
    cluster.restart(2);
    assert_history(&runtime, &sent, &all[1..], &ca);
}
