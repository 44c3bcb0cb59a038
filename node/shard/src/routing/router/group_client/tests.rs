//! Tests of commands for a remote shard, against scripted replicas on a virtual clock.

use std::collections::BTreeSet;
use std::future::{pending, ready};

use cluster_config::{Addresses, AdmissionState, ClusterId, Command, NodeSpec, TokenKey, apply};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::future::join_all;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use prost::Message as _;
use proto::peer::forward_request::Request;
use proto::peer::forward_response::Response;
use proto::peer::{ForwardRequest, Propose};
use tokio::sync::broadcast;
use transport::peer::{Lane, LivenessEvent, PeerError};

use super::*;
use crate::routing::peer_network::PeerNetwork;
use crate::routing::peers::{encode_failure, encode_response};
use crate::routing::replica_status::ReplicaStatus;
use crate::routing::router::{CommandOrder, SlotOwners};
use crate::routing::rpc;

const GROUP: GroupId = GroupId(1);
/// The node under test. The shard's replicas are nodes 1 to 3.
const GATEWAY: NodeId = NodeId(9);

#[derive(Default)]
struct Script {
    leader: Option<u64>,
    term: u64,
    unreachable: BTreeSet<u64>,
    /// A node that counts as alive but answers nothing.
    paused: Option<u64>,
    loses_outcomes: bool,
    /// The commands that a leader accepted, in order.
    log: Vec<u8>,
    forwards: usize,
    lookups: usize,
}

impl Script {
    fn propose(&mut self, node: u64, propose: &Propose) -> Result<Response, PeerError> {
        self.forwards += 1;
        if (Some(node), propose.term) != (self.leader, self.term) {
            let rejection = ProposeError::NotLeader { leader: self.leader.map(NodeId) };
            return Ok(Response::Failure(encode_failure(&rejection)));
        }
        self.log.extend_from_slice(&propose.command);
        if self.loses_outcomes { Err(PeerError::Lost) } else { Ok(Response::Outcome(Bytes::new())) }
    }

    fn status(&mut self, node: u64) -> Response {
        self.lookups += 1;
        let report = ReplicaStatus {
            group: GROUP,
            node: NodeId(node),
            leader: self.leader.map(NodeId),
            term: self.term,
            has_quorum: true,
            ..ReplicaStatus::default()
        };
        Response::Typed(rpc::encode(&vec![report]))
    }
}

struct Replicas(Arc<Mutex<Script>>);

impl PeerNetwork for Replicas {
    fn call(
        &self,
        to: u64,
        _lane: Lane,
        request: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let mut script = self.0.lock();
        if script.paused == Some(to) {
            return pending().boxed();
        }
        let response = match ForwardRequest::decode(request).expect("a request").request {
            Some(Request::Propose(propose)) => script.propose(to, &propose),
            _ => Ok(script.status(to)),
        };
        ready(response.map(encode_response)).boxed()
    }

    fn send_bulk(
        &self,
        _to: u64,
        _header: Bytes,
        _chunks: BoxStream<'static, Result<Bytes, String>>,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        ready(Err(PeerError::Unreachable)).boxed()
    }

    fn is_alive(&self, node: u64) -> bool {
        !self.0.lock().unreachable.contains(&node)
    }

    fn partition_from(&self, nodes: BTreeSet<u64>) {
        self.0.lock().unreachable = nodes;
    }

    fn add_peer(&self, _node: u64, _address: String) {}

    fn remove_peer(&self, _node: u64) {}

    fn liveness(&self) -> broadcast::Receiver<LivenessEvent> {
        broadcast::channel(1).1
    }
}

/// Simulates one client connection on a gateway, which is a node that has no replica of the group.
struct Gateway {
    script: Arc<Mutex<Script>>,
    peers: PeerClient,
    leaders: LeaderCache,
    order: CommandOrder,
}

impl Gateway {
    /// Node 2 leads in term 1.
    fn new() -> Self {
        let address = || "h:1".to_owned();
        let spec = || NodeSpec {
            addresses: Addresses { client: address(), peer: address(), operations: address() },
            zone: None,
            weight: 1,
        };
        let bootstrap = Command::Bootstrap {
            open_registration: false,
            cluster: ClusterId::parse("demo").expect("valid"),
            nodes: (1..=3).map(|node| (NodeId(node), spec())).collect(),
            shards: 1,
            replication: 3,
            token_key: TokenKey { id: 1, seed: [1; 32], created_at_ms: 0, retired: false },
            admission: AdmissionState::default(),
        };
        let mut config = None;
        apply(&mut config, 0, "test", &bootstrap);
        let owners = SlotOwners::default();
        let peers = PeerClient::default();
        owners.apply_config(&config.expect("bootstrapped"));
        let script = Arc::new(Mutex::new(Script { leader: Some(2), term: 1, ..Script::default() }));
        peers.connect(Arc::new(Replicas(Arc::clone(&script))), 1 << 20);
        let leaders = LeaderCache::new(GATEWAY, peers.clone(), owners, Box::new(|_| None));
        Self { script, peers, leaders, order: CommandOrder::default() }
    }

    fn submit(&self, command: u8) -> BoxFuture<'static, Result<Bytes, RouteError>> {
        let client = GroupClient::for_shard(GATEWAY, &self.peers, &self.leaders, GROUP);
        let ticket = self.order.issue_ticket(7);
        let deadline = Instant::now() + ROUTE_TIMEOUT;
        client.submit(ticket, Bytes::from(vec![command]), deadline).boxed()
    }

    fn elect(&self, leader: Option<u64>) {
        let mut script = self.script.lock();
        script.leader = leader;
        script.term += 1;
    }

    fn log(&self) -> Vec<u8> {
        self.script.lock().log.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn commands_for_a_cached_leader_are_pipelined_in_one_hop() {
    let gateway = Gateway::new();
    gateway.script.lock().paused = Some(1);
    gateway.submit(1).await.expect("the other replicas name the leader");
    let lookups = gateway.script.lock().lookups;
    let outcomes = [2, 3].map(|command| gateway.submit(command));
    assert_eq!(gateway.log(), [1, 2, 3], "both are sent before either is polled");
    assert!(join_all(outcomes).await.iter().all(Result::is_ok));
    let script = gateway.script.lock();
    assert_eq!((script.forwards, script.lookups), (3, lookups));
}

#[tokio::test(start_paused = true)]
async fn remote_commands_keep_their_order_across_leader_changes() {
    // The new leader is first another node (3), and then the same node (2) in a later term.
    for successor in [3, 2] {
        let gateway = Gateway::new();
        gateway.submit(1).await.expect("there is a leader");
        gateway.elect(None);
        let rejected = gateway.submit(2);
        gateway.elect(Some(successor));
        let third = gateway.submit(3);
        let fourth = gateway.submit(4);
        // Poll the later commands first. The commands must still reach the log in the order in
        // which they were submitted.
        assert!(join_all([fourth, third, rejected]).await.iter().all(Result::is_ok));
        assert_eq!(gateway.log(), [1, 2, 3, 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn command_with_a_lost_outcome_is_not_resubmitted() {
    let gateway = Gateway::new();
    gateway.script.lock().loses_outcomes = true;
    assert_eq!(gateway.submit(1).await, Err(RouteError::Unknown));
    assert_eq!(gateway.log(), [1]);
}

#[tokio::test(start_paused = true)]
async fn node_without_a_reachable_quorum_refuses_without_a_request() {
    let gateway = Gateway::new();
    gateway.submit(1).await.expect("there is a leader");
    gateway.peers.partition_from(BTreeSet::from([2, 3]));
    let lookups = gateway.script.lock().lookups;
    assert_eq!(gateway.submit(2).await, Err(UNAVAILABLE));
    let script = gateway.script.lock();
    assert_eq!((script.forwards, script.lookups), (1, lookups));
}

#[tokio::test(start_paused = true)]
async fn commands_for_a_leaderless_shard_share_their_lookups() {
    let mut lookups = Vec::new();
    for commands in [1, 100] {
        let mut gateway = Gateway::new();
        gateway.elect(None);
        let mut outcomes = Vec::new();
        for command in 0..commands {
            gateway.order = CommandOrder::default();
            outcomes.push(gateway.submit(command));
        }
        assert!(join_all(outcomes).await.iter().all(|outcome| *outcome == Err(UNAVAILABLE)));
        lookups.push(gateway.script.lock().lookups);
    }
    assert!(lookups[0] > 0 && lookups[1] < 2 * lookups[0], "{lookups:?}");
}
