//! Tests of assets and backups in an object store, against a real S3 server.
//!
//! `cargo xtask s3` installs a server, builds `synod` and runs these tests. Plain `cargo test` skips
//! them, so that it needs only Rust.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use node::backup::{self, RestoreSource};
use serde_json::json;
use tests::backups::{backup_status, start_backup};
use tests::http::HttpResponse;
use tests::{Cluster, RestClient, expect_problem, ports::free, wait_until};

/// The size of the test asset. It needs more than one part of a multipart upload, and is not a
/// multiple of the part size.
const ASSET_BYTES: usize = (17 << 20) + 5;

/// The S3 server process, killed on drop.
struct S3Server(Child);

impl Drop for S3Server {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn start_s3_server(address: SocketAddr) -> S3Server {
    let program = std::env::var("SYNOD_S3_SERVER").expect("`cargo xtask s3` sets SYNOD_S3_SERVER");
    let mut command = Command::new(program);
    let host = address.ip().to_string();
    let port = address.port().to_string();
    command.args(["-H", &host, "-p", &port]).stdout(Stdio::null()).stderr(Stdio::null());
    let server = S3Server(command.spawn().expect("the server starts"));
    let create_bucket = async || {
        let created = RestClient::new(address).try_send("PUT /bucket", &[], b"").await;
        created.is_some_and(|response| response.status == 200)
    };
    wait_until("the bucket is created", create_bucket).await;
    server
}

async fn start_cluster(address: SocketAddr) -> Cluster {
    let extra_config = format!(
        "[assets]\nstore = \"s3://bucket/some/folder\"\n[object_store]\nendpoint = \"http://{address}\"\n\
         allow_plain = true\ncredentials = \"s3.toml\"\n\
         [backup]\nevery_seconds = 0\ncopy_to = \"s3://bucket/safe\"\n"
    );
    let mut cluster = Cluster::builder().nodes(3).config(&extra_config).prepare();
    for node in 1..=3 {
        let node_dir = cluster.node_dir(node);
        let credentials = "aws_access_key_id = \"key\"\naws_secret_access_key = \"secret\"\n";
        std::fs::write(node_dir.join("s3.toml"), credentials).expect("writable");
    }
    cluster.start_all().await;
    cluster
}

/// Sends a GET request with `query` to the bucket and returns the XML response.
async fn query_bucket(address: SocketAddr, query: &str) -> String {
    let response = RestClient::new(address).send(&format!("GET /bucket?{query}"), &[], b"").await;
    String::from_utf8(response.body).expect("XML")
}

fn refusal(response: &HttpResponse) -> (u16, String, bool) {
    let problem = expect_problem(response);
    let code = problem["code"].as_str().expect("a code").to_owned();
    (response.status, code, problem["retryable"] == json!(true))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn assets_are_stored_in_the_bucket_and_served_by_every_node() {
    let address = free();
    let server = start_s3_server(address).await;
    let cluster = start_cluster(address).await;
    let anna = cluster.create_user(1, "anna").await;
    let content: Vec<u8> =
        (0..ASSET_BYTES).map(|offset| u8::try_from(offset * 7 % 251).expect("small")).collect();
    let uri = anna.upload("application/octet-stream", &content).await;
    let id = uri.rsplit('/').next().expect("an id").to_owned();

    let listed = query_bucket(address, "list-type=2").await;
    assert!(listed.contains(&format!("<Key>some/folder/test/assets/{id}</Key>")), "{listed}");
    assert!(listed.contains(&format!("<Size>{ASSET_BYTES}</Size>")), "{listed}");
    let uploads = query_bucket(address, "uploads").await;
    assert!(!uploads.contains("<UploadId>"), "no multipart upload is left unfinished: {uploads}");
    for node in 1..=3 {
        let blobs = cluster.node_dir(node).join("data").join("assets");
        let copies = find_files(&blobs, &id);
        assert!(copies.is_empty(), "node {node} has no local copy: {copies:?}");
        let anna = anna.via(cluster.plain_address(node));
        let full = anna.request_raw("GET", &uri, &[], b"").await;
        assert!(full.status == 200 && full.body == content, "node {node} serves the whole asset");
        let part = anna.request_raw("GET", &uri, &[("Range", "bytes=8388600-8388620")], b"").await;
        assert_eq!((part.status, &part.body[..]), (206, &content[8_388_600..=8_388_620]));
    }

    drop(server);
    let response = anna.try_upload("application/octet-stream", b"more").await;
    assert_eq!(refusal(&response), (503, "unavailable".to_owned(), true));
    let response = anna.request_raw("GET", &uri, &[], b"").await;
    assert_eq!(refusal(&response), (503, "unavailable".to_owned(), true));

    let _server = start_s3_server(address).await;
    let uri = anna.upload("application/octet-stream", b"more").await;
    let response = anna.request_raw("GET", &uri, &[], b"").await;
    assert_eq!((response.status, &response.body[..]), (200, &b"more"[..]));
}

/// Runs a backup on node 1 and returns its error, if it failed.
async fn back_up(cluster: &Cluster) -> Option<String> {
    start_backup(cluster, 1).await;
    let has_ended = async || backup_status(cluster, 1).await["running"].is_null();
    wait_until("the backup ends", has_ended).await;
    backup_status(cluster, 1).await["failed"]["reason"].as_str().map(str::to_owned)
}

/// Returns two start times from node 1's metrics: that of its newest backup, and that of the newest
/// backup that it has copied to the object store.
async fn backup_timestamps(cluster: &Cluster) -> [String; 2] {
    let page = cluster.metrics(1).await;
    ["newest", "copied"].map(|which| {
        let name = format!("synod_backup_{which}_timestamp_seconds ");
        let value = page.lines().find_map(|line| line.strip_prefix(&name));
        value.expect("the metric is exported").to_owned()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_copied_into_the_bucket_and_can_be_verified_from_there() {
    let address = free();
    let server = start_s3_server(address).await;
    let cluster = start_cluster(address).await;
    let anna = cluster.create_user(1, "anna").await;
    anna.upload("application/octet-stream", &vec![7; 1 << 20]).await;
    assert_eq!(back_up(&cluster).await, None);
    let [newest, copied] = backup_timestamps(&cluster).await;
    assert_eq!(newest, copied);

    let dir = tempfile::tempdir().expect("a temporary directory");
    let fetched = dir.path().join("backups");
    let scratch = dir.path().join("scratch");
    std::fs::create_dir(&scratch).expect("writable");
    let url = "s3://bucket/safe/test/backups/n1";
    let settings = cluster.config(1).object_store;
    backup::fetch(url, &settings, &fetched).await.expect("fetched");
    let key = cluster.node_dir(1).join("data").join("backup.key");
    let source = RestoreSource { dir: fetched, key, backup: None, to_ms: None };
    let verified = tokio::task::spawn_blocking(move || backup::verify(&source, &scratch));
    let verified = verified.await.expect("no panic").expect("the backup is readable");
    assert_eq!(verified.report.problems, Vec::<String>::new());
    assert_eq!((verified.report.users, verified.manifest.assets.count), (1, 1));
    assert_eq!(verified.manifest.assets.missing, 0, "the asset's bytes were read from the bucket");

    drop(server);
    let error = back_up(&cluster).await.expect("the copy fails");
    assert!(error.contains("copying it to the object store failed"), "{error}");
    let [newest_after, copied_after] = backup_timestamps(&cluster).await;
    assert!(
        newest_after != newest && copied_after == copied,
        "the backup at {newest_after} was not copied"
    );
}

/// Returns the files under `dir` whose names start with `prefix`.
fn find_files(dir: &std::path::Path, prefix: &str) -> Vec<std::path::PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let paths = entries.flatten().map(|entry| entry.path());
    paths
        .flat_map(|path| if path.is_dir() { find_files(&path, prefix) } else { vec![path] })
        .filter(|path| path.file_name().is_some_and(|n| n.to_string_lossy().starts_with(prefix)))
        .collect()
}
