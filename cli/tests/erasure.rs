//! Tests deleted and expired messages on a real node: no response reveals them, requests for their
//! files are refused, and their bytes are removed from the disk.
//!
//! Also tests that data in an older format is refused.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use chat::{Body, Chain, Salt, Seq};
use serde_json::{Value, json};
use synod_client::{Client, Config, Consistency, HistoryQuery, OutgoingMessage, Recipient};
use tests::{PASSWORD, RestClient};

use crate::load::{login, register, user};
use crate::node_clients::{TestCluster, TestNode};
use crate::ports::free;
use crate::synod::{TestHome, eventually};

/// How many large messages the test sends. Together, they are several times larger than everything
/// else in the tables.
const LARGE_MESSAGES: usize = 64;
const LARGE_BYTES: usize = 30_000;

/// Returns a text of [`LARGE_BYTES`] bytes, drawn at random from 64 different characters.
/// Compression can shrink such a text by only a quarter.
fn incompressible_text(seed: usize) -> String {
    let hash =
        |index: usize| BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, index));
    (0..LARGE_BYTES).map(|index| char::from(b'0' + (hash(index) % 64) as u8)).collect()
}

/// A user with a connection, who also calls the REST API.
struct TestUser {
    client: Client,
    rest: RestClient,
}

impl TestUser {
    async fn register(config: &Config, plain: SocketAddr, name: &str) -> Self {
        register(config, &user(name), PASSWORD).await.expect("a new name");
        let credentials =
            login(config, &user(name), PASSWORD, "test").await.expect("the user exists");
        let rest = RestClient::new(plain).with_token(&credentials.access_token);
        let (client, mut inbox) = Client::connect(config.clone(), credentials).expect("valid");
        tokio::spawn(async move { while inbox.next().await.is_some() {} });
        Self { client, rest }
    }

    async fn first_message(&self, peer: &str) -> chat::Message {
        let of = Recipient::User(user(peer));
        let consistency = Consistency::Linearizable;
        let query =
            HistoryQuery { conversation: of, after: Seq(0), before: None, limit: 1, consistency };
        let mut page = self.client.history(query).await.expect("a page");
        proto::frame::message_from_wire(page.messages.remove(0)).expect("a complete message")
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Returns the disk space that the files below `path` occupy.
fn allocated_bytes(path: &Path) -> usize {
    let found = files(path).into_iter().filter_map(|file| file.metadata().ok());
    usize::try_from(found.map(|file| file.blocks() * 512).sum::<u64>()).expect("a small size")
}

/// Returns every version of every row in the table files of a stopped node, decrypted.
fn stored_text(data: &Path) -> String {
    let tables = node::open_stopped_tables(data, None, &data.join("tables")).expect("intact");
    let checkpoint = tables.checkpoint(&[]).expect("the default engine").wait().expect("open");
    let versions = checkpoint.stored_versions().expect("readable");
    let values: Vec<u8> = versions.into_iter().filter_map(|row| row.value).flatten().collect();
    String::from_utf8_lossy(&values).into_owned()
}

async fn a_deleted_code_and_its_file_are_out_of_reach(alice: &TestUser, bob: &TestUser) {
    let (status, uploaded) = alice.rest.call("POST /asset", json!({})).await;
    assert_eq!(status, 201, "{uploaded}");
    let uri = uploaded["uri"].as_str().expect("a URI");
    let attachment_uris = vec![uri.to_owned()];
    let body = Body { text: "314159".to_owned(), attachment_uris, ..Body::default() };
    let to = |name| OutgoingMessage::new(Recipient::User(user(name)), body.clone());
    alice.client.send_message(to("bob")).await.expect("sent");
    let original = bob.first_message("alice").await;
    assert_ne!(original.body.salt, Salt::default());
    assert_eq!(Chain::default().extend(&original), original.chain);
    assert_eq!(bob.rest.call(&format!("GET {uri}"), Value::Null).await.0, 200);

    let path = format!("/v1/messages/{}", original.canonical_id());
    for (method, request) in
        [("PATCH", json!({ "messageText": "edited" })), ("DELETE", Value::Null)]
    {
        alice.rest.ok(&format!("{method} {path}"), request).await;
        let changed = bob.first_message("alice").await;
        assert_eq!(changed.body.salt, Salt::default(), "{method}");
        assert_ne!(changed.digest(), original.body.digest(), "{method}");
        assert_eq!(Chain::default().extend(&changed), original.chain, "{method}");
    }
    assert_eq!(bob.rest.call(&format!("GET {uri}"), Value::Null).await.0, 403);
    for receiver in ["alice", "bob"] {
        let refused = bob.client.send_message(to(receiver)).await.expect_err("refused");
        assert!(format!("{refused:?}").contains("asset_not_accessible"), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn deleted_and_expired_messages_are_unreachable_and_leave_the_disk() {
    let home = TestHome::new();
    let plain = free();
    let node = TestNode::prepare(&home, 1);
    let file = std::fs::read_to_string(node.config_path()).expect("the configuration file exists");
    let file = file.replace("[listen]\n", &format!("[listen]\nplain = \"{plain}\"\n"));
    let file = file.replace("[storage]\n", "[storage]\nerase_within_seconds = 20\n");
    std::fs::write(node.config_path(), file).expect("writable");
    let data = node.data.clone();
    let address = node.client;
    let mut cluster = TestCluster::bootstrap(&home, node, 1);
    let config = Config::new(vec![address], std::fs::read(&cluster.ca).expect("the CA"));
    let alice = TestUser::register(&config, plain, "alice").await;
    let bob = TestUser::register(&config, plain, "bob").await;
    a_deleted_code_and_its_file_are_out_of_reach(&alice, &bob).await;
    alice.client.send(Recipient::User(user("alice")), "stays").await.expect("sent");
    alice.rest.ok("POST /v1/groups", json!({ "groupId": "team", "members": ["bob"] })).await;
    for number in 0..LARGE_MESSAGES {
        alice
            .client
            .send(Recipient::Group("team".parse().expect("an id")), incompressible_text(number))
            .await
            .expect("sent");
    }
    bob.client.stop().await;
    let tables = data.join("tables");
    let half = LARGE_MESSAGES * LARGE_BYTES / 2;
    eventually("the messages are in the tables", || allocated_bytes(&tables) > half);
    let mut segments = files(&data.join("journal"));
    segments.retain(|file| file.extension().is_some_and(|extension| extension == "segment"));
    assert!(!segments.is_empty());

    alice.rest.ok("PUT /v1/groups/team/retention", json!({ "seconds": 1 })).await;
    eventually("the tables shrink", || allocated_bytes(&tables) < half);
    eventually("the journal's files are deleted", || {
        segments.iter().all(|file| !file.exists() && !file.with_extension("spare").exists())
    });

    let shrunk_at = node::Clock::now(&node::SystemClock).0;
    eventually("a round has covered the whole expiry", || {
        let last_round = std::fs::read_to_string(data.join("compaction.time")).unwrap_or_default();
        last_round.trim().parse().is_ok_and(|at: u64| at > shrunk_at)
    });

    cluster.restart(1);
    let page = alice.rest.retrying().get("/messages/alice").await;
    assert!(page.to_string().contains("stays"), "other messages survive a crash: {page}");

    cluster.kill(1);
    let stored = stored_text(&data);
    assert!(stored.contains("stays"));
    let expired = (0..LARGE_MESSAGES).map(|number| incompressible_text(number)[..40].to_owned());
    for erased in expired.chain(["314159", "edited"].map(str::to_owned)) {
        assert!(!stored.contains(&erased), "{erased} is still in the tables");
    }
    std::fs::write(tables.join("tables"), "synod-tables 1 fjall encrypted\n").expect("writable");
    assert_ne!(cluster.start_expecting_exit(1), 0);
    let log = cluster.nodes[0].log();
    assert!(log.contains("has format version 1"), "{log}");
}
