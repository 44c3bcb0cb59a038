//! Tests of invalid input that need a real process: binary frames over TLS and QUIC, a foreign
//! certificate, a locked data directory and a damaged journal.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::frames::{ClientFrame, Hello, Ping, ServerFrame, client_frame, server_frame};
use tests::{Cluster, ExternalClient, TestCa, wait_until};
use transport::{ClientTls, Encoding, FramedConnection};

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
    let cluster = Cluster::builder().nodes(1).start().await;
    let alice = cluster.create_user(1, "raw-alice").await;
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
    // The node still serves other requests.
    alice.rest().get("/v1/conversations").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_process_on_the_same_data_directory_is_refused() {
    let mut cluster = Cluster::builder().nodes(1).start().await;
    let error_text = cluster.refused_start(1).await;
    assert!(
        error_text.contains("another process") || error_text.contains("in use"),
        "{error_text}"
    );
    cluster.wait_ready(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_of_another_cluster_never_becomes_ready_and_does_no_harm() {
    let mut cluster = Cluster::builder().nodes(3).start().await;
    cluster.stop_node(3).await;
    fs::remove_dir_all(cluster.node_dir(3).join("data")).expect("the data directory exists");
    let other_ca_dir = tempfile::tempdir().expect("a temporary directory");
    TestCa::create("test", other_ca_dir.path()).write_node_files(3, &cluster.node_dir(3));
    cluster.start_node(3);
    let alice = cluster.create_user(1, "alice").await;
    assert_eq!(alice.via(cluster.plain_address(2)).history("alice").await.len(), 0);
    wait_until("the node is running", async || cluster.probe(3, "/readyz").await.is_some()).await;
    assert_eq!(
        cluster.probe(3, "/readyz").await,
        Some(503),
        "the foreign node never becomes ready"
    );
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
    let mut cluster = Cluster::builder().nodes(1).start().await;
    let alice = cluster.create_user(1, "alice").await;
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
    let error_text = cluster.refused_start(1).await;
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
