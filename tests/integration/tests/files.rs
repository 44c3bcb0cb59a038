//! The names and types of uploaded files.

use serde_json::{Value, json};
use tests::{Cluster, RestClient, cluster_test, str_field};

const JPEG: &[u8] = b"\xff\xd8\xff\xe0";
const NAME: &str = "Übersicht März.csv";
const DISPOSITION: &str = "attachment; filename=\"_bersicht M_rz.csv\"; \
                           filename*=UTF-8''%C3%9Cbersicht%20M%C3%A4rz.csv";

/// Returns the URI of the new asset.
async fn upload(user: &RestClient, path: &str, headers: &[(&str, &str)], body: &[u8]) -> String {
    let response = user.send(&format!("POST {path}"), headers, body).await;
    let location = response.header("location").unwrap_or_else(|| panic!("{}", response.json()));
    format!("/v1.0/asset/{}", location.rsplit(['/', '-']).next().expect("an id"))
}

async fn upload_with_tus(user: &RestClient, metadata: &str, body: &[u8]) -> String {
    let headers = [
        ("tus-resumable", "1.0.0"),
        ("content-type", "application/offset+octet-stream"),
        ("upload-length", &body.len().to_string()),
        ("upload-metadata", metadata),
    ];
    upload(user, "/v1/uploads", &headers, body).await
}

async fn upload_csv_in_form(user: &RestClient) -> String {
    let form = format!(
        "--x\r\nContent-Disposition: form-data; name=\"file\"; filename=\"{NAME}\"\r\n\
         Content-Type: text/csv\r\n\r\na,b\r\n--x--\r\n"
    );
    let headers = [("content-type", "multipart/form-data; boundary=x")];
    upload(user, "/asset", &headers, form.as_bytes()).await
}

async fn header(user: &RestClient, uri: &str, name: &str) -> String {
    let response = user.send(&format!("GET {uri}"), &[], b"").await;
    response.header(name).unwrap_or_else(|| panic!("no {name} in {response:?}")).to_owned()
}

#[cluster_test]
async fn mistyped_files_are_accepted_and_get_their_true_types() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let script = b"\n<svg onload='alert(1)'/>";
    let svg = upload(&ann, "/asset", &[("content-type", "image/svg+xml")], script).await;
    assert_eq!(header(&ann, &svg, "content-disposition").await, "attachment");
    assert!(header(&ann, &svg, "content-security-policy").await.contains("sandbox"));
    let raw = upload(&ann, "/asset", &[("content-type", "image/png")], JPEG).await;
    let tus = upload_with_tus(&ann, "filetype aW1hZ2UvcG5n", JPEG).await;
    for uri in [raw, tus] {
        assert_eq!(header(&ann, &uri, "content-type").await, "image/jpeg");
    }
}

#[cluster_test]
async fn every_kind_of_upload_keeps_the_name() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let form = upload_csv_in_form(&ann).await;
    let raw = upload(&ann, "/asset", &[("content-disposition", DISPOSITION)], b"a,b").await;
    let tus = upload_with_tus(&ann, "filename w5xiZXJzaWNodCBNw6Ryei5jc3Y=", b"a,b\n").await;
    for uri in [form, raw, tus] {
        assert_eq!(header(&ann, &uri, "content-disposition").await, DISPOSITION);
    }
}

#[cluster_test]
async fn message_describes_its_files_until_deleted() {
    let cluster = Cluster::start().await;
    let ann = cluster.create_user(1, "ann").await.rest();
    let uris = [
        upload(&ann, "/asset", &[("content-type", "image/png")], JPEG).await,
        upload_csv_in_form(&ann).await,
    ];
    let message = json!({ "receiverId": "ann", "messageId": "m", "attachmentURI": uris });
    let sent = ann.ok("POST /v1/messages", message).await;
    let path = format!("/v1/messages/{}", str_field(&sent, "canonicalId"));
    let expected = json!([
        { "uri": uris[0], "name": "", "type": "image/jpeg", "size": 4 },
        { "uri": uris[1], "name": NAME, "type": "text/csv", "size": 3 },
    ]);
    assert_eq!(ann.get(&path).await["attachments"], expected);
    ann.ok(&format!("DELETE {path}"), Value::Null).await;
    let deleted = ann.get(&path).await;
    assert_eq!((&deleted["deleted"], deleted.get("attachments")), (&json!(true), None));
}
