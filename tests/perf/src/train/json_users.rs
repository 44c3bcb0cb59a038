//! Clients without an SDK: they write JSON to a WebSocket, and read by REST.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{SinkExt as _, StreamExt as _};
use harness::http;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::Result;

const TEXT: &str = "Could you look at the draft before tomorrow's meeting? The figures on page \
                    three have changed, and I'd like a second opinion on the summary.";
/// One in this many messages is sent to the group.
const GROUP_MESSAGE_EVERY: usize = 40;
/// A client makes one REST read for every this many messages that it sends.
const READ_EVERY: usize = 100;
const ROUND_GRACE: Duration = Duration::from_secs(60);

struct JsonUser {
    node: SocketAddr,
    authorization: String,
    /// The user to whom this client writes.
    peer: String,
    group: String,
}

/// Creates `count` users in one group, spread over `nodes`, and lets them write for `duration`.
pub(super) fn run(nodes: &[SocketAddr], key: &str, count: usize, duration: Duration) -> Result<()> {
    eprintln!("{count} JSON clients on {} nodes", nodes.len());
    let group = format!("json-{}-{count}", nodes.len());
    let names: Vec<_> = (0..count).map(|number| format!("{group}-{number}")).collect();
    let key = format!("Bearer {key}");
    let backend = [("authorization", &*key)];
    let mut users = Vec::new();
    for (number, name) in names.iter().enumerate() {
        call(nodes[0], &format!("PUT /v1/admin/users/{name}"), &backend, b"{}")?;
        let request = format!("POST /v1/admin/users/{name}/sessions");
        let session: Value = serde_json::from_slice(&call(nodes[0], &request, &backend, b"{}")?)?;
        let token = session["accessToken"].as_str().ok_or("no access token")?;
        users.push(JsonUser {
            node: nodes[number % nodes.len()],
            authorization: format!("Bearer {token}"),
            peer: names[(number + 1) % count].clone(),
            group: group.clone(),
        });
    }
    let body = json!({ "groupId": group, "members": names[1..] }).to_string();
    call(nodes[0], "POST /v1/groups", &[backend[0], ("synod-user", &names[0])], body.as_bytes())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let until = Instant::now() + duration;
        let chats = try_join_all(users.iter().map(|user| user.chat(until)));
        tokio::time::timeout_at(until + ROUND_GRACE, chats).await?.map(drop)
    })
}

fn call(node: SocketAddr, request: &str, headers: &[(&str, &str)], body: &[u8]) -> Result<Vec<u8>> {
    match http::call(node, request, headers, body)? {
        (..300, body) => Ok(body),
        (_, problem) => Err(format!("{request}: {}", String::from_utf8_lossy(&problem)).into()),
    }
}

impl JsonUser {
    /// Sends messages, each after the response to the previous one. Fails if the first message is
    /// refused. Later refusals are tolerated, because they may be due to a rate limit.
    async fn chat(&self, until: Instant) -> Result<()> {
        let mut request = format!("ws://{}/chat", self.node).into_client_request()?;
        request.headers_mut().insert("authorization", self.authorization.parse()?);
        let stream = TcpStream::connect(self.node).await?;
        stream.set_nodelay(true)?;
        let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await?;
        for number in (1..).take_while(|_| Instant::now() < until) {
            let (field, to) = match number % GROUP_MESSAGE_EVERY {
                0 => ("groupId", &self.group),
                _ => ("receiverId", &self.peer),
            };
            let id = format!("{}-{number:09}", self.peer);
            let item = format!(r#""{field}":"{to}","messageId":"{id}","messageText":"{TEXT}""#);
            socket.send(Message::text(format!(r#"{{"payload":[{{{item}}}]}}"#))).await?;
            let answer = loop {
                let frame = socket.next().await.ok_or("disconnected")??.into_text()?;
                if frame.contains(&id) {
                    break frame;
                }
            };
            if number == 1 && answer.contains(r#""error""#) {
                return Err(format!("a send was refused: {answer}").into());
            }
            if number % READ_EVERY == 1 {
                self.read().await?;
            }
        }
        Ok(())
    }

    /// Reads the data that an application shows first. A node under load may refuse these requests.
    async fn read(&self) -> Result<()> {
        let history = format!("GET /messages/{}?limit=50", self.peer);
        let (node, authorization) = (self.node, self.authorization.clone());
        let reads = tokio::task::spawn_blocking(move || {
            let headers = [("authorization", &*authorization), ("accept-encoding", "gzip")];
            for request in ["GET /v1/conversations", "GET /v1/unread", &history] {
                match http::call(node, request, &headers, b"") {
                    Ok((200 | 429 | 503, _)) => {}
                    Ok((status, _)) => return Err(format!("{request}: status {status}")),
                    Err(error) => return Err(format!("{request}: {error}")),
                }
            }
            Ok(())
        });
        Ok(reads.await??)
    }
}
