//! Reads every conversation back from every node over the public REST API, for the checker.
//!
//! Each conversation is read twice from each node: with a linearizable read, and with
//! `consistency=local`. The latter reads the node's own replica, or any replica if the node does
//! not hold the shard.

use std::{net::SocketAddr, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use transport::http::{Client, Method};

use super::{
    checker::{BotIndex, ChatIndex, HistoryRow, ReplicaHistory},
    roster::Roster,
};

/// The largest page that the API allows.
const PAGE_SIZE: u32 = 100;
/// How long reads from a healed node are retried.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a live follower may take to catch up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Conversations read concurrently per node. Low, because all nodes share this machine.
const CONCURRENCY_PER_NODE: usize = 2;

/// A conversation could not be read back.
#[derive(Debug, thiserror::Error)]
#[error("cannot read conversation {conversation} from {node}: {reason}")]
pub(crate) struct ReadError {
    node: SocketAddr,
    conversation: String,
    reason: String,
}

/// A bot whose session is used to read from every node. Its client keeps the access token fresh.
pub(crate) struct ReaderBot {
    pub(crate) bot: BotIndex,
    pub(crate) client: synod_client::Client,
}

/// Returns, for each node, the history of every conversation after its `base` seq, or the first
/// read error.
pub(crate) async fn read_all(
    http: &Client,
    roster: &Roster,
    readers: &[ReaderBot],
    nodes: &[(u64, SocketAddr)],
    base: &[u64],
) -> Vec<Result<Vec<ReplicaHistory>, ReadError>> {
    let mut per_node = Vec::new();
    for &(id, node) in nodes {
        let mut reads = Vec::new();
        for (chat, conversation) in roster.conversations.iter().enumerate() {
            let reader = readers.iter().find(|reader| conversation.members.contains(&reader.bot));
            let reader = reader.expect("every conversation has a reader");
            reads.push(read_linearizable_and_local(
                http, roster, reader, id, node, chat, base[chat],
            ));
        }
        per_node.push(stream::iter(reads).buffered(CONCURRENCY_PER_NODE).try_concat());
    }
    join_all(per_node).await
}

/// Reads a conversation from one node twice, first linearizably and then locally, and returns both
/// histories. The local replica is given time to catch up with the first read.
async fn read_linearizable_and_local(
    http: &Client,
    roster: &Roster,
    reader: &ReaderBot,
    id: u64,
    node: SocketAddr,
    chat: ChatIndex,
    base: u64,
) -> Result<Vec<ReplicaHistory>, ReadError> {
    let read = |local| HistoryRead {
        http,
        roster,
        node,
        reader,
        local,
        path: roster.history_path(chat, reader.bot),
        conversation: &roster.conversations[chat].name,
        id: roster.conversations[chat].id.to_string(),
    };
    let linearizable = read(false).read_with_retries(base).await?;
    let last = |rows: &[HistoryRow]| rows.iter().map(|row| row.seq).max().unwrap_or(base);
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let mut local_rows = read(true).read_with_retries(base).await?;
    while last(&local_rows) < last(&linearizable) && Instant::now() < deadline {
        sleep(RETRY_DELAY).await;
        local_rows = read(true).read_with_retries(base).await?;
    }
    let conversation = &roster.conversations[chat].name;
    let history = |kind: &str, rows| ReplicaHistory {
        label: format!("node {id} {kind} {conversation}"),
        chat,
        rows,
    };
    Ok(vec![history("linearizable", linearizable), history("local", local_rows)])
}

/// A read of one conversation from one node.
struct HistoryRead<'a> {
    http: &'a Client,
    roster: &'a Roster,
    node: SocketAddr,
    reader: &'a ReaderBot,
    local: bool,
    /// The other user or the group, as used in the URL path.
    path: &'a str,
    conversation: &'a str,
    /// The conversation ID, as used in canonical message IDs.
    id: String,
}

#[derive(Deserialize)]
struct HistoryPage {
    messages: Vec<Payload>,
    next_after_id: Option<String>,
}

#[derive(Deserialize)]
struct Payload {
    payload: Vec<PayloadItem>,
}

#[derive(Deserialize)]
struct PayloadItem {
    sequence: u64,
    #[serde(default, rename = "senderId")]
    sender: String,
    #[serde(default, rename = "messageText")]
    text: String,
}

impl HistoryRead<'_> {
    /// Reads all rows after `base`, retrying on any error until `READ_TIMEOUT`.
    async fn read_with_retries(&self, base: u64) -> Result<Vec<HistoryRow>, ReadError> {
        let deadline = Instant::now() + READ_TIMEOUT;
        loop {
            match self.read_rows(base).await {
                Ok(rows) => return Ok(rows),
                Err(reason) if Instant::now() >= deadline => {
                    let node = self.node;
                    let conversation = self.conversation.to_owned();
                    return Err(ReadError { node, conversation, reason });
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn read_rows(&self, base: u64) -> Result<Vec<HistoryRow>, String> {
        let mut rows = Vec::new();
        let mut after = (base > 0).then(|| format!("{}-{base}", self.id));
        loop {
            let page = self.fetch_page(after.as_deref()).await?;
            let items = page.messages.into_iter().flat_map(|payload| payload.payload);
            rows.extend(items.map(|item| HistoryRow {
                seq: item.sequence,
                tag: self.roster.parse_message(&item.sender, &item.text).0,
            }));
            match page.next_after_id {
                Some(next) => after = Some(next),
                None => return Ok(rows),
            }
        }
    }

    async fn fetch_page(&self, after: Option<&str>) -> Result<HistoryPage, String> {
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let mut path = format!("/messages/{}?limit={PAGE_SIZE}", encode(self.path));
        if let Some(after) = after {
            path.push_str(&format!("&after_id={}", encode(after)));
        }
        if self.local {
            path.push_str("&consistency=local");
        }
        let bearer = self.reader.client.credentials().access_token;
        let response = self.http.request(Method::GET, self.node, &path, Some(&bearer), None).await;
        let response = response.map_err(|e| e.to_string())?;
        match response.status {
            200 => proto::json::from_slice(&response.body).map_err(|e| e.to_string()),
            status => {
                let body = String::from_utf8_lossy(&response.body);
                Err(format!("{status}: {}", body.trim()))
            }
        }
    }
}
