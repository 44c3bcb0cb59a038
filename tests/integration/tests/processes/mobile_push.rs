//! Tests of mobile push notifications against mock services that record their requests: APNs over
//! HTTP/2 with TLS, and FCM over plain HTTP.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use bytes::Bytes;
use ring::rand::SystemRandom;
use ring::signature::{
    self, ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _,
    RSA_PKCS1_2048_8192_SHA256, RsaKeyPair,
};
use serde_json::{Value, json};
use tests::{Cluster, ExternalClient, MockServer, RecordedRequest, wait_until, with_timeout};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_tungstenite::tungstenite::http::{HeaderValue, Response};

/// A Google service account with a key generated for this test.
const SERVICE_ACCOUNT: &str = include_str!("../push/service-account.json");

/// A decoded JWT, with the bytes that its signature covers.
struct ParsedJwt {
    header: Value,
    claims: Value,
    signed: Vec<u8>,
    signature: Vec<u8>,
}

impl ParsedJwt {
    fn from_request(request: &RecordedRequest) -> Self {
        let token = request.header("authorization").strip_prefix("bearer ").expect("a token");
        let (signed, signature) = token.rsplit_once('.').expect("three parts");
        let (header, claims) = signed.split_once('.').expect("three parts");
        let decode = |part: &str| BASE64.decode(part).expect("base64url");
        let json = |part: &str| serde_json::from_slice(&decode(part)).expect("JSON");
        let signature = decode(signature);
        let signed = signed.as_bytes().to_vec();
        Self { header: json(header), claims: json(claims), signed, signature }
    }
}

/// A mock APNs server (HTTP/2 over TLS). It uses each scripted response once, and otherwise
/// responds with 200.
struct MockApns {
    address: SocketAddr,
    requests: UnboundedReceiver<RecordedRequest>,
    script: UnboundedSender<(u16, &'static str)>,
}

impl MockApns {
    async fn start(node_dir: &Path) -> Self {
        let acceptor = tests::tls::acceptor(node_dir, &["h2"]);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let (request_tx, requests) = unbounded_channel();
        let (script, script_rx) = unbounded_channel();
        let script_rx = Arc::new(tokio::sync::Mutex::new(script_rx));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                let request_tx = request_tx.clone();
                let script_rx = Arc::clone(&script_rx);
                tokio::spawn(async move {
                    let _ = serve_connection(acceptor, stream, request_tx, script_rx).await;
                });
            }
        });
        Self { address, requests, script }
    }

    async fn next_request(&mut self) -> RecordedRequest {
        with_timeout(self.requests.recv()).await.expect("the server is running")
    }
}

type ResponseScript = Arc<tokio::sync::Mutex<UnboundedReceiver<(u16, &'static str)>>>;

/// Serves one connection until it closes. Always returns `None`.
async fn serve_connection(
    acceptor: tokio_rustls::TlsAcceptor,
    stream: TcpStream,
    request_tx: UnboundedSender<RecordedRequest>,
    script: ResponseScript,
) -> Option<()> {
    let stream = acceptor.accept(stream).await.ok()?;
    let mut connection = h2::server::handshake(stream).await.ok()?;
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let request_tx = request_tx.clone();
        let script = Arc::clone(&script);
        tokio::spawn(async move {
            let (head, mut stream) = request.into_parts();
            let mut body = Vec::new();
            while let Some(Ok(part)) = stream.data().await {
                let _ = stream.flow_control().release_capacity(part.len());
                body.extend_from_slice(&part);
            }
            let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_owned();
            let headers =
                head.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect();
            let path = head.uri.path().to_owned();
            // Take the scripted response before reporting this request to the test. Once the test
            // has seen the request, it may script the response to the next one, which must not be
            // used here.
            let (status, reason) = script.lock().await.try_recv().unwrap_or((200, ""));
            let _ = request_tx.send(RecordedRequest { path, headers, body });
            let response = Response::builder().status(status).body(()).expect("a status");
            if let Ok(mut send) = respond.send_response(response, false) {
                let _ = send.send_data(Bytes::from_static(reason.as_bytes()), true);
            }
        });
    }
    None
}

/// Generates an APNs signing key. Returns the contents of its `.p8` file and the public key.
fn generate_apns_key() -> (String, Vec<u8>) {
    let random = SystemRandom::new();
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random);
    let key = key.expect("entropy");
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_ref(), &random);
    let public = pair.expect("a valid key").public_key().as_ref().to_vec();
    let text = STANDARD.encode(key.as_ref());
    (format!("-----BEGIN PRIVATE KEY-----\n{text}\n-----END PRIVATE KEY-----\n"), public)
}

/// Starts a node configured for both services. Also returns the APNs mock and the APNs public
/// key.
async fn start_cluster(fcm: &MockServer) -> (Cluster, MockApns, Vec<u8>) {
    let mut cluster = Cluster::builder().nodes(1).prepare();
    let apple = MockApns::start(&cluster.node_dir(1)).await;
    let (key, public) = generate_apns_key();
    let node_dir = cluster.node_dir(1);
    std::fs::write(node_dir.join("apple.p8"), &key).expect("the directory is writable");
    std::fs::write(node_dir.join("google.json"), SERVICE_ACCOUNT)
        .expect("the directory is writable");
    let extra_config = format!(
        "[push.apns]\nkey = \"apple.p8\"\nkey_id = \"KEY\"\nteam = \"TEAM\"\n\
         topic = \"org.example.app\"\nurl = \"https://{}\"\n\
         [push.fcm]\naccount = \"google.json\"\nurl = \"{}\"\n",
        apple.address,
        fcm.url(""),
    );
    cluster.configure(1, &extra_config);
    cluster.start_all().await;
    (cluster, apple, public)
}

async fn register(user: &ExternalClient, kind: &str, token: &str) {
    let body = json!({ "kind": kind, "token": token });
    user.request_ok("POST", "/v1/push", Some(&body)).await;
}

/// Returns whether every registration has completed its notifications up to `number`.
async fn all_done(user: &ExternalClient, number: u64) -> bool {
    let list = user.request_ok("GET", "/v1/push", None).await;
    let list = list["registrations"].as_array().expect("a list").clone();
    list.iter().all(|registration| registration["done"] == json!(number))
}

async fn registration_count(user: &ExternalClient) -> usize {
    user.rest().get("/v1/push").await["registrations"].as_array().expect("a list").len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apns_and_fcm_requests_have_the_required_format_and_signature() {
    let mut google = MockServer::start().await;
    let (cluster, mut apple, apple_public) = start_cluster(&google).await;
    let anna = cluster.create_user(1, "dev-anna").await;
    let ben = cluster.create_user(1, "dev-ben").await;
    register(&ben, "apns", "a0b1c2").await;
    register(&ben, "fcm", "d3:e4-f5_g6").await;
    let mut chat = anna.open_chat().await;
    let ack = chat.send_text_ok("dev-ben", "m1", "nobody else may read this").await;
    let conversation = &ack["conversationId"];

    let request = apple.next_request().await;
    assert_eq!(request.path, "/3/device/a0b1c2");
    assert_eq!(request.header("apns-topic"), "org.example.app");
    assert_eq!(request.header("apns-push-type"), "alert");
    let body = request.json();
    assert_eq!((&body["conversationId"], &body["sequence"]), (conversation, &json!(1)));
    assert_eq!(body["aps"]["mutable-content"], 1, "{body}");
    assert_eq!(
        (&body["aps"]["sound"], &body["aps"]["thread-id"]),
        (&json!("default"), conversation)
    );
    let token = ParsedJwt::from_request(&request);
    assert_eq!(token.header, json!({ "alg": "ES256", "kid": "KEY" }));
    assert_eq!(token.claims["iss"], "TEAM");
    let key = signature::UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &apple_public);
    key.verify(&token.signed, &token.signature).expect("the token is signed with the APNs key");

    let request = google.next_request().await;
    assert_eq!(request.path, "/v1/projects/test-project/messages:send");
    let message = &request.json()["message"];
    assert_eq!(message["token"], "d3:e4-f5_g6");
    let data = json!({ "conversationId": conversation, "sequence": "1", "unread": "1" });
    assert_eq!(message["data"], data, "FCM data values are strings");
    assert_eq!(message["apns"]["payload"]["aps"], body["aps"], "FCM also reaches iPhones");
    let token = ParsedJwt::from_request(&request);
    assert_eq!((&token.header["alg"], &token.header["kid"]), (&json!("RS256"), &json!("key-1")));
    assert_eq!(token.claims["aud"], json!(google.url("/")));
    let account: Value = serde_json::from_str(SERVICE_ACCOUNT).expect("JSON");
    let lines = account["private_key"].as_str().expect("PEM").lines();
    let key: String = lines.filter(|line| !line.starts_with("-----")).collect();
    let pair = RsaKeyPair::from_pkcs8(&STANDARD.decode(key).expect("base64")).expect("a key");
    let key = signature::UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, pair.public());
    key.verify(&token.signed, &token.signature).expect("signed with the account's key");

    wait_until("both notifications are done", async || all_done(&ben, 1).await).await;

    let read = format!("PUT /v1/conversations/{}/read", conversation.as_str().expect("an id"));
    ben.rest().ok(&read, json!({ "sequence": 1 })).await;
    let request = apple.next_request().await;
    assert_eq!(
        ["apns-push-type", "apns-priority"].map(|it| request.header(it)),
        ["background", "5"]
    );
    assert_eq!(request.json()["aps"], json!({ "content-available": 1 }));
    assert_eq!(google.next_request().await.json()["message"]["data"]["correction"], "withdraw");

    // A service failure is retried, but an invalid device token removes the registration.
    apple.script.send((503, "{}")).expect("the server is running");
    apple.script.send((400, r#"{"reason":"BadDeviceToken"}"#)).expect("the server is running");
    chat.send_text_ok("dev-ben", "m2", "text").await;
    for _ in 0..2 {
        assert_eq!(apple.next_request().await.json()["sequence"], 2);
    }
    wait_until("one registration is left", async || registration_count(&ben).await == 1).await;
    assert_eq!(google.next_request().await.json()["message"]["data"]["sequence"], "2");
}
