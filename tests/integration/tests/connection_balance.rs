//! Tests that a node with many connections asks clients to move to a node with few.

use std::time::Duration;

use serde_json::json;
use tests::{ChatConnection, Cluster, advance, cluster_test, holds_after};

/// Just enough connections for the node to start asking clients to move.
const CONNECTIONS: usize = 104;
/// The time until the first client is asked to move. A node becomes a target for moved clients
/// after 30 s, and the other nodes decide on moves every 10 s.
const FIRST_MOVE_DELAY: Duration = Duration::from_secs(45);

/// Opens [`CONNECTIONS`] connections to node 1, and returns them with the oldest first.
async fn crowd_first_node(cluster: &Cluster) -> Vec<ChatConnection> {
    let mut chats = Vec::new();
    for number in 0..CONNECTIONS / 26 {
        let user = cluster.create_user(1, &format!("user{number}")).await;
        for _ in 0..26 {
            chats.push(user.open_chat().await);
        }
    }
    chats
}

#[cluster_test]
async fn client_is_sent_to_a_node_that_takes_part_and_is_served_until_it_moves() {
    let mut cluster = Cluster::builder().nodes(3).prepare();
    cluster.configure(2, "[listen]\nbalance_connections = false");
    cluster.start_all().await;
    let mut chats = crowd_first_node(&cluster).await;
    advance(FIRST_MOVE_DELAY).await;

    let mut frame = chats[0].next_frame().await;
    while frame["goAway"].is_null() {
        frame = chats[0].next_frame().await;
    }
    let third = cluster.operator().await.get("/v1/cluster/nodes/3").await;
    assert_eq!(frame["goAway"]["addresses"][0], third["client"], "{third}");
    holds_after(Duration::from_secs(10), "no connection is closed", async || {
        cluster.status(1).await["connections"] == json!(CONNECTIONS)
    })
    .await;
    chats[0].send_text_ok("user1", "m1", "still here").await;
}
