//! What a node says of itself: its operations port, asked from inside its own namespace, where no partition reaches.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::Deserialize;

use super::plan::{Host, OPERATIONS_PORT};
use super::setback::{Doing as _, Setback};
use crate::net::Namespace;

/// A node that takes longer does not answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// An answer is a page of metrics at most.
const ANSWER_BYTES_MAX: u64 = 8 << 20;
/// Counts snapshots that a node took from another.
pub(crate) const SNAPSHOTS_RECEIVED: &str = "raft_snapshots_received_total";

/// `/status` of a node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct NodeStatus {
    /// Its id.
    pub node: u64,
    /// Links that are open there.
    #[serde(default)]
    pub links: u64,
    /// The others as it sees them.
    #[serde(default)]
    pub nodes: Vec<SeenNode>,
    /// The groups that run there.
    pub shards: Vec<ShardStatus>,
}

/// A node as another one sees it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SeenNode {
    /// Its id.
    pub id: u64,
    /// Whether it was heard lately.
    pub alive: bool,
}

/// A group as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ShardStatus {
    /// The group; 0 is the cluster's own.
    pub group: u32,
    /// Who leads, as far as it knows.
    pub leader: Option<u64>,
    /// The term.
    pub term: u64,
    /// The last index that was applied there.
    pub applied: u64,
    /// The last index in the log there.
    #[serde(default)]
    pub last: u64,
}

/// Looks at nodes. Cheap to clone, and can be used while the cluster is being broken.
#[derive(Debug, Clone)]
pub struct Eyes {
    pub(super) namespaces: BTreeMap<u8, Namespace>,
    pub(super) ids: Ids,
}

/// Where the nodes are that have these ids: a node that comes in anew gets another one. Cheap to clone; clones are one.
#[derive(Debug, Clone, Default)]
pub(super) struct Ids(Arc<Mutex<BTreeMap<u64, u8>>>);

impl Ids {
    fn learn(&self, id: u64, node: u8) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(id, node);
    }

    /// The place of the node with this id; founders are counted as their places are.
    fn place(&self, id: u64) -> Option<u8> {
        let ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ids.get(&id).copied().or_else(|| u8::try_from(id).ok())
    }

    /// The last id that a node at this place had.
    pub(super) fn of(&self, node: u8) -> u64 {
        let ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last = ids.iter().rev().find(|(_, place)| **place == node);
        last.map_or(node.into(), |(id, _)| *id)
    }
}

impl Eyes {
    /// What a node says of itself.
    ///
    /// # Errors
    /// When it does not answer within two seconds, or not in the form that is known.
    pub fn status(&self, node: u8) -> Result<NodeStatus, Setback> {
        let (code, body) = self.ask(node, "/status")?;
        if code != 200 {
            return Err(Setback::new(format!("n{node} answered {code}")));
        }
        let status: NodeStatus =
            serde_json::from_slice(&body).doing(format_args!("the status of n{node}"))?;
        self.ids.learn(status.node, node);
        Ok(status)
    }

    /// Whether a node says that it serves.
    #[must_use]
    pub fn ready(&self, node: u8) -> bool {
        matches!(self.ask(node, "/readyz"), Ok((200, _)))
    }

    /// Whether a node answers at all.
    #[must_use]
    pub fn alive(&self, node: u8) -> bool {
        matches!(self.ask(node, "/livez"), Ok((200, _)))
    }

    /// The metrics of a node, as it prints them.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn metrics(&self, node: u8) -> Result<String, Setback> {
        let (_, body) = self.ask(node, "/metrics")?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Who leads which group and in which term, as the nodes say that lead; of two, the later.
    #[must_use]
    pub fn leaders(&self) -> BTreeMap<u32, (u8, u64)> {
        let nodes: Vec<u8> = self.namespaces.keys().copied().collect();
        let seen: Vec<NodeStatus> =
            nodes.iter().filter_map(|node| self.status(*node).ok()).collect();
        leaders(&seen, |id| self.ids.place(id))
    }

    /// The leader of each group and its term that most nodes name; a group of which most name nobody is left out.
    #[must_use]
    pub fn leaderships(&self) -> BTreeMap<u32, (u8, u64)> {
        let nodes: Vec<u8> = self.namespaces.keys().copied().collect();
        let seen: Vec<NodeStatus> =
            nodes.iter().filter_map(|node| self.status(*node).ok()).collect();
        leaderships(&seen, nodes.len(), |id| self.ids.place(id))
    }

    /// Whether `node` holds `other` for alive; `None` when it does not say.
    #[must_use]
    pub fn sees(&self, node: u8, other: u8) -> Option<bool> {
        let (status, other) = (self.status(node).ok()?, self.ids.of(other));
        status.nodes.iter().find(|seen| seen.id == other).map(|seen| seen.alive)
    }

    fn ask(&self, node: u8, path: &str) -> Result<(u16, Vec<u8>), Setback> {
        let namespace = self
            .namespaces
            .get(&node)
            .ok_or_else(|| Setback::new(format!("there is no n{node}")))?;
        let address = Host::Node(node).at(OPERATIONS_PORT);
        namespace.inside(|| get(address, path))?.doing(format_args!("asking n{node} for {path}"))
    }
}

/// Status and body of a page of an operations port. HTTP/1.0: the answer comes whole and the connection ends with it.
pub(crate) fn get(address: SocketAddr, path: &str) -> io::Result<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect_timeout(&address, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    write!(stream, "GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n")?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    parse(&answer).ok_or_else(|| io::Error::other("the answer is not HTTP"))
}

/// The sum over all labels of a counter on a page of metrics.
pub(crate) fn counter(page: &str, name: &str) -> f64 {
    let samples = page.lines().filter_map(|line| line.strip_prefix(name));
    let samples = samples.filter(|rest| rest.starts_with([' ', '{']));
    samples.filter_map(|rest| rest.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}

/// Who leads, from what all nodes say.
fn leaders(seen: &[NodeStatus], place: impl Fn(u64) -> Option<u8>) -> BTreeMap<u32, (u8, u64)> {
    let mut leaders: BTreeMap<u32, (u8, u64)> = BTreeMap::new();
    for status in seen {
        for shard in status.shards.iter().filter(|shard| shard.leader == Some(status.node)) {
            let Some(node) = place(status.node) else { continue };
            let known = leaders.entry(shard.group).or_insert((node, shard.term));
            if shard.term > known.1 {
                *known = (node, shard.term);
            }
        }
    }
    leaders
}

/// Whom more than half of `nodes` name, of those that were seen.
fn leaderships(
    seen: &[NodeStatus],
    nodes: usize,
    place: impl Fn(u64) -> Option<u8>,
) -> BTreeMap<u32, (u8, u64)> {
    let mut named: BTreeMap<(u32, u8, u64), usize> = BTreeMap::new();
    for shard in seen.iter().flat_map(|status| &status.shards) {
        let Some(leader) = shard.leader.and_then(&place) else { continue };
        *named.entry((shard.group, leader, shard.term)).or_default() += 1;
    }
    let most = named.into_iter().filter(|(_, count)| count * 2 > nodes);
    most.map(|((group, leader, term), _)| (group, (leader, term))).collect()
}

/// Status and body of a whole answer.
fn parse(answer: &[u8]) -> Option<(u16, Vec<u8>)> {
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?;
    Some((head.split(' ').nth(1)?.parse().ok()?, answer[end + 4..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_summed_over_its_labels_and_no_other_is_taken_for_it() {
        let page = "# TYPE a_total counter\na_total{group=\"1\"} 2\na_total{group=\"2\"} 3.5\na_total_more 9\n";
        assert_eq!([counter(page, "a_total"), counter(page, "b_total")], [5.5, 0.0]);
    }

    #[test]
    fn an_answer_is_read_whole_and_garbage_is_not() {
        let answer = b"HTTP/1.0 503 Service Unavailable\r\ncontent-length: 2\r\n\r\nno";
        assert_eq!(parse(answer), Some((503, b"no".to_vec())));
        assert_eq!(parse(b"HTTP/1.0 200 OK\r\n"), None);
        assert_eq!(parse(b"\xff\r\n\r\n"), None);
    }

    #[test]
    fn a_leadership_is_named_by_more_than_half_of_all_nodes_whether_they_answer_or_not() {
        let names = |node, leader, term| NodeStatus {
            node,
            links: 0,
            nodes: vec![],
            shards: vec![ShardStatus { group: 3, leader, term, applied: 1, last: 1 }],
        };
        let leaderships = |seen: &[NodeStatus], nodes| {
            super::leaderships(seen, nodes, |id| Ids::default().place(id))
        };
        let (two, three) = (names(2, Some(2), 6), names(3, Some(2), 6));
        let seen = [names(1, Some(1), 5), two.clone(), three];
        assert_eq!(leaderships(&seen, 3), BTreeMap::from([(3, (2, 6))]));
        assert_eq!(leaderships(&seen, 5), BTreeMap::new());
        assert_eq!(leaderships(&[names(1, Some(1), 5), two.clone()], 3), BTreeMap::new());
        assert_eq!(leaderships(&[names(1, None, 6), two], 3), BTreeMap::new());
    }

    #[test]
    fn of_two_that_say_they_lead_the_later_term_is_believed() {
        let says = |node, term| NodeStatus {
            node,
            links: 0,
            nodes: vec![],
            shards: vec![
                ShardStatus { group: 3, leader: Some(node), term, applied: 1, last: 1 },
                ShardStatus { group: 4, leader: Some(9), term, applied: 1, last: 1 },
            ],
        };
        for seen in [[says(1, 5), says(2, 6)], [says(2, 6), says(1, 5)]] {
            let led = leaders(&seen, |id| Ids::default().place(id));
            assert_eq!(led, BTreeMap::from([(3, (2, 6))]));
        }
    }

    #[test]
    fn a_node_that_came_in_anew_is_known_by_its_place() {
        let ids = Ids::default();
        assert_eq!((ids.place(3), ids.of(3)), (Some(3), 3));
        ids.learn(3, 3);
        ids.learn(6, 3);
        assert_eq!((ids.place(3), ids.place(6), ids.of(3), ids.of(2)), (Some(3), Some(3), 6, 2));
    }
}
