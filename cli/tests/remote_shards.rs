//! Uses each feature through nodes that hold neither the users' nor the conversations' shards.
//!
//! Six real nodes run on the shipped defaults, except that webhooks may use plain HTTP on this
//! machine. A failed step does not stop the later ones; the test reports all failures at its end.

mod merge;

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::time::Duration;

use api_types::cluster::ShardInfo;
use bytes::Bytes;
use chat::{ConversationId, DeviceId, GroupId};
use client::store::SqliteStore;
use client::{Client, ClientEvent, Config, Credentials, EncryptionStatus, Inbox, Recipient};
use futures::FutureExt as _;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use transport::{Encoding, FrameWriter, FramedConnection};

use crate::api::{RestClient, as_user, create_api_key, start_cluster_with};
use crate::defaults::RecordingServer;
use crate::load::user;
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TestHome, eventually, fetch_status, http_request};

const NODES: usize = 6;
const PASSWORD: &str = "correct horse battery";
/// Shorter than the usual timeout, because several steps may wait in vain.
const WAIT_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[test]
fn every_feature_works_through_nodes_that_hold_none_of_its_shards() {
    let home = TestHome::new();
    let push = "[push]\nallow_plain = true\nallow_private = true\n";
    let (mut cluster, apis) = start_cluster_with::<NODES>(&home, push);
    let key = create_api_key(&cluster, "backend", &[]);
    let shards = wait_until_balanced(&cluster);
    let gateways = Gateways::choose(&shards);

    let ben = gateways.find_name("ben", |name| vec![user(name).slot()]);
    let direct_slot = |name: &str| ConversationId::direct(&user(name), &user(&ben)).slot();
    let [ann, bot] = ["ann", "bot"].map(|prefix| {
        gateways.find_name(prefix, |name| vec![user(name).slot(), direct_slot(name)])
    });
    let group = gateways.find_name("group", |name| vec![chat::slot_of(name.as_bytes())]);
    let news = gateways.find_name("news", |name| vec![chat::slot_of(name.as_bytes())]);
    let replicas = shard_of(&shards, direct_slot(&ann)).voters.clone();
    for slot in [user(&ann).slot(), user(&ben).slot(), direct_slot(&ann)] {
        gateways.assert_not_local(&cluster, shard_of(&shards, slot));
    }

    // No other step can run without this one.
    let mut steps = Steps { runtime: Runtime::new().expect("a runtime"), failures: Vec::new() };
    let ca = std::fs::read(&cluster.ca).expect("the CA file");
    let sign_up = |name: &str, node: u64| {
        let index = node as usize - 1;
        let config = Config::new(vec![cluster.nodes[index].client], ca.clone());
        steps.runtime.block_on(Box::pin(User::sign_up(name, apis[index], config)))
    };
    let ann = &sign_up(&ann, gateways.nodes[0]);
    let ben = &sign_up(&ben, gateways.nodes[1]);

    steps.run("send and live delivery", Box::pin(live_delivery(ann, ben)));
    steps.run("receipts", Box::pin(receipts(ann, ben)));
    steps.run("resume", Box::pin(resume(ann, ben)));
    steps.run("history", Box::pin(history(ann, ben)));
    steps.run("conversation list", Box::pin(conversation_list(ann, ben)));
    steps.run("search", Box::pin(search(ann, ben)));
    steps.run("presence", Box::pin(presence(ann, ben)));
    steps.run("typing", Box::pin(typing(ann, ben)));
    steps.run("file", Box::pin(file(ann, ben)));
    steps.run("push", Box::pin(push_by_webhook(ann, ben)));
    steps.run("encryption", Box::pin(encryption(ann, ben, &group, home.dir.path())));
    steps.run("backend API and event feed", Box::pin(backend(ben, &key, &bot)));
    steps.run("channel", Box::pin(channel(ann, ben, &news)));
    steps.run("sign-out", Box::pin(sign_out(ann, ben)));
    steps.run("source failure", Box::pin(source_failure(ann, ben, &mut cluster, &replicas)));
    let outage = unavailable_shard(ben, &mut cluster, &shards, direct_slot(&ann.name));
    steps.run("unavailable shard", Box::pin(outage));
    let slot = direct_slot(&ann.name);
    let loss = merge::lose_a_shard_and_merge(ann, &home, &mut cluster, &shards, slot);
    steps.run("merge after the loss of a shard", Box::pin(loss));

    if !steps.failures.is_empty() {
        for (number, node) in (1..).zip(&cluster.nodes) {
            let log = node.log();
            let is_problem =
                |line: &&str| ["WARN", "ERROR", "panicked"].iter().any(|word| line.contains(word));
            for line in log.lines().rev().filter(is_problem).take(20) {
                println!("node {number}: {line}");
            }
        }
        panic!("steps failed through nodes {:?}:\n{}", gateways.nodes, steps.failures.join("\n"));
    }
}

async fn live_delivery(ann: &User, ben: &User) {
    let mut ann_chat = ann.connect("").await;
    let mut ben_chat = ben.connect("").await;
    // The second message cannot be part of a catch-up.
    for text in ["first", "second"] {
        let ack = ann_chat.send_message(ben.message(text)).await;
        assert_eq!(ben_chat.receive(text).await["canonicalId"], ack["canonicalId"]);
    }
}

async fn receipts(ann: &User, ben: &User) {
    let mut ann_chat = ann.connect("").await;
    let mut ben_chat = ben.connect("").await;
    let ack = ann_chat.send_message(ben.message("receipt")).await;
    let conversation = &ack["conversationId"];
    let seq = &ack["sequence"];
    for field in ["delivered", "read"] {
        let confirmation = json!({ "conversationId": conversation, "sequence": seq, field: true });
        ben_chat.send(json!({ "payload": [confirmation] })).await;
        let is_status = |item: &Value| item["messageId"] == "receipt" && item[field] == true;
        ann_chat.item(&format!("the sender sees the status `{field}`"), is_status).await;
    }
}

async fn resume(ann: &User, ben: &User) {
    let token = ben.connect("").await.field("resume", Value::is_string).await;
    ann.send_to(ben, "missed").await;
    let mut ben_chat = ben.via(ann).connect(token.as_str().expect("a token")).await;
    assert_ne!(ben_chat.welcome["reset"], true, "the other node refuses the resume token");
    ben_chat.receive("missed").await;
}

async fn history(ann: &User, ben: &User) {
    ann.send_to(ben, "stored").await;
    let request = format!("GET /messages/{}", ann.name);
    let page = ben.ok(&request, json!({})).await;
    assert!(has_message(&page, "stored"), "an acknowledged message is missing: {page}");
    ben.poll(&format!("{request}?consistency=local"), |page| has_message(page, "stored")).await;
}

async fn conversation_list(ann: &User, ben: &User) {
    ann.send_to(ben, "listed").await;
    ben.poll("GET /v1/conversations", |list| {
        let entry = &list["conversations"][0];
        entry["userId"] == ann.name.as_str() && entry["lastMessage"]["messageText"] == "listed"
    })
    .await;
}

async fn search(ann: &User, ben: &User) {
    ann.send_to(ben, "walnut").await;
    let page = ben.ok("GET /v1/search?q=walnut", json!({})).await;
    assert!(has_message(&page, "walnut"), "an acknowledged message is not found: {page}");
}

async fn presence(ann: &User, ben: &User) {
    let mut ann_chat = ann.connect("").await;
    let mut ben_chat = ben.connect("").await;
    ann_chat.send_message(ben.message("contact")).await;
    ben_chat.send(json!({ "watch": { "users": [ann.name] } })).await;
    ben_chat.field("presence", |users| users[0]["online"] == true).await;
    ben.poll(&format!("GET /v1/presence/{}", ann.name), |user| user["online"] == true).await;
    drop(ann_chat);
    ben_chat.field("presence", |users| users[0]["online"] == false).await;
}

async fn typing(ann: &User, ben: &User) {
    let mut ann_chat = ann.connect("").await;
    let mut ben_chat = ben.connect("").await;
    ann_chat.send_message(ben.message("typed")).await;
    // An indicator may be dropped, so repeat it as a client does.
    let repeat = async {
        loop {
            ann_chat.send(json!({ "typing": { "receiverId": ben.name, "on": true } })).await;
            sleep(Duration::from_secs(2)).await;
        }
    };
    tokio::select! {
        _ = repeat => {}
        _ = ben_chat.field("typing", |typing| typing["userId"] == ann.name.as_str()) => {}
    }
}

async fn file(ann: &User, ben: &User) {
    let content = json!({ "content": "x".repeat(10_000) });
    let uri = ann.ok("POST /asset", content.clone()).await["uri"].take();
    let download = format!("GET {}", uri.as_str().expect("a URI"));
    assert_eq!(ben.call(&download, json!({})).await.0, 403, "the file has not been sent yet");
    let mut message = ben.message("file");
    message["attachment"] = json!(true);
    message["attachmentURI"] = uri;
    ann.connect("").await.send_message(message).await;
    assert!(ben.ok(&download, json!({})).await == content, "the recipient gets other bytes");
}

async fn push_by_webhook(ann: &User, ben: &User) {
    let server = RecordingServer::start().await;
    let url = format!("http://{}/push", server.address);
    ben.ok("POST /v1/push", json!({ "kind": "webhook", "url": url })).await;
    ann.send_to(ben, "pushed").await;
    within("the offline user's webhook is called", async {
        while server.count("/push") == 0 {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

async fn encryption(ann: &User, ben: &User, group: &str, dir: &Path) {
    ann.ok("POST /v1/groups", json!({ "groupId": group, "members": [ben.name] })).await;
    let (sender, mut sender_inbox) = ann.start_mls_client(dir).await;
    tokio::spawn(async move { while sender_inbox.next().await.is_some() {} });
    let (receiver, mut inbox) = ben.start_mls_client(dir).await;
    let to = Recipient::Group(GroupId::parse(group).expect("a valid name"));
    sender.encrypt(to.clone()).await.expect("the group is encrypted");
    sender.send(to, "secret".to_owned()).await.expect("the encrypted message is stored");
    let text = within("the recipient decrypts a message", async {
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

async fn backend(ben: &User, key: &str, bot: &str) {
    let backend = ben.with_token(key.to_owned());
    let start = backend.ok("GET /v1/admin/events", json!({})).await;
    backend.ok(&format!("PUT /v1/admin/users/{bot}"), json!({})).await;
    ben.with_token(as_user(key, bot)).send_to(ben, "backend").await;
    let request =
        format!("GET /v1/admin/events?cursor={}", start["cursor"].as_str().expect("text"));
    for (kind, field, value) in
        [("user.created", "userId", bot), ("message.created", "messageId", "backend")]
    {
        let is_wanted = |event: &Value| event["type"] == kind && event["data"][field] == value;
        backend.poll(&request, |page| elements(&page["events"]).any(is_wanted)).await;
    }
}

async fn channel(ann: &User, ben: &User, channel: &str) {
    let body = json!({ "kind": "channel", "groupId": channel, "members": [ben.name] });
    let id = ann.ok("POST /v1/groups", body).await["conversationId"].take();
    let members = ann.ok(&format!("GET /v1/groups/{channel}/members"), json!({})).await;
    assert_eq!(elements(&members["members"]).count(), 2, "{members}");
    let mut chat = ben.connect("").await;
    chat.field("resume", Value::is_string).await;
    let post = json!({ "groupId": channel, "messageId": "post", "messageText": "post" });
    ann.ok("POST /v1/messages", post.clone()).await;
    chat.receive("post").await;
    assert_eq!(ben.call("POST /v1/messages", post).await.1["code"], "posting_not_allowed");
    assert!(has_message(&ben.ok(&format!("GET /messages/{channel}"), json!({})).await, "post"));
    let has_unread = |list: &Value, count: u64| {
        let is_wanted = |entry: &Value| entry["groupId"] == channel && entry["unread"] == count;
        elements(&list["conversations"]).any(is_wanted)
    };
    ben.poll("GET /v1/conversations", |list| has_unread(list, 1)).await;
    let read = format!("PUT /v1/conversations/{}/read", id.as_str().expect("an id"));
    ben.ok(&read, json!({ "sequence": 1 })).await;
    ben.poll("GET /v1/conversations", |list| has_unread(list, 0)).await;
}

async fn sign_out(ann: &User, ben: &User) {
    let device = User::sign_in(&ben.name, ben.api, ben.config.clone()).await;
    let mut chat = device.connect("").await;
    chat.field("resume", Value::is_string).await;
    device.via(ann).ok("DELETE /v1/sessions/current", json!({})).await;
    chat.field("error", |error| error["code"] == "session_ended").await;
    within("the connection closes", async { while chat.frames.recv().await.is_some() {} }).await;
}

/// A node keeps its source of a shard until the source fails, and does not say which replica that
/// is. So each replica is killed in turn, while the connections stay open.
async fn source_failure(ann: &User, ben: &User, cluster: &mut TestCluster<'_>, replicas: &[u64]) {
    let mut ann_chat = ann.connect("").await;
    let mut ben_chat = ben.connect("").await;
    let mut killed = None;
    for replica in replicas {
        if let Some(node) = killed.replace(*replica as usize) {
            cluster.restart(node);
            eventually("the restarted node is ready", || is_ready(&cluster.nodes[node - 1]));
        }
        cluster.kill(*replica as usize);
        let text = format!("without-node-{replica}");
        ann_chat.send_message(ben.message(&text)).await;
        ben_chat.receive(&text).await;
    }
}

/// The shard of `slot` loses its leader and then its last replica. [`source_failure`] has already
/// killed one of the three. The user and their other group are in shards that keep a majority.
async fn unavailable_shard(
    gateway: &User,
    cluster: &mut TestCluster<'_>,
    shards: &[ShardInfo],
    slot: u16,
) {
    let failing = shard_of(shards, slot);
    let survives = |slot: u16| {
        shard_of(shards, slot).voters.iter().filter(|id| failing.voters.contains(id)).count() <= 1
    };
    let find_name = |prefix: &str, is_wanted: &dyn Fn(u16) -> bool| {
        let mut names = (0..10_000).map(|number| format!("{prefix}{number}"));
        names.find(|name| is_wanted(chat::slot_of(name.as_bytes()))).expect("such a shard exists")
    };
    let [name, near] = ["cat", "near"].map(|prefix| find_name(prefix, &survives));
    let far = find_name("far", &|slot: u16| owns(failing, slot));
    let cat = User::sign_up(&name, gateway.api, gateway.config.clone()).await;
    let message = |group: &str, text: &str| json!({ "groupId": group, "messageId": text, "messageText": text });
    for group in [&near, &far] {
        cat.ok("POST /v1/groups", json!({ "groupId": group, "members": [] })).await;
        cat.ok("POST /v1/messages", message(group, "hazel")).await;
    }
    cat.poll("GET /v1/conversations", |list| elements(&list["conversations"]).count() == 2).await;
    let far_id = ConversationId::group(&GroupId::parse(&far).expect("a valid name")).to_string();
    for replica in &failing.voters[..2] {
        cluster.kill(*replica as usize);
        cat.poll("GET /v1/conversations", |list| {
            list["conversations"][0]["groupId"] == near.as_str()
                && list["unavailable"][0]["groupId"] == far.as_str()
        })
        .await;
        cat.poll("GET /v1/search?q=hazel", |page| {
            has_message(page, "hazel") && page["unavailable"] == json!([far_id])
        })
        .await;
    }
    let phone = User::sign_in(&name, gateway.api, gateway.config.clone()).await;
    for replica in &failing.voters[..2] {
        cluster.restart(*replica as usize);
    }
    cat.ok("POST /v1/messages", message(&far, "after-sign-in")).await;
    phone.connect("").await.receive("after-sign-in").await;
}

/// Runs the steps and collects their failures.
struct Steps {
    runtime: Runtime,
    failures: Vec<String>,
}

impl Steps {
    fn run(&mut self, name: &str, step: impl Future<Output = ()>) {
        println!("step: {name}");
        if let Err(panic) = self.runtime.block_on(AssertUnwindSafe(step).catch_unwind()) {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
            self.failures.push(format!("{name}: {}", message.unwrap_or("panicked")));
        }
    }
}

async fn within<T>(description: &str, future: impl Future<Output = T>) -> T {
    let result = timeout(WAIT_TIMEOUT, future).await;
    result.unwrap_or_else(|_| panic!("timed out waiting until: {description}"))
}

fn is_ready(node: &TestNode) -> bool {
    http_request(node.operations, "GET", "/readyz?shards=all").contains(" 200 ")
}

/// Waits until no move is left, and returns the shards without the metadata group.
pub(crate) fn wait_until_balanced(cluster: &TestCluster<'_>) -> Vec<ShardInfo> {
    let mut shards: Vec<ShardInfo> = Vec::new();
    eventually("every shard has three replicas", || {
        shards =
            serde_json::from_value(cluster.get(&["shards"])["shards"].take()).unwrap_or_default();
        !shards.is_empty() && shards.iter().all(|shard| shard.voters.len() >= 3)
    });
    eventually("no move is left", || {
        let plan = cluster.try_run(&["rebalance", "status"]).unwrap_or_default();
        plan["moving"] == json!([]) && plan["moves"] == json!([])
    });
    eventually("each node is ready and holds half of the shards", || {
        shards =
            serde_json::from_value(cluster.get(&["shards"])["shards"].take()).unwrap_or_default();
        shards.retain(|shard| shard.group != 0);
        let holds_half = |node: &TestNode| {
            let remote = elements(&fetch_status(node.operations)["remoteShards"]).count();
            remote.abs_diff(shards.len() / 2) <= 1
        };
        !shards.is_empty() && cluster.nodes.iter().all(|node| holds_half(node) && is_ready(node))
    });
    shards
}

fn shard_of(shards: &[ShardInfo], slot: u16) -> &ShardInfo {
    shards.iter().find(|shard| owns(shard, slot)).expect("a shard owns the slot")
}

/// Returns a name with this prefix for a user or group in `shard`.
pub(crate) fn name_in(shard: &ShardInfo, prefix: &str) -> String {
    let mut names = (0..10_000).map(|number| format!("{prefix}{number}"));
    names.find(|name| owns(shard, chat::slot_of(name.as_bytes()))).expect("the shard has slots")
}

fn owns(shard: &ShardInfo, slot: u16) -> bool {
    shard.slots.is_some_and(|[start, end]| (start..end).contains(&slot))
}

/// The two nodes that the clients use.
struct Gateways {
    nodes: [u64; 2],
    /// The shards that neither of them holds.
    remote: Vec<ShardInfo>,
}

impl Gateways {
    /// Chooses node 1, which once held every shard, and the node that lacks most of the same ones.
    fn choose(shards: &[ShardInfo]) -> Self {
        let with = |other: u64| {
            let nodes = [1, other];
            let is_remote = |shard: &&ShardInfo| !shard.voters.iter().any(|id| nodes.contains(id));
            Self { nodes, remote: shards.iter().filter(is_remote).cloned().collect() }
        };
        (2..=NODES as u64).map(with).max_by_key(|pair| pair.remote.len()).expect("other nodes")
    }

    /// Returns a name with this prefix whose `slots` are all in remote shards.
    fn find_name(&self, prefix: &str, slots: impl Fn(&str) -> Vec<u16>) -> String {
        let is_remote = |slot: u16| self.remote.iter().any(|shard| owns(shard, slot));
        let mut names = (0..10_000).map(|number| format!("{prefix}{number}"));
        names.find(|name| slots(name).into_iter().all(is_remote)).expect("some shards are remote")
    }

    fn assert_not_local(&self, cluster: &TestCluster<'_>, shard: &ShardInfo) {
        for node in self.nodes {
            let status = fetch_status(cluster.nodes[node as usize - 1].operations);
            let lists =
                |field: &str| elements(&status[field]).any(|other| other["group"] == shard.group);
            assert!(
                status["node"] == node && lists("remoteShards") && !lists("shards"),
                "node {node} holds shard {}: {status}",
                shard.group
            );
        }
    }
}

/// A session, and the node that it uses.
#[derive(Clone)]
pub(crate) struct User {
    name: String,
    token: String,
    /// The response to the sign-in.
    session: Value,
    api: RestClient,
    config: Config,
}

impl User {
    pub(crate) async fn sign_up(name: &str, api: RestClient, config: Config) -> Self {
        let status = api.register(name, PASSWORD).await;
        // A retry may find the name taken by the first attempt.
        assert!(matches!(status, 201 | 409), "the sign-up failed with status {status}");
        Self::sign_in(name, api, config).await
    }

    async fn sign_in(name: &str, api: RestClient, config: Config) -> Self {
        let (status, session) = api.sign_in(name, PASSWORD).await;
        assert_eq!(status, 201, "the sign-in failed: {session}");
        let token = session["accessToken"].as_str().expect("a token").to_owned();
        Self { name: name.to_owned(), token, session, api, config }
    }

    /// Returns a caller at the same node with another bearer token, such as an API key.
    pub(crate) fn with_token(&self, token: String) -> Self {
        Self { token, ..self.clone() }
    }

    /// Returns this session at the node of `other`.
    fn via(&self, other: &User) -> Self {
        Self { api: other.api, config: other.config.clone(), ..self.clone() }
    }

    pub(crate) async fn call(&self, request: &str, body: Value) -> (u16, Value) {
        within(&format!("{request} is neither unavailable nor rate limited"), async {
            loop {
                match self.api.call(request, &self.token, body.clone()).await {
                    (429, _) => sleep(POLL_INTERVAL).await,
                    response => return response,
                }
            }
        })
        .await
    }

    pub(crate) async fn ok(&self, request: &str, body: Value) -> Value {
        let (status, response) = self.call(request, body).await;
        assert_eq!(status / 100, 2, "{request}: {status} {response}");
        response
    }

    /// Repeats a request until its response is as expected.
    pub(crate) async fn poll(&self, request: &str, is_expected: impl Fn(&Value) -> bool) {
        let mut response = Value::Null;
        let polling = async {
            while !is_expected(&response) {
                sleep(POLL_INTERVAL).await;
                response = self.ok(request, json!({})).await;
            }
        };
        let result = timeout(WAIT_TIMEOUT, Box::pin(polling)).await;
        assert!(result.is_ok(), "{request} never gave the expected response; the last: {response}");
    }

    /// Returns a message to this user, whose id is its text.
    fn message(&self, text: &str) -> Value {
        json!({ "receiverId": self.name, "messageId": text, "messageText": text })
    }

    pub(crate) async fn send_to(&self, other: &User, text: &str) {
        self.ok("POST /v1/messages", other.message(text)).await;
    }

    /// Opens a JSON connection. `resume_token` is empty for a first connection.
    pub(crate) async fn connect(&self, resume_token: &str) -> Chat {
        let tls = self.config.tls().expect("a valid CA certificate");
        let dial = transport::dial::websocket(&tls, self.config.nodes[0], Encoding::Text, None);
        let FramedConnection { mut reader, writer, .. } = dial.await.expect("the node listens");
        let (frame_tx, frames) = mpsc::unbounded_channel::<Value>();
        // Reads at all times, because reading answers the node's pings.
        let reader_task = tokio::spawn(async move {
            let report =
                |error: &transport::TransportError| println!("  the connection failed: {error}");
            while let Ok(Some(frame)) = reader.next().await.inspect_err(report) {
                let _ = frame_tx.send(serde_json::from_slice(&frame).expect("JSON"));
            }
        });
        let mut chat = Chat { writer, frames, reader_task, welcome: Value::Null };
        chat.send(json!({ "token": self.token, "resume": resume_token })).await;
        chat.welcome = chat.find("the node sends its first frame", Some).await;
        assert!(chat.welcome["error"].is_null(), "the connection is refused: {}", chat.welcome);
        chat
    }

    /// Starts the Rust client with a store, and waits until it has published key packages.
    async fn start_mls_client(&self, dir: &Path) -> (Client, Inbox) {
        let text = |field: &str| self.session[field].as_str().expect("a string").to_owned();
        let credentials = Credentials {
            user: user(&self.name),
            device: text("deviceId").parse::<DeviceId>().expect("an id"),
            access_token: self.token.clone(),
            refresh_token: text("refreshToken"),
            expires_at: None,
        };
        let store = SqliteStore::open(&dir.join(format!("{}.db", self.name))).expect("a store");
        let started = Client::connect_with_store(self.config.clone(), credentials, Box::new(store));
        let started = started.expect("the client starts");
        let request = format!("GET /v1/users/{}/key-packages", self.name);
        self.poll(&request, |list| !list["keyPackages"][0].is_null()).await;
        started
    }
}

/// A connection that speaks the JSON protocol.
pub(crate) struct Chat {
    writer: FrameWriter,
    frames: mpsc::UnboundedReceiver<Value>,
    reader_task: JoinHandle<()>,
    welcome: Value,
}

impl Chat {
    pub(crate) async fn send(&mut self, frame: Value) {
        let sent = self.writer.send(&mut [Bytes::from(frame.to_string())].into()).await;
        sent.expect("the connection is open");
    }

    /// Skips frames until `select` returns a value for one.
    async fn find(&mut self, description: &str, select: impl Fn(Value) -> Option<Value>) -> Value {
        within(description, async {
            loop {
                let frame = self.frames.recv().await;
                let frame = frame.unwrap_or_else(|| panic!("closed before: {description}"));
                println!("  {frame}");
                if let Some(found) = select(frame) {
                    return found;
                }
            }
        })
        .await
    }

    /// Waits for a frame whose field `name` is as expected, and returns the field.
    pub(crate) async fn field(
        &mut self,
        name: &str,
        is_expected: impl Fn(&Value) -> bool,
    ) -> Value {
        let select = |frame: Value| frame.get(name).filter(|field| is_expected(field)).cloned();
        self.find(&format!("a frame has the expected `{name}`"), select).await
    }

    pub(crate) async fn item(
        &mut self,
        description: &str,
        is_wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        self.find(description, |frame| items(&frame).into_iter().find(&is_wanted)).await
    }

    pub(crate) async fn receive(&mut self, text: &str) -> Value {
        self.item(&format!("`{text}` is delivered"), |item| item["messageText"] == text).await
    }

    /// Sends a message, again after each retryable error, and returns its acknowledgement.
    async fn send_message(&mut self, message: Value) -> Value {
        let description = format!("message {} is acknowledged", message["messageId"]);
        let sending = async {
            loop {
                self.send(json!({ "payload": [message] })).await;
                let is_answer = |item: &Value| item["messageId"] == message["messageId"];
                let answer = self.item(&description, is_answer).await;
                if answer["receivedServer"] == true {
                    return answer;
                }
                assert_eq!(answer["error"]["retryable"], true, "the send is refused: {answer}");
                sleep(POLL_INTERVAL).await;
            }
        };
        within(&description, Box::pin(sending)).await
    }
}

impl Drop for Chat {
    fn drop(&mut self) {
        self.reader_task.abort();
    }
}

/// Returns the elements of a JSON array, or none for any other value.
pub(crate) fn elements(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

/// Returns the payload items of a live frame, a catch-up frame or a page.
fn items(frame: &Value) -> Vec<Value> {
    let parts = std::iter::once(frame).chain(elements(&frame["messages"]));
    parts.flat_map(|part| elements(&part["payload"])).cloned().collect()
}

pub(crate) fn has_message(page: &Value, text: &str) -> bool {
    items(page).iter().any(|item| item["messageText"] == text)
}
