//! A mock HTTP/1.1 server that records requests and sends scripted responses.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use ring::hmac;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::net::{Listener, Stream};
use crate::with_timeout;

/// How the server responds to one request.
#[derive(Debug, Clone)]
pub enum MockReply {
    /// Respond with this status.
    Status(u16),
    /// Respond with this status and this body.
    Json(u16, Value),
    /// Keep the connection open without responding.
    NoResponse,
    /// Close the connection without responding.
    Close,
    /// Respond with 200 and this body after this time.
    Delayed(Duration, Value),
    /// Respond as this function decides.
    ByRequest(fn(&RecordedRequest) -> MockReply),
}

/// A request that a mock server has received.
#[derive(Debug, Clone)]
pub struct RecordedRequest {
    /// The path, with the query.
    pub path: String,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl RecordedRequest {
    /// Returns the value of a header, or an empty string; `name` must be in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value.as_str())
    }

    /// Parses the body, and panics if it is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the body is JSON")
    }

    /// Asserts that the request is signed with `secret` as Standard Webhooks specifies.
    pub fn assert_signed_with(&self, secret: &str) {
        let key = STANDARD.decode(secret.strip_prefix("whsec_").expect("the prefix"));
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key.expect("base64"));
        let head = format!("{}.{}.", self.header("webhook-id"), self.header("webhook-timestamp"));
        let mac = hmac::sign(&key, &[head.as_bytes(), &self.body].concat());
        assert_eq!(self.header("webhook-signature"), format!("v1,{}", STANDARD.encode(mac)));
    }

    /// Returns a webhook's notification number and the seq of the message that it is about.
    #[must_use]
    pub fn number_and_seq(&self) -> (u64, u64) {
        let body = self.json();
        let number = |field: &str| body[field].as_u64().expect("a number");
        (number("seq"), number("sequence"))
    }
}

/// A running mock server on a loopback port.
pub struct MockServer {
    address: SocketAddr,
    requests: UnboundedReceiver<RecordedRequest>,
    script: Arc<Mutex<ReplyScript>>,
}

struct ReplyScript {
    queued: VecDeque<MockReply>,
    default_reply: MockReply,
}

impl MockServer {
    /// Starts a server that responds with 200 until it is told otherwise.
    pub async fn start() -> Self {
        let mut listener = Listener::bind().await;
        let address = listener.address;
        let script = ReplyScript { queued: VecDeque::new(), default_reply: MockReply::Status(200) };
        let script = Arc::new(Mutex::new(script));
        let (request_tx, requests) = unbounded_channel();
        let shared = Arc::clone(&script);
        tokio::spawn(async move {
            loop {
                let stream = listener.accept().await;
                tokio::spawn(serve_connection(stream, request_tx.clone(), Arc::clone(&shared)));
            }
        });
        Self { address, requests, script }
    }

    /// Returns the URL of `path` on this server.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Sets the replies to the next requests, after those already queued.
    pub fn queue_replies(&self, replies: &[MockReply]) {
        self.script.lock().queued.extend(replies.iter().cloned());
    }

    /// Sets the reply to use when none is queued.
    pub fn set_default_reply(&self, reply: MockReply) {
        self.script.lock().default_reply = reply;
    }

    /// Waits for the next request.
    pub async fn next_request(&mut self) -> RecordedRequest {
        with_timeout(self.requests.recv()).await.expect("the server is running")
    }

    /// Returns the next request if one has already arrived.
    pub fn try_next_request(&mut self) -> Option<RecordedRequest> {
        self.requests.try_recv().ok()
    }
}

async fn serve_connection(
    mut stream: Box<dyn Stream>,
    request_tx: UnboundedSender<RecordedRequest>,
    script: Arc<Mutex<ReplyScript>>,
) {
    let Some(request) = read_request(&mut stream).await else { return };
    let mut reply = {
        let mut script = script.lock();
        script.queued.pop_front().unwrap_or_else(|| script.default_reply.clone())
    };
    while let MockReply::ByRequest(decide) = reply {
        reply = decide(&request);
    }
    if request_tx.send(request).is_err() {
        return;
    }
    let (status, body) = match reply {
        MockReply::Status(status) => (status, String::new()),
        MockReply::Json(status, body) => (status, body.to_string()),
        MockReply::Delayed(delay, body) => {
            crate::advance(delay).await;
            (200, body.to_string())
        }
        MockReply::Close | MockReply::ByRequest(_) => return,
        MockReply::NoResponse => {
            // Wait until the client closes the connection.
            let _ = stream.read_u8().await;
            return;
        }
    };
    let response = format!(
        "HTTP/1.1 {status} X\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    );
    let _ = stream.write_all(response.as_bytes()).await;
}

async fn read_request(stream: &mut Box<dyn Stream>) -> Option<RecordedRequest> {
    let mut bytes = Vec::new();
    let head = loop {
        if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break end;
        }
        if stream.read_buf(&mut bytes).await.ok()? == 0 {
            return None;
        }
    };
    let text = String::from_utf8(bytes[..head].to_vec()).ok()?;
    let mut lines = text.split("\r\n");
    let path = lines.next()?.split(' ').nth(1)?.to_owned();
    let parse_header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((name.to_ascii_lowercase(), value.trim().to_owned()))
    };
    let headers: Vec<(String, String)> = lines.filter_map(parse_header).collect();
    let length = headers.iter().find(|(name, _)| name == "content-length");
    let length: usize = length.map_or(Some(0), |(_, value)| value.parse().ok())?;
    let mut body = bytes.split_off(head + 4);
    while body.len() < length {
        if stream.read_buf(&mut body).await.ok()? == 0 {
            return None;
        }
    }
    Some(RecordedRequest { path, headers, body })
}
