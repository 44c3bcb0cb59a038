//! A request whose credential is revoked while its body is on the way is refused.

use super::*;
use crate::api::as_user;

/// A request that the node has authenticated, and of whose body it lacks the last byte.
struct UnfinishedRequest(TcpStream, u8);

impl UnfinishedRequest {
    async fn start(target: &Target<'_>, request: &str, token: &str, body: &str) -> Self {
        let token = format!("{token}\r\nexpect: 100-continue");
        let mut stream = start_request(target.rest.node, request, &token, body.len()).await;
        let mut interim = *b"HTTP/1.1 100 Continue\r\n\r\n";
        stream.read_exact(&mut interim).await.expect("the node responds");
        assert!(interim.starts_with(b"HTTP/1.1 100"), "{request} is authenticated");
        let (last, rest) = body.as_bytes().split_last().expect("a body");
        stream.write_all(rest).await.expect("the node reads");
        Self(stream, *last)
    }

    /// Returns the code of the problem.
    async fn finish(mut self) -> Value {
        // The node may have refused the request already.
        let _ = self.0.write_all(&[self.1]).await;
        Response::read(self.0).await.json()["code"].take()
    }
}

#[test]
fn credential_is_checked_again_when_the_body_has_arrived() {
    with_target(async |target| {
        let Target { key, operator, .. } = target;
        let mallory = target.user("mallory").await;
        let _ = target.user("alice").await;
        let message =
            json!({ "receiverId": "alice", "messageId": "m", "messageText": "x" }).to_string();
        let form = format!("{mallory}\r\ncontent-type: multipart/form-data; boundary=b");
        let file = "--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\nx\r\n--b";
        let mut requests = Vec::new();
        for (request, token, body) in [
            ("POST /v1/messages", &mallory, &*message),
            ("POST /v1/messages", &as_user(key, "mallory"), &message),
            ("POST /asset", &mallory, "file"),
            ("POST /asset", &form, file),
            ("POST /v1/uploads", &with_tus_headers(&mallory, 4), "file"),
            ("PUT /v1/users/me/avatar", &mallory, "file"),
        ] {
            requests.push((request, UnfinishedRequest::start(target, request, token, body).await));
        }
        target.prepare("PUT /v1/admin/users/mallory/suspension", key, json!({})).await;
        for (name, request) in requests {
            assert_eq!(request.finish().await, "suspended", "{name}");
        }

        let request = "POST /v1/admin/users/alice/sessions";
        let request = UnfinishedRequest::start(target, request, key, "{}").await;
        target.prepare("DELETE /v1/cluster/api-keys/backend", operator, json!({})).await;
        assert_eq!(request.finish().await, "unauthenticated");

        let claim = target.prepare("POST /v1/cluster/claims", operator, json!({})).await;
        let eve = "e".repeat(64);
        let claim = json!({ "secret": claim["secret"], "name": "eve", "token": eve });
        target.prepare("POST /v1/cluster/claim", "", claim).await;
        let request = "POST /v1/cluster/api-keys";
        let body = r#"{"name":"back-door"}"#;
        let request = UnfinishedRequest::start(target, request, &eve, body).await;
        target.prepare("DELETE /v1/cluster/operators/eve", operator, json!({})).await;
        assert_eq!(request.finish().await, "unauthenticated");
    });
}
