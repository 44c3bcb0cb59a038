//! Deleted and expired messages, on the real binary with default settings.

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

/// Ann's connection, and Ben's view through the REST API.
struct Chat {
    ann: FramedConnection,
    api: RestClient,
    ben: String,
}

impl Chat {
    async fn send(&mut self, text: &str, mut item: Value) -> Value {
        item["messageId"] = json!(text);
        item["messageText"] = json!(text);
        let frame = Bytes::from(json!({ "payload": [item] }).to_string());
        loop {
            self.ann.writer.send(&mut [frame.clone()].into()).await.expect("open");
            let answer = loop {
                let frame = self.ann.reader.next().await.expect("open").expect("a frame");
                let frame: Value = serde_json::from_slice(&frame).expect("JSON");
                let mut items = frame["payload"].as_array().into_iter().flatten();
                if let Some(item) = items.find(|item| item["messageId"] == text) {
                    break item.clone();
                }
            };
            if answer["receivedServer"] == true {
                return answer;
            }
            assert_eq!(answer["error"]["retryable"], true, "{answer}");
        }
    }

    async fn get(&self, path: &str) -> Value {
        self.api.call(&format!("GET {path}"), &self.ben, json!({})).await.1
    }

    async fn wait_for(&self, path: &str, holds: impl Fn(&Value) -> bool) {
        while !holds(&self.get(path).await) {
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn set_retention(&self, message: &Value, seconds: Option<u64>) {
        let id = message["conversationId"].as_str().expect("an id");
        let request = format!("PUT /v1/conversations/{id}/retention");
        assert_eq!(self.api.call(&request, &self.ben, json!({ "seconds": seconds })).await.0, 200);
    }
}

fn path(message: &Value) -> String {
    format!("/v1/messages/{}", message["canonicalId"].as_str().expect("an id"))
}

#[test]
fn deletion_and_expiry_affect_only_their_own_messages() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let address = cluster.nodes[0].client;
    let config = Config::new(vec![address], std::fs::read(&cluster.ca).expect("PEM"));
    let tls = config.tls().expect("PEM");
    let scenario = Box::pin(async {
        for user in ["ann", "ben"] {
            api.register(user, PASSWORD).await;
        }
        let token = api.session("ann", PASSWORD).await;
        let ben = api.session("ben", PASSWORD).await;
        let ann = transport::dial::websocket(&tls, address, Encoding::Text, Some(&token)).await;
        let mut chat = Chat { ann: ann.expect("a connection"), api, ben };
        deleted_messages_are_not_unread(&mut chat, &token).await;
        direct_messages_keep_their_period(&mut chat).await;
        a_reply_to_an_expired_message_is_stored(&mut chat).await;
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result =
        runtime.expect("a runtime").block_on(async { timeout(TEST_TIMEOUT, scenario).await });
    result.expect("every condition is reached");
}

async fn deleted_messages_are_not_unread(chat: &mut Chat, ann: &str) {
    for text in ["one", "two", "three"] {
        let sent = chat.send(text, json!({ "receiverId": "ben" })).await;
        if text != "two" {
            chat.api.call(&format!("DELETE {}", path(&sent)), ann, json!({})).await;
        }
    }
    chat.wait_for("/v1/conversations", |list| list["conversations"][0]["unread"] == 1).await;
}

async fn direct_messages_keep_their_period(chat: &mut Chat) {
    let first = chat.send("earlier", json!({ "receiverId": "ben" })).await;
    let mut kept = vec![(path(&first), "earlier")];
    let mut expiring = Vec::new();
    for (text, seconds) in [
        ("a", Some(1)),
        ("b", Some(86_400)),
        ("c", Some(1)),
        ("d", None),
        ("e", Some(1)),
        ("f", None),
    ] {
        chat.set_retention(&first, seconds).await;
        let sent = path(&chat.send(text, json!({ "receiverId": "ben" })).await);
        match seconds {
            Some(1) => expiring.push(sent),
            _ => kept.push((sent, text)),
        }
    }
    for path in expiring {
        chat.wait_for(&path, |message| message["deleted"] == true).await;
    }
    for (path, text) in kept {
        assert_eq!(chat.get(&path).await["messageText"], text);
    }
}

async fn a_reply_to_an_expired_message_is_stored(chat: &mut Chat) {
    let group = json!({ "groupId": "team", "name": "Team", "members": ["ann"] });
    chat.api.call("POST /v1/groups", &chat.ben, group).await;
    let target = chat.send("secret", json!({ "groupId": "team" })).await;
    chat.set_retention(&target, Some(1)).await;
    chat.wait_for(&path(&target), |problem| problem["code"] == "message_expired").await;
    chat.set_retention(&target, None).await;
    let id = &target["canonicalId"];
    let reply =
        chat.send("reply", json!({ "groupId": "team", "replyTo": id, "threadId": id })).await;
    let reply = chat.get(&path(&reply)).await;
    assert_eq!(reply["replyTo"], *id);
    assert!(!reply.to_string().contains("secret"), "{reply}");
}
