//! Messages by REST, custom data, streamed answers and the before-send hook, on the real binary.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chat::ConversationId;
use client::{Client, ClientEvent, Config, SendError};
use ring::hmac;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use transport::{Encoding, FramedConnection};

use crate::api::{RestClient, as_user, create_api_key, start_cluster_with, start_default_cluster};
use crate::chat_command::{raw_client, send_handshake};
use crate::load::user;
use crate::mls_framing;
use crate::node_clients::TestCluster;
use crate::synod::{TEST_TIMEOUT, TestHome, stderr, stdout};

const PASSWORD: &str = "correct horse battery";
/// Unsorted keys and numbers that a parser would respell.
const CUSTOM: &str = r#"{"z":1.0,"a":[123456789012345678901234567890]}"#;
const SEND: &str = "POST /v1/messages";
const PARTIAL: &str = "POST /v1/messages/partial";
const HOOK: &str = "/v1/admin/hooks/before-send";

fn run(scenario: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let result = runtime.block_on(async { timeout(2 * TEST_TIMEOUT, Box::pin(scenario)).await });
    result.expect("every request is answered");
}

/// Creates the users ann, ben and eve, and returns their tokens.
async fn sign_up(api: RestClient) -> [String; 3] {
    let sign_up = async |name| {
        assert!(matches!(api.register(name, PASSWORD).await, 201 | 409));
        api.session(name, PASSWORD).await
    };
    [sign_up("ann").await, sign_up("ben").await, sign_up("eve").await]
}

fn config(cluster: &TestCluster<'_>, node: usize) -> Config {
    Config::new(vec![cluster.nodes[node].client], std::fs::read(&cluster.ca).expect("PEM"))
}

/// A JSON connection that is read all the time, so that it answers pings.
struct Socket {
    writer: transport::FrameWriter,
    frames: tokio::sync::mpsc::UnboundedReceiver<String>,
}

impl Socket {
    async fn open(config: &Config, token: &str) -> Self {
        let tls = config.tls().expect("PEM");
        let conn = transport::dial::websocket(&tls, config.nodes[0], Encoding::Text, Some(token));
        let FramedConnection { mut reader, writer, .. } = conn.await.expect("a connection");
        let (sender, frames) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok(Some(frame)) = reader.next().await {
                let _ = sender.send(String::from_utf8_lossy(&frame).into_owned());
            }
        });
        let mut socket = Self { writer, frames };
        socket.frame_with("connection_id").await;
        socket
    }

    async fn send(&mut self, frame: String) {
        self.writer.send(&mut [frame.into()].into()).await.expect("the connection is open");
    }

    /// Skips to the next frame that contains `text`.
    async fn frame_with(&mut self, text: &str) -> Value {
        loop {
            let frame = self.frames.recv().await.expect("the connection is open");
            if frame.contains(text) {
                return serde_json::from_str(&frame).expect("JSON");
            }
        }
    }
}

/// Returns the status and the problem code of a request.
async fn refusal(api: RestClient, request: &str, token: &str, body: Value) -> (u16, String) {
    let (status, problem) = api.call(request, token, body).await;
    (status, problem["code"].as_str().unwrap_or_default().to_owned())
}

/// Sends a message. The status is 200 if `call` had to repeat the request.
async fn stored(api: RestClient, token: &str, body: &str) -> Value {
    let (status, item) = api.call_raw(SEND, token, body).await;
    assert!(matches!(status, 200 | 201), "{status}: {item}");
    item
}

fn to_ben(id: &str, text: &str) -> Value {
    json!({ "receiverId": "ben", "messageId": id, "messageText": text })
}

#[test]
fn messages_by_rest_are_stored_once_and_reach_connections() {
    let home = TestHome::new();
    let (cluster, [one, two]) = start_default_cluster(&home);
    let key = create_api_key(&cluster, "backend", &[]);
    run(async {
        let [ann, ben, eve] = sign_up(one).await;
        let mut ann_socket = Socket::open(&config(&cluster, 0), &ann).await;
        let mut ben_socket = Socket::open(&config(&cluster, 1), &ben).await;
        let early = refusal(one, PARTIAL, &ann, to_ben("m1", "h")).await;
        assert_eq!(early, (404, "no_such_conversation".into()));

        // Only `custom`, as the first message of a conversation.
        let body = format!(r#"{{"receiverId":"ben","messageId":"m1","custom": {CUSTOM}}}"#);
        let first = stored(one, &ann, &body).await;
        assert_eq!((&first["sequence"], &first["receivedServer"]), (&json!(1), &json!(true)));
        assert_eq!(two.call_raw(SEND, &ann, &body).await, (200, first.clone()));
        assert_eq!(two.call_raw(SEND, &ann, &body.replace("1.0", "2")).await.0, 409);
        ann_socket.frame_with(CUSTOM).await;
        ben_socket.frame_with(CUSTOM).await;
        let id = first["conversationId"].as_str().expect("an id");
        let custom: Value = serde_json::from_str(CUSTOM).expect("JSON");
        let (_, list) = two.call_raw("GET /v1/conversations", &ben, "").await;
        assert_eq!(list["conversations"][0]["lastMessage"]["custom"], custom);

        let read = format!("PUT /v1/conversations/{id}/read");
        assert_eq!(two.call(&read, &ben, json!({ "sequence": 1 })).await.0, 204);
        assert_eq!(refusal(two, &read, &ben, json!({ "sequence": 2 })).await.1, "beyond_end");
        assert_eq!(one.call_raw(SEND, &ann, &body).await.1["read"], true);

        for (field, value, code) in [
            ("orderNumber", json!(9), "out_of_order"),
            ("senderId", json!("eve"), "not_allowed"),
            ("system", json!(true), "not_allowed"),
            ("receiverId", json!("nobody"), "no_such_user"),
            ("custom", json!("{}"), "invalid_request"),
            ("attachmentURI", json!(format!("/asset/{:032x}", 1)), "asset_not_accessible"),
        ] {
            let mut message = to_ben("bad", "text");
            message[field] = value;
            assert_eq!(refusal(one, SEND, &ann, message).await.1, code, "{field}");
        }

        // A backend streams an answer to a JSON connection and to the Rust client.
        let bot = as_user(&key, "ann");
        let config = config(&cluster, 1);
        let credentials = crate::load::login(&config, &user("ben"), PASSWORD, "test").await;
        let (_client, mut inbox) =
            Client::connect(config, credentials.expect("a session")).expect("valid");
        while inbox.next().await.expect("an event") != ClientEvent::CaughtUp {}
        assert_eq!(one.call(PARTIAL, &bot, to_ben("m2", "Think")).await.0, 204);
        let partial = json!({
            "conversationId": id, "senderId": "ann", "messageId": "m2", "messageText": "Think",
        });
        assert_eq!(ben_socket.frame_with("partial").await["partial"], partial);
        while !matches!(inbox.next().await.expect("an event"), ClientEvent::Partial(it) if it.text == "Think")
        {
        }
        let answer = json!({
            "receiverId": "ben", "messageId": "m2", "messageText": "Thinking", "system": true,
            "custom": { "k": 1 },
        });
        let answer = stored(one, &bot, &answer.to_string()).await;
        assert_eq!(answer["sequence"], 2);
        let delivered = loop {
            if let ClientEvent::Message(message) = inbox.next().await.expect("an event") {
                break message.body.expect("a body");
            }
        };
        assert_eq!((delivered.custom.as_str(), delivered.system), (r#"{"k":1}"#, true));
        let edit = format!("PATCH /v1/messages/{id}-2");
        assert_eq!(one.call_raw(&edit, &ann, r#"{"messageText":"Forged"}"#).await.0, 403);
        assert_eq!(one.call_raw(&edit, &bot, r#"{"messageText":"Done"}"#).await.0, 200);

        let item = format!(r#"{{"receiverId":"ann","messageId":"m3","custom":{CUSTOM}}}"#);
        ben_socket.send(format!(r#"{{"payload":[{item}]}}"#)).await;
        ann_socket.frame_with(CUSTOM).await;

        let delete = format!("DELETE /v1/messages/{}", first["canonicalId"].as_str().expect("id"));
        assert_eq!(one.call_raw(&delete, &ann, "").await.0, 200);
        let history = format!("GET /v1/conversations/{id}/messages");
        let (_, page) = two.call_raw(&history, &ben, "").await;
        assert_eq!(page, two.call_raw("GET /messages/ann", &ben, "").await.1);
        let messages = &page["messages"][0]["payload"];
        assert_eq!((messages[0].get("custom"), &messages[1]["system"]), (None, &json!(true)));
        assert_eq!((&messages[2]["custom"], messages[2].get("system")), (&custom, None));
        assert_eq!(two.call_raw(&history, &eve, "").await.0, 404);

        groups_carry_custom_data([one, two], [&ann, &ben, &eve]).await;
        assert!(one.call_raw("PUT /v1/blocks/ann", &ben, "").await.0 < 300);
        // This read makes the node catch up with the block.
        assert_eq!(one.call_raw(&history, &ben, "").await.0, 200);
        for request in [SEND, PARTIAL] {
            assert_eq!(refusal(one, request, &bot, to_ben("m4", "hi")).await.1, "blocked");
        }
    });

    let node = cluster.nodes[0].client.to_string();
    let ca = cluster.ca.display().to_string();
    let bench = ["bench", "send", "--transport", "rest", "--addr", &node, "--ca", &ca, "--json"];
    let output = home.run(&[&bench[..], &["--clients", "2", "--duration", "3s"]].concat());
    assert!(output.status.success(), "{}", stderr(&output));
    let measured: Value = serde_json::from_str(&stdout(&output)).expect("one object");
    assert!(measured["transport"] == "rest" && measured["delivered"] != 0, "{measured}");
}

async fn groups_carry_custom_data([one, two]: [RestClient; 2], [ann, ben, eve]: [&str; 3]) {
    let create = json!({ "name": "Team", "members": ["ben"], "custom": { "topic": 1 } });
    let (_, ids) = one.call("POST /v1/groups", ann, create).await;
    let path = format!("/v1/groups/{}", ids["groupId"].as_str().expect("an id"));
    let get = format!("GET {path}");
    let patch = format!("PATCH {path}");
    assert_eq!(two.call_raw(&get, ben, "").await.1["custom"], json!({ "topic": 1 }));
    let change = json!({ "custom": { "topic": 2 } });
    assert_eq!(refusal(one, &patch, ben, change.clone()).await.1, "not_allowed");
    assert_eq!(one.call(&patch, ann, change.clone()).await.0, 200);
    let too_long = json!({ "name": "x".repeat(257), "custom": {} });
    assert_eq!(refusal(one, &patch, ann, too_long).await.1, "too_large");
    assert_eq!(one.call(&patch, ann, json!({ "name": "Crew" })).await.0, 200);
    let (_, list) = two.call_raw("GET /v1/conversations", ben, "").await;
    let entry = &list["conversations"][0];
    assert_eq!((&entry["name"], &entry["custom"]), (&json!("Crew"), &change["custom"]));
    let message = json!({ "groupId": ids["groupId"], "messageId": "g", "messageText": "hi" });
    for request in [SEND, PARTIAL] {
        assert_eq!(refusal(one, request, eve, message.clone()).await.1, "not_a_member");
    }
}

/// The headers and the body of one call of the hook.
type HookCall = (BTreeMap<String, String>, String);

/// Rejects texts with "spam", or all while `rejects_all` is set. Delays those with "slow" and never
/// answers those with "hang". Like Express, it takes at most 100 KiB.
async fn serve_hook(
    stream: TcpStream,
    calls: mpsc::Sender<HookCall>,
    rejects_all: &AtomicBool,
) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut headers = BTreeMap::new();
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            stream.read_line(&mut line).await.ok().filter(|bytes| *bytes > 0)?;
            let header = line.trim_end().split_once(": ");
            headers.extend(header.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        let mut body = vec![0; headers["content-length"].parse().ok()?];
        stream.read_exact(&mut body).await.ok()?;
        let body = String::from_utf8(body).ok()?;
        calls.send((headers, body.clone())).ok()?;
        if body.contains("hang") {
            std::future::pending::<()>().await;
        } else if body.contains("slow") {
            sleep(Duration::from_millis(300)).await;
        }
        let allow = !body.contains("spam") && !rejects_all.load(Ordering::Relaxed);
        let answer = json!({ "allow": allow, "reason": "no advertising" }).to_string();
        let status = if body.len() > 100 << 10 { "413 Content Too Large" } else { "200 OK" };
        let response =
            format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{answer}", answer.len());
        stream.write_all(response.as_bytes()).await.ok()?;
    }
}

/// Starts [`serve_hook`], and returns its URL, its calls and its switch `rejects_all`.
async fn start_hook() -> (String, mpsc::Receiver<HookCall>, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    let (sender, calls) = mpsc::channel();
    let rejects_all = Arc::new(AtomicBool::new(false));
    let switch = Arc::clone(&rejects_all);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let sender = sender.clone();
            let switch = Arc::clone(&switch);
            tokio::spawn(async move { serve_hook(stream, sender, &switch).await });
        }
    });
    (url, calls, rejects_all)
}

#[test]
fn hook_and_policy_guard_everything_that_reaches_another_user() {
    let home = TestHome::new();
    let push = "[push]\nallow_plain = true\nallow_private = true\n";
    let (cluster, [api]) = start_cluster_with(&home, push);
    let key = create_api_key(&cluster, "backend", &[]);
    run(async {
        let (url, calls, rejects_all) = start_hook().await;
        let [ann, ben, _] = sign_up(api).await;
        let hook = json!({ "url": url, "timeoutMs": 5000, "failOpen": true });
        assert_eq!(api.call(&format!("PUT {HOOK}"), &key, hook).await.0, 200);
        let last_type = || {
            let (_, body) = calls.try_iter().last().expect("the hook was called");
            serde_json::from_str::<Value>(&body).expect("JSON")["type"].clone()
        };
        let create = "POST /v1/groups";
        let update = "PATCH /v1/groups/news";
        api.call(create, &ann, json!({ "groupId": "news", "kind": "channel", "members": ["ben"] }))
            .await;
        let post =
            stored(api, &ann, r#"{"groupId":"news","messageId":"p","messageText":"hi"}"#).await;
        let id = post["canonicalId"].as_str().expect("an id");
        let react = format!("PUT /v1/messages/{id}/reaction");
        assert_eq!(api.call(&react, &ben, json!({ "reaction": "+" })).await.0, 200);
        let named = format!("{ann}\r\ncontent-disposition: attachment; filename=spam.txt");
        let (_, file) = api.call_raw("POST /asset", &named, "bytes").await;
        let with = |field: &str, value: &Value| {
            let mut message = to_ben("m", "hi");
            message[field] = value.clone();
            message
        };
        for (request, body, kind) in [
            (create, json!({ "name": "BUY AT spam.example", "members": ["ben"] }), "group.create"),
            (create, json!({ "groupId": "spam" }), "group.create"),
            (create, json!({ "custom": { "k": "spam" } }), "group.create"),
            (update, json!({ "name": "spam" }), "group.update"),
            (update, json!({ "custom": { "k": "spam" } }), "group.update"),
            (&react, json!({ "reaction": "spam" }), "message.react"),
            ("PUT /v1/users/me/profile", json!({ "displayName": "spam" }), "user.update"),
            (SEND, with("attachmentURI", &file["uri"]), "message.send"),
            (SEND, with("timestamp", &json!("spam")), "message.send"),
            (SEND, to_ben("m", &"\n".repeat(52_000)), "message.send"),
        ] {
            assert_eq!(refusal(api, request, &ann, body).await.1, "message_rejected", "{request}");
            assert_eq!(last_type(), kind);
        }
        let mut socket = Socket::open(&config(&cluster, 0), &ben).await;
        let spam =
            json!({ "changeId": "r1", "canonicalId": id, "kind": "react", "reaction": "spam" });
        socket.send(json!({ "changes": [spam] }).to_string()).await;
        let answer = socket.frame_with("changeId").await;
        assert_eq!(answer["changes"][0]["error"]["code"], "message_rejected", "{answer}");

        rejects_all.store(true, Ordering::Relaxed);
        for (request, body) in [
            ("POST /v1/groups/news/members", r#"{"members":["eve"]}"#),
            ("PUT /v1/users/me/avatar", "RIFF....WEBP"),
        ] {
            assert_eq!(api.call_raw(request, &ann, body).await.1["code"], "message_rejected");
        }
        assert_eq!(api.call_raw(&react.replace("PUT", "DELETE"), &ben, "").await.0, 200);

        assert_eq!(api.register("alice", PASSWORD).await, 201);
        let eve = raw_client(&cluster, "eve").await;
        let conversation = ConversationId::direct(&user("alice"), &user("eve"));
        let handshake = async |epoch| {
            let handshake = mls_framing::handshake(conversation, epoch, 0, b"no keys");
            match send_handshake(&eve, epoch, handshake).await {
                Ok(()) => "stored".to_owned(),
                Err(SendError::Refused(problem)) => problem.code.clone(),
                Err(error) => panic!("{error}"),
            }
        };
        assert_eq!(handshake(0).await, "message_rejected");
        assert_eq!(last_type(), "conversation.encrypt");
        rejects_all.store(false, Ordering::Relaxed);
        cluster.run_ok(&["settings", "set", "start_encryption=nobody"]);
        assert_eq!(handshake(0).await, "policy_denied");
        cluster.run_ok(&["settings", "set", "start_encryption=anyone"]);
        assert_eq!(handshake(0).await, "stored");
        rejects_all.store(true, Ordering::Relaxed);
        cluster.run_ok(&["settings", "set", "start_encryption=nobody"]);
        assert_eq!(handshake(1).await, "stored", "keys can still be changed");
    });
}

#[test]
fn before_send_hook_decides_about_sends_and_edits() {
    let home = TestHome::new();
    let push = "[push]\nallow_plain = true\nallow_private = true\n";
    let (cluster, [one, two]) = start_cluster_with(&home, push);
    let key = create_api_key(&cluster, "backend", &[]);
    run(async {
        let (url, calls, rejects_all) = start_hook().await;
        let [ann, _, eve] = sign_up(one).await;
        let put = format!("PUT {HOOK}");
        let get = format!("GET {HOOK}");
        assert_eq!(one.call(&put, &key, json!({ "url": url, "timeoutMs": 0 })).await.0, 400);
        let (_, hook) = one.call(&put, &key, json!({ "url": url, "timeoutMs": 5000 })).await;
        let shown = json!({ "url": url, "timeoutMs": 5000, "failOpen": false });
        assert_eq!(two.call_raw(&get, &key, "").await, (200, shown));

        let (status, problem) = two.call(SEND, &ann, to_ben("m1", "spam")).await;
        assert_eq!((status, &problem["detail"]), (422, &json!("no advertising")), "{problem}");
        let (headers, body) = calls.try_recv().expect("the hook was called");
        let secret = hook["secret"].as_str().and_then(|secret| secret.strip_prefix("whsec_"));
        let secret = STANDARD.decode(secret.expect("a secret")).expect("base64");
        let signed = format!("{}.{}.{body}", headers["webhook-id"], headers["webhook-timestamp"]);
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), signed.as_bytes());
        assert_eq!(headers["webhook-signature"], format!("v1,{}", STANDARD.encode(signature)));
        let call: Value = serde_json::from_str(&body).expect("JSON");
        assert!(call["type"] == "message.send" && call["data"]["receiverId"] == "ben", "{call}");
        let bot = as_user(&key, "ann");
        assert_eq!(refusal(two, SEND, &bot, to_ben("m1", "spam")).await.1, "message_rejected");

        // A slow verdict holds back the messages behind it.
        let mut socket = Socket::open(&config(&cluster, 1), &ann).await;
        let items = [to_ben("m1", "slow"), to_ben("m2", "spam"), to_ben("m3", "fast")];
        socket.send(json!({ "payload": items }).to_string()).await;
        socket.frame_with(r#""m3""#).await;
        let (_, page) = one.call_raw("GET /messages/ben", &ann, "").await;
        let messages = page["messages"][0]["payload"].as_array().expect("messages");
        let texts: Vec<_> = messages.iter().map(|message| &message["messageText"]).collect();
        assert_eq!(texts, ["slow", "fast"]);

        let id = messages[0]["canonicalId"].as_str().expect("an id");
        let edit = format!("PATCH /v1/messages/{id}");
        let spam =
            json!({ "changeId": "e1", "canonicalId": id, "kind": "edit", "messageText": "spam" });
        assert_eq!(refusal(one, &edit, &ann, spam.clone()).await.1, "message_rejected");
        socket.send(json!({ "changes": [spam] }).to_string()).await;
        assert_eq!(
            socket.frame_with("changeId").await["changes"][0]["error"]["code"],
            "message_rejected"
        );
        let fine = json!({ "changeId": "e1", "messageText": "fine" });
        assert_eq!(one.call(&edit, &ann, fine.clone()).await.0, 200);

        calls.try_iter().for_each(drop);
        assert_eq!(refusal(one, &edit, &eve, fine.clone()).await.1, "no_such_conversation");
        assert!(calls.try_recv().is_err(), "a non-member does not reach the hook");
        rejects_all.store(true, Ordering::Relaxed);
        assert_eq!(one.call(SEND, &ann, to_ben("m3", "fast")).await.0, 200);
        assert_eq!(two.call(&edit, &ann, fine).await.0, 200);
        assert_eq!(refusal(one, PARTIAL, &ann, to_ben("m4", "spam")).await.1, "not_allowed");
        assert_eq!(one.call(PARTIAL, &bot, to_ben("m4", "text")).await.0, 204);

        let (_, changed) = two.call(&put, &key, json!({ "url": url, "timeoutMs": 50 })).await;
        assert_eq!(changed["secret"], hook["secret"]);
        socket.send(json!({ "payload": [to_ben("m4", "hang")] }).to_string()).await;
        let error = &socket.frame_with("receivedServer\":false").await["payload"][0]["error"];
        assert!(error["code"] == "unavailable" && error["retryable"] == true, "{error}");
        two.call(&put, &key, json!({ "url": url, "timeoutMs": 50, "failOpen": true })).await;
        assert_eq!(stored(two, &ann, &to_ben("m4", "hang").to_string()).await["sequence"], 3);

        assert_eq!(two.call_raw(&format!("DELETE {HOOK}"), &key, "").await.0, 204);
        assert_eq!(one.call_raw(&get, &key, "").await.0, 404);
        assert_eq!(stored(one, &ann, &to_ben("m5", "spam").to_string()).await["sequence"], 4);
    });
}

#[test]
fn list_reports_the_receipts_of_a_large_group() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let key = create_api_key(&cluster, "backend", &[]);
    run(async {
        let members: Vec<String> = (0..20).map(|number| format!("m{number}")).collect();
        for member in &members {
            let create = format!("PUT /v1/admin/users/{member}");
            assert!(matches!(api.call(&create, &key, json!({})).await.0, 200 | 201));
        }
        let sender = as_user(&key, "m0");
        let reader = as_user(&key, "m1");
        let group = json!({ "groupId": "all", "name": "All", "members": &members[1..] });
        api.call("POST /v1/groups", &sender, group).await;
        let body = json!({ "groupId": "all", "messageId": "m1", "messageText": "hello" });
        let sent = stored(api, &sender, &body.to_string()).await;
        let id = sent["conversationId"].as_str().expect("an id");
        let entry = async || {
            let (_, list) = api.call_raw("GET /v1/conversations", &reader, "").await;
            let entry = &list["conversations"][0];
            json!([entry["memberCount"], entry["unread"], entry["lastMessage"]["readCount"]])
        };
        assert_eq!(entry().await, json!([20, 1, 0]));
        let read = format!("PUT /v1/conversations/{id}/read");
        assert_eq!(api.call(&read, &reader, json!({ "sequence": 1 })).await.0, 204);
        assert_eq!(entry().await, json!([20, 0, 1]));
    });
}
