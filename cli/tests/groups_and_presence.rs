//! Succession, removals and the visibility of presence, on the real binary with default settings.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::time::Duration;

use bytes::Bytes;
use client::Config;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use transport::{Encoding, FramedConnection};

use crate::api::{RestClient, start_default_cluster};
use crate::synod::{TEST_TIMEOUT, TestHome};

const PASSWORD: &str = "correct horse battery";

struct User {
    api: RestClient,
    token: String,
}

impl User {
    async fn register(api: RestClient, name: &str) -> Self {
        api.register(name, PASSWORD).await;
        Self { api, token: api.session(name, PASSWORD).await }
    }

    async fn call(&self, request: &str, body: Value) -> (u16, Value) {
        loop {
            match self.api.call(request, &self.token, body.clone()).await {
                (429, _) => sleep(Duration::from_millis(200)).await,
                response => return response,
            }
        }
    }

    async fn status(&self, request: &str) -> u16 {
        self.call(request, json!({})).await.0
    }

    async fn invite(&self, group: &str) -> Value {
        self.call(&format!("POST /v1/groups/{group}/invitations"), json!({})).await.1
    }

    async fn accept(&self, invitation: &Value) -> u16 {
        self.call("POST /v1/invitations", invitation.clone()).await.0
    }
}

#[test]
fn succession_removals_and_presence_follow_the_protocol() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let address = cluster.nodes[0].client;
    let config = Config::new(vec![address], std::fs::read(&cluster.ca).expect("PEM"));
    let tls = config.tls().expect("PEM");
    let scenario = Box::pin(async {
        let ann = User::register(api, "ann").await;
        let zoe = User::register(api, "zoe").await;
        let aaa = User::register(api, "aaa").await;
        founding_member_inherits(&ann, &zoe, &aaa).await;
        removal_after_leaving_holds(&zoe, &aaa).await;
        let connect = async |user: &User| {
            let conn = transport::dial::websocket(&tls, address, Encoding::Text, Some(&user.token));
            conn.await.expect("the node accepts connections")
        };
        presence_requires_an_act(&ann, &zoe, connect).await;
    });
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async { timeout(TEST_TIMEOUT, scenario).await }).expect("it ends in time");
}

async fn founding_member_inherits(ann: &User, zoe: &User, aaa: &User) {
    ann.call("POST /v1/groups", json!({ "groupId": "club", "members": ["zoe"] })).await;
    assert_eq!(aaa.accept(&ann.invite("club").await).await, 200);
    assert_eq!(zoe.status("GET /v1/presence/ann").await, 200, "ann created the group");
    assert_eq!(zoe.status("GET /v1/presence/aaa").await, 200, "aaa accepted an invitation");
    ann.status("DELETE /v1/groups/club/members/ann").await;
    let (_, group) = zoe.call("GET /v1/groups/club", json!({})).await;
    assert_eq!(group["members"][1], json!({ "userId": "zoe", "role": "owner" }));
    assert_eq!(aaa.status("GET /v1/presence/zoe").await, 403, "zoe did nothing");
}

async fn removal_after_leaving_holds(owner: &User, aaa: &User) {
    let remove = "DELETE /v1/groups/club/members/aaa";
    let used = owner.invite("club").await;
    aaa.status(remove).await;
    assert_eq!(aaa.accept(&used).await, 200, "a user who only left may return");
    aaa.status(remove).await;
    let unused = owner.invite("club").await;
    assert_eq!(owner.status(remove).await, 204);
    assert_eq!((aaa.accept(&used).await, aaa.accept(&unused).await), (403, 403));
    let newer = owner.invite("club").await;
    assert_eq!(aaa.accept(&newer).await, 200);
    owner.status(remove).await;
    owner.call("POST /v1/groups/club/members", json!({ "members": ["aaa"] })).await;
    assert_eq!(aaa.status("GET /v1/groups/club").await, 200);
    assert_eq!(owner.status("GET /v1/presence/aaa").await, 403, "being added is not an act");
}

async fn presence_requires_an_act(
    ann: &User,
    zoe: &User,
    connect: impl AsyncFn(&User) -> FramedConnection,
) {
    write_to(connect(ann).await, "ann", "zoe").await;
    assert_eq!(zoe.status("GET /v1/presence/ann").await, 200);
    let mut watcher = connect(ann).await;
    let id = next_field(&mut watcher, "connection_id").await;
    send(&mut watcher, json!({ "connection_id": id, "watch": { "users": ["zoe"] } })).await;
    let mut expect_visible = async |visible: bool| {
        assert_eq!(ann.status("GET /v1/presence/zoe").await, if visible { 200 } else { 403 });
        while next_field(&mut watcher, "presence").await[0]["error"].is_null() != visible {}
    };
    expect_visible(false).await;
    write_to(connect(zoe).await, "zoe", "ann").await;
    expect_visible(true).await;
    for hidden in [true, false] {
        zoe.call("PUT /v1/users/me/settings", json!({ "hidePresence": hidden })).await;
        let (_, all) = zoe.call("PUT /v1/users/me/settings", json!({ "hideRead": true })).await;
        assert_eq!(all, json!({ "hideRead": true, "hidePresence": hidden }));
        expect_visible(!hidden).await;
        assert_eq!(zoe.status("GET /v1/presence/zoe").await, 200);
    }
}

async fn write_to(mut conn: FramedConnection, from: &str, to: &str) {
    let id = next_field(&mut conn, "connection_id").await;
    let item =
        json!({ "senderId": from, "receiverId": to, "messageId": from, "messageText": "hi" });
    loop {
        send(&mut conn, json!({ "connection_id": id, "payload": [item] })).await;
        let items = next_field(&mut conn, "payload").await;
        if items[0]["messageId"] == from && items[0]["receivedServer"] == true {
            return;
        }
    }
}

pub(crate) async fn send(conn: &mut FramedConnection, frame: Value) {
    conn.writer
        .send(&mut [Bytes::from(frame.to_string())].into())
        .await
        .expect("the connection is open");
}

/// The value of `field` in the next frame that has it.
pub(crate) async fn next_field(conn: &mut FramedConnection, field: &str) -> Value {
    loop {
        let frame = conn.reader.next().await.expect("the connection is open").expect("a frame");
        let frame: Value = serde_json::from_slice(&frame).expect("JSON");
        if let Some(value) = frame.get(field) {
            return value.clone();
        }
    }
}
