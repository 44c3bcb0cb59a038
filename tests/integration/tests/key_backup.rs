//! Tests of the key backup over REST.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tests::{Cluster, ExternalClient, cluster_test};

const BACKUP: &str = "/v1/users/me/key-backup";
const ENTRIES: &str = "/v1/users/me/key-backup/entries";

async fn assert_refused(
    client: &ExternalClient,
    method: &str,
    path: &str,
    body: Option<&Value>,
    code: &str,
) {
    let (_, problem) = client.request_err(method, path, body).await;
    assert_eq!(problem["code"], code, "{method} {path}: {problem}");
}

#[cluster_test]
async fn key_backup_stores_pages_and_replaces_the_entries_of_one_user() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "key-backup-ann").await;
    let bob = cluster.create_user(2, "key-backup-bob").await;
    let old_key = "1".repeat(32);
    let new_key = "2".repeat(32);
    assert_refused(&ann, "GET", BACKUP, None, "not_found").await;
    let created = ann.request_ok("PUT", BACKUP, Some(&json!({ "keyId": old_key }))).await;
    assert_eq!((&created["keyId"], &created["entries"]), (&json!(old_key), &json!(0)));

    // The largest update: 500 entries with the longest ids and, together, 256 KiB of data.
    let entry = |number: usize, bytes: usize| json!({ "id": format!("m/{number:0158}"), "data": STANDARD.encode(vec![7_u8; bytes]) });
    let mut entries: Vec<Value> = (0..499).map(|number| entry(number, 1)).collect();
    entries.push(entry(499, (256 << 10) - 499));
    let update = json!({ "keyId": old_key, "put": entries });
    ann.request_ok("PATCH", ENTRIES, Some(&update)).await;
    let too_large = json!({ "keyId": old_key, "put": [entry(0, (256 << 10) + 1)] });
    assert_refused(&ann, "PATCH", ENTRIES, Some(&too_large), "too_large").await;

    let first = ann.request_ok("GET", &format!("{ENTRIES}?prefix=m/&limit=300"), None).await;
    assert!(first["entries"] == json!(entries[..300]), "the first page differs");
    let after = first["next"].as_str().expect("more entries follow");
    let second = ann.request_ok("GET", &format!("{ENTRIES}?after={after}"), None).await;
    assert!(second["entries"] == json!(entries[300..]), "the second page differs");
    assert_eq!(second["next"], Value::Null);
    let backup = ann.request_ok("GET", BACKUP, None).await;
    let storage = ann.request_ok("GET", "/v1/users/me/storage", None).await;
    assert_eq!((&backup["entries"], &backup["bytes"]), (&json!(500), &storage["usedBytes"]));
    assert_refused(&bob, "GET", ENTRIES, None, "not_found").await;

    assert_refused(&ann, "PUT", BACKUP, Some(&json!({ "keyId": new_key })), "conflict").await;
    ann.request_ok("PUT", BACKUP, Some(&json!({ "keyId": new_key, "replaces": old_key }))).await;
    let stale = json!({ "keyId": old_key, "delete": ["m/0"] });
    assert_refused(&ann, "PATCH", ENTRIES, Some(&stale), "conflict").await;
    let page = ann.request_ok("GET", ENTRIES, None).await;
    assert_eq!(page, json!({ "keyId": new_key, "entries": [], "next": null }));

    for _ in 0..2 {
        ann.request_ok("DELETE", BACKUP, None).await;
    }
    assert_refused(&ann, "PATCH", ENTRIES, Some(&stale), "not_found").await;
}
