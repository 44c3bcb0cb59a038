//! Smoke test of the public API with an external client against a cluster.

use serde_json::json;
use tests::{Cluster, cluster_test};

#[cluster_test]
async fn two_users_chat_across_nodes_and_every_node_has_the_history() {
    let cluster = Cluster::start().await;
    let alice = cluster.create_user(1, "alice").await;
    let bob = cluster.create_user(2, "bob").await;
    let mut alice_chat = alice.open_chat().await;
    let mut bob_chat = bob.open_chat().await;

    alice_chat.send("bob", "m1", "Hello, Welcome!").await;
    let ack = alice_chat.wait_for_item(|item| item["messageId"] == "m1").await;
    assert_eq!(ack["receivedServer"], json!(true), "{ack}");
    assert_eq!(ack["sequence"], json!(1), "{ack}");

    let received = bob_chat.wait_for_item(|item| item["messageId"] == "m1").await;
    assert_eq!(received["messageText"], "Hello, Welcome!", "{received}");
    assert_eq!(received["senderId"], "alice");

    bob_chat
        .send_item(
            json!({ "conversationId": received["conversationId"], "sequence": 1, "read": true }),
        )
        .await;
    let read = alice_chat.wait_for_item(|item| item["read"] == json!(true)).await;
    assert_eq!(read["messageId"], "m1", "{read}");
    assert_eq!(read["delivered"], json!(true));

    for node in cluster.node_ids() {
        let history = bob.via(cluster.plain_address(node)).history("alice").await;
        assert_eq!(history.len(), 1, "node {node}");
        assert_eq!(history[0]["canonicalId"], received["canonicalId"]);
    }
}
