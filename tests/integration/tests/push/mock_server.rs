//! A mock HTTP/1.1 server that records requests and sends scripted responses.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::Value;
use tests::with_timeout;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// How the server responds to one request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MockReply {
    /// Respond with this status.
    Status(u16),
    /// Keep the connection open without responding.
    NoResponse,
}

#[derive(Debug, Clone)]
pub(crate) struct RecordedRequest {
    pub(crate) path: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl RecordedRequest {
    pub(crate) fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value.as_str())
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the body is JSON")
    }

    /// Returns a webhook's notification number and the seq of the message that it is about.
    pub(crate) fn number_and_seq(&self) -> (u64, u64) {
        let body = self.json();
        let number = |field: &str| body[field].as_u64().expect("a number");
        (number("seq"), number("sequence"))
    }
}

/// A running mock server on a loopback port.
pub(crate) struct MockServer {
    address: SocketAddr,
    requests: UnboundedReceiver<RecordedRequest>,
    script: Arc<Mutex<ReplyScript>>,
}

struct ReplyScript {
    queued: VecDeque<MockReply>,
    default_reply: MockReply,
}

impl MockServer {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let script = ReplyScript { queued: VecDeque::new(), default_reply: MockReply::Status(200) };
        let script = Arc::new(Mutex::new(script));
        let (request_tx, requests) = unbounded_channel();
        let shared = Arc::clone(&script);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_connection(stream, request_tx.clone(), Arc::clone(&shared)));
            }
        });
        Self { address, requests, script }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Sets the replies to the next requests, after those already queued.
    pub(crate) async fn queue_replies(&self, replies: &[MockReply]) {
        self.script.lock().await.queued.extend(replies);
    }

    /// Sets the reply to use when none is queued.
    pub(crate) async fn set_default_reply(&self, reply: MockReply) {
        self.script.lock().await.default_reply = reply;
    }

    /// Waits for the next request.
    pub(crate) async fn next_request(&mut self) -> RecordedRequest {
        with_timeout(self.requests.recv()).await.expect("the server is running")
    }

    /// Returns the next request if one has already arrived.
    pub(crate) fn try_next_request(&mut self) -> Option<RecordedRequest> {
        self.requests.try_recv().ok()
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    request_tx: UnboundedSender<RecordedRequest>,
    script: Arc<Mutex<ReplyScript>>,
) {
    let Some(request) = read_request(&mut stream).await else { return };
    let reply = {
        let mut script = script.lock().await;
        let default_reply = script.default_reply;
        script.queued.pop_front().unwrap_or(default_reply)
    };
    if request_tx.send(request).is_err() {
        return;
    }
    match reply {
        MockReply::Status(status) => {
            let response =
                format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            let _ = stream.write_all(response.as_bytes()).await;
        }
        MockReply::NoResponse => {
            // Wait until the client closes the connection.
            let _ = stream.read_u8().await;
        }
    }
}

async fn read_request(stream: &mut TcpStream) -> Option<RecordedRequest> {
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
