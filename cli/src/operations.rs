//! Asks the operations port of nodes on this machine: plain HTTP, one request per connection.

use std::time::Duration;

use node::identity::{Vouched, VouchedDrain};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    address::{Address, AddressError},
    exit::{Exit, Failure, exit_of_status},
};

/// A node that takes longer for a page does not serve.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// Whoever asks how the cluster is wants an answer within a second, also while nodes hang.
pub(crate) const GLANCE: Duration = Duration::from_millis(800);
/// An answer is a page of metrics at most.
const ANSWER_BYTES_MAX: u64 = 8 << 20;

/// Why an operations port did not answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error(transparent)]
    Unknown(#[from] AddressError),
    #[error("{0} does not answer: {1}")]
    Unreachable(Address, String),
    #[error("{0} answered {1}")]
    Status(Address, u16),
    #[error("{0} answered something that cannot be read: {1}")]
    Malformed(Address, String),
}

/// `/status` of a node.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    #[serde(default)]
    pub(crate) cluster: String,
    pub(crate) node: u64,
    #[serde(default)]
    pub(crate) links: u64,
    /// Its wall time; 0 from a release that did not tell.
    #[serde(default)]
    pub(crate) now_ms: u64,
    #[serde(default)]
    pub(crate) nodes: Vec<SeenNode>,
    pub(crate) shards: Vec<ShardStatus>,
    /// How many shards one node alone votes on, where more should.
    #[serde(default)]
    pub(crate) single_voters: usize,
    /// The next command about these.
    #[serde(default = "unless_said")]
    pub(crate) single_voters_next: String,
    /// What it found damaged on its disk, a sentence for each place.
    #[serde(default)]
    pub(crate) damaged: Vec<String>,
    #[serde(default)]
    pub(crate) disk: DiskStatus,
}

/// What keeps a node from leading. Nothing from a release that did not tell.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct DiskStatus {
    /// Little of it is free.
    #[serde(default)]
    pub(crate) low: bool,
    /// It takes long.
    #[serde(default)]
    pub(crate) slow: bool,
}

/// A node as another one sees it.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct SeenNode {
    pub(crate) id: u64,
    pub(crate) alive: bool,
    #[serde(default)]
    pub(crate) client: String,
}

/// A shard as a node sees it; group 0 is the cluster's own.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct ShardStatus {
    pub(crate) group: u32,
    pub(crate) leader: Option<u64>,
    /// Whether that node hears most voters: without them a leader decides nothing. Earlier releases do not tell.
    #[serde(default = "unless_told")]
    pub(crate) quorum: bool,
    pub(crate) role: String,
    pub(crate) term: u64,
    pub(crate) applied: u64,
    #[serde(default)]
    pub(crate) last: u64,
}

fn unless_told() -> bool {
    true
}

fn unless_said() -> String {
    "synod node join-token".to_owned()
}

impl ShardStatus {
    /// Who leads it, and can decide something.
    pub(crate) fn led_by(&self) -> Option<u64> {
        self.leader.filter(|_| self.quorum)
    }
}

impl NodeStatus {
    /// How many groups this node leads.
    pub(crate) fn leads(&self) -> usize {
        self.shards.iter().filter(|shard| shard.led_by() == Some(self.node)).count()
    }

    /// Whether this node holds `other` for alive.
    pub(crate) fn sees(&self, other: u64) -> bool {
        self.nodes.iter().any(|node| node.id == other && node.alive)
    }
}

/// Where a node was asked, and what it said of itself and the cluster.
pub(crate) type Standing = (Address, Result<NodeStatus, AskError>);
/// The same, and its metrics, if it told them.
pub(crate) type Measured = (Standing, Option<String>);

/// What a node says about itself and the cluster.
pub(crate) async fn status(address: &Address) -> Result<NodeStatus, AskError> {
    let (code, body) = ask(address, "GET", "/status", "").await?;
    if code != 200 {
        return Err(AskError::Status(address.clone(), code));
    }
    serde_json::from_slice(&body).map_err(|e| AskError::Malformed(address.clone(), e.to_string()))
}

/// As [`status`], of nodes that answer at a glance.
pub(crate) async fn glance(address: &Address) -> Result<NodeStatus, AskError> {
    let late = |_| Err(AskError::Unreachable(address.clone(), "no answer in time".into()));
    tokio::time::timeout(GLANCE, status(address)).await.unwrap_or_else(late)
}

/// A page of a node as it is written, whatever its status: a node that is not ready says why.
pub(crate) async fn page(address: &Address, path: &str) -> Result<String, AskError> {
    let (_, body) = ask(address, "GET", path, "").await?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Whether a node says that it serves.
pub(crate) async fn ready(address: &Address) -> bool {
    matches!(ask(address, "GET", "/readyz", "").await, Ok((200, _)))
}

/// Cuts a node off from others, both ways; an empty list heals.
pub(crate) async fn cut(address: &Address, from: &[u64]) -> Result<(), AskError> {
    let body = serde_json::json!({ "cut": from }).to_string();
    match ask(address, "POST", "/fault", &body).await? {
        (200, _) => Ok(()),
        (code, _) => Err(AskError::Status(address.clone(), code)),
    }
}

/// One number from a node's metrics: `name`, without labels.
pub(crate) async fn metric(address: &Address, name: &str) -> Result<f64, AskError> {
    let (code, body) = ask(address, "GET", "/metrics", "").await?;
    if code != 200 {
        return Err(AskError::Status(address.clone(), code));
    }
    let text = String::from_utf8_lossy(&body);
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.ok_or_else(|| AskError::Malformed(address.clone(), format!("no {name} in its metrics")))
}

/// Has a node begin a backup; its name.
pub(crate) async fn begin_backup(address: &Address) -> Result<String, Failure> {
    let begun = tell(address, "POST", "/backup", "").await?;
    let nameless = || AskError::Malformed(address.clone(), "no backup is named".to_owned());
    let id = begun["id"].as_str().ok_or_else(|| Failure::unavailable(nameless()))?;
    Ok(id.to_owned())
}

/// Has a node read its file again; what came of it.
pub(crate) async fn reload(address: &Address) -> Result<Value, Failure> {
    tell(address, "POST", "/reload", "").await.map_err(|failure| match failure.exit {
        // Whoever got no answer cannot know.
        Exit::Unavailable => failure,
        _ => unchanged(&failure),
    })
}

/// Why a file that should be read again was not.
pub(crate) fn unchanged(failure: &Failure) -> Failure {
    Failure::new(failure.exit, format!("nothing was changed: {failure}"))
}

/// The backups that a node has, and the one it is making.
pub(crate) async fn backups(address: &Address) -> Result<Value, Failure> {
    tell(address, "GET", "/backups", "").await
}

/// Has a node open the claim that its own key vouches for; where it can be made.
pub(crate) async fn open_claim(address: &Address, vouched: &Vouched) -> Result<Value, Failure> {
    let body = serde_json::to_string(vouched).map_err(Failure::internal)?;
    tell(address, "POST", "/claim", &body).await
}

/// Has a node drain, as its own key vouches for; which one it is.
pub(crate) async fn drain(address: &Address, vouched: &VouchedDrain) -> Result<Value, Failure> {
    let body = serde_json::to_string(vouched).map_err(Failure::internal)?;
    tell(address, "POST", "/drain", &body).await
}

/// Has a node do what only the one there can do.
async fn tell(address: &Address, method: &str, path: &str, body: &str) -> Result<Value, Failure> {
    let advice = "does a node run there? Its file says where operators reach it: listen.operations";
    let silent = |error| Failure::unavailable(format!("{error}; {advice}"));
    answered(address, ask(address, method, path, body).await.map_err(silent)?)
}

/// What a node said, or why it did not do it.
fn answered(address: &Address, (code, body): (u16, Vec<u8>)) -> Result<Value, Failure> {
    let said = serde_json::from_slice::<Value>(&body);
    if (200..300).contains(&code) {
        let malformed = |e: serde_json::Error| AskError::Malformed(address.clone(), e.to_string());
        return said.map_err(|error| Failure::unavailable(malformed(error)));
    }
    let why = said.ok().and_then(|said| said["detail"].as_str().map(str::to_owned));
    let why = why.unwrap_or_else(|| format!("{address} answered {code}"));
    Err(Failure::new(exit_of_status(code), why))
}

/// CPU seconds of this process so far; `None` where the system does not tell.
pub(crate) fn own_cpu_seconds() -> Option<f64> {
    /// Clock ticks a second on every Linux that exists.
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let (user, system): (f64, f64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some((user + system) / TICKS_PER_SECOND)
}

async fn ask(
    address: &Address,
    method: &str,
    path: &str,
    body: &str,
) -> Result<(u16, Vec<u8>), AskError> {
    let unreachable = |e: std::io::Error| AskError::Unreachable(address.clone(), e.to_string());
    let asking = async {
        let found = address.look_up().await?;
        let mut stream = TcpStream::connect(&*found).await.map_err(unreachable)?;
        // HTTP/1.0: the answer comes whole and the connection ends with it.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nhost: {address}\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.map_err(unreachable)?;
        let mut answer = Vec::new();
        stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await.map_err(unreachable)?;
        parse(&answer).ok_or_else(|| AskError::Malformed(address.clone(), "not HTTP".into()))
    };
    tokio::time::timeout(PATIENCE, asking)
        .await
        .unwrap_or_else(|_| Err(AskError::Unreachable(address.clone(), "no answer in time".into())))
}

/// Status and body of a whole answer.
fn parse(answer: &[u8]) -> Option<(u16, Vec<u8>)> {
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?;
    let code = head.split(' ').nth(1)?.parse().ok()?;
    Some((code, answer[end + 4..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_whole_and_garbage_is_not() {
        let answer = b"HTTP/1.0 503 Service Unavailable\r\ncontent-length: 2\r\n\r\nno";
        assert_eq!(parse(answer), Some((503, b"no".to_vec())));
        assert_eq!(parse(b"HTTP/1.0 200 OK\r\n"), None);
        assert_eq!(parse(b"\xff\r\n\r\n"), None);
    }

    #[test]
    fn leaders_are_counted_where_they_lead() {
        let shard = |group, leader| ShardStatus {
            group,
            leader,
            quorum: true,
            role: "follower".into(),
            term: 1,
            applied: 1,
            last: 1,
        };
        let status = NodeStatus {
            cluster: "demo".into(),
            node: 2,
            links: 0,
            now_ms: 0,
            nodes: vec![SeenNode { id: 3, alive: false, client: String::new() }],
            shards: vec![shard(0, Some(2)), shard(1, Some(1)), shard(2, None), shard(3, Some(2))],
            single_voters: 0,
            single_voters_next: String::new(),
            damaged: Vec::new(),
            disk: DiskStatus::default(),
        };
        assert_eq!(status.leads(), 2);
        assert!(!status.sees(3) && !status.sees(9));
    }
}
