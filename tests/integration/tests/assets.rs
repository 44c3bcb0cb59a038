//! Tests of assets: uploads are stored on a quorum, served by any node, and readable only by
//! authorised users.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use serde_json::{Value, json};
use tests::http::HttpResponse;
use tests::net::{self, Stream};
use tests::{
    ChatConnection, Cluster, ExternalClient, cluster_test, expect_problem, holds_after,
    with_timeout,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::sessions::REVOCATION_TIMEOUT;
use crate::status::UPDATE_DELAY;

/// Returns `length` bytes that start with the PNG signature.
fn fake_png(length: usize) -> Vec<u8> {
    let mut bytes = b"\x89PNG\r\n\x1a\n".to_vec();
    bytes.extend((bytes.len()..length).map(|at| u8::try_from(at % 251).expect("small")));
    bytes
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, bytes))
}

async fn get(client: &ExternalClient, path: &str, headers: &[(&str, &str)]) -> HttpResponse {
    client.request_raw("GET", path, headers, b"").await
}

/// Builds a message with attachments.
fn with_attachments(chat: &ChatConnection, to: &str, id: &str, uris: &[&str]) -> Value {
    let mut item = chat.message(to, id, "look");
    item["attachment"] = json!(true);
    item["attachmentURI"] = json!(uris);
    item
}

/// Checks that a response is a well-formed problem, and returns its status and error code.
fn status_and_code(response: &HttpResponse) -> (u16, String) {
    let problem = expect_problem(response);
    (response.status, problem["code"].as_str().expect("a code").to_owned())
}

fn refusal(status: u16, code: &str) -> (u16, String) {
    (status, code.to_owned())
}

/// Sets the storage quota through node 1, and waits until every node has it.
async fn set_quota(cluster: &Cluster, bytes: u64) {
    let operator = cluster.operator().await;
    operator.ok("PATCH /v1/cluster/settings", json!({ "storage_quota_bytes": bytes })).await;
    for node in cluster.node_ids() {
        let operator = operator.via(cluster.plain_address(node));
        holds_after(UPDATE_DELAY, "the node has the quota", async || {
            operator.get("/v1/cluster/settings").await["storage_quota_bytes"] == bytes
        })
        .await;
    }
}

#[cluster_test]
async fn every_node_serves_full_and_range_requests() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "up-anna").await;
    let content = fake_png(300_000);
    let response = anna.try_upload("image/png", &content).await;
    let created = response.json();
    assert_eq!(response.status, 201, "{created}");
    let id = created["assetId"].as_str().expect("an id");
    let digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    assert!(id.len() == 32 && id.bytes().all(digit), "{created}");
    assert_eq!(created["uri"], format!("/v1.0/asset/{id}"));
    assert_eq!(response.header("location"), created["uri"].as_str());
    assert_eq!(created["size"], json!(content.len()));
    assert_eq!(created["sha256"], sha256(&content));

    let etag = format!("\"{}\"", sha256(&content));
    for node in cluster.node_ids() {
        let anna = anna.via(cluster.plain_address(node));
        for path in [format!("/asset/{id}"), format!("/v1.0/asset/{id}")] {
            let full = get(&anna, &path, &[]).await;
            assert_eq!(full.status, 200, "node {node}");
            assert!(full.body == content, "node {node}: the body matches the upload");
            for (name, value) in [
                ("content-type", "image/png"),
                ("content-length", "300000"),
                ("accept-ranges", "bytes"),
                ("x-content-type-options", "nosniff"),
                ("content-disposition", "inline"),
                ("etag", &etag),
            ] {
                assert_eq!(full.header(name), Some(value), "node {node}");
            }
        }
        let path = format!("/asset/{id}");
        for (range, from, to) in [
            ("bytes=0-0", 0, 1),
            ("bytes=65530-65545", 65_530, 65_546),
            ("bytes=299990-", 299_990, 300_000),
            ("bytes=-7", 299_993, 300_000),
            ("bytes=5-999999999", 5, 300_000),
        ] {
            let part = get(&anna, &path, &[("Range", range)]).await;
            assert_eq!(part.status, 206, "{range} at node {node}");
            assert!(part.body == content[from..to], "{range} at node {node}");
            let content_range = format!("bytes {from}-{}/300000", to - 1);
            assert_eq!(part.header("content-range"), Some(&*content_range));
        }
        let outside = get(&anna, &path, &[("Range", "bytes=300000-")]).await;
        assert_eq!(status_and_code(&outside), refusal(416, "range_not_satisfiable"));
        assert_eq!(outside.header("content-range"), Some("bytes */300000"));
        let not_modified = get(&anna, &path, &[("If-None-Match", &etag)]).await;
        assert_eq!((not_modified.status, not_modified.body.len()), (304, 0));
        assert_eq!(not_modified.header("etag"), Some(&*etag));
        let stale_range =
            get(&anna, &path, &[("Range", "bytes=0-1"), ("If-Range", "\"old\"")]).await;
        assert_eq!((stale_range.status, stale_range.body.len()), (200, 300_000));
        // `Range` applies only to GET.
        let head = anna.request_raw("HEAD", &path, &[("Range", "bytes=0-1")], b"").await;
        assert_eq!((head.status, head.body.len()), (200, 0));
        assert_eq!(head.header("content-length"), Some("300000"));
    }
    let missing = get(&anna, &format!("/asset/{}", "0".repeat(32)), &[]).await;
    assert_eq!(status_and_code(&missing), refusal(404, "not_found"));
    let malformed = get(&anna, "/v1.0/asset/7", &[]).await;
    assert_eq!(status_and_code(&malformed), refusal(404, "not_found"));
}

#[cluster_test]
async fn empty_assets_work_and_unsafe_types_are_served_as_attachments() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(2, "small-anna").await;
    for (media_type, content) in [
        ("application/octet-stream", &b""[..]),
        ("text/html", b"<script>alert(1)</script>"),
        ("image/svg+xml", b"<svg onload='alert(1)'/>"),
        // An image in a vendor-specific format is also served as a download, like the types above.
        ("image/vnd.adobe.photoshop", b"8BPS"),
    ] {
        let uri = anna.upload(media_type, content).await;
        let response = get(&anna.via(cluster.plain_address(3)), &uri, &[]).await;
        assert_eq!((response.status, &*response.body), (200, content));
        assert_eq!(response.header("content-type"), Some(media_type));
        assert_eq!(response.header("content-disposition"), Some("attachment"));
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        let policy = response.header("content-security-policy").expect("a policy");
        assert!(policy.contains("sandbox"), "{policy}");
    }
    let disguised = anna.upload("video/x-ms-wmv", b"<script>alert(1)</script>").await;
    let response = get(&anna, &disguised, &[]).await;
    assert_eq!(response.header("content-type"), Some("application/octet-stream"));
    assert_eq!(response.header("content-disposition"), Some("attachment"));
    let untyped = anna.request_raw("POST", "/asset", &[], b"x").await;
    let uri = untyped.json()["uri"].as_str().expect("a URI").to_owned();
    let response = get(&anna, &uri, &[]).await;
    assert_eq!(response.header("content-type"), Some("application/octet-stream"));
}

#[cluster_test]
async fn only_the_uploader_and_recipients_can_read_an_asset() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "acc-anna").await;
    let ben = cluster.create_user(2, "acc-ben").await;
    let cara = cluster.create_user(3, "acc-cara").await;
    let uri = anna.upload("image/png", &fake_png(1000)).await;
    let status = async |client: &ExternalClient| get(client, &uri, &[]).await.status;
    assert_eq!((status(&anna).await, status(&ben).await), (200, 403));
    let denied = get(&ben, &uri, &[]).await;
    assert_eq!(status_and_code(&denied), refusal(403, "asset_not_accessible"));

    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    // A user who cannot read an asset cannot forward it, not even to themselves.
    for to in ["acc-cara", "acc-ben"] {
        let item = with_attachments(&ben_chat, to, &format!("steal-{to}"), &[&uri]);
        assert_eq!(ben_chat.send_err(item).await["code"], "asset_not_accessible");
    }
    for bad in ["/asset/7", &format!("/asset/{}", "f".repeat(32))] {
        let item = with_attachments(&anna_chat, "acc-ben", &format!("bad-{}", bad.len()), &[bad]);
        let error = anna_chat.send_err(item).await;
        assert_eq!(
            (&error["code"], &error["field"]),
            (&json!("asset_not_accessible"), &json!("attachmentURI"))
        );
    }
    let item = with_attachments(&anna_chat, "acc-ben", "1", &[&uri, "https://example.com/cat.png"]);
    anna_chat.send_ok(item).await;
    let got = ben_chat.next_messages(1).await;
    assert_eq!(got[0]["attachmentURI"], json!([uri, "https://example.com/cat.png"]));
    assert_eq!((status(&ben).await, status(&cara).await), (200, 403));
    for node in cluster.node_ids() {
        assert_eq!(status(&ben.via(cluster.plain_address(node))).await, 200, "node {node}");
    }
    // Now that ben has received the asset, he can forward it, even as an absolute URL. The server
    // strips the URL's origin, because the recipient may use another node.
    let absolute = format!("https://127.0.0.1:7400{uri}");
    let item = with_attachments(&ben_chat, "acc-cara", "2", &[&absolute]);
    let ack = ben_chat.send_ok(item.clone()).await;
    assert_eq!(status(&cara).await, 200);
    assert_eq!(cara.open_chat().await.next_messages(1).await[0]["attachmentURI"], json!([uri]));
    let again = ben_chat.send_ok(item).await;
    assert_eq!(again["sequence"], ack["sequence"], "a retry is deduplicated");
}

#[cluster_test]
async fn member_can_read_an_asset_only_through_a_visible_message() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "rmv-anna").await;
    let ben = cluster.create_user(2, "rmv-ben").await;
    let cara = cluster.create_user(3, "rmv-cara").await;
    let group = json!({ "groupId": "rmv-crew", "name": "Crew", "members": ["rmv-ben"] });
    anna.request_ok("POST", "/v1/groups", Some(&group)).await;
    let uri = anna.upload("audio/mpeg", b"ID3 a song").await;
    let mut anna_chat = anna.open_chat().await;
    let mut item = anna_chat.group_message("rmv-crew", "1", "listen");
    item["attachmentURI"] = json!(uri);
    anna_chat.send_ok(item).await;
    let assert_status = async |client: &ExternalClient, expected: u16| {
        for node in cluster.node_ids() {
            let response = get(&client.via(cluster.plain_address(node)), &uri, &[]).await;
            assert_eq!(response.status, expected, "{} at node {node}", client.user);
        }
    };
    assert_status(&ben, 200).await;
    assert_status(&cara, 403).await;
    anna.request_ok("DELETE", "/v1/groups/rmv-crew/members/rmv-ben", None).await;
    assert_status(&ben, 403).await;
    let members = json!({ "members": ["rmv-cara"] });
    anna.request_ok("POST", "/v1/groups/rmv-crew/members", Some(&members)).await;
    // The message was sent before cara joined.
    assert_status(&cara, 403).await;
    let mut item = anna_chat.group_message("rmv-crew", "2", "listen again");
    item["attachmentURI"] = json!(uri);
    let again = anna_chat.send_ok(item).await;
    assert_status(&cara, 200).await;
    let message = format!("/v1/messages/{}", again["canonicalId"].as_str().expect("an id"));
    anna.request_ok("PATCH", &message, Some(&json!({ "messageText": "edited" }))).await;
    assert_status(&cara, 200).await;
    anna.request_ok("DELETE", &message, None).await;
    assert_status(&cara, 403).await;
}

#[cluster_test]
async fn messages_queued_behind_an_attachment_keep_their_order() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "beh-anna").await;
    let ben = cluster.create_user(2, "beh-ben").await;
    let mut anna_chat = anna.open_chat().await;
    let mut ben_chat = ben.open_chat().await;
    let mut items = Vec::new();
    for n in 0..12 {
        let uri = match n % 3 {
            0 => Some(anna.upload("image/png", &fake_png(100 + n)).await),
            _ => None,
        };
        let uris: Vec<&str> = uri.iter().map(String::as_str).collect();
        let mut item = with_attachments(&anna_chat, "beh-ben", &format!("m{n:02}"), &uris);
        item["orderNumber"] = json!(n + 1);
        items.push(item);
    }
    anna_chat.send_items(&items).await;
    let got = ben_chat.next_messages(12).await;
    let ids: Vec<&str> = got.iter().map(|one| one["messageId"].as_str().expect("text")).collect();
    let expected: Vec<String> = (0..12).map(|n| format!("m{n:02}")).collect();
    assert_eq!(ids, expected);
    for message in got.iter().filter(|message| message["attachmentURI"] != json!([])) {
        let uri = message["attachmentURI"][0].as_str().expect("a URI");
        assert_eq!(
            get(&ben, uri, &[]).await.status,
            200,
            "access is granted before the message is delivered"
        );
    }
}

#[cluster_test]
async fn upload_succeeds_with_a_quorum_and_fails_without_one() {
    // The server chooses the shard of an upload, so the test cannot pick one. With three nodes,
    // every node is a replica of every shard, so the choice does not matter.
    let mut cluster = Cluster::builder().nodes(3).start().await;
    let anna = cluster.create_user(1, "quo-anna").await;
    let content = fake_png(5_000_000);
    for _ in 0..4 {
        let uri = anna.upload("image/png", &content).await;
        let copies = cluster.asset_copies(&uri);
        assert!(copies >= 2, "acknowledged with only {copies} of three copies on disk");
    }
    cluster.stop_node(3).await;
    let content = fake_png(700_000);
    let headers = [("Content-Type", "image/png")];
    let response = anna.rest().retrying().send("POST /asset", &headers, &content).await;
    assert_eq!(response.status, 201, "{}", response.json());
    let uri = response.json()["uri"].as_str().expect("a URI").to_owned();
    cluster.start_node(3);
    cluster.wait_ready(3).await;
    // Node 3 missed the upload but still serves the asset.
    let copies = anna.via(cluster.plain_address(3));
    let part = get(&copies, &uri, &[("Range", "bytes=600000-600009")]).await;
    assert!(part.body == content[600_000..600_010]);
    assert!(get(&copies, &uri, &[]).await.body == content);

    // Stop the node that received the upload; the others still serve the asset.
    cluster.stop_node(1).await;
    for node in [2, 3] {
        let anna = anna.via(cluster.plain_address(node));
        let response = anna.rest().retrying().send(&format!("GET {uri}"), &[], b"").await;
        assert!(response.body == content, "node {node}: status {}", response.status);
    }
    // Without a quorum, a node refuses uploads.
    cluster.stop_node(3).await;
    let alone = anna.via(cluster.plain_address(2));
    let response = alone.try_upload("image/png", &content).await;
    let problem = expect_problem(&response);
    assert_eq!(problem["retryable"], json!(true), "{problem}");
}

#[cluster_test]
async fn oversized_over_quota_and_mistyped_uploads_are_refused() {
    let cluster = Cluster::builder().config("[assets]\nbytes_max = 200000\n").start().await;
    set_quota(&cluster, 500_000).await;
    let anna = cluster.create_user(1, "lim-anna").await;
    let ben = cluster.create_user(2, "lim-ben").await;
    let response = anna.try_upload("image/png", &fake_png(200_001)).await;
    assert_eq!(status_and_code(&response), refusal(413, "too_large"));
    assert_eq!(expect_problem(&response)["expected"], json!(200_000));
    let response = anna.try_upload("nonsense", b"x").await;
    assert_eq!(status_and_code(&response), refusal(415, "unsupported_media_type"));
    anna.upload("image/png", &fake_png(200_000)).await;
    let second = anna.via(cluster.plain_address(3)).upload("image/png", &fake_png(200_000)).await;
    let over_quota = anna.try_upload("image/png", &fake_png(150_000)).await;
    assert_eq!(status_and_code(&over_quota), refusal(422, "quota_exceeded"));
    assert_eq!(expect_problem(&over_quota)["expected"], json!(500_000));
    // The refused upload has used up neither Anna's quota nor anyone else's, so both users can
    // still upload.
    anna.upload("image/png", &fake_png(100_000)).await;
    ben.upload("image/png", &fake_png(100_000)).await;
    assert_eq!(get(&anna, &second, &[]).await.status, 200);
}

/// Starts an upload and waits for `100 Continue`, but never sends the body.
async fn start_stalled_upload(client: &ExternalClient) -> Box<dyn Stream> {
    let mut stream = net::connect(client.rest().address).await.expect("the node listens");
    let head = format!(
        "POST /asset HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\
         Content-Type: application/zip\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n",
        client.token
    );
    stream.write_all(head.as_bytes()).await.expect("the node reads");
    let mut interim = [0; 25];
    with_timeout(stream.read_exact(&mut interim)).await.expect("the node responds");
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream
}

#[cluster_test]
async fn concurrent_upload_limit_applies_per_account() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "way-anna").await;
    let ben = cluster.create_user(1, "way-ben").await;
    let stalled = join_all((0..16).map(|_| start_stalled_upload(&anna))).await;
    ben.upload("application/zip", b"mine").await;
    let over_limit = anna.try_upload("application/zip", b"mine").await;
    assert_eq!(status_and_code(&over_limit), refusal(429, "rate_limited"));
    assert!(expect_problem(&over_limit)["retry_after_ms"].is_u64());
    drop(stalled);
    holds_after(UPDATE_DELAY, "the abandoned uploads no longer count", async || {
        anna.try_upload("application/zip", b"mine").await.status == 201
    })
    .await;
}

#[cluster_test]
async fn unreferenced_assets_are_deleted_and_release_their_quota() {
    // An asset that is never sent is removed in two steps: first its grant (the permission to read
    // it), then the asset itself. Each step takes `unsent_seconds` plus a sweep. This delay is long
    // enough for both.
    const COLLECTION_DELAY: Duration = Duration::from_secs(8);
    let cluster = Cluster::builder()
        .config("[assets]\nsweep_seconds = 1\nunsent_seconds = 3\n")
        .start()
        .await;
    // This quota is enough for two files and a few messages.
    set_quota(&cluster, 210_000).await;
    let anna = cluster.create_user(1, "gc-anna").await;
    cluster.create_user(1, "gc-ben").await;
    let mut chat = anna.open_chat().await;
    let sent = anna.upload("image/png", &fake_png(100_000)).await;
    let item = with_attachments(&chat, "gc-ben", "1", &[&sent]);
    let ack = chat.send_ok(item).await;
    let unsent = anna.upload("image/png", &fake_png(100_000)).await;
    let full = anna.try_upload("image/png", &fake_png(100_000)).await;
    assert_eq!(status_and_code(&full), refusal(422, "quota_exceeded"));
    assert!(cluster.asset_copies(&unsent) >= 2);
    holds_after(COLLECTION_DELAY, "every node deletes the unsent asset", async || {
        get(&anna, &unsent, &[]).await.status == 404 && cluster.asset_copies(&unsent) == 0
    })
    .await;
    let item = with_attachments(&chat, "gc-ben", "2", &[&unsent]);
    assert_eq!(
        chat.send_err(item).await["code"],
        "asset_not_accessible",
        "the unsent asset has already been deleted"
    );
    holds_after(UPDATE_DELAY, "its quota is released", async || {
        anna.try_upload("image/png", &fake_png(100_000)).await.status == 201
    })
    .await;
    assert_eq!(get(&anna, &sent, &[]).await.status, 200, "a message references the asset");

    // Deleting the message that references the remaining asset also deletes that asset. Only then
    // is the whole quota free.
    let message = ack["canonicalId"].as_str().expect("a canonical id");
    anna.request_ok("DELETE", &format!("/v1/messages/{message}"), None).await;
    holds_after(COLLECTION_DELAY, "every node deletes the blob", async || {
        cluster.asset_copies(&sent) == 0
    })
    .await;
    holds_after(UPDATE_DELAY, "the whole quota is free", async || {
        anna.try_upload("image/png", &fake_png(200_000)).await.status == 201
    })
    .await;
    let item = with_attachments(&chat, "gc-ben", "3", &[&sent]);
    assert_eq!(
        chat.send_err(item).await["code"],
        "asset_not_accessible",
        "the asset has been deleted"
    );
    let again = with_attachments(&chat, "gc-ben", "1", &[&sent]);
    assert_eq!(
        chat.send_ok(again).await["sequence"],
        ack["sequence"],
        "a retry of the original message is still deduplicated"
    );
}

#[cluster_test]
async fn multipart_form_upload_stores_the_first_file() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "form-anna").await;
    let content = fake_png(150_000);
    let mut form = b"--XyZ\r\nContent-Disposition: form-data; name=\"note\"\r\n\r\nhello\r\n--XyZ\r\n\
        Content-Disposition: form-data; name=\"file\"; filename=\"cat.png\"\r\nContent-Type: image/png\r\n\r\n"
        .to_vec();
    form.extend_from_slice(&content);
    form.extend_from_slice(b"\r\n--XyZ--\r\n");
    let uri = anna.upload("multipart/form-data; boundary=XyZ", &form).await;
    let response = get(&anna, &uri, &[]).await;
    assert_eq!(response.header("content-type"), Some("image/png"));
    assert!(response.body == content);
    let form_without_file =
        b"--XyZ\r\nContent-Disposition: form-data; name=\"note\"\r\n\r\nhello\r\n--XyZ--\r\n";
    let response = anna.try_upload("multipart/form-data; boundary=XyZ", form_without_file).await;
    assert_eq!(status_and_code(&response), refusal(400, "invalid_request"));
}

const TUS: (&str, &str) = ("Tus-Resumable", "1.0.0");
const CHUNK_TYPE: (&str, &str) = ("Content-Type", "application/offset+octet-stream");

/// Creates a resumable (tus) upload and returns its URL.
async fn create_upload(client: &ExternalClient, length: usize, body: &[u8]) -> String {
    let length = length.to_string();
    // The values are in base64: the file name is cat.png, and the file type is image/png.
    let metadata = ("Upload-Metadata", "filename Y2F0LnBuZw==,filetype aW1hZ2UvcG5n");
    let headers = [TUS, ("Upload-Length", &length), metadata, CHUNK_TYPE];
    let response = client.request_raw("POST", "/v1/uploads", &headers, body).await;
    assert_eq!(response.status, 201, "{}", response.json());
    assert_eq!(response.header("tus-resumable"), Some("1.0.0"));
    assert_eq!(response.header("upload-offset"), Some(&*body.len().to_string()));
    response.header("location").expect("a Location header").to_owned()
}

async fn patch(client: &ExternalClient, upload: &str, offset: usize, body: &[u8]) -> HttpResponse {
    let offset = offset.to_string();
    client.request_raw("PATCH", upload, &[TUS, CHUNK_TYPE, ("Upload-Offset", &offset)], body).await
}

/// Returns the status and `Upload-Offset` of a HEAD request for an upload.
async fn upload_offset(client: &ExternalClient, upload: &str) -> (u16, Option<String>) {
    let response = client.request_raw("HEAD", upload, &[TUS], b"").await;
    (response.status, response.header("upload-offset").map(str::to_owned))
}

fn asset_uri(upload: &str) -> String {
    format!("/v1.0/asset/{}", upload.split_once('-').expect("node and id").1)
}

#[cluster_test]
async fn resumable_upload_continues_on_any_node_and_becomes_an_asset() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "tus-anna").await;
    let ben = cluster.create_user(2, "tus-ben").await;
    let options = anna.request_raw("OPTIONS", "/v1/uploads", &[], b"").await;
    assert_eq!((options.status, options.header("tus-version")), (204, Some("1.0.0")));
    assert_eq!(options.header("tus-max-size"), Some("1073741824"));
    let largest = create_upload(&anna, 1 << 30, b"").await;
    assert_eq!(anna.request_raw("DELETE", &largest, &[TUS], b"").await.status, 204);

    let content = fake_png(2_500_000);
    let upload = create_upload(&anna, content.len(), &content[..1000]).await;
    let mut at = 1000;
    for (node, to) in [(2, 70_000), (3, 70_001), (1, 1_500_000), (2, 2_500_000)] {
        let anna = anna.via(cluster.plain_address(node));
        assert_eq!(
            upload_offset(&anna, &upload).await,
            (200, Some(at.to_string())),
            "at node {node}"
        );
        let wrong = patch(&anna, &upload, at + 1, b"x").await;
        assert_eq!(status_and_code(&wrong), refusal(409, "offset_mismatch"));
        assert_eq!(expect_problem(&wrong)["expected"], json!(at));
        let response = patch(&anna, &upload, at, &content[at..to]).await;
        assert_eq!(response.status, 204, "{}", response.json());
        assert_eq!(response.header("upload-offset"), Some(&*to.to_string()));
        at = to;
    }
    let uri = asset_uri(&upload);
    let response = get(&anna.via(cluster.plain_address(3)), &uri, &[]).await;
    assert_eq!(response.header("content-type"), Some("image/png"));
    assert!(response.body == content);
    assert_eq!(
        upload_offset(&anna, &upload).await,
        (200, Some(content.len().to_string())),
        "the upload is complete"
    );
    assert_eq!(upload_offset(&ben, &upload).await.0, 404, "other users cannot see the upload");
}

#[cluster_test]
async fn resumable_upload_refuses_other_users_and_invalid_requests() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(2, "own-tus-anna").await;
    let ben = cluster.create_user(2, "own-tus-ben").await;
    let upload = create_upload(&anna, 1000, &fake_png(100)).await;
    let foreign_patch = patch(&ben, &upload, 100, b"x").await;
    assert_eq!(status_and_code(&foreign_patch), refusal(404, "not_found"));
    let foreign_delete = ben.request_raw("DELETE", &upload, &[TUS], b"").await;
    assert_eq!(status_and_code(&foreign_delete), refusal(404, "not_found"));
    for (headers, status, name) in [
        (vec![CHUNK_TYPE, ("Upload-Offset", "100")], 412, "unsupported_version"),
        (vec![TUS, CHUNK_TYPE], 400, "invalid_request"),
        (vec![TUS, ("Upload-Offset", "100")], 415, "unsupported_media_type"),
    ] {
        let response = anna.request_raw("PATCH", &upload, &headers, b"x").await;
        assert_eq!(status_and_code(&response), refusal(status, name));
        assert_eq!(response.header("tus-version"), (status == 412).then_some("1.0.0"));
    }
    let too_long = patch(&anna, &upload, 100, &[0; 901]).await;
    assert_eq!(status_and_code(&too_long), refusal(413, "too_large"));
    assert_eq!(
        upload_offset(&anna, &upload).await,
        (200, Some("100".to_owned())),
        "the offset is unchanged"
    );
    let deleted = anna.request_raw("DELETE", &upload, &[TUS], b"").await;
    assert_eq!(deleted.status, 204);
    assert_eq!(upload_offset(&anna, &upload).await.0, 404);
    // Content that does not match the declared image type is accepted too.
    let mistyped = create_upload(&anna, 20, b"").await;
    let end = patch(&anna, &mistyped, 0, b"MZ this is a program").await;
    assert_eq!(end.status, 204);
    assert_eq!(upload_offset(&anna, &mistyped).await.0, 200);
    for (length, status, name) in [("1073741825", 413, "too_large"), ("-1", 400, "invalid_request")]
    {
        let headers = [TUS, ("Upload-Length", length)];
        let response = anna.request_raw("POST", "/v1/uploads", &headers, b"").await;
        assert_eq!(status_and_code(&response), refusal(status, name));
    }
    let empty = anna.request_raw("POST", "/v1/uploads", &[TUS, ("Upload-Length", "0")], b"").await;
    let upload = empty.header("location").expect("a Location header");
    assert_eq!(
        get(&anna, &asset_uri(upload), &[]).await.status,
        200,
        "an empty upload becomes an asset"
    );
}

#[cluster_test]
async fn resumable_upload_survives_a_restart_of_its_node() {
    let mut cluster = Cluster::start().await;
    let anna = cluster.create_user(2, "tus-rest").await;
    let content = fake_png(400_000);
    let upload = create_upload(&anna, content.len(), &content[..150_000]).await;
    cluster.stop_node(2).await;
    let elsewhere = anna.via(cluster.plain_address(1));
    // While the node that holds the upload is down, the client gets a retryable error instead of
    // "not found".
    holds_after(UPDATE_DELAY, "the upload is unavailable", async || {
        let response = patch(&elsewhere, &upload, 150_000, &content[150_000..]).await;
        let problem = expect_problem(&response);
        assert_eq!(problem["retryable"], json!(true), "{problem}");
        problem["code"] == "unavailable"
    })
    .await;
    cluster.start_node(2);
    cluster.wait_ready(2).await;
    holds_after(UPDATE_DELAY, "the upload is available again", async || {
        upload_offset(&elsewhere, &upload).await == (200, Some("150000".to_owned()))
    })
    .await;
    let response = patch(&elsewhere, &upload, 150_000, &content[150_000..]).await;
    assert_eq!(response.status, 204, "{}", response.json());
    assert!(get(&elsewhere, &asset_uri(&upload), &[]).await.body == content);
}

/// Returns an `Upload-Checksum` header value for `bytes`.
fn checksum(name: &str, bytes: &[u8]) -> String {
    let algorithm = match name {
        "sha1" => &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
        _ => &ring::digest::SHA256,
    };
    format!("{name} {}", STANDARD.encode(ring::digest::digest(algorithm, bytes)))
}

#[cluster_test]
async fn chunk_with_a_checksum_is_stored_atomically() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "sum-anna").await;
    let options = anna.request_raw("OPTIONS", "/v1/uploads", &[], b"").await;
    assert_eq!(options.header("tus-checksum-algorithm"), Some("sha1,sha256"));
    let extensions = options.header("tus-extension").expect("a Tus-Extension header");
    assert!(extensions.contains("checksum") && extensions.contains("expiration"), "{extensions}");

    let content = fake_png(500_000);
    let upload = create_upload(&anna, content.len(), b"").await;
    let mut at = 0;
    for (node, name, to) in [(1, "sha1", 200_000), (2, "sha256", 500_000)] {
        let anna = anna.via(cluster.plain_address(node));
        let offset_text = at.to_string();
        let send = async |sum: &str, body: &[u8]| {
            let headers =
                [TUS, CHUNK_TYPE, ("Upload-Offset", &*offset_text), ("Upload-Checksum", sum)];
            anna.request_raw("PATCH", &upload, &headers, body).await
        };
        let good = checksum(name, &content[at..to]);
        let other = send(&good, &content[at..to - 1]).await;
        assert_eq!(status_and_code(&other), refusal(460, "checksum_mismatch"));
        for unreadable in ["md5 AAAA", "sha1", "sha256 %%%"] {
            let response = send(unreadable, &content[at..to]).await;
            assert_eq!(status_and_code(&response), refusal(400, "invalid_request"), "{unreadable}");
        }
        assert_eq!(
            upload_offset(&anna, &upload).await,
            (200, Some(at.to_string())),
            "nothing was stored"
        );
        let response = send(&good, &content[at..to]).await;
        assert_eq!(response.status, 204, "{}", response.json());
        at = to;
    }
    assert!(get(&anna, &asset_uri(&upload), &[]).await.body == content);
    let sum = checksum("sha1", b"something else");
    let headers = [TUS, ("Upload-Length", "3"), CHUNK_TYPE, ("Upload-Checksum", &*sum)];
    let response = anna.request_raw("POST", "/v1/uploads", &headers, b"abc").await;
    assert_eq!(status_and_code(&response), refusal(460, "checksum_mismatch"));
    let large = vec![7; (8 << 20) + 1];
    let headers = [TUS, ("Upload-Length", "9000000"), CHUNK_TYPE, ("Upload-Checksum", &*sum)];
    let response = anna.request_raw("POST", "/v1/uploads", &headers, &large).await;
    assert_eq!(status_and_code(&response), refusal(413, "too_large"));
}

#[cluster_test]
async fn upload_reports_its_expiry_until_it_is_complete() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "till-anna").await;
    let upload = create_upload(&anna, 1000, &fake_png(1000)[..10]).await;
    let mut expiries = Vec::new();
    for node in cluster.node_ids() {
        let via_node = anna.via(cluster.plain_address(node));
        let response = via_node.request_raw("HEAD", &upload, &[TUS], b"").await;
        expiries
            .push(response.header("upload-expires").expect("an Upload-Expires header").to_owned());
    }
    assert!(
        expiries[0].ends_with(" GMT") && expiries.iter().all(|one| *one == expiries[0]),
        "{expiries:?}"
    );
    let response = patch(&anna, &upload, 10, &fake_png(1000)[10..500]).await;
    assert_eq!(response.header("upload-expires"), Some(&*expiries[0]));
    let end = patch(&anna, &upload, 500, &fake_png(1000)[500..]).await;
    assert_eq!((end.status, end.header("upload-expires")), (204, None));
    let head = anna.request_raw("HEAD", &upload, &[TUS], b"").await;
    assert_eq!((head.status, head.header("upload-expires")), (200, None));
}

#[cluster_test]
async fn link_serves_ranges_without_a_header_until_its_session_ends() {
    let cluster = Cluster::start().await;
    let anna = cluster.create_user(1, "link-anna").await;
    let create_link = async |media_type: &str, content: &[u8]| {
        let uri = anna.upload(media_type, content).await;
        let path = format!("{}/link", uri.replace("/v1.0/asset/", "/v1/assets/"));
        let link = anna.request_ok("POST", &path, None).await;
        link["url"].as_str().expect("a path").to_owned()
    };
    let fetch = async |node: u64, method: &str, url: &str, headers: &[(&str, &str)]| {
        cluster.api(node).send(&format!("{method} {url}"), headers, b"").await
    };
    let mut video = b"\0\0\0\x18ftypmp42".to_vec();
    video.extend((0..=250_u8).cycle().take(200_000));
    let url = create_link("video/mp4", &video).await;
    for node in cluster.node_ids() {
        let part = fetch(node, "GET", &url, &[("Range", "bytes=150000-")]).await;
        assert_eq!(part.status, 206, "node {node}");
        assert!(part.body == video[150_000..], "node {node}");
        assert_eq!(part.header("content-type"), Some("video/mp4"));
        assert_eq!(part.header("access-control-allow-origin"), Some("*"));
    }
    assert_eq!(fetch(1, "DELETE", &url, &[]).await.status, 405);
    let bearer = url.replace("/v1/asset-links/", "Bearer ");
    let as_token = fetch(1, "GET", "/v1/sessions", &[("Authorization", bearer.as_str())]).await;
    assert_eq!(status_and_code(&as_token), refusal(401, "unauthenticated"));

    let page = create_link("text/html", b"<script>alert(1)</script>").await;
    let page = fetch(2, "GET", &page, &[]).await;
    assert_eq!(page.header("content-disposition"), Some("attachment"));
    assert_eq!(page.header("content-security-policy"), Some("default-src 'none'; sandbox"));

    anna.request_ok("DELETE", "/v1/sessions/current", None).await;
    holds_after(REVOCATION_TIMEOUT, "the link is refused", async || {
        fetch(1, "GET", &url, &[]).await.status != 200
    })
    .await;
    assert_eq!(fetch(1, "GET", &url, &[]).await.json()["code"], "session_ended");
}
