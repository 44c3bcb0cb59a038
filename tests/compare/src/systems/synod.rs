//! Synod: the demo's three nodes on their defaults. Clients send JSON over WebSocket with TLS, and
//! read the history over HTTPS.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use reqwest::{Method, RequestBuilder};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::{client::TlsStream, rustls::ClientConfig};
use tokio_tungstenite::tungstenite::{
    Message, client::IntoClientRequest as _, protocol::WebSocketConfig,
};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::{Conversation, PAGE_MESSAGES, Sender, System, Texts, connect_tls, port, trust};
use crate::servers::{Servers, retry};

type Socket = WebSocketStream<TlsStream<TcpStream>>;

#[derive(Clone)]
pub struct Synod {
    tls: Arc<ClientConfig>,
    http: reqwest::Client,
    api_key: String,
}

/// The fields of a server frame or history page that matter here.
#[derive(Deserialize)]
struct Frame {
    #[serde(default)]
    payload: Vec<Item>,
    /// The messages of a history page, or those that were stored while the reader was connecting.
    #[serde(default)]
    messages: Vec<Frame>,
    error: Option<Value>,
}

impl Frame {
    fn into_items(self) -> impl Iterator<Item = Item> {
        self.payload.into_iter().chain(self.messages.into_iter().flat_map(|frame| frame.payload))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    message_id: Option<String>,
    message_text: Option<String>,
    error: Option<Value>,
}

impl Synod {
    pub async fn start(servers: &mut Servers, binary: Option<&Path>) -> Result<Self> {
        let binary = binary.map_or_else(shipped_binary, Path::to_owned);
        let binary = binary
            .canonicalize()
            .with_context(|| format!("no {}; run `cargo xtask pgo`", binary.display()))?;
        let mut demo = Command::new(binary);
        demo.args(["demo", "--no-chaos", "--data", "demo", "--port-base", &port(0, 0).to_string()]);
        servers.spawn(&mut demo)?;
        let api_key = retry(async || {
            let key = std::fs::read_to_string(servers.path("demo/api-key"))?;
            ensure!(!key.is_empty(), "the demo has written no API key");
            Ok(key.trim().to_owned())
        });
        let api_key = api_key.await?;
        let tls = trust(&servers.path("demo/ca.pem"))?;
        let http = reqwest::Client::builder().no_proxy().use_preconfigured_tls((*tls).clone());
        Ok(Self { tls, http: http.build()?, api_key })
    }

    fn request(&self, method: Method, user: usize, path: &str) -> RequestBuilder {
        self.http.request(method, format!("https://127.0.0.1:{}{path}", port(user, 0)))
    }

    /// Calls the backend API, on behalf of the user `acting` if one is given. Retries on failure,
    /// because a node limits new connections and may refuse this one.
    async fn call(
        &self,
        method: Method,
        path: &str,
        acting: Option<usize>,
        body: Value,
    ) -> Result<Value> {
        retry(async || {
            let mut request = self.request(method.clone(), 0, path).bearer_auth(&self.api_key);
            if let Some(user) = acting {
                request = request.header("Synod-User", format!("u{user}"));
            }
            let response = request.body(body.to_string()).send().await?.error_for_status()?;
            Ok(serde_json::from_slice(&response.bytes().await?)?)
        })
        .await
    }

    /// Signs a user in. Returns the access token and the connection.
    async fn connect(&self, user: usize) -> Result<(String, Socket)> {
        let path = format!("/v1/admin/users/u{user}/sessions");
        let session = self.call(Method::POST, &path, None, json!({})).await?;
        let token = session["accessToken"].as_str().context("no access token")?;
        let mut socket = retry(async || {
            let mut request = "wss://127.0.0.1/chat?encoding=text".into_client_request()?;
            request.headers_mut().insert("authorization", format!("Bearer {token}").parse()?);
            let stream = connect_tls(&self.tls, port(user, 0)).await?;
            // Use a small read buffer, because the library clears the whole buffer before each
            // read.
            let config = WebSocketConfig::default().read_buffer_size(4096);
            Ok(client_async_with_config(request, stream, Some(config)).await?.0)
        })
        .await?;
        next_items(&mut socket).await.context("no greeting")?;
        Ok((token.to_owned(), socket))
    }
}

/// Returns the path of the binary that `cargo xtask pgo` builds.
fn shipped_binary() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    root.join(target).join("pgo/synod")
}

async fn next_items(socket: &mut Socket) -> Result<Vec<Item>> {
    loop {
        let Message::Text(text) = socket.next().await.context("disconnected")?? else { continue };
        let frame: Frame = serde_json::from_str(&text)?;
        if frame.error.is_some() || frame.payload.iter().any(|item| item.error.is_some()) {
            bail!("refused: {text}");
        }
        return Ok(frame.into_items().collect());
    }
}

impl System for Synod {
    type Sender = SynodSender;

    async fn open(&self, conversation: Conversation) -> Result<SynodSender> {
        let sender = conversation.sender;
        for user in conversation.readers().chain([sender]) {
            self.create_recipient(user).await?;
        }
        let mut to = ("receiverId", format!("u{}", sender + 1));
        if conversation.is_group() {
            to = ("groupId", format!("g{sender}"));
            let members: Vec<_> = conversation.readers().map(|user| format!("u{user}")).collect();
            let group = json!({ "groupId": to.1, "name": "compare", "members": members });
            self.call(Method::POST, "/v1/groups", Some(sender), group).await?;
        }
        let (token, socket) = self.connect(sender).await?;
        Ok(SynodSender { synod: self.clone(), user: sender, token, socket, to, sent: 0 })
    }

    async fn create_recipient(&self, user: usize) -> Result<()> {
        self.call(Method::PUT, &format!("/v1/admin/users/u{user}"), None, json!({})).await?;
        Ok(())
    }

    async fn subscribe(&self, _: Conversation, reader: usize) -> Result<Texts> {
        let frames = stream::try_unfold(self.connect(reader).await?.1, async |mut socket| {
            let items = next_items(&mut socket).await?.into_iter();
            let texts = items.filter_map(|item| item.message_text).map(anyhow::Ok);
            anyhow::Ok(Some((stream::iter(texts), socket)))
        });
        Ok(frames.try_flatten().boxed_local())
    }
}

pub struct SynodSender {
    synod: Synod,
    user: usize,
    token: String,
    socket: Socket,
    /// The name and the value of the JSON field that says which conversation a message is for.
    to: (&'static str, String),
    sent: u64,
}

/// Ids increase, like the UUIDv7 ids of the SDKs.
fn message_id(position: u64) -> String {
    format!("{position:032}")
}

impl Sender for SynodSender {
    async fn send(&mut self, text: &str) -> Result<u64> {
        self.sent += 1;
        let id = message_id(self.sent);
        let (field, to) = &self.to;
        let item = format!(r#""{field}":"{to}","messageId":"{id}","messageText":"{text}""#);
        self.socket.send(Message::text(format!(r#"{{"payload":[{{{item}}}]}}"#))).await?;
        let is_response = |item: &Item| item.message_id.as_ref() == Some(&id);
        while !next_items(&mut self.socket).await?.iter().any(is_response) {}
        Ok(self.sent)
    }

    fn turn_to(&mut self, recipient: usize) {
        self.to = ("receiverId", format!("u{recipient}"));
    }

    async fn read_page(&mut self, position: u64) -> Result<Vec<String>> {
        let after = message_id(position);
        let path = format!("/messages/{}?limit={PAGE_MESSAGES}&after_id={after}", self.to.1);
        let request = self.synod.request(Method::GET, self.user, &path).bearer_auth(&self.token);
        let body = request.send().await?.error_for_status()?.bytes().await?;
        let page: Frame = serde_json::from_slice(&body)?;
        Ok(page.into_items().filter_map(|item| item.message_text).collect())
    }
}
