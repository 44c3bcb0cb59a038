//! An end-to-end test of the real binary that takes a few seconds.
//!
//! Three nodes with the default settings are formed into a cluster with the operator's commands. A
//! leader is then killed, and no message may be lost.

use std::path::Path;

use api_types::cluster::ShardInfo;
use harness::load::{BackgroundLoad, assert_history, slot_of};
use harness::{Cluster, Home, Polling, TestNode, eventually};
use serde_json::Value;
use synod_client::{AdminClient, Config};

const NODES: usize = 3;

/// Waits until every node votes in every Raft group, and returns the node that leads `slot`.
fn leader_once_replicated(operator: &AdminClient, slot: u16) -> usize {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let is_replicated = |group: &ShardInfo| group.voters.len() == NODES && group.moving.is_none();
    let owns_slot =
        |group: &&ShardInfo| group.slots.is_some_and(|it| (it[0]..it[1]).contains(&slot));
    let mut leader = None;
    eventually("every node votes in every Raft group", || {
        let mut list: Value = runtime.block_on(operator.get(&["shards"])).unwrap_or_default();
        let groups: Vec<ShardInfo> =
            serde_json::from_value(list["shards"].take()).unwrap_or_default();
        leader = groups.iter().find(owns_slot).and_then(|shard| shard.leader);
        leader.is_some() && groups.iter().all(is_replicated)
    });
    leader.expect("the wait has ended") as usize
}

#[test]
fn three_nodes_lose_no_message_when_a_leader_is_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    let binary = Path::new(env!("CARGO_BIN_EXE_synod"));
    let home = Home::create(binary, dir.path(), Polling::TEST).expect("writable");
    let node = |number| TestNode::with_defaults(&home, number, "");
    let mut cluster = Cluster::bootstrap(&home, node(1), NODES - 1).expect("the first node starts");
    let join_token = cluster.join_token.clone();
    for number in 2..=NODES {
        cluster.add(node(number), Some(&join_token)).expect("the node joins");
    }
    let ca = std::fs::read(&cluster.ca).expect("init wrote the CA certificate");
    let config = Config::new(cluster.addresses(), ca.clone());
    let token = std::fs::read_to_string(cluster.operator_token_file()).expect("the claim wrote it");
    let operator = AdminClient::new(&config, Some(token.trim().to_owned())).expect("a valid CA");

    let load = BackgroundLoad::start(&config);
    load.wait_for_acks(20);
    let leader = &mut cluster.nodes[leader_once_replicated(&operator, slot_of(0)) - 1];
    leader.kill();
    load.wait_for_acks(20);
    // Before restarting the killed node, wait until every client has had a response. This includes
    // the clients that send to the shards that the killed node led.
    load.wait_for_responses(tokio::time::Instant::now()).expect("two nodes serve every shard");
    leader.start(&home, None);
    leader.wait_until_serving();
    load.wait_for_acks(20);

    let (runtime, sent) = load.stop();
    assert_history(&runtime, &sent, &cluster.addresses(), &ca);
}
