//! Tests requests to nodes that do not hold the shard concerned (a remote shard), on six real nodes
//! with the default settings.
//!
//! The Rust client uses encryption through nodes that hold neither the shard of its users nor that
//! of its conversation. Then that shard is lost. `tests/integration/tests/remote_shards.rs` tests
//! the other features through such nodes.

mod merge;

use api_types::cluster::ShardInfo;
use chat::GroupId;
use serde_json::Value;
use synod_client::store::SqliteStore;
use synod_client::{Client, ClientEvent, Config, EncryptionStatus, Inbox, Recipient};
pub(crate) use tests::name_in;
use tests::{PASSWORD, RestClient, wait_until, with_timeout};

use crate::api::{is_ready, start_default_cluster};
use crate::load::{login, register, user};
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, eventually, fetch_status};

const NODES: usize = 6;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn remote_shard_serves_encryption_and_is_merged_from_a_backup_when_lost() {
    let home = TestHome::new();
    let (mut cluster, apis) = start_default_cluster::<NODES>(&home);
    let shards = wait_until_balanced(&cluster);
    // Pick a shard that node 1 no longer holds. As the first node of the cluster, node 1 held every
    // shard before the rebalancing.
    let remote = shards.iter().find(|it| !it.voters.contains(&1)).expect("node 1 holds only half");
    Box::pin(encryption(&cluster, &apis[0], remote)).await;
    Box::pin(merge::lose_a_shard_and_merge(&apis[0], &home, &mut cluster, &shards, remote)).await;
}

async fn encryption(cluster: &TestCluster<'_>, api: &RestClient, remote: &ShardInfo) {
    let lacks_shard = |node: &&TestNode| {
        let status = fetch_status(node.operations);
        let lists = |field: &str| elements(&status[field]).any(|it| it["group"] == remote.group);
        lists("remoteShards") && !lists("shards")
    };
    let gateways: Vec<_> = cluster.nodes.iter().filter(lacks_shard).collect();
    let ann = name_in(remote, "ann");
    let ben = name_in(remote, "ben");
    let (sender, mut sender_inbox) = start_mls_client(cluster, gateways[0], api, &ann).await;
    tokio::spawn(async move { while sender_inbox.next().await.is_some() {} });
    let (receiver, mut inbox) = start_mls_client(cluster, gateways[1], api, &ben).await;
    let group = GroupId::parse(&name_in(remote, "group")).expect("a valid name");
    sender.create_group(Some(&group), "Group", &[user(&ben)], false).await.expect("created");
    let to = Recipient::Group(group);
    sender.encrypt(to.clone()).await.expect("the group is encrypted");
    sender.send(to, "secret".to_owned()).await.expect("the encrypted message is stored");
    let text = with_timeout(async {
        loop {
            if let ClientEvent::Message(message) = inbox.next().await.expect("the client runs")
                && EncryptionStatus::of(&message) == EncryptionStatus::Decrypted
            {
                return message.body.expect("a body").text;
            }
        }
    });
    assert_eq!(text.await, "secret");
    sender.stop().await;
    receiver.stop().await;
}

/// Registers `name`, starts a client with a store, and waits until it has published key packages.
async fn start_mls_client(
    cluster: &TestCluster<'_>,
    node: &TestNode,
    api: &RestClient,
    name: &str,
) -> (Client, Inbox) {
    let config = Config::new(vec![node.client], std::fs::read(&cluster.ca).expect("the CA file"));
    register(&config, &user(name), PASSWORD).await.expect("a new name");
    let credentials = login(&config, &user(name), PASSWORD, "test").await.expect("a session");
    let api = api.with_token(&credentials.access_token);
    let store =
        SqliteStore::open(&node.data.with_file_name(format!("{name}.db"))).expect("a store");
    let started = Client::connect_with_store(config, credentials, Box::new(store));
    let started = started.expect("the client starts");
    let path = format!("/v1/users/{name}/key-packages");
    wait_until("it has key packages", async || !api.get(&path).await["keyPackages"][0].is_null())
        .await;
    started
}

/// Waits until no move is left, and returns the shards without the metadata group.
pub(crate) fn wait_until_balanced(cluster: &TestCluster<'_>) -> Vec<ShardInfo> {
    let mut shards: Vec<ShardInfo> = Vec::new();
    eventually("every shard has three replicas", || {
        shards =
            serde_json::from_value(cluster.get(&["shards"])["shards"].take()).unwrap_or_default();
        !shards.is_empty() && shards.iter().all(|shard| shard.voters.len() >= 3)
    });
    cluster.wait_for_moves();
    eventually("each node is ready and holds half of the shards", || {
        shards =
            serde_json::from_value(cluster.get(&["shards"])["shards"].take()).unwrap_or_default();
        shards.retain(|shard| shard.group != 0);
        let holds_half = |node: &TestNode| {
            let remote = elements(&fetch_status(node.operations)["remoteShards"]).count();
            remote.abs_diff(shards.len() / 2) <= 1
        };
        !shards.is_empty()
            && cluster.nodes.iter().all(|node| holds_half(node) && is_ready(node.operations))
    });
    shards
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
