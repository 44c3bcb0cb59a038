//! NATS JetStream: three nodes and one stream with three replicas, with a subject per conversation.
//! Like Synod, it syncs before it acknowledges, deduplicates, and encrypts on disk and on the wire.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use async_nats::{Client, ConnectOptions, HeaderMap, Subscriber};
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use super::{Conversation, PAGE_MESSAGES, Sender, System, Texts, port};
use crate::servers::{Servers, retry};

pub struct Nats {
    certificate: PathBuf,
}

impl Nats {
    pub async fn start(servers: &mut Servers) -> Result<Self> {
        let (certificate, key) = servers.write_certificate()?;
        let tls = json!({ "cert_file": certificate, "key_file": key, "ca_file": certificate });
        let routes = [0, 1, 2].map(|node| format!("nats://127.0.0.1:{}", port(node, 1)));
        for node in 0..3 {
            let listen = |offset| format!("127.0.0.1:{}", port(node, offset));
            let config = json!({
                "server_name": format!("n{node}"),
                "listen": listen(0),
                "tls": tls,
                "cluster": { "name": "compare", "listen": listen(1), "routes": routes, "tls": tls },
                "jetstream": {
                    "store_dir": format!("n{node}"),
                    "sync_interval": "always",
                    "cipher": "aes",
                    "key": "compare",
                },
            });
            let config = servers.write(&format!("n{node}.conf"), &format!("{config:#}"))?;
            servers.spawn(Command::new("nats-server").arg("--config").arg(config))?;
        }
        let nats = Self { certificate };
        let stream = json!({ "name": "chat", "subjects": ["chat.*"], "num_replicas": 3, "allow_direct": true });
        retry(async || call(&nats.connect(0).await?, "STREAM.CREATE.chat", &stream).await).await?;
        Ok(nats)
    }

    async fn connect(&self, user: usize) -> Result<Client> {
        let options = ConnectOptions::new().require_tls(true).ignore_discovered_servers();
        let options = options.add_root_certificates(self.certificate.clone());
        Ok(options.connect(format!("127.0.0.1:{}", port(user, 0))).await?)
    }
}

/// Calls the JetStream API.
async fn call(client: &Client, method: &str, request: &Value) -> Result<Value> {
    parse(&client.request(format!("$JS.API.{method}"), request.to_string().into()).await?.payload)
}

fn parse(response: &[u8]) -> Result<Value> {
    let response: Value = serde_json::from_slice(response)?;
    ensure!(response.get("error").is_none(), "refused: {response}");
    Ok(response)
}

fn subject(conversation: Conversation) -> String {
    format!("chat.{}", conversation.sender)
}

impl System for Nats {
    type Sender = NatsSender;

    async fn open(&self, conversation: Conversation) -> Result<NatsSender> {
        let client = self.connect(conversation.sender).await?;
        let inbox = client.new_inbox();
        let responses = client.subscribe(inbox.clone()).await?;
        let (user, subject) = (conversation.sender, subject(conversation));
        Ok(NatsSender { client, user, subject, inbox, responses, sent: 0 })
    }

    /// Uses the cheapest consumer: in memory, not replicated, and without acknowledgements.
    async fn subscribe(&self, conversation: Conversation, reader: usize) -> Result<Texts> {
        let client = self.connect(reader).await?;
        let inbox = client.new_inbox();
        let messages = client.subscribe(inbox.clone()).await?;
        let config = json!({
            "deliver_subject": inbox,
            "filter_subject": subject(conversation),
            "ack_policy": "none",
            "mem_storage": true,
            "num_replicas": 1,
        });
        let consumer = json!({ "stream_name": "chat", "config": config });
        call(&client, "CONSUMER.CREATE.chat", &consumer).await?;
        Ok(messages.map(|message| Ok(String::from_utf8(message.payload.into())?)).boxed_local())
    }
}

pub struct NatsSender {
    client: Client,
    user: usize,
    subject: String,
    inbox: String,
    responses: Subscriber,
    sent: u64,
}

impl Sender for NatsSender {
    async fn send(&mut self, text: &str) -> Result<u64> {
        self.sent += 1;
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Msg-Id", format!("{}.{}", self.subject, self.sent));
        let subject = self.subject.clone();
        let inbox = self.inbox.clone();
        let text = text.to_owned();
        self.client.publish_with_reply_and_headers(subject, inbox, headers, text.into()).await?;
        let response = self.responses.next().await.context("disconnected")?;
        parse(&response.payload)?["seq"].as_u64().context("no sequence number")
    }

    fn turn_to(&mut self, recipient: usize) {
        self.subject = format!("chat.{}-{recipient}", self.user);
    }

    /// Reads the page with JetStream's batched "direct get". Any replica may answer such a request,
    /// so the result may be stale.
    async fn read_page(&mut self, position: u64) -> Result<Vec<String>> {
        let get =
            json!({ "seq": position + 1, "next_by_subj": self.subject, "batch": PAGE_MESSAGES });
        let subject = "$JS.API.DIRECT.GET.chat";
        let inbox = self.inbox.clone();
        self.client.publish_with_reply(subject, inbox, get.to_string().into()).await?;
        let mut texts = Vec::new();
        loop {
            let message = self.responses.next().await.context("disconnected")?;
            // A status message ends the batch.
            if message.status.is_some() {
                return Ok(texts);
            }
            texts.push(String::from_utf8(message.payload.into())?);
        }
    }
}
