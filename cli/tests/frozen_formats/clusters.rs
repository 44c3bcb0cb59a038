//! Tests that this build opens the three-node cluster of each release with equal replicas.
//!
//! A node replays the entries that its tables lack. So one replica may have applied an entry under
//! the old release, while another applies it under this build, and both must get the same bytes.
//! In each archive in `clusters/`, the replicas stopped at different points of the log:
//!
//! | Node | Its tables hold | Its journal holds |
//! | --- | --- | --- |
//! | 1 | all three rounds of the workload | all three |
//! | 2 | the first two | all three |
//! | 3 | no round, or the first if the cluster was upgraded after it | the first two |
//!
//! **An archive never changes.** To add one, add its test below, and run that test with
//! `SYNOD_FREEZE_BINARY` set to the absolute path of the release's binary. If
//! `SYNOD_FREEZE_PREVIOUS` names the binary of the release before it, that one writes the first
//! round, and the cluster stays at its feature level.

mod write;

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::Instant;

use cluster_config::GroupId;
use flate2::read::GzDecoder;
use harness::{Home, TestNode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tests::RestClient;

use super::{ARCHIVES, OPENED_AT, Read, contains, home_at};
use crate::api::{is_ready, metric};
use crate::synod::{TestHome, block_on, eventually};

const NODES: [u16; 3] = [1, 2, 3];
const SHARDS: u32 = 3;
/// A round of the workload has more log entries than this in every shard.
const ROUND_ENTRIES_MIN: u64 = 10;
/// The lowest port of a cluster. No other test uses the ports from here to 19,099.
const FIRST_PORT: u16 = 19_000;
/// Open registration lets users choose the ids of groups. Small segments and no backups keep the
/// archive small. The log filter shows the result of each comparison of replicas.
const CONFIG: &str = "[cluster]\nopen_registration = true\n\
                      [runtime]\nconnection_threads = 1\nraft_threads = 1\n\
                      [storage]\nsegment_bytes = 1048576\n\
                      [backup]\nevery_seconds = 0\n\
                      [push]\nallow_plain = true\nallow_private = true\nattempts_max = 2\n\
                      [log]\nfilter = \"info,openraft=error,control::digest::comparison=debug\"\n";

/// The file `expected.json` of an archive.
#[derive(Serialize, Deserialize)]
struct Expected {
    api_key: String,
    /// The conversation lists and unread counts of the main users, and all their messages.
    reads: Vec<Read>,
}

/// The loopback address of one archive's nodes.
///
/// The nodes' addresses are part of their data, so a test cannot choose free ports. Instead, each
/// archive has an IP address of its own, and a port on it serves as a lock against another run of
/// the same test. Push notifications go to that port too, and get no response.
struct Host {
    ip: Ipv4Addr,
    _lock: TcpListener,
}

impl Host {
    fn lock(number: u8) -> Host {
        let ip = Ipv4Addr::new(127, 83, 0, number);
        let mut lock = None;
        eventually("no other run uses the archive's address", || {
            lock = TcpListener::bind((ip, FIRST_PORT)).ok();
            lock.is_some()
        });
        Host { ip, _lock: lock.expect("it is bound") }
    }

    /// Writes the configuration file of a node.
    fn node(&self, home: &Home, node: u16) -> TestNode {
        let addresses = [0, 1, 2].map(|offset| (self.ip, FIRST_PORT + 10 * node + offset).into());
        let config = format!("plain = \"{}\"\n{CONFIG}", self.plain(node));
        TestNode::new(home, node.into(), addresses, &config)
    }

    fn plain(&self, node: u16) -> SocketAddr {
        (self.ip, FIRST_PORT + 10 * node + 3).into()
    }

    fn push_url(&self) -> String {
        format!("http://{}:{FIRST_PORT}/", self.ip)
    }
}

fn unpack(archive: &[u8]) -> TestHome {
    let dir = TestHome::new();
    tar::Archive::new(GzDecoder::new(archive)).unpack(&dir.path).expect("an archive");
    dir
}

/// How far one replica of a shard had got when its node stopped.
#[derive(Debug)]
struct Progress {
    /// The index of the last entry that the tables reflect.
    applied: u64,
    /// The index of the last entry in the journal.
    logged: u64,
}

/// Returns the progress of a stopped node in each shard. Opening the tables may migrate them.
fn read_progress(home: &Home, node: u16) -> Vec<Progress> {
    let data = home.path.join(format!("site-{node}/data"));
    let report = home.run_json(&["inspect", "--no-tables", data.to_str().expect("UTF-8")]);
    let report = report.expect("the journal is readable");
    let logs = report["journal"]["groups"].as_array().expect("a list");
    let tables = node::open_stopped_tables(&data, None, &data.join("tables")).expect("intact");
    let progress = |shard: u32| {
        let log = logs.iter().find(|log| log["group"] == shard).expect("the node has the shard");
        let row = tables.get(&proto::keys::applied(GroupId(shard))).expect("readable");
        let applied = row.map_or(0, |row| proto::row::decode_applied(&row).expect("valid").index);
        Progress { applied, logged: log["last"].as_u64().expect("the log has entries") }
    };
    (1..=SHARDS).map(progress).collect()
}

fn assert_replicas_stopped_at_different_indexes(archive: &[u8]) {
    let copy = unpack(archive);
    let [first, second, third] = NODES.map(|node| read_progress(&copy, node));
    for ((first, second), third) in first.iter().zip(&second).zip(&third) {
        let is_a_round_apart = |earlier: u64, later: u64| earlier + ROUND_ENTRIES_MIN < later;
        assert!(
            is_a_round_apart(third.applied, second.applied)
                && is_a_round_apart(second.applied, first.applied)
                && is_a_round_apart(third.applied, third.logged)
                && is_a_round_apart(second.applied, second.logged)
                && is_a_round_apart(third.logged, second.logged),
            "{first:?} {second:?} {third:?}"
        );
    }
}

/// Makes the leaders compare the digests of all three replicas of every Raft group.
fn assert_replicas_are_equal(nodes: &[TestNode], clock_set: Instant) {
    let mut equal = BTreeSet::new();
    eventually("all replicas of every Raft group are compared", || {
        for node in nodes {
            request_comparison(node, clock_set);
            let log = node.log();
            assert!(!log.contains("replicas have diverged"), "{log}");
            // The outcome is `same` only if every replica gave a digest, at the same index.
            for line in log.lines().filter(|line| line.contains("outcome=\"same\"")) {
                equal.extend((0..=SHARDS).filter(|id| line.contains(&format!(" group={id} "))));
            }
        }
        (0..=SHARDS).all(|id| equal.contains(&id))
    });
    for node in nodes {
        // A replica that was sent another's rows would be equal without having replayed anything.
        for series in ["raft_snapshots_received_total", "raft_states_rebuilt_total"] {
            assert!(metric(node.operations, series) < 1.0, "{series}: {}", node.log());
        }
    }
}

/// `clock_set` is when the node's clock showed [`OPENED_AT`].
fn request_comparison(node: &TestNode, clock_set: Instant) {
    let config = node::config::Config::load(Path::new(node.config_path())).expect("a valid file");
    let clock = node::ManualClock::at((OPENED_AT + clock_set.elapsed().as_secs()) * 1000);
    let token = node::identity::request_token(&config, &clock, "/compare").expect("it has a key");
    let client = RestClient::new(node.operations).with_token(&token);
    block_on(client.ok("POST /compare", Value::Null));
}

/// Moves the entries without a visible message to the end of a conversation list, and drops their
/// time. Since version 0.3, that is when the user joined, and not the time of the last message.
fn ignore_time_of_empty_entries(response: &mut Value) {
    let Some(entries) = response.get_mut("conversations").and_then(Value::as_array_mut) else {
        return;
    };
    let is_empty = |entry: &Value| entry["lastMessage"].is_null();
    entries.sort_by_key(|entry| is_empty(entry).then(|| entry["conversationId"].to_string()));
    for entry in entries.iter_mut().filter(|entry| is_empty(entry)) {
        entry["lastActivity"] = Value::Null;
    }
}

/// Drops the capabilities that feature level 3 adds, since the cluster rises to it when it is opened.
fn ignore_capabilities_of_level_3(response: &mut Value) {
    let entries = response.get_mut("conversations").and_then(Value::as_array_mut);
    for entry in entries.into_iter().flatten() {
        if let Some(names) = entry.get_mut("capabilities").and_then(Value::as_array_mut) {
            names.retain(|name| name != "pin" && name != "mention_all");
        }
    }
}

async fn assert_serves(backend: &RestClient, expected: &Expected) {
    for Read { user, path, response } in &expected.reads {
        let user = user.as_deref().expect("a user made the request");
        let mut actual = backend.as_user(user).get(path).await;
        let mut response = response.clone();
        ignore_time_of_empty_entries(&mut actual);
        ignore_time_of_empty_entries(&mut response);
        ignore_capabilities_of_level_3(&mut actual);
        ignore_capabilities_of_level_3(&mut response);
        let node = backend.address;
        assert!(
            contains(&actual, &response),
            "{user}, {node}{path}\n was {response}\n  is {actual}"
        );
    }
}

/// Sends a message to ann from `sender`, and checks that every node counts it as unread and moves
/// its conversation up in her list.
async fn assert_new_message_is_listed(backends: &[RestClient], via: &RestClient, sender: &str) {
    let unread = async |backend: &RestClient| {
        backend.as_user("ann").get("/v1/unread").await["messages"].as_u64().expect("a count")
    };
    let before = unread(via).await;
    let message = json!({ "receiverId": "ann", "messageId": "new", "messageText": "new" });
    let sent = via.as_user(sender).ok("POST /v1/messages", message).await;
    for backend in backends {
        assert_eq!(unread(backend).await, before + 1, "from {sender}");
        let list = backend.as_user("ann").get(write::LIST).await;
        let mut entries = list["conversations"].as_array().expect("a list").iter();
        let newest = entries.find(|entry| entry["pinned"] != true).expect("not all are pinned");
        assert_eq!(newest["lastMessage"]["canonicalId"], sent["canonicalId"], "{list}");
    }
}

fn assert_archive_opens(archive: &[u8], host: &Host) {
    assert_replicas_stopped_at_different_indexes(archive);
    let dir = unpack(archive);
    let expected = fs::read(dir.path.join("expected.json")).expect("it is in the archive");
    let expected: Expected = serde_json::from_slice(&expected).expect("valid");
    let clock_set = Instant::now();
    let home = home_at(&dir, &dir.binary, OPENED_AT);
    let mut nodes = NODES.map(|node| host.node(&home, node));
    nodes.iter_mut().for_each(|node| node.start(&home, None));
    for node in &mut nodes {
        node.wait_until_serving();
        eventually("the node is ready", || is_ready(node.operations));
    }
    // Compare first, because a new command could overwrite a row that differs.
    assert_replicas_are_equal(&nodes, clock_set);
    let backends =
        NODES.map(|node| RestClient::new(host.plain(node)).with_token(&expected.api_key));
    block_on(async {
        for backend in &backends {
            assert_serves(backend, &expected).await;
        }
        // Each of these contacts last wrote in a different round.
        for (via, contacts) in backends.iter().zip(write::CONTACTS_BY_ROUND) {
            assert_new_message_is_listed(&backends, via, &write::contact(contacts - 1)).await;
        }
    });
}

/// Checks the archive `name`, whose nodes have the address number `host`. Writes the archive first
/// if it is missing.
fn assert_opens(name: &str, host: u8) {
    let host = Host::lock(host);
    let path = Path::new(ARCHIVES).join(format!("clusters/{name}.tar.gz"));
    if !path.exists() {
        fs::write(&path, write::write_archive(name, &host)).expect("writable");
    }
    assert_archive_opens(&fs::read(path).expect("readable"), &host);
}

#[test]
fn cluster_of_0_1_opens_with_equal_replicas() {
    assert_opens("0.1.0", 1);
}

#[test]
fn cluster_of_0_2_opens_with_equal_replicas() {
    assert_opens("0.2.0", 2);
}

#[test]
fn cluster_of_0_3_at_level_2_opens_with_equal_replicas() {
    assert_opens("0.3.0-at-level-2", 3);
}

#[test]
fn cluster_of_0_3_opens_with_equal_replicas() {
    assert_opens("0.3.0", 4);
}
