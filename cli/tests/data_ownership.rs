//! Nobody gets or keeps another person's data: push addresses, unfinished uploads and deleted
//! conversations, on the shipped defaults.

use std::path::Path;

use futures::future::join_all;
use serde_json::{Value, json};

use crate::api::{BackendClient, RestClient, create_api_key, start_default_cluster};
use crate::synod::{TestHome, eventually};

/// Returns a Web Push registration with the example keys of RFC 8291.
pub(crate) fn subscription(endpoint: &str) -> Value {
    let key =
        "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
    json!({ "kind": "webpush", "endpoint": endpoint, "p256dh": key, "auth": "BTBZMqHH6r4Tts7J_aSIgg" })
}

/// Returns the access token of a new session.
pub(crate) fn sign_in(backend: &BackendClient, user: &str) -> String {
    let session = backend.ok(None, &format!("POST /v1/admin/users/{user}/sessions"), json!({}));
    session["accessToken"].as_str().expect("a token").to_owned()
}

#[test]
fn push_address_has_one_registration_across_shards_and_nodes() {
    let home = TestHome::new();
    let (cluster, apis) = start_default_cluster::<3>(&home);
    cluster.wait_for_voters(3);
    let users = ["ann", "bob", "cat", "dan", "eve", "fay"];
    let backend = BackendClient::with_users(&cluster, apis[0], &users);
    let tokens = users.map(|user| sign_in(&backend, user));
    let register = async |index: usize| {
        let body = subscription(&format!("https://push.example.org/phone#{index}"));
        assert_eq!(apis[index % 3].call("POST /v1/push", &tokens[index], body).await.0, 201);
    };
    let counts =
        || join_all(tokens.iter().map(|it| apis[0].count("/v1/push", it, "registrations")));
    backend.runtime.block_on(async {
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
    });
}

fn count_files(dir: &Path) -> usize {
    let paths = std::fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    paths.map(|path| if path.is_dir() { count_files(&path) } else { 1 }).sum()
}

fn begin_upload(backend: &BackendClient, api: RestClient, user: &str) {
    let headers = format!(
        "{}\r\ntus-resumable: 1.0.0\r\nupload-length: 1000\r\n\
         content-type: application/offset+octet-stream",
        sign_in(backend, user)
    );
    let response = backend.runtime.block_on(api.call_raw("POST /v1/uploads", &headers, "secret"));
    assert_eq!(response.0, 201, "{response:?}");
}

#[test]
fn erasure_removes_unfinished_uploads_also_from_a_node_that_was_down() {
    let home = TestHome::new();
    let (mut cluster, apis) = start_default_cluster::<3>(&home);
    cluster.wait_for_voters(3);
    let backend = BackendClient::with_users(&cluster, apis[0], &["ann", "bob"]);
    let dirs = [0, 1, 2].map(|index| cluster.nodes[index].data.join("assets"));
    let files = || dirs.each_ref().map(|dir| count_files(dir));
    apis.iter().for_each(|api| begin_upload(&backend, *api, "bob"));
    let of_bob = files();
    apis.iter().for_each(|api| begin_upload(&backend, *api, "ann"));
    cluster.kill(3);
    backend.ok(None, "DELETE /v1/admin/users/ann?messages=erase", json!({}));
    eventually("the deletion finishes", || {
        backend.ok(None, "GET /v1/admin/users/ann", json!({}))["deletion"]["finished"] == true
    });
    eventually("the running nodes have only Bob's upload", || files()[..2] == of_bob[..2]);
    assert!(files()[2] > of_bob[2]);
    cluster.restart(3);
    eventually("every node has only Bob's upload", || files() == of_bob);
}

#[test]
fn moderator_deletes_a_direct_conversation_and_a_group() {
    let home = TestHome::new();
    let (mut cluster, [api]) = start_default_cluster(&home);
    let backend = BackendClient::with_users(&cluster, api, &["ann", "eve"]);
    let key = create_api_key(&cluster, "moderator", &["moderation"]);
    let delete = |query: &str| {
        let request = format!("DELETE /v1/admin/conversations?{query}");
        backend.runtime.block_on(api.call(&request, &key, json!({}))).0
    };
    let send = |id: &str| {
        let message = json!({ "receiverId": "ann", "messageId": id, "messageText": "hello" });
        backend.call(Some("eve"), "POST /v1/messages", message).1
    };
    assert_eq!(delete("userId=ann&peerId=eve"), 404);
    let direct = send("first")["conversationId"].as_str().expect("an id").to_owned();
    backend.ok(Some("eve"), "POST /v1/groups", json!({ "groupId": "team", "members": ["ann"] }));
    for query in ["", "userId=ann", "groupId=team&userId=ann&peerId=eve", "conversationId=x"] {
        assert_eq!(delete(query), 400, "{query}");
    }
    let by_id = format!("conversationId={direct}");
    for query in ["userId=ann&peerId=eve", &by_id, "groupId=team", "groupId=team"] {
        assert_eq!(delete(query), 204, "{query}");
    }
    cluster.kill(1);
    cluster.restart(1);
    // A retry must not bring the conversation back.
    send("first");
    assert_eq!(send("second")["code"], "no_such_conversation");
    let list = backend.ok(Some("ann"), "GET /v1/conversations", json!({}));
    assert_eq!(list["conversations"], json!([]));
    assert!(backend.messages("ann", "/v1/search?q=hello").is_empty());
    assert!(cluster.export("ann").iter().any(|line| line["type"] == "end"));
}
