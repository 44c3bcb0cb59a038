//! Tests that invalid input of every kind gets a typed error and does not affect other clients.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::frames::{ClientFrame, Hello, Ping, ServerFrame, client_frame, server_frame};
use serde_json::json;
use tests::{Cluster, ClusterOptions, ExternalClient, SharedCluster, TestCa, http};
use tokio_util::sync::CancellationToken;
use transport::{ClientTls, Encoding, FramedConnection};

const SINGLE_NODE: ClusterOptions = ClusterOptions { nodes: 1, shards: 2, engine: "fjall" };

async fn assert_still_serving(cluster: &Cluster, client: &ExternalClient) {
    let (status, _) =
        client.via(cluster.plain_address(1)).request_json("GET", "/v1/conversations", None).await;
    assert_eq!(status, 200, "the node still serves other requests");
}

/// Reads frames until the node closes the connection, and returns the codes of all problem frames.
async fn problem_codes_until_close(mut conn: FramedConnection) -> Vec<String> {
    let mut codes = Vec::new();
    let read = async {
        while let Ok(Some(frame)) = conn.reader.next().await {
            let frame = ServerFrame::decode(frame).expect("the node sends valid frames");
            if let Some(server_frame::Frame::Problem(problem)) = frame.frame {
                codes.push(problem.code);
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), read)
        .await
        .expect("the node closes the connection");
    codes
}

async fn send_frame(conn: &mut FramedConnection, frame: impl Into<Bytes>) {
    conn.writer.send(&mut [frame.into()].into()).await.expect("the connection accepts the frame");
}

fn hello(token: &str) -> Bytes {
    let hello = Hello { token: token.to_owned(), version: 1, ..Default::default() };
    ClientFrame { frame: Some(client_frame::Frame::Hello(hello)) }.encode_to_vec().into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_first_frame_closes_the_connection_with_an_error_code() {
    let cluster = SharedCluster::acquire().await;
    let alice = ExternalClient::register(cluster.plain_address(1), "raw-alice").await;
    let tls = ClientTls::from_ca_pem(&cluster.ca_pem()).expect("the cluster's CA is valid");
    let address = cluster.client_address(1);

    let valid_hello = hello(&alice.token);
    let ping = ClientFrame { frame: Some(client_frame::Frame::Ping(Ping { tag: 1 })) };
    let cases: [(&str, Bytes, &str); 4] = [
        ("garbage", Bytes::from_static(b"\xff\xff\xff\xff\xff"), "bad_frame"),
        ("truncated", valid_hello.slice(..valid_hello.len() - 3), "bad_frame"),
        ("unauthenticated", ping.encode_to_vec().into(), "unauthenticated"),
        ("forged", hello("eyJhbGciOiJub25lIn0.e30."), "unauthenticated"),
    ];
    for (name, frame, expected) in cases {
        for quic in [true, false] {
            let mut conn = if quic {
                transport::dial::quic(&tls, address).await.expect("a connection")
            } else {
                let dialled = transport::dial::websocket(&tls, address, Encoding::Binary, None);
                dialled.await.expect("a connection")
            };
            send_frame(&mut conn, frame.clone()).await;
            let codes = problem_codes_until_close(conn).await;
            assert_eq!(
                codes,
                [expected],
                "{name} over {}",
                if quic { "QUIC" } else { "WebSocket" }
            );
        }
    }
    assert_still_serving(&cluster, &alice).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_frame_closes_the_connection_and_oversized_text_is_refused() {
    let cluster = SharedCluster::acquire().await;
    let alice = ExternalClient::register(cluster.plain_address(1), "fat-alice").await;
    let mut huge = alice.open_chat().await;
    huge.send_raw(&"x".repeat((1 << 20) + 1)).await;
    let (error, code) = huge.wait_for_close(Duration::from_secs(20)).await;
    let actual = (&error["code"], &error["expected"], code);
    assert_eq!(actual, (&json!("frame_too_large"), &json!(1 << 20), Some(1009)), "{error}");

    let mut garbled = alice.open_chat().await;
    garbled.send_binary(b"\xc3\x28").await;
    let (error, code) = garbled.wait_for_close(Duration::from_secs(20)).await;
    assert_eq!((&error["code"], code), (&json!("bad_frame"), Some(1007)), "{error}");

    let mut chat = alice.open_chat().await;
    chat.send("fat-alice", "big", &"x".repeat(65 << 10)).await;
    let refused = chat.wait_for_item(|item| item["messageId"] == "big").await;
    assert_eq!(refused["receivedServer"], json!(false));
    assert_eq!(refused["error"]["code"], "too_large", "{refused}");
    chat.send("fat-alice", "small", "fits").await;
    let stored = chat.wait_for_item(|item| item["messageId"] == "small").await;
    assert_eq!(stored["sequence"], json!(1), "the refused message used no seq: {stored}");
    assert_still_serving(&cluster, &alice).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_tokens_are_refused_everywhere() {
    let cluster = Cluster::start(SINGLE_NODE).await;
    let node = cluster.plain_address(1);
    let alice = ExternalClient::register(node, "alice").await;
    let mut forged = alice.token.clone();
    forged.replace_range(forged.len() - 4.., "AAAA");
    for token in ["", "x", "a.b.c", forged.as_str()] {
        for path in ["/v1/conversations", "/messages/alice", "/v1/presence/alice"] {
            let (status, body) = http::json(node, "GET", path, Some(token), None).await;
            assert_eq!(
                (status, &body["code"]),
                (401, &json!("unauthenticated")),
                "{path} {token:?}"
            );
        }
    }
    let (status, _) = alice.request_json("DELETE", "/v1/sessions/current", None).await;
    assert_eq!(status / 100, 2);
    let (status, body) = alice.request_json("GET", "/v1/conversations", None).await;
    assert_eq!(status, 401, "an ended session is refused: {body}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_member_cannot_read_write_or_confirm() {
    let cluster = SharedCluster::acquire().await;
    let node = cluster.plain_address(1);
    let alice = ExternalClient::register(node, "far-alice").await;
    let _bob = ExternalClient::register(node, "far-bob").await;
    let eve = ExternalClient::register(node, "far-eve").await;
    let group = json!({ "groupId": "far-crew", "name": "Crew", "members": ["far-bob"] });
    let (status, response) = alice.request_json("POST", "/v1/groups", Some(&group)).await;
    assert_eq!(status, 201, "{response}");
    let mut alice_chat = alice.open_chat().await;
    let message = |user: &str, id: &str| json!({ "senderId": user, "groupId": "far-crew", "messageId": id, "messageText": "among us" });
    alice_chat.send_item(message("far-alice", "m1")).await;
    let stored = alice_chat.wait_for_item(|item| item["messageId"] == "m1").await;
    assert_eq!(stored["receivedServer"], json!(true), "{stored}");

    let mut eve_chat = eve.open_chat().await;
    eve_chat.send_item(message("far-eve", "e1")).await;
    let refused = eve_chat.wait_for_item(|item| item["messageId"] == "e1").await;
    assert_eq!(refused["error"]["code"], "not_a_member", "{refused}");
    eve_chat.send_item(message("far-alice", "e2")).await;
    let refused = eve_chat.wait_for_item(|item| item["messageId"] == "e2").await;
    assert_eq!(refused["receivedServer"], json!(false), "a user cannot send as another: {refused}");
    eve_chat.confirm(&stored, "read").await;
    let refused = eve_chat.wait_for_item(|item| item["error"].is_object()).await;
    assert_eq!(refused["error"]["code"], "not_a_member", "{refused}");

    let canonical = stored["canonicalId"].as_str().expect("a stored message has a canonical id");
    for path in ["/messages/far-crew".to_owned(), format!("/v1/messages/{canonical}")] {
        let (status, body) = eve.request_json("GET", &path, None).await;
        assert!([403, 404].contains(&status), "{path}: {status} {body}");
    }
    let add = json!({ "members": ["far-eve"] });
    let (status, body) = eve.request_json("POST", "/v1/groups/far-crew/members", Some(&add)).await;
    assert!([403, 404].contains(&status), "{status} {body}");
    assert_eq!(alice.history("far-crew").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_process_on_the_same_data_directory_is_refused() {
    let cluster = Cluster::start(SINGLE_NODE).await;
    let second = node::run(cluster.config(1), CancellationToken::new()).await;
    let error_text = second.expect_err("the data directory is locked").to_string();
    assert!(
        error_text.contains("another process") || error_text.contains("in use"),
        "{error_text}"
    );
    cluster.wait_ready(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_of_another_cluster_never_becomes_ready_and_does_no_harm() {
    let mut cluster =
        Cluster::start(ClusterOptions { shards: 2, ..ClusterOptions::default() }).await;
    cluster.stop_node(3).await;
    fs::remove_dir_all(cluster.node_dir(3).join("data")).expect("the data directory exists");
    let other_ca_dir = tempfile::tempdir().expect("a temporary directory");
    TestCa::create("test", other_ca_dir.path()).write_node_files(3, &cluster.node_dir(3));
    cluster.start_node(3);
    let alice = ExternalClient::register(cluster.plain_address(1), "alice").await;
    assert_eq!(alice.via(cluster.plain_address(2)).history("alice").await.len(), 0);
    let readiness = async {
        loop {
            match cluster.probe(3, "/readyz").await {
                Some(status) => return status,
                None => tokio::time::sleep(Duration::from_millis(25)).await,
            }
        }
    };
    let status = tokio::time::timeout(Duration::from_secs(20), readiness).await;
    assert_eq!(status.expect("the node is running"), 503, "the foreign node never becomes ready");
}

fn journal_segments(cluster: &Cluster) -> Vec<PathBuf> {
    let dir = cluster.node_dir(1).join("data/journal");
    let files = fs::read_dir(&dir).expect("a journal").map(|file| file.expect("readable").path());
    let mut files: Vec<PathBuf> =
        files.filter(|file| file.metadata().expect("a file").len() > 4096).collect();
    files.sort();
    files
}

/// Returns a stopped single-node cluster whose journal holds `messages` messages.
async fn stopped_cluster_with_messages(messages: usize) -> Cluster {
    let mut cluster = Cluster::start(SINGLE_NODE).await;
    let alice = ExternalClient::register(cluster.plain_address(1), "alice").await;
    let mut chat = alice.open_chat().await;
    for n in 0..messages {
        chat.send("alice", &format!("m{n}"), &"text ".repeat(40)).await;
        chat.wait_for_item(|item| item["messageId"] == format!("m{n}")).await;
    }
    cluster.stop_node(1).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corruption_inside_the_journal_fails_startup_and_names_the_file() {
    let cluster = stopped_cluster_with_messages(40).await;
    let segment = journal_segments(&cluster).into_iter().next().expect("a segment");
    let mut bytes = fs::read(&segment).expect("readable");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("not empty");
    bytes[end / 2] ^= 0x40;
    fs::write(&segment, bytes).expect("writable");
    let error_text = node::run(cluster.config(1), CancellationToken::new())
        .await
        .expect_err("the node refuses a corrupt journal")
        .to_string();
    let name = segment.file_name().expect("a file").to_string_lossy().into_owned();
    assert!(error_text.contains(&name), "the error names the file: {error_text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn torn_journal_tail_is_truncated_and_earlier_messages_survive() {
    let mut cluster = stopped_cluster_with_messages(20).await;
    let segment = journal_segments(&cluster)
        .into_iter()
        .rev()
        .find(|file| fs::read(file).expect("readable").iter().skip(4096).any(|byte| *byte != 0))
        .expect("a segment with records");
    let mut bytes = fs::read(&segment).expect("readable");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("not empty");
    // Simulate a power loss during an unsynced batch: only a part of it was written.
    let torn: Vec<u8> = bytes[end - 40..=end - 20].to_vec();
    let at = (end + 1).next_multiple_of(8);
    bytes[at..at + torn.len()].copy_from_slice(&torn);
    fs::write(&segment, bytes).expect("writable");
    cluster.start_node(1);
    cluster.wait_ready(1).await;
    let alice = ExternalClient::log_in(cluster.plain_address(1), "alice", "second").await;
    assert_eq!(alice.history("alice").await.len(), 20);
}
