//! The names and types of uploaded files, on the shipped defaults.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use chat::{AssetId, Attachment, Body, Seq};
use client::{Client, Config, Consistency, HistoryQuery, OutgoingMessage, Recipient};
use serde_json::json;

use crate::api::{RestClient, start_default_cluster};
use crate::load::{login, user};
use crate::synod::{TEST_TIMEOUT, TestHome, eventually};

const PASSWORD: &str = "a long password";
const JPEG: &[u8] = b"\xff\xd8\xff\xe0";
const NAME: &str = "Übersicht März.csv";
const DISPOSITION: &str = "attachment; filename=\"_bersicht M_rz.csv\"; \
                           filename*=UTF-8''%C3%9Cbersicht%20M%C3%A4rz.csv";
const TUS: &str = "tus-resumable: 1.0.0\r\ncontent-type: application/offset+octet-stream\r\n\
                   upload-length: 4\r\nupload-metadata:";

struct Uploader {
    api: RestClient,
    token: String,
}

impl Uploader {
    /// Returns the header `wanted` of the response. Retries while the node is busy.
    fn call(&self, request: &str, headers: &str, body: &[u8], wanted: &str) -> String {
        let head = format!(
            "{request} HTTP/1.0\r\nhost: localhost\r\nauthorization: Bearer {}\r\n{headers}\r\n\
             content-length: {}\r\n\r\n",
            self.token,
            body.len()
        );
        let mut response = Vec::new();
        eventually("the node responds", || {
            response.clear();
            let mut stream = TcpStream::connect(self.api.node).expect("the node listens");
            stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout");
            stream.write_all(&[head.as_bytes(), body].concat()).is_ok()
                && stream.read_to_end(&mut response).is_ok()
                && !matches!(response.get(9..12), None | Some(b"429" | b"503" | b"504"))
        });
        let response = String::from_utf8_lossy(&response);
        let value = response.lines().find_map(|line| line.strip_prefix(wanted)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no {wanted} in {response}")).to_owned()
    }

    fn upload(&self, path: &str, headers: &str, body: &[u8]) -> String {
        let location = self.call(&format!("POST {path}"), headers, body, "location");
        format!("/v1.0/asset/{}", location.rsplit(['/', '-']).next().expect("an id"))
    }

    fn header(&self, uri: &str, name: &str) -> String {
        self.call(&format!("GET {uri}"), "accept: */*", b"", name)
    }
}

#[test]
fn files_keep_their_names_and_get_their_true_types() {
    let home = TestHome::new();
    let (cluster, [api]) = start_default_cluster(&home);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    assert!(matches!(runtime.block_on(api.register("ann", PASSWORD)), 201 | 409));
    let ann = Uploader { api, token: runtime.block_on(api.session("ann", PASSWORD)) };
    let uris = [mistyped_files_are_accepted(&ann), every_kind_of_upload_keeps_the_name(&ann)];
    let ca = std::fs::read(&cluster.ca).expect("the CA");
    let config = Config::new(vec![cluster.nodes[0].client], ca);
    runtime.block_on(Box::pin(message_describes_its_files_until_deleted(&ann, config, uris)));
}

/// Returns the URI of a JPEG.
fn mistyped_files_are_accepted(ann: &Uploader) -> String {
    let svg = ann.upload("/asset", "content-type: image/svg+xml", b"\n<svg onload='alert(1)'/>");
    assert_eq!(ann.header(&svg, "content-disposition"), "attachment");
    assert!(ann.header(&svg, "content-security-policy").contains("sandbox"));
    let raw = ann.upload("/asset", "content-type: image/png", JPEG);
    let tus = ann.upload("/v1/uploads", &format!("{TUS} filetype aW1hZ2UvcG5n"), JPEG);
    for uri in [&raw, &tus] {
        assert_eq!(ann.header(uri, "content-type"), "image/jpeg");
    }
    raw
}

/// Returns the URI of a CSV file.
fn every_kind_of_upload_keeps_the_name(ann: &Uploader) -> String {
    let form = format!(
        "--x\r\nContent-Disposition: form-data; name=\"file\"; filename=\"{NAME}\"\r\n\
         Content-Type: text/csv\r\n\r\na,b\r\n--x--\r\n"
    );
    let form =
        ann.upload("/asset", "content-type: multipart/form-data; boundary=x", form.as_bytes());
    let raw = ann.upload("/asset", &format!("content-disposition: {DISPOSITION}"), b"a,b");
    let tus = ann.upload(
        "/v1/uploads",
        &format!("{TUS} filename w5xiZXJzaWNodCBNw6Ryei5jc3Y="),
        b"a,b\n",
    );
    for uri in [&form, &raw, &tus] {
        assert_eq!(ann.header(uri, "content-disposition"), DISPOSITION);
    }
    form
}

async fn message_describes_its_files_until_deleted(
    ann: &Uploader,
    config: Config,
    uris: [String; 2],
) {
    let credentials = login(&config, &user("ann"), PASSWORD, "test").await.expect("a session");
    let (client, _inbox) = Client::connect(config, credentials).expect("valid");
    let asset = AssetId::new([0; 16]);
    let forged = Attachment { asset, name: "forged".into(), media_type: "a/b".into(), size: 1 };
    let conversation = Recipient::User(user("ann"));
    for attachment_uris in [uris.to_vec(), Vec::new()] {
        let body = Body { attachment_uris, attachments: vec![forged.clone()], ..Body::default() };
        client.send_message(OutgoingMessage::new(conversation.clone(), body)).await.expect("sent");
    }
    let consistency = Consistency::Linearizable;
    let query = HistoryQuery { conversation, after: Seq(0), before: None, limit: 2, consistency };
    let page = client.history(query).await.expect("a page");
    let [first, second] =
        [0, 1].map(|at| proto::frame::message_from_wire(page.messages[at].clone()).expect("valid"));
    assert_eq!(first.body.attachments[1].name, NAME);
    assert_eq!(second.body.attachments, []);

    let call = async |method: &str| {
        let request = format!("{method} /v1/messages/{}", first.canonical_id());
        ann.api.call_raw(&request, &ann.token, "").await.1
    };
    let expected = json!([
        { "uri": uris[0], "name": "", "type": "image/jpeg", "size": 4 },
        { "uri": uris[1], "name": NAME, "type": "text/csv", "size": 3 },
    ]);
    assert_eq!(call("GET").await["attachments"], expected);
    call("DELETE").await;
    let deleted = call("GET").await;
    assert_eq!((&deleted["deleted"], deleted.get("attachments")), (&json!(true), None));
}
