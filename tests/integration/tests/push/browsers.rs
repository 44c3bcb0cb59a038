//! Tests of Web Push: notifications go through a push service and only the browser can decrypt them
//! (RFC 8030, 8291, 8292).

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey, agree_ephemeral};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{self, ECDSA_P256_SHA256_FIXED};
use serde_json::{Value, json};
use tests::{
    Cluster, ExternalClient, MockReply, MockServer, RecordedRequest, cluster_test, holds_after,
};

use super::webhooks::{RESULT_DELAY, registration_after};

/// Time for a new cluster to create its VAPID key.
const KEY_CREATION_DELAY: Duration = Duration::from_secs(1);

/// The keys of a browser's push subscription.
struct MockBrowser {
    private: EphemeralPrivateKey,
    public: Vec<u8>,
    auth: [u8; 16],
}

impl MockBrowser {
    fn new() -> Self {
        let private = EphemeralPrivateKey::generate(&ECDH_P256, &SystemRandom::new());
        let private = private.expect("entropy");
        let public = private.compute_public_key().expect("a public key").as_ref().to_vec();
        Self { private, public, auth: [9; 16] }
    }

    fn subscription(&self, server: &MockServer, path: &str) -> Value {
        json!({
            "kind": "webpush",
            "endpoint": server.url(path),
            "p256dh": BASE64.encode(&self.public),
            "auth": BASE64.encode(self.auth),
        })
    }

    /// Decrypts a push message as a browser does (RFC 8291, section 3.4).
    fn decrypt(self, message: &[u8]) -> Value {
        let (salt, rest) = message.split_at(16);
        let (record_size, rest) = rest.split_at(4);
        assert_eq!(record_size, 4096_u32.to_be_bytes());
        assert_eq!(rest[0], 65, "the length of the sender's public key");
        let (sender_key, ciphertext) = rest[1..].split_at(65);
        let public = self.public.clone();
        let peer = UnparsedPublicKey::new(&ECDH_P256, sender_key);
        let (key, nonce) = agree_ephemeral(self.private, &peer, |secret| {
            let prk = hmac_sha256(&self.auth, &[secret]);
            let ikm = hmac_sha256(&prk, &[b"WebPush: info\0", &public, sender_key, &[1]]);
            let prk = hmac_sha256(salt, &[&ikm]);
            let key = hmac_sha256(&prk, &[b"Content-Encoding: aes128gcm\0", &[1]]);
            (key, hmac_sha256(&prk, &[b"Content-Encoding: nonce\0", &[1]]))
        })
        .expect("both keys are valid");
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key[..16]).expect("16 bytes"));
        let nonce = Nonce::try_assume_unique_for_key(&nonce[..12]).expect("12 bytes");
        let mut ciphertext = ciphertext.to_vec();
        let plaintext =
            key.open_in_place(nonce, Aad::empty(), &mut ciphertext).expect("the message decrypts");
        let (delimiter, text) = plaintext.split_last().expect("a padding delimiter");
        assert_eq!(*delimiter, 2, "the delimiter marks the last record");
        serde_json::from_slice(text).expect("JSON")
    }
}

fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    parts.iter().for_each(|part| context.update(part));
    context.sign().as_ref().to_vec()
}

/// Verifies the request's VAPID token against `application_key` and returns its claims.
fn verify_vapid_claims(request: &RecordedRequest, application_key: &str) -> Value {
    let value = request.header("authorization").strip_prefix("vapid t=").expect("RFC 8292");
    let (token, key) = value.split_once(", k=").expect("a key");
    assert_eq!(key, application_key, "the key that the browser subscribed with");
    let (signed, signature) = token.rsplit_once('.').expect("three parts");
    let key = BASE64.decode(key).expect("base64url");
    let signature = BASE64.decode(signature).expect("base64url");
    let key = signature::UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key);
    key.verify(signed.as_bytes(), &signature).expect("signed by the cluster");
    let claims = signed.split_once('.').expect("two parts").1;
    serde_json::from_slice(&BASE64.decode(claims).expect("base64url")).expect("JSON")
}

/// Returns the cluster's VAPID public key, as the user's node reports it.
async fn application_key(user: &ExternalClient) -> String {
    let key = async || user.rest().get("/v1/push").await["applicationServerKey"].take();
    holds_after(KEY_CREATION_DELAY, "the key exists", async || key().await.is_string()).await;
    key().await.as_str().expect("a key").to_owned()
}

#[cluster_test]
async fn web_push_is_encrypted_for_the_browser_and_signed_with_vapid() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "brw-anna").await;
    let ben = cluster.create_user(2, "brw-ben").await;
    let key = application_key(&ben).await;
    assert_eq!(application_key(&anna).await, key, "one key for the cluster");
    let browser = MockBrowser::new();
    let subscription = browser.subscription(&server, "/sub/1");
    let created = ben.request_ok("POST", "/v1/push", Some(&subscription)).await;
    let again = ben.request_ok("POST", "/v1/push", Some(&subscription)).await;
    assert_eq!(again, created, "registering a subscription is idempotent");
    let mut chat = anna.open_chat().await;
    let ack = chat.send_text_ok("brw-ben", "m1", "nobody else may read this").await;

    let request = server.next_request().await;
    assert_eq!(request.path, "/sub/1");
    assert_eq!(request.header("content-encoding"), "aes128gcm");
    assert!(request.header("ttl").parse::<u32>().is_ok_and(|seconds| seconds > 0));
    let claims = verify_vapid_claims(&request, &key);
    assert_eq!(claims["aud"], json!(server.url("")), "the audience is this push service");
    let payload = browser.decrypt(&request.body);
    let expected = json!({
        "conversationId": ack["conversationId"], "sequence": 1, "unread": 1,
    });
    assert_eq!(payload, expected);
}

#[cluster_test]
async fn subscription_is_removed_on_logout_or_a_404_from_the_service() {
    let cluster = Cluster::start().await;
    let mut server = MockServer::start().await;
    let anna = cluster.create_user(1, "webend-anna").await;
    let ben = cluster.create_user(2, "webend-ben").await;
    let laptop = ben.new_device("laptop").await;
    let first_subscription = MockBrowser::new().subscription(&server, "/here");
    let laptop_subscription = MockBrowser::new().subscription(&server, "/there");
    ben.request_ok("POST", "/v1/push", Some(&first_subscription)).await;
    laptop.request_ok("POST", "/v1/push", Some(&laptop_subscription)).await;
    laptop.request_ok("DELETE", "/v1/sessions/current", None).await;
    let list = ben.request_ok("GET", "/v1/push", None).await;
    let list = list["registrations"].as_array().expect("a list").clone();
    assert_eq!(list.len(), 1, "{list:?}");
    assert_eq!(list[0]["deviceId"], json!(ben.device));
    assert_eq!(list[0].get("endpoint"), None, "the endpoint is a secret and is not listed");

    server.queue_replies(&[MockReply::Status(404)]);
    let mut chat = anna.open_chat().await;
    chat.send_text_ok("webend-ben", "m1", "text").await;
    assert_eq!(server.next_request().await.path, "/here");
    registration_after(RESULT_DELAY, &ben, Value::is_null).await;
}

#[cluster_test]
async fn invalid_subscription_is_refused_with_the_field_name() {
    let cluster = Cluster::start().await;
    let server = MockServer::start().await;
    let ben = cluster.create_user(2, "webbad-ben").await;
    let valid = MockBrowser::new().subscription(&server, "/");
    let not_on_the_curve = BASE64.encode([4; 65]);
    for (field, value) in [
        ("endpoint", json!("http:/")),
        ("p256dh", json!("AAAA")),
        ("p256dh", json!(not_on_the_curve)),
        ("p256dh", json!(7)),
        ("auth", json!("not base64!")),
    ] {
        let mut invalid = valid.clone();
        invalid[field] = value;
        let (status, problem) = ben.request_err("POST", "/v1/push", Some(&invalid)).await;
        assert_eq!((status, &problem["field"]), (400, &json!(field)), "{problem}");
    }
}
