//! Exporting and deleting users, a moderator's deletion and the removal of ended devices, on a real
//! node with the shipped defaults that is killed during an erasure.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use chat::{Body, Seq};
use client::{Client, Config, OutgoingMessage, Recipient};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::api::{as_user, create_api_key, start_default_cluster};
use crate::load::{login, user};
use crate::synod::{TestHome, eventually, http_request, http_request_with_token, stdout};

const PASSWORD: &str = "correct horse battery";
/// Enough for the erasure to take many log entries.
const MESSAGES: usize = 2000;

/// Calls the REST API with one credential.
#[derive(Clone)]
struct Caller {
    node: SocketAddr,
    token: String,
}

impl Caller {
    fn text(&self, request: &str, body: &Value) -> (u16, String) {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let mut response = String::new();
        eventually("the node is available", || {
            response =
                http_request_with_token(self.node, method, path, &self.token, &body.to_string());
            !["503", "504"].contains(&&response[9..12])
        });
        let (head, body) = response.split_once("\r\n\r\n").expect("HTTP");
        (head[9..12].parse().expect("a status"), body.to_owned())
    }

    fn ok(&self, request: &str, body: Value) -> Value {
        let (status, text) = self.text(request, &body);
        assert!(status < 300, "{request}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), json!({}))
    }

    /// The problem code with which the request is refused.
    fn refusal(&self, request: &str, body: Value) -> String {
        let (_, text) = self.text(request, &body);
        let problem: Value = serde_json::from_str(&text).unwrap_or_default();
        problem["code"].as_str().unwrap_or_else(|| panic!("{request}: {text}")).to_owned()
    }

    /// All messages exchanged with a user or in a group.
    fn history(&self, name: &str) -> Vec<Value> {
        let mut messages = Vec::new();
        let mut after = String::new();
        loop {
            let page = self.get(&format!("/messages/{name}?limit=100&after_id={after}"));
            let frames = page["messages"].as_array().expect("messages");
            messages.extend(
                frames.iter().flat_map(|it| it["payload"].as_array().expect("items").clone()),
            );
            let Some(next) = page["next_after_id"].as_str() else { return messages };
            after = next.to_owned();
        }
    }

    fn upload(&self) -> String {
        self.ok("POST /asset", json!({}))["uri"].as_str().expect("a URI").to_owned()
    }
}

fn path_of(message: &Value) -> String {
    format!("/v1/messages/{}", message["canonicalId"].as_str().expect("a message"))
}

fn text(to: &Recipient, text: &str, files: &[&String]) -> OutgoingMessage {
    let attachment_uris = files.iter().map(|uri| (*uri).clone()).collect();
    OutgoingMessage::new(
        to.clone(),
        Body { text: text.to_owned(), attachment_uris, ..Body::default() },
    )
}

#[test]
fn a_deleted_user_is_erased_everywhere_despite_a_crash() {
    let home = TestHome::new();
    let runtime = Runtime::new().expect("a runtime");
    let (mut cluster, [rest]) = start_default_cluster::<1>(&home);
    let caller = |token: &str| Caller { node: rest.node, token: token.to_owned() };
    let backend = caller(&create_api_key(&cluster, "backend", &[]));
    let config =
        Config::new(vec![cluster.nodes[0].client], std::fs::read(&cluster.ca).expect("the CA"));
    let sign_in = |name: &str| {
        runtime.block_on(async {
            let credentials =
                login(&config, &user(name), PASSWORD, "test").await.expect("signed in");
            let rest = caller(&credentials.access_token);
            let (client, mut inbox) = Client::connect(config.clone(), credentials).expect("valid");
            tokio::spawn(async move { while inbox.next().await.is_some() {} });
            (client, rest)
        })
    };
    let send = |client: &Client, message| runtime.block_on(client.send_message(message));
    for name in ["ann", "bob", "me"] {
        backend.ok(
            &format!("PUT /v1/admin/users/{name}"),
            json!({ "password": PASSWORD, "displayName": name }),
        );
    }
    let [(ann_client, ann), (bob_client, bob), (me_client, me)] = ["ann", "bob", "me"].map(sign_in);
    let group = |owner: &Caller, member: &str| {
        let created = owner.ok("POST /v1/groups", json!({ "members": [member] }));
        let id = created["groupId"].as_str().expect("an id").to_owned();
        (Recipient::Group(id.parse().expect("an id")), id)
    };
    let (to_team, team) = group(&ann, "bob");
    let (to_old, old) = group(&bob, "ann");
    let [to_ann, to_bob, to_me] = ["ann", "bob", "me"].map(|name| Recipient::User(user(name)));

    // Ann writes in a group that she leaves, in one that she owns, and to Bob.
    let sent_file = ann.upload();
    let unsent_file = ann.upload();
    send(&ann_client, text(&to_old, "secret of the past", &[])).expect("sent");
    send(&bob_client, text(&to_old, "stays", &[])).expect("sent");
    let reacted = path_of(&bob.history(&old)[1]);
    for reaction in ["secret-1", "secret-2"] {
        ann.ok(&format!("PUT {reacted}/reaction"), json!({ "reaction": reaction }));
    }
    ann.ok(&format!("DELETE /v1/groups/{old}/members/ann"), json!({}));
    send(&ann_client, text(&to_bob, "secret file", &[&sent_file])).expect("sent");
    for _ in 0..MESSAGES / 100 {
        let batch = (0..100).map(|_| ann_client.send_message(text(&to_team, "secret", &[])));
        runtime.block_on(async { try_join_all(batch).await }).expect("sent");
    }

    // A moderator needs no membership, and may repeat the request.
    send(&bob_client, text(&to_ann, "spam", &[])).expect("sent");
    let moderate =
        format!("DELETE {}", path_of(&bob.history("ann")[1]).replace("/v1", "/v1/admin"));
    assert_eq!(backend.ok(&moderate, json!({})), backend.ok(&moderate, json!({})));
    assert_eq!(ann.history("bob")[1]["deleted"], true);

    // Ann's key backup has more entries than one command purges.
    let key_id = "1".repeat(32);
    ann.ok("PUT /v1/users/me/key-backup", json!({ "keyId": key_id }));
    for prefix in ["a", "b"] {
        let entry = |number: u32| json!({ "id": format!("{prefix}{number}"), "data": "AA==" });
        let put: Vec<Value> = (0..300).map(entry).collect();
        ann.ok("PATCH /v1/users/me/key-backup/entries", json!({ "keyId": key_id, "put": put }));
    }

    let export = stdout(&home.run(&["user", "export", "ann"]));
    let mut counts = BTreeMap::new();
    for line in export.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")) {
        *counts.entry(line["type"].as_str().expect("a type").to_owned()).or_insert(0) += 1;
    }
    let expected = json!({
        "profile": 1, "membership": 3, "message": MESSAGES + 2, "file": 2, "keyBackup": 1, "end": 1,
        "settings": 1, "device": 1, "reaction": 2,
    });
    assert_eq!(json!(counts), expected);
    assert!(export.contains("secret of the past") && !export.contains("stays"));

    // A device of Bob's reads everything and signs out. Its rows go, and its receipts stay.
    let (tablet_client, tablet) = sign_in("bob");
    let last = send(&tablet_client, text(&to_team, "from the tablet", &[])).expect("sent");
    runtime.block_on(tablet_client.confirm(last.conversation, last.seq, true)).expect("confirmed");
    assert_eq!(last.seq, Seq(MESSAGES as u64 + 1));
    let first = path_of(&bob.history(&team)[0]);
    let observe = || (ann.get(&first)["readBy"].clone(), bob.get("/v1/conversations"));
    let before = observe();
    assert_eq!(before.0, json!(["bob"]));
    tablet.ok("DELETE /v1/sessions/current", json!({}));
    eventually("the device's rows are removed", || {
        let metrics = http_request(cluster.nodes[0].operations, "GET", "/metrics");
        metrics.contains("synod_cleanup_passes_total{result=\"complete\"} 1")
    });
    assert_eq!(observe(), before);

    // Ann deletes her account, and by default her messages stay.
    let delete_me =
        |password: &str| ann.refusal("DELETE /v1/users/me", json!({ "password": password }));
    assert_eq!(ann.refusal("DELETE /v1/users/me", json!({})), "invalid_request");
    assert_eq!(delete_me("not her password"), "wrong_credentials");
    let deleted = ann.ok("DELETE /v1/users/me", json!({ "password": PASSWORD }));
    assert_eq!((&deleted["state"], &deleted["displayName"]), (&json!("deleted"), &json!("")));
    let wait_for = |name: &str, messages: &str| {
        let expected = json!({ "messages": messages, "finished": true });
        let deletion = || backend.get(&format!("/v1/admin/users/{name}"))["deletion"].clone();
        eventually("the deletion is finished", || deletion() == expected);
    };
    wait_for("ann", "keep");
    assert!(ann.text("GET /v1/conversations", &json!({})).0 >= 400);
    assert_eq!(runtime.block_on(rest.sign_in("ann", PASSWORD)).0, 401);
    assert!(backend.text("PUT /v1/admin/users/ann", &json!({})).0 >= 400);
    assert_eq!(
        bob.get(&format!("/v1/groups/{team}"))["members"],
        json!([{ "userId": "bob", "role": "owner" }])
    );
    let add = format!("POST /v1/groups/{team}/members");
    assert_eq!(bob.refusal(&add, json!({ "members": ["ann"] })), "user_deleted");
    for client in [&bob_client, &me_client] {
        let refused = send(client, text(&to_ann, "hello?", &[])).expect_err("refused");
        assert!(format!("{refused:?}").contains("user_deleted"), "{refused:?}");
    }
    assert_eq!(bob.history("ann")[0]["messageText"], "secret file");
    assert_eq!(bob.text(&format!("GET {sent_file}"), &json!({})).0, 200);
    assert_eq!(bob.refusal(&format!("GET {unsent_file}"), json!({})), "not_found");

    // The node is killed as soon as the first message is gone. Nobody repeats the request.
    let node = rest.node;
    let token = backend.token.clone();
    let erase = format!(
        "DELETE /v1/admin/users/ann?messages=erase HTTP/1.0\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    let mut request = std::net::TcpStream::connect(node).expect("the node listens");
    std::io::Write::write_all(&mut request, erase.as_bytes()).expect("sent");
    eventually("the erasure has begun", || bob.get(&first)["deleted"] == true);
    cluster.restart(1);
    eventually("the node listens", || std::net::TcpStream::connect(node).is_ok());
    wait_for("ann", "erase");
    // On a busy machine, the kill may come too late to interrupt anything.
    let metrics = http_request(cluster.nodes[0].operations, "GET", "/metrics");
    println!(
        "resumed after the restart: {}",
        metrics.contains("passes_total{result=\"complete\"} 1")
    );
    for (name, length) in [(team.as_str(), MESSAGES + 1), (old.as_str(), 2), ("ann", 2)] {
        let history = bob.history(name);
        assert!(history.iter().map(|it| it["sequence"].as_u64()).eq((1..=length as u64).map(Some)));
        let id = history[0]["conversationId"].as_str().expect("an id");
        let changes = bob.get(&format!("/v1/conversations/{id}/changes"));
        assert!(!json!([history, changes]).to_string().contains("secret"), "{name}");
    }
    assert_eq!(bob.get(&reacted)["messageText"], "stays");
    assert_eq!(bob.get(&first)["readBy"], json!(["bob"]));
    assert_eq!(bob.refusal(&format!("GET {sent_file}"), json!({})), "not_found");

    // `DELETE /v1/users/me` does not hide the user with that id.
    send(&bob_client, text(&to_me, "goodbye", &[])).expect("sent");
    assert_eq!(bob.get("/v1/users/me")["userId"], "me");
    // The erasure also reaches a channel that the user owns and one that the user only reads.
    let channel = |owner: &Caller, member: &str| {
        let created =
            owner.ok("POST /v1/groups", json!({ "kind": "channel", "members": [member] }));
        created["groupId"].as_str().expect("an id").to_owned()
    };
    let owned = channel(&me, "bob");
    let followed = channel(&bob, "me");
    let to_owned = Recipient::Group(owned.parse().expect("an id"));
    send(&me_client, text(&to_owned, "secret post", &[])).expect("sent");
    assert_eq!(cluster.run_ok(&["user", "delete", "me", "--erase"])["state"], "deleted");
    wait_for("me", "erase");
    // The list entry through which the erasure finds a channel may arrive after the first pass.
    eventually("the post is erased", || bob.history(&owned)[0]["deleted"] == true);
    for id in [owned, followed] {
        let members = || bob.get(&format!("/v1/groups/{id}"))["memberCount"].clone();
        eventually("the user has left the channel", || members() == 1);
    }
    assert!(me.text("GET /v1/conversations", &json!({})).0 >= 400);

    // A key that deletes an account through the user route is audited too.
    backend.ok("PUT /v1/admin/users/eve", json!({}));
    caller(&as_user(&backend.token, "eve")).ok("DELETE /v1/users/me", json!({}));
    assert!(cluster.run_ok(&["audit", "ls"]).to_string().contains("delete user eve and keep"));

    // Only Bob's first device has sender states: in the old group and with each of the other users.
    // The last of them may be only in the log, because the tables are flushed later.
    cluster.nodes[0].terminate();
    eventually("the node stops", || cluster.nodes[0].has_exited());
    let data = cluster.nodes[0].data.to_str().expect("UTF-8");
    let report: Value =
        serde_json::from_str(&stdout(&home.run(&["inspect", data, "--json"]))).expect("JSON");
    let rows = &report["tables"]["rows"];
    assert!(rows["sender_state"] == 2 || rows["sender_state"] == 3, "{rows}");
    assert!(rows["key_backup"].is_null() && rows["key_backup_entry"].is_null(), "{rows}");
}
