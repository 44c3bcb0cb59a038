//! Tests automatic repair.
//!
//! A node with a bad block fetches the block's rows while it keeps running. A node that cannot open
//! its tables or journal quarantines them, recovers under its old id or a new one, and reports
//! this. It deletes nothing. If the damage occurs a second time, an operator must step in.

#![allow(clippy::disallowed_methods, reason = "it watches and damages real processes in real time")]

use std::path::{Path, PathBuf};

use crate::api::metrics;
use crate::load::{BackgroundLoad, assert_history};
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, eventually, stdout};
use harness::Polling;
use synod_client::Config;

/// Overwrites every file of at least `bytes_min` bytes below `dir`.
fn corrupt_files(dir: &Path, bytes_min: usize) {
    for entry in std::fs::read_dir(dir).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            corrupt_files(&path, bytes_min);
            continue;
        }
        let bytes = std::fs::metadata(&path).expect("readable").len();
        let bytes = usize::try_from(bytes).expect("the size fits in a usize");
        if bytes >= bytes_min {
            std::fs::write(&path, vec![u8::MAX; bytes]).expect("writable");
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("writable");
    for entry in std::fs::read_dir(from).expect("readable") {
        let path = entry.expect("readable").path();
        let to = to.join(path.file_name().expect("an entry has a name"));
        if path.is_dir() {
            copy_dir(&path, &to);
        } else {
            std::fs::copy(&path, &to).expect("writable");
        }
    }
}

/// Returns the quarantined copies of the subdirectory `name` in a data directory.
fn quarantined(data: &Path, name: &str) -> Vec<PathBuf> {
    let prefix = format!("{name}.damaged-");
    let entries = std::fs::read_dir(data).expect("readable");
    let paths = entries.map(|entry| entry.expect("readable").path());
    paths.filter(|path| path.to_string_lossy().contains(&prefix)).collect()
}

/// Waits until node 2 is removed and node 4 has replaced it as a voter.
fn wait_for_replacement(cluster: &TestCluster<'_>) {
    let replaced = Polling::TEST.until("node 2 is removed and node 4 has replaced it", || {
        let listed = cluster.get(&["nodes"]);
        let nodes = listed["nodes"].as_array().ok_or("no node responds")?;
        let votes = |node: &serde_json::Value| node["votes"].as_array().map(Vec::len);
        let is_replaced = nodes.len() == 3
            && nodes.iter().all(|node| node["node"] != 2)
            && nodes.iter().any(|node| node["node"] == 4 && votes(node) == Some(4));
        is_replaced.then_some(true).ok_or_else(|| listed.to_string())
    });
    replaced.unwrap_or_else(|error| panic!("{error}\nplan: {}", cluster.get(&["plan"])));
}

#[test]
fn damaged_tables_are_quarantined_rebuilt_and_reported() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    cluster.wait_for_voters(4);
    let load = BackgroundLoad::start(&Config::new(all.clone(), ca.clone()));
    load.wait_for_acks(60);
    cluster.kill(2);
    let data = cluster.nodes[1].data.clone();
    // Corrupt only files of at least 64 bytes. The short file that names the storage engine and its
    // format then stays intact, so the engine itself has to detect the damage.
    let tables = data.join("tables");
    corrupt_files(&tables, 64);
    load.wait_for_acks(20);
    cluster.restart(2);
    load.wait_for_acks(60);
    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &all, &ca);

    let copies = quarantined(&data, "tables");
    assert_eq!(copies.len(), 1, "{copies:?}");
    let file_count = std::fs::read_dir(&copies[0]).expect("a directory").count();
    assert!(file_count > 0, "nothing was deleted");
    let operations = cluster.nodes[1].operations.to_string();
    let health = || stdout(&home.run(&["health", "--operations", &operations, "--json"]));
    eventually("health reports the quarantined tables", || health().contains("tables.damaged-"));

    // Damage the tables again while the first quarantined copy still exists. The node must not
    // repair itself a second time, because an operator must check this disk.
    cluster.kill(2);
    corrupt_files(&tables, 0);
    assert_ne!(cluster.start_expecting_exit(2), 0);
    assert!(cluster.nodes[1].log().contains("is damaged"), "{}", cluster.nodes[1].log());
    assert_eq!(quarantined(&data, "tables").len(), 1);
    std::fs::remove_dir_all(&copies[0]).expect("the quarantine can be removed");
    cluster.restart(2);
    assert_history(&runtime, &sent, &all, &ca);
    std::fs::remove_dir_all(&quarantined(&data, "tables")[0])
        .expect("the quarantine can be removed");
    eventually("health no longer reports a quarantine", || !health().contains("tables.damaged-"));
}

#[test]
fn first_node_repairs_bad_blocks_without_a_restart_and_finds_its_peers_without_tables() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    cluster.wait_for_voters(4);
    let load = BackgroundLoad::start(&Config::new(all.clone(), ca.clone()));
    load.wait_for_acks(60);

    // Stop the node cleanly, so that its rows are written to files and are no longer cached. It
    // will then have to read the block that is damaged below.
    cluster.stop(1);
    let data = cluster.nodes[0].data.clone();
    for entry in std::fs::read_dir(data.join("tables/rows")).expect("readable") {
        let path = entry.expect("readable").path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            let mut bytes = std::fs::read(&path).expect("readable");
            bytes[0] ^= 1;
            std::fs::write(&path, bytes).expect("writable");
        }
    }
    cluster.restart(1);
    load.wait_for_acks(20);
    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &all, &ca);
    eventually("node 1 has fetched its lost rows", || {
        let metrics = metrics(cluster.nodes[0].operations);
        metrics.contains("\nraft_repairs_total ")
            && metrics.contains("\nsynod_tables_lost_ranges 0")
    });
    assert_eq!(quarantined(&data, "tables").len(), 0);

    cluster.kill(1);
    std::fs::remove_dir_all(data.join("tables")).expect("the directory exists");
    cluster.restart(1);
    assert_history(&runtime, &sent, &all, &ca);
}

#[test]
fn node_with_a_damaged_journal_rejoins_under_a_new_id_without_loss() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    cluster.wait_for_voters(4);
    let load = BackgroundLoad::start(&Config::new(all.clone(), ca.clone()));
    load.wait_for_acks(60);
    cluster.kill(2);
    let data = cluster.nodes[1].data.clone();
    corrupt_files(&data.join("journal"), 64);
    load.wait_for_acks(20);
    cluster.restart(2);
    wait_for_replacement(&cluster);
    load.wait_for_acks(60);
    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &all, &ca);

    let counts = ["journal", "tables", "identity"].map(|name| quarantined(&data, name).len());
    assert_eq!(counts, [1, 1, 1], "nothing was deleted");
    let operations = cluster.nodes[1].operations.to_string();
    let health = || stdout(&home.run(&["health", "--operations", &operations, "--json"]));
    eventually("health reports the quarantined journal", || health().contains("journal.damaged-"));

    // Damage the journal again while the first quarantined copy still exists. The node must not
    // repair itself a second time, because an operator must check this disk.
    cluster.kill(2);
    corrupt_files(&data.join("journal"), 64);
    assert_ne!(cluster.start_expecting_exit(2), 0);
    let log = cluster.nodes[1].log();
    assert!(log.contains("is damaged") && log.contains("has already rejoined once"), "{log}");
    eventually("node 4 is down and has not been replaced", || {
        cluster.run_ok(&["node", "show", "4"])["state"] == "unreachable"
    });
}

#[test]
fn node_without_its_journal_never_reuses_its_id() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let data = cluster.nodes[1].data.clone();
    let remove = |dir: &str| std::fs::remove_dir_all(data.join(dir)).expect("the directory exists");
    cluster.wait_for_voters(4);
    cluster.kill(2);
    remove("journal");
    cluster.restart(2);
    wait_for_replacement(&cluster);

    // If its tables are lost as well, the node does not know which peers could readmit it, so it
    // refuses to start.
    cluster.kill(2);
    std::fs::remove_dir_all(&quarantined(&data, "journal")[0])
        .expect("the quarantine can be removed");
    remove("journal");
    remove("tables");
    for _ in 0..2 {
        assert_ne!(cluster.start_expecting_exit(2), 0);
        let log = cluster.nodes[1].log();
        assert!(log.contains("has lost its Raft log and votes"), "{log}");
    }
}

#[test]
fn copied_or_rolled_back_disk_cannot_act_as_the_original_node() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let all = cluster.addresses();
    cluster.wait_for_voters(4);
    let load = BackgroundLoad::start(&Config::new(all.clone(), ca.clone()));
    load.wait_for_acks(60);
    cluster.kill(2);
    let data = cluster.nodes[1].data.clone();
    let [snapshot, copied] = ["kept", "copied"].map(|name| data.with_file_name(name));
    copy_dir(&data, &snapshot);
    copy_dir(&data, &copied);
    cluster.restart(2);
    load.wait_for_acks(60);

    // Start another machine from the copy while the original node is running.
    let mut other = TestNode::prepare(&home, 4);
    std::fs::rename(&copied, &other.data).expect("the target does not exist");
    other.start(&home, None);
    eventually("the copy exits by itself", || other.has_exited());
    assert_ne!(other.exit_code(), Some(0));
    assert!(other.log().contains("another process is running as this node"), "{}", other.log());

    // By now the peers know the original node's progress. Roll its disk back to the earlier state.
    cluster.kill(2);
    std::fs::remove_dir_all(&data).expect("the data directory can be removed");
    std::fs::rename(&snapshot, &data).expect("the target does not exist");
    assert_ne!(cluster.start_expecting_exit(2), 0);
    let log = cluster.nodes[1].log();
    assert!(log.contains("behind the position it reported earlier"), "{log}");
    cluster.restart(2);
    wait_for_replacement(&cluster);
    load.wait_for_acks(60);
    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &all, &ca);
}

#[test]
fn node_stops_when_its_journal_directory_is_removed() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 1);
    let node = &mut cluster.nodes[0];
    std::fs::remove_dir_all(node.data.join("journal")).expect("the directory exists");
    eventually("the node exits by itself", || node.has_exited());
    assert_ne!(node.exit_code(), Some(0));
    assert!(node.log().contains("journal"), "the log gives the reason: {}", node.log());
}
