//! Queries nodes through their operations port. Requests are made from inside the node's own
//! network namespace, so partitions do not affect them.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::Deserialize;
use tokio::time::timeout;
use transport::http::{Method, plain_request};

use super::error::{ErrorContext as _, HarnessError};
use super::plan::{Host, OPERATIONS_PORT};
use crate::net::Namespace;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The metric that counts the Raft snapshots that a node has received.
pub(crate) const SNAPSHOTS_RECEIVED: &str = "raft_snapshots_received_total";

/// The response of a node's `/status` endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct NodeStatus {
    /// The node's id.
    pub node: u64,
    /// The number of open client connections.
    #[serde(default)]
    pub connections: u64,
    /// The node's view of the cluster's members.
    #[serde(default)]
    pub nodes: Vec<PeerStatus>,
    /// The node's Raft groups.
    pub shards: Vec<ShardStatus>,
    /// The shards that only other nodes serve.
    #[serde(default, rename = "remoteShards")]
    pub remote_shards: Vec<RemoteShard>,
}

/// A shard that the reporting node does not serve.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RemoteShard {
    /// The group id.
    pub group: u32,
    /// The ids of its voters.
    pub replicas: Vec<u64>,
}

/// One node's view of another.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct PeerStatus {
    /// The other node's id.
    pub id: u64,
    /// Whether it was reachable recently.
    pub alive: bool,
}

/// One node's view of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ShardStatus {
    /// The group id. Group 0 is the metadata group.
    pub group: u32,
    /// The leader's id, if known.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// The last applied index.
    pub applied: u64,
    /// The last log index.
    #[serde(default)]
    pub last: u64,
}

/// Queries the nodes' status. Cheap to clone, and usable while faults are active.
#[derive(Debug, Clone)]
pub struct ClusterProbe {
    pub(super) namespaces: BTreeMap<u8, Namespace>,
    pub(super) ids: NodeIdMap,
}

/// Maps cluster-assigned node ids to the harness's node numbers. A node that rejoins with an empty
/// disk keeps its number but gets a new id. Clones share the map.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeIdMap(Arc<Mutex<BTreeMap<u64, u8>>>);

impl NodeIdMap {
    fn insert(&self, id: u64, node: u8) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(id, node);
    }

    /// Returns the node number for `id`. An id that is not in the map is used as the node number,
    /// which is correct for the initial nodes.
    fn node_number(&self, id: u64) -> Option<u8> {
        let ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ids.get(&id).copied().or_else(|| u8::try_from(id).ok())
    }

    /// Returns the latest id of node number `node`.
    pub(super) fn latest_id(&self, node: u8) -> u64 {
        let ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last = ids.iter().rev().find(|(_, number)| **number == node);
        last.map_or(node.into(), |(id, _)| *id)
    }
}

impl ClusterProbe {
    /// Returns a node's status.
    ///
    /// # Errors
    /// If the node does not respond within two seconds, or the response is not a valid status.
    pub fn status(&self, node: u8) -> Result<NodeStatus, HarnessError> {
        let (code, body) = self.request(node, "/status")?;
        if code != 200 {
            return Err(HarnessError::new(format!("n{node} responded with HTTP status {code}")));
        }
        let status: NodeStatus =
            serde_json::from_slice(&body).context(format_args!("parsing the status of n{node}"))?;
        self.ids.insert(status.node, node);
        Ok(status)
    }

    /// Returns whether the node is ready and knows a leader for every shard.
    #[must_use]
    pub fn is_ready(&self, node: u8) -> bool {
        matches!(self.request(node, "/readyz?shards=all"), Ok((200, _)))
    }

    /// Returns whether the node's liveness check passes.
    #[must_use]
    pub fn is_alive(&self, node: u8) -> bool {
        matches!(self.request(node, "/livez"), Ok((200, _)))
    }

    /// Returns a node's metrics in the Prometheus text format.
    ///
    /// # Errors
    /// If the node does not respond.
    pub fn metrics(&self, node: u8) -> Result<String, HarnessError> {
        let (_, body) = self.request(node, "/metrics")?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Returns each group's leader and term, according to the nodes that claim leadership. If
    /// several nodes claim to lead a group, the one with the highest term is returned.
    #[must_use]
    pub fn leaders(&self) -> BTreeMap<u32, (u8, u64)> {
        let nodes: Vec<u8> = self.namespaces.keys().copied().collect();
        let statuses: Vec<NodeStatus> =
            nodes.iter().filter_map(|node| self.status(*node).ok()).collect();
        claimed_leaders(&statuses, |id| self.ids.node_number(id))
    }

    /// Returns each group's leader and term as reported by a majority of its replicas. Omits
    /// groups without such a majority.
    #[must_use]
    pub fn majority_leaders(&self) -> BTreeMap<u32, (u8, u64)> {
        let nodes: Vec<u8> = self.namespaces.keys().copied().collect();
        let statuses: Vec<NodeStatus> =
            nodes.iter().filter_map(|node| self.status(*node).ok()).collect();
        majority_leaders(&statuses, nodes.len(), |id| self.ids.node_number(id))
    }

    /// Returns whether `node` considers `other` alive. Returns `None` if `node` does not respond,
    /// or if its status does not list `other`.
    #[must_use]
    pub fn considers_alive(&self, node: u8, other: u8) -> Option<bool> {
        let status = self.status(node).ok()?;
        let other = self.ids.latest_id(other);
        status.nodes.iter().find(|peer| peer.id == other).map(|peer| peer.alive)
    }

    fn request(&self, node: u8, path: &str) -> Result<(u16, Vec<u8>), HarnessError> {
        let namespace = self
            .namespaces
            .get(&node)
            .ok_or_else(|| HarnessError::new(format!("unknown node n{node}")))?;
        let address = Host::Node(node).socket_addr(OPERATIONS_PORT);
        namespace
            .run_inside(|| http_get(address, path))?
            .context(format_args!("requesting {path} from n{node}"))
    }
}

/// Fetches `path` from an operations port and returns the status code and body.
pub(crate) fn http_get(address: SocketAddr, path: &str) -> io::Result<(u16, Vec<u8>)> {
    let url = format!("http://{address}{path}");
    let addresses = [address];
    let get = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let request = plain_request(Method::GET, &url, &addresses, None, "");
        let response = runtime.block_on(async { timeout(REQUEST_TIMEOUT, request).await })??;
        Ok((response.status, response.body.into()))
    };
    // Run the request on a new thread, because the caller may already be inside an async runtime.
    // The new thread inherits the caller's network namespace.
    std::thread::scope(|scope| scope.spawn(get).join().expect("the request should not panic"))
}

/// Sums a counter over all its labels on a metrics page.
pub(crate) fn sum_counter(page: &str, name: &str) -> f64 {
    let samples = page.lines().filter_map(|line| line.strip_prefix(name));
    let samples = samples.filter(|rest| rest.starts_with([' ', '{']));
    samples.filter_map(|rest| rest.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}

/// Returns, for each group, the node that claims leadership in the highest term.
fn claimed_leaders(
    statuses: &[NodeStatus],
    node_number: impl Fn(u64) -> Option<u8>,
) -> BTreeMap<u32, (u8, u64)> {
    let mut leaders: BTreeMap<u32, (u8, u64)> = BTreeMap::new();
    for status in statuses {
        for shard in status.shards.iter().filter(|shard| shard.leader == Some(status.node)) {
            let Some(node) = node_number(status.node) else { continue };
            let known = leaders.entry(shard.group).or_insert((node, shard.term));
            if shard.term > known.1 {
                *known = (node, shard.term);
            }
        }
    }
    leaders
}

/// Returns, for each group, the leader and term that more than half of the group's replicas report.
///
/// The replicas of a group are known from the nodes that do not hold it. Such a node reports the
/// group as remote, and lists the group's replicas. If no node reports a group as remote, the group
/// has a replica on all `nodes`.
///
/// A node may have been removed from a group without knowing it. So node A's report about a group
/// is ignored if some node B lists the group's replicas without A.
fn majority_leaders(
    statuses: &[NodeStatus],
    nodes: usize,
    node_number: impl Fn(u64) -> Option<u8>,
) -> BTreeMap<u32, (u8, u64)> {
    let mut votes: BTreeMap<(u32, u8, u64), usize> = BTreeMap::new();
    let remote: Vec<&RemoteShard> =
        statuses.iter().flat_map(|status| &status.remote_shards).collect();
    let is_replica = |node: u64, group: u32| {
        remote.iter().all(|shard| shard.group != group || shard.replicas.contains(&node))
    };
    for status in statuses {
        for shard in status.shards.iter().filter(|shard| is_replica(status.node, shard.group)) {
            let Some(leader) = shard.leader.and_then(&node_number) else { continue };
            *votes.entry((shard.group, leader, shard.term)).or_default() += 1;
        }
    }
    let replicas: BTreeMap<u32, usize> =
        remote.iter().map(|shard| (shard.group, shard.replicas.len())).collect();
    let majority = votes
        .into_iter()
        .filter(|((group, ..), count)| count * 2 > replicas.get(group).copied().unwrap_or(nodes));
    majority.map(|((group, leader, term), _)| (group, (leader, term))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_counter_adds_labels_and_ignores_longer_names() {
        let page = "# TYPE a_total counter\na_total{group=\"1\"} 2\na_total{group=\"2\"} 3.5\na_total_more 9\n";
        assert_eq!([sum_counter(page, "a_total"), sum_counter(page, "b_total")], [5.5, 0.0]);
    }

    #[test]
    fn majority_counts_unresponsive_nodes_in_the_total() {
        let status_naming = |node, leader, term| NodeStatus {
            node,
            connections: 0,
            nodes: vec![],
            remote_shards: vec![],
            shards: vec![ShardStatus { group: 3, leader, term, applied: 1, last: 1 }],
        };
        let majority_leaders = |statuses: &[NodeStatus], nodes| {
            super::majority_leaders(statuses, nodes, |id| NodeIdMap::default().node_number(id))
        };
        let two = status_naming(2, Some(2), 6);
        let three = status_naming(3, Some(2), 6);
        let statuses = [status_naming(1, Some(1), 5), two.clone(), three];
        assert_eq!(majority_leaders(&statuses, 3), BTreeMap::from([(3, (2, 6))]));
        assert_eq!(majority_leaders(&statuses, 5), BTreeMap::new());
        let remote_shards = vec![RemoteShard { group: 3, replicas: vec![1, 2, 3] }];
        let gateway = NodeStatus { shards: vec![], remote_shards, ..status_naming(4, None, 0) };
        let with_gateway = [statuses.as_slice(), &[gateway]].concat();
        assert_eq!(majority_leaders(&with_gateway, 5), BTreeMap::from([(3, (2, 6))]));
        let removed = [5, 6].map(|node| status_naming(node, Some(3), 4));
        let with_removed = [with_gateway.as_slice(), &removed].concat();
        assert_eq!(majority_leaders(&with_removed, 6), BTreeMap::from([(3, (2, 6))]));
        assert_eq!(
            majority_leaders(&[status_naming(1, Some(1), 5), two.clone()], 3),
            BTreeMap::new()
        );
        assert_eq!(majority_leaders(&[status_naming(1, None, 6), two], 3), BTreeMap::new());
    }

    #[test]
    fn leader_claim_with_higher_term_wins() {
        let self_leader_status = |node, term| NodeStatus {
            node,
            connections: 0,
            nodes: vec![],
            remote_shards: vec![],
            shards: vec![
                ShardStatus { group: 3, leader: Some(node), term, applied: 1, last: 1 },
                ShardStatus { group: 4, leader: Some(9), term, applied: 1, last: 1 },
            ],
        };
        for statuses in [
            [self_leader_status(1, 5), self_leader_status(2, 6)],
            [self_leader_status(2, 6), self_leader_status(1, 5)],
        ] {
            let found = claimed_leaders(&statuses, |id| NodeIdMap::default().node_number(id));
            assert_eq!(found, BTreeMap::from([(3, (2, 6))]));
        }
    }

    #[test]
    fn rejoined_node_keeps_its_number_under_a_new_id() {
        let ids = NodeIdMap::default();
        assert_eq!((ids.node_number(3), ids.latest_id(3)), (Some(3), 3));
        ids.insert(3, 3);
        ids.insert(6, 3);
        assert_eq!(
            (ids.node_number(3), ids.node_number(6), ids.latest_id(3), ids.latest_id(2)),
            (Some(3), Some(3), 6, 2)
        );
    }
}
