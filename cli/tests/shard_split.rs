//! Tests splitting shards under load, with real processes: by hand, with a crash during a split, and
//! by size. No send fails, and every acknowledged message is stored once and in order.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use crate::load::{
    BackgroundLoad, PAIRS, SentMessages, assert_history, login, register, slot_of, user,
};
use crate::node_clients::TestCluster;
use crate::synod::{TestHome, eventually, stderr, stdout};
use serde_json::Value;
use synod_client::{Client, Config, Recipient};

/// Returns each shard's id, first slot and exclusive end slot.
fn slot_ranges(cluster: &TestCluster<'_>) -> Vec<(u64, u64, u64)> {
    let owned = |shard: &Value| {
        // Group 0 has no slots.
        let [start, end] = [0, 1].map(|bound| shard["slots"][bound].as_u64());
        Some((shard["group"].as_u64()?, start?, end?))
    };
    cluster.shards().iter().filter_map(owned).collect()
}

/// Returns the highest group id that the first node hosts.
fn highest_hosted_group(cluster: &TestCluster<'_>) -> u64 {
    let address = cluster.nodes[0].operations.to_string();
    let listed = cluster.run_until_json(&["shard", "ls", "--operations", &address]);
    let groups = listed["shards"].as_array().expect("shards").iter();
    groups.map(|shard| shard["group"].as_u64().expect("a number")).max().expect("some")
}

/// Returns the shard that owns `slot`, as in [`slot_ranges`].
fn owning_shard(cluster: &TestCluster<'_>, slot: u16) -> (u64, u64, u64) {
    let slot = u64::from(slot);
    let shards = slot_ranges(cluster);
    *shards
        .iter()
        .find(|(_, start, end)| (*start..*end).contains(&slot))
        .expect("a shard owns the slot")
}

/// Splits the shard that holds the conversation of user pair `pair`. Returns the ids of the old and
/// the new shard.
///
/// The new shard gets the conversation's slot, and all slots above it if `above` is set, or
/// otherwise all slots below it.
fn split(cluster: &TestCluster<'_>, pair: usize, above: bool) -> (u64, u64) {
    let slot = slot_of(pair);
    let (shard, start, end) = owning_shard(cluster, slot);
    let slots = if above { format!("{slot}-{}", end - 1) } else { format!("{start}-{slot}") };
    let response = cluster.run_ok(&["shard", "split", &shard.to_string(), "--slots", &slots]);
    (shard, response["to"].as_u64().expect("a number"))
}

fn wait_for_leader(cluster: &TestCluster<'_>, shard: u64, queried: usize) {
    eventually("the new shard exists and has a leader", || {
        cluster.get_from(queried, &["shards", &shard.to_string()])["leader"].is_number()
    });
}

#[test]
fn shards_split_under_load_and_a_crash_without_failed_sends() {
    let home = TestHome::new();
    let mut cluster = TestCluster::start(&home, 3);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let addresses = cluster.addresses();
    let load = BackgroundLoad::start(&Config::new(addresses.clone(), ca.clone()));
    load.wait_for_acks(40);

    // A dry run shows the result and changes nothing.
    let before = slot_ranges(&cluster);
    let dry_run = cluster.run_ok(&["shard", "split", "1", "--dry-run"]);
    assert_eq!(dry_run["to"], Value::from(5));
    assert_eq!(dry_run["after"][1]["slots"], serde_json::json!([2048, 4096]));
    assert_eq!(slot_ranges(&cluster), before);
    let refused = ["shard", "split", "1", "--slots", "100-200", "--ctx", "synod"];
    let refused = home.run(&refused);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));

    // Move a pair's conversation to a new shard, and from there to another one.
    let (old, first) = split(&cluster, 0, true);
    load.wait_for_acks(20);
    wait_for_leader(&cluster, first, 1);
    let (shard, start, end) = owning_shard(&cluster, slot_of(0));
    assert_eq!(shard, first);
    // A response can be lost, so repeating a split of the same slots reports the earlier result and
    // changes nothing.
    let slots = format!("{start}-{}", end - 1);
    let again = cluster.run_ok(&["shard", "split", &old.to_string(), "--slots", &slots]);
    assert_eq!((&again["to"], &again["changed"]), (&first.into(), &false.into()), "{again}");
    load.wait_for_acks(40);
    let (again, second) = split(&cluster, 0, false);
    assert_eq!(again, first, "the second split divides the shard that the first created");
    load.wait_for_acks(20);
    wait_for_leader(&cluster, second, 1);
    assert_eq!(owning_shard(&cluster, slot_of(0)).0, second);
    assert_eq!(cluster.run_ok(&["shard", "show", &first.to_string()])["parent"], Value::from(old));
    load.wait_for_acks(40);

    // Without `--slots`, the upper half is split off.
    let (shard, start, end) = owning_shard(&cluster, 4096);
    let halved = cluster.run_ok(&["shard", "split", &shard.to_string()]);
    let upper = serde_json::json!([start + (end - start) / 2, end]);
    assert_eq!((&halved["after"][1]["slots"], &halved["changed"]), (&upper, &true.into()));
    wait_for_leader(&cluster, halved["to"].as_u64().expect("a number"), 1);

    // Kill a shard's leader right after requesting a split.
    let (shard, _, _) = owning_shard(&cluster, slot_of(PAIRS - 1));
    // The splits above make the cluster move leaderships, and a shard has no leader during that.
    let mut leader = None;
    eventually("the shard has a leader", || {
        leader = cluster.run_ok(&["shard", "show", &shard.to_string()])["leader"].as_u64();
        leader.is_some()
    });
    let leader = usize::try_from(leader.expect("it was found")).expect("a small number");
    let (_, third) = split(&cluster, PAIRS - 1, true);
    cluster.kill(leader);
    load.wait_for_acks(40);
    wait_for_leader(&cluster, third, leader % 3 + 1);
    load.wait_for_acks(40);
    cluster.restart(leader);
    load.wait_for_acks(40);

    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(audit.contains("into shard 5") && audit.contains("split from shard"), "{audit}");
    // Wait for the restarted node. It lists a shard only once it hosts that shard again.
    eventually("all eight shards are hosted", || highest_hosted_group(&cluster) == 8);
    for group in 1..=8 {
        eventually("every node knows the shard's leader", || {
            (1..=3).all(|node| {
                cluster.get_from(node, &["shards", &group.to_string()])["leader"].is_number()
            })
        });
    }
    let (runtime, sent) = load.stop();
    let acknowledged: usize = sent.iter().map(|sent| sent.receipts.len()).sum();
    assert!(acknowledged > 250, "{acknowledged} were sent");
    assert_history(&runtime, &sent, &addresses, &ca);

    // The splits survive a restart of every node.
    for node in 1..=3 {
        cluster.restart(node);
    }
    assert_eq!(slot_ranges(&cluster).len(), 8);
    assert_eq!(owning_shard(&cluster, slot_of(0)).0, second);
}

/// Starts eight conversations of 40 KiB each.
async fn fill_conversations(config: &Config) -> Vec<SentMessages> {
    let from = user("filler");
    let password = "correct horse battery";
    register(config, &from, password).await.expect("a new name");
    let credentials = login(config, &from, password, "test").await.expect("the user exists");
    let (client, mut inbox) = Client::connect(config.clone(), credentials).expect("a valid config");
    tokio::spawn(async move { while inbox.next().await.is_some() {} });
    let mut conversations = Vec::new();
    for number in 0..8 {
        let to = user(&format!("filled-{number}"));
        register(config, &to, password).await.expect("a new name");
        let mut receipts = Vec::new();
        for digit in 0..5 {
            let text = digit.to_string().repeat(8 << 10);
            let receipt = client.send(Recipient::User(to.clone()), text.clone()).await;
            receipts.push((receipt.expect("no send fails"), text));
        }
        conversations.push(SentMessages { to, sender: client.credentials(), receipts });
    }
    client.stop().await;
    conversations
}

#[test]
fn shards_split_by_size_under_load_without_an_operator() {
    const THRESHOLD: u64 = 64 << 10;
    let home = TestHome::new();
    let cluster = TestCluster::start(&home, 3);
    cluster.wait_for_voters(4);
    cluster.run_ok(&["settings", "set", &format!("shard_split_bytes={THRESHOLD}")]);
    let ca = std::fs::read(&cluster.ca).expect("the CA certificate is readable");
    let addresses = cluster.addresses();
    let config = Config::new(addresses.clone(), ca.clone());
    let load = BackgroundLoad::start(&config);
    load.wait_for_acks(20);

    // Any two of the eight conversations together exceed the size at which a shard splits. They
    // cannot fit in four shards, so the cluster must split some.
    let filler = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let filled = filler.expect("a runtime").block_on(fill_conversations(&config));
    eventually("a shard has split", || slot_ranges(&cluster).len() > 4);
    load.wait_for_acks(40);
    let (runtime, mut sent) = load.stop();
    eventually("each large conversation has its own shard, and `shard ls` has the sizes", || {
        let Some(listed) = cluster.try_run(&["shard", "ls"]) else { return false };
        let shards = listed["shards"].as_array().expect("shards").iter();
        shards.filter(|shard| shard["sizeBytes"].as_u64() > Some(36 << 10)).count() >= 8
    });
    assert!(cluster.shards().iter().any(|shard| shard["sizeBytes"].as_u64() > Some(0)));
    eventually("the table has the sizes", || {
        let table = stdout(&home.run(&["shard", "ls", "--ctx", "synod"]));
        table.contains("size") && table.contains('K')
    });
    let audit = cluster.run_ok(&["audit", "ls"]).to_string();
    assert!(audit.contains("into shard 5"), "{audit}");
    sent.extend(filled);
    assert_history(&runtime, &sent, &addresses[..1], &ca);
}
