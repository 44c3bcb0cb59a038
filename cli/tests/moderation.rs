//! Blocks, muting, reports, bans, revoked invitations and group deletion, on three nodes of the
//! real binary with default settings. Each user talks to a different node.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::time::Duration;

use client::Config;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use transport::{Encoding, FramedConnection};

use crate::api::{RestClient, as_user, create_api_key, start_default_cluster};
use crate::groups_and_presence::{next_field, send};
use crate::synod::{TEST_TIMEOUT, TestHome};

const PASSWORD: &str = "correct horse battery";

struct Caller {
    api: RestClient,
    token: String,
}

impl Caller {
    async fn call(&self, request: &str, body: Value) -> (u16, Value) {
        loop {
            match self.api.call(request, &self.token, body.clone()).await {
                (429, _) => sleep(Duration::from_millis(200)).await,
                response => return response,
            }
        }
    }

    /// The body of a request that must succeed.
    async fn ok(&self, request: &str, body: Value) -> Value {
        let (status, response) = self.call(request, body).await;
        assert!(status < 300, "{request}: {response}");
        response
    }

    /// The problem code of a request that must fail.
    async fn refused(&self, request: &str, body: Value) -> Value {
        let (status, mut response) = self.call(request, body).await;
        assert!(status >= 400, "{request}: {response}");
        response["code"].take()
    }
}

/// Sends `text`, which is also the message id, and returns the answer.
async fn write(conn: &mut FramedConnection, (field, to): (&str, &str), text: &str) -> Value {
    loop {
        let item = json!({ field: to, "messageId": text, "messageText": text });
        send(conn, json!({ "payload": [item] })).await;
        let answer = loop {
            let items = next_field(conn, "payload").await;
            let mut items = items.as_array().expect("a list").iter();
            if let Some(item) = items.find(|item| item["messageId"] == text) {
                break item.clone();
            }
        };
        if answer["error"]["retryable"] != true {
            return answer;
        }
    }
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_else(|| panic!("{field} in {value}"))
}

#[test]
fn users_and_admins_can_defend_themselves() {
    let home = TestHome::new();
    let (cluster, apis) = start_default_cluster::<3>(&home);
    let key = create_api_key(&cluster, "backend", &[]);
    let addresses = cluster.addresses();
    let config = Config::new(addresses.clone(), std::fs::read(&cluster.ca).expect("PEM"));
    let tls = config.tls().expect("PEM");
    let scenario = Box::pin(async {
        let sign_up = async |node: usize, name: &str| {
            let api = apis[node];
            api.register(name, PASSWORD).await;
            let token = api.session(name, PASSWORD).await;
            let conn =
                transport::dial::websocket(&tls, addresses[node], Encoding::Text, Some(&token));
            let conn = conn.await.expect("the node accepts connections");
            (Caller { api, token }, conn)
        };
        let (ann, mut ann_conn) = sign_up(0, "ann").await;
        let (bob, mut bob_conn) = sign_up(1, "bob").await;
        let backend = Caller { api: apis[2], token: key.clone() };
        let backend_as_ann = Caller { api: apis[2], token: as_user(&key, "ann") };
        let rude = blocks_hold((&ann, &mut ann_conn), (&bob, &mut bob_conn)).await;
        muting_shows_in_the_list(&ann, text(&rude, "conversationId")).await;
        reports_keep_the_text((&ann, &bob, &backend), text(&rude, "canonicalId")).await;
        departures_hold(&ann, &bob, &backend_as_ann).await;
        suspended_inviter_admits_nobody(&ann, &bob, &backend).await;
        deleted_group_is_gone(&ann, (&bob, &mut bob_conn)).await;
    });
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let limit = 3 * TEST_TIMEOUT;
    runtime.block_on(async { timeout(limit, scenario).await }).expect("it ends in time");
}

/// Returns a message of Bob's to Ann.
async fn blocks_hold(
    (ann, ann_conn): (&Caller, &mut FramedConnection),
    (bob, bob_conn): (&Caller, &mut FramedConnection),
) -> Value {
    let to_ann = ("receiverId", "ann");
    ann.ok("PUT /v1/blocks/bob", json!({})).await;
    assert_eq!(write(bob_conn, to_ann, "first").await["error"]["code"], "blocked");
    ann.ok("DELETE /v1/blocks/bob", json!({})).await;
    assert_eq!(ann.ok("GET /v1/blocks", json!({})).await["blocks"], json!([]));
    let rude = write(bob_conn, to_ann, "rude").await;
    write(ann_conn, ("receiverId", "bob"), "stop").await;
    send(bob_conn, json!({ "watch": { "users": ["ann"] } })).await;
    while next_field(bob_conn, "presence").await[0]["online"] != true {}

    ann.ok("PUT /v1/blocks/bob", json!({})).await;
    assert_eq!(bob.refused("GET /v1/presence/ann", json!({})).await, "not_allowed");
    assert_eq!(ann.ok("GET /v1/blocks", json!({})).await["blocks"], json!([{ "userId": "bob" }]));
    while next_field(bob_conn, "presence").await[0]["error"].is_null() {}
    assert_eq!(write(bob_conn, to_ann, "more").await["error"]["code"], "blocked");
    assert_eq!(write(bob_conn, to_ann, "rude").await["sequence"], 1, "a retry is a duplicate");
    let edit = format!("PATCH /v1/messages/{}", text(&rude, "canonicalId"));
    assert_eq!(bob.refused(&edit, json!({ "messageText": "ruder" })).await, "blocked");
    assert_eq!(bob.refused("POST /v1/groups", json!({ "members": ["ann"] })).await, "blocked");
    let own = bob.ok("POST /v1/groups", json!({})).await;
    let add = format!("POST /v1/groups/{}/members", text(&own, "groupId"));
    assert_eq!(bob.refused(&add, json!({ "members": ["ann"] })).await, "blocked");
    ann.ok("DELETE /v1/blocks/bob", json!({})).await;
    bob.ok(&edit, json!({ "messageText": "ruder" })).await;
    rude
}

async fn muting_shows_in_the_list(ann: &Caller, conversation: &str) {
    for (method, muted) in [("PUT", true), ("DELETE", false)] {
        ann.ok(&format!("{method} /v1/conversations/{conversation}/mute"), json!({})).await;
        let list = ann.ok("GET /v1/conversations", json!({})).await;
        assert_eq!(list["conversations"][0]["muted"], muted);
    }
}

async fn reports_keep_the_text((ann, bob, backend): (&Caller, &Caller, &Caller), message: &str) {
    let report = json!({ "canonicalId": message, "reason": "abuse", "messageText": "forged" });
    let (conversation, _) = message.split_once('-').expect("a canonical id");
    let beyond = json!({ "canonicalId": format!("{conversation}-{}", u64::MAX), "reason": "" });
    assert_eq!(ann.refused("POST /v1/reports", beyond).await, "no_such_message");
    let first = ann.ok("POST /v1/reports", report.clone()).await;
    let second = bob.ok("POST /v1/reports", report.clone()).await;
    bob.ok(&format!("DELETE /v1/messages/{message}"), json!({})).await;
    assert_eq!(ann.call("POST /v1/reports", report.clone()).await, (200, first.clone()));
    assert_eq!(ann.refused("GET /v1/admin/reports", json!({})).await, "not_allowed");
    let page = backend.ok("GET /v1/admin/reports?limit=1", json!({})).await;
    let fields = ["id", "reporterId", "senderId", "reason", "messageText"];
    let stored = fields.map(|field| text(&page["reports"][0], field));
    assert_eq!(stored, [text(&first, "id"), "ann", "bob", "abuse", "ruder"]);
    let rest = format!("GET /v1/admin/reports?after={}", text(&page, "next"));
    let rest = backend.ok(&rest, json!({})).await;
    assert_eq!((&rest["reports"][0]["id"], &rest["next"]), (&second["id"], &Value::Null));
    backend.ok(&format!("DELETE /v1/admin/reports/{}", text(&first, "id")), json!({})).await;
    let page = backend.ok("GET /v1/admin/reports", json!({})).await;
    assert_eq!(page["reports"], rest["reports"]);
    assert_eq!(ann.refused("POST /v1/reports", report).await, "message_deleted");
}

async fn departures_hold(ann: &Caller, bob: &Caller, backend_as_ann: &Caller) {
    let add = "POST /v1/groups/club/members";
    let only_bob = json!({ "members": ["bob"] });
    backend_as_ann.ok("POST /v1/groups", json!({ "groupId": "club", "members": ["bob"] })).await;
    let invitation = ann.ok("POST /v1/groups/club/invitations", json!({})).await;
    bob.ok("DELETE /v1/groups/club/members/bob", json!({})).await;
    assert_eq!(ann.refused(add, only_bob.clone()).await, "left_group");
    ann.ok(&format!("DELETE /v1/invitations/{}", text(&invitation, "token")), json!({})).await;
    assert_eq!(bob.refused("POST /v1/invitations", invitation).await, "invitation_revoked");
    backend_as_ann.ok(add, only_bob.clone()).await;

    ann.ok("PUT /v1/groups/club/bans/bob", json!({})).await;
    assert_eq!(bob.refused("GET /v1/groups/club", json!({})).await, "not_a_member");
    let bans = ann.ok("GET /v1/groups/club/bans", json!({})).await;
    assert_eq!(bans, json!({ "bans": [{ "userId": "bob" }], "next": null }));
    assert_eq!(ann.ok("GET /v1/groups/club/bans?after=bob", json!({})).await["bans"], json!([]));
    let invitation = ann.ok("POST /v1/groups/club/invitations", json!({})).await;
    assert_eq!(bob.refused("POST /v1/invitations", invitation.clone()).await, "banned");
    assert_eq!(backend_as_ann.refused(add, only_bob).await, "banned");
    ann.ok("DELETE /v1/groups/club/bans/bob", json!({})).await;
    bob.ok("POST /v1/invitations", invitation).await;
}

async fn suspended_inviter_admits_nobody(ann: &Caller, bob: &Caller, backend: &Caller) {
    let invitation = ann.ok("POST /v1/groups/club/invitations", json!({})).await;
    backend.ok("PUT /v1/admin/users/ann/suspension", json!({})).await;
    bob.ok("POST /v1/invitations", invitation.clone()).await;
    bob.ok("DELETE /v1/groups/club/members/bob", json!({})).await;
    let refused = bob.refused("POST /v1/invitations", invitation.clone()).await;
    assert_eq!(refused, "inviter_not_allowed");
    backend.ok("DELETE /v1/admin/users/ann/suspension", json!({})).await;
    bob.ok("POST /v1/invitations", invitation).await;
    while ann.call("GET /v1/groups/club", json!({})).await.0 != 200 {
        sleep(Duration::from_millis(200)).await;
    }
}

async fn deleted_group_is_gone(ann: &Caller, (bob, bob_conn): (&Caller, &mut FramedConnection)) {
    let to_club = ("groupId", "club");
    let sent = write(bob_conn, to_club, "hello").await;
    assert_eq!(bob.refused("DELETE /v1/groups/club", json!({})).await, "not_allowed");
    ann.ok("DELETE /v1/groups/club", json!({})).await;
    assert_eq!(write(bob_conn, to_club, "anyone").await["error"]["code"], "no_such_conversation");
    let message = format!("GET /v1/messages/{}", text(&sent, "canonicalId"));
    for request in
        ["GET /v1/groups/club", "GET /messages/club", "GET /v1/groups/club/bans", &message]
    {
        assert_eq!(ann.refused(request, json!({})).await, "no_such_conversation", "{request}");
    }
    let list = bob.ok("GET /v1/conversations", json!({})).await;
    assert!(!list.to_string().contains("club"), "{list}");
}
