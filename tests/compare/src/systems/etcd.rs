//! etcd: three nodes with fsync, without TLS or authentication. A message is a key, and a reader
//! watches its conversation's range of keys.

use std::process::Command;

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message;
use tonic::{Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

use super::{Conversation, PAGE_MESSAGES, Sender, System, Texts, port};
use crate::servers::{Servers, retry};

pub struct Etcd;

impl Etcd {
    pub async fn start(servers: &mut Servers) -> Result<Self> {
        let cluster = [0, 1, 2].map(|node| format!("n{node}={}", url(node, 1))).join(",");
        for node in 0..3 {
            let name = format!("n{node}");
            let clients = url(node, 0);
            let peers = url(node, 1);
            let mut etcd = Command::new("etcd");
            etcd.args(["--name", &name, "--data-dir", &name, "--initial-cluster", &cluster]);
            etcd.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            etcd.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
            servers.spawn(etcd.args(["--logger", "zap", "--log-level", "error"]))?;
        }
        for sender in 0..3 {
            let conversation = Conversation { sender, readers: 1 };
            retry(async || Etcd.open(conversation).await?.read_page(0).await).await?;
        }
        Ok(Etcd)
    }
}

fn url(user: usize, offset: u16) -> String {
    format!("http://127.0.0.1:{}", port(user, offset))
}

async fn connect(user: usize) -> Result<Grpc<Channel>> {
    Ok(Grpc::new(Channel::from_shared(url(user, 0))?.connect().await?))
}

/// Returns the key of a message. `prefix` names its conversation.
fn key(prefix: &str, position: u64) -> String {
    format!("{prefix}/{position:020}")
}

/// Returns the keys of a conversation after `position`.
fn after(prefix: &str, position: u64) -> Range {
    Range { key: key(prefix, position + 1), range_end: key(prefix, u64::MAX), limit: 0 }
}

impl System for Etcd {
    type Sender = EtcdSender;

    async fn open(&self, conversation: Conversation) -> Result<EtcdSender> {
        let user = conversation.sender;
        Ok(EtcdSender { grpc: connect(user).await?, user, prefix: user.to_string(), sent: 0 })
    }

    async fn subscribe(&self, conversation: Conversation, reader: usize) -> Result<Texts> {
        let mut grpc = connect(reader).await?;
        let keys = after(&conversation.sender.to_string(), 0);
        let create = WatchRequest { create_request: Some(keys) };
        let requests = Request::new(stream::iter([create]).chain(stream::pending()));
        let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
        grpc.ready().await?;
        let watch = grpc.streaming(requests, "/etcdserverpb.Watch/Watch".parse()?, codec).await?;
        let mut responses = watch.into_inner();
        responses.message().await?.context("the watch was not created")?;
        let events = responses.err_into::<anyhow::Error>().map_ok(|response| {
            let values = response.events.into_iter().filter_map(|event| event.kv);
            stream::iter(values.map(|pair| Ok(pair.value)))
        });
        Ok(events.try_flatten().boxed_local())
    }
}

pub struct EtcdSender {
    grpc: Grpc<Channel>,
    user: usize,
    /// The start of the keys of the current conversation.
    prefix: String,
    sent: u64,
}

impl EtcdSender {
    async fn call<R>(&mut self, path: &str, request: impl Message + 'static) -> Result<R>
    where
        R: Message + Default + 'static,
    {
        self.grpc.ready().await?;
        let response = self.grpc.unary(Request::new(request), path.parse()?, ProstCodec::default());
        Ok(response.await?.into_inner())
    }
}

impl Sender for EtcdSender {
    async fn send(&mut self, text: &str) -> Result<u64> {
        self.sent += 1;
        let put = PutRequest { key: key(&self.prefix, self.sent), value: text.to_owned() };
        self.call::<()>("/etcdserverpb.KV/Put", put).await?;
        Ok(self.sent)
    }

    fn turn_to(&mut self, recipient: usize) {
        self.prefix = format!("{}-{recipient}", self.user);
    }

    async fn read_page(&mut self, position: u64) -> Result<Vec<String>> {
        let range = Range { limit: PAGE_MESSAGES as i64, ..after(&self.prefix, position) };
        let page: RangeResponse = self.call("/etcdserverpb.KV/Range", range).await?;
        Ok(page.kvs.into_iter().map(|pair| pair.value).collect())
    }
}

// The fields of etcd's API that are used here. They are declared by hand, because etcd's client
// library needs `protoc` to build.

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// etcd's `RangeRequest`. Without a `limit`, it also serves as a `WatchCreateRequest`.
#[derive(Message)]
struct Range {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    range_end: String,
    #[prost(int64, tag = "3")]
    limit: i64,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct WatchRequest {
    #[prost(message, tag = "1")]
    create_request: Option<Range>,
}

#[derive(Message)]
struct WatchResponse {
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Message)]
struct Event {
    #[prost(message, tag = "2")]
    kv: Option<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "5")]
    value: String,
}
