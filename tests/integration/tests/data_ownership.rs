//! Nobody gets or keeps another person's data: push addresses, unfinished uploads and deleted
//! conversations.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tests::{Cluster, cluster_test, holds_after};

/// Returns a Web Push registration with the example keys of RFC 8291.
fn subscription(endpoint: &str) -> Value {
    let key =
        "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
    json!({ "kind": "webpush", "endpoint": endpoint, "p256dh": key, "auth": "BTBZMqHH6r4Tts7J_aSIgg" })
}

#[cluster_test]
async fn push_address_has_one_registration_across_shards_and_nodes() {
    let cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let mut users = Vec::new();
    for name in ["ann", "bob", "cat", "dan", "eve", "fay"] {
        backend.provision(name).await;
        users.push(backend.session_for(name).await);
    }
    let register = async |index: usize| {
        let body = subscription(&format!("https://push.example.org/phone#{index}"));
        let user = users[index].via(cluster.plain_address(index as u64 % 5 + 1));
        assert_eq!(user.call("POST /v1/push", body).await.0, 201);
    };
    let counts =
        || join_all(users.iter().map(async |it| it.list("/v1/push", "registrations").await.len()));
    for index in [0, 1, 0, 0, 2, 3, 4, 5] {
        register(index).await;
        let mut expected = [0; 6];
        expected[index] = 1;
        assert_eq!(counts().await, expected);
    }
    for _ in 0..5 {
        join_all((0..users.len()).map(&register)).await;
        assert_eq!(counts().await.iter().sum::<usize>(), 1);
    }
}

async fn begin_upload_at_every_node(cluster: &Cluster, name: &str) {
    let user = cluster.create_user(1, name).await.rest();
    let headers = [
        ("tus-resumable", "1.0.0"),
        ("upload-length", "1000"),
        ("content-type", "application/offset+octet-stream"),
    ];
    for node in cluster.node_ids() {
        let user = user.via(cluster.plain_address(node));
        let response = user.send("POST /v1/uploads", &headers, b"secret").await;
        assert_eq!(response.status, 201, "{}", response.json());
    }
}

fn file_counts(cluster: &Cluster) -> Vec<usize> {
    cluster.node_ids().map(|node| cluster.asset_file_names(node).len()).collect()
}

#[cluster_test]
async fn erasure_removes_unfinished_uploads_also_from_a_node_that_was_down() {
    let mut cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    begin_upload_at_every_node(&cluster, "bob").await;
    let of_bob = file_counts(&cluster);
    begin_upload_at_every_node(&cluster, "ann").await;
    cluster.kill(5);
    let backend = backend.retrying();
    backend.ok("DELETE /v1/admin/users/ann?messages=erase", json!({})).await;
    holds_after(Duration::from_secs(10), "the running nodes have only Bob's upload", async || {
        backend.get("/v1/admin/users/ann").await["deletion"]["finished"] == true
            && file_counts(&cluster)[..4] == of_bob[..4]
    })
    .await;
    assert!(file_counts(&cluster)[4] > of_bob[4]);
    cluster.start_all().await;
    holds_after(Duration::from_secs(5), "every node has only Bob's upload", async || {
        file_counts(&cluster) == of_bob
    })
    .await;
}

#[cluster_test]
async fn moderator_deletes_a_direct_conversation_and_a_group() {
    let mut cluster = Cluster::start().await;
    let backend = cluster.create_api_key("backend", &[]).await;
    let ann = backend.provision("ann").await;
    let eve = backend.provision("eve").await;
    let moderator = cluster.create_api_key("moderator", &["moderation"]).await;
    let delete = async |query: &str| {
        moderator.status(&format!("DELETE /v1/admin/conversations?{query}")).await
    };
    let send = async |id: &str| {
        let message = json!({ "receiverId": "ann", "messageId": id, "messageText": "hello" });
        eve.call("POST /v1/messages", message).await.1
    };
    assert_eq!(delete("userId=ann&peerId=eve").await, 404);
    let direct = send("first").await["conversationId"].as_str().expect("an id").to_owned();
    eve.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["ann"] })).await;
    for query in ["", "userId=ann", "groupId=team&userId=ann&peerId=eve", "conversationId=x"] {
        assert_eq!(delete(query).await, 400, "{query}");
    }
    let by_id = format!("conversationId={direct}");
    for query in ["userId=ann&peerId=eve", &by_id, "groupId=team", "groupId=team"] {
        assert_eq!(delete(query).await, 204, "{query}");
    }
    cluster.node_ids().for_each(|node| cluster.kill(node));
    cluster.start_all().await;
    // A retry of the first message must not bring the deleted conversation back.
    send("first").await;
    assert_eq!(send("second").await["code"], "no_such_conversation");
    let list = ann.get("/v1/conversations").await;
    assert_eq!(list["conversations"], json!([]));
    assert!(ann.messages("/v1/search?q=hello").await.is_empty());
    assert!(backend.export("ann").await.iter().any(|line| line["type"] == "end"));
}
