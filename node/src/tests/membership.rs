//! Tests membership changes on embedded nodes with an in-memory network: votes move under write
//! load, and leaving or lost nodes are replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::UserId;
use cluster_config::{ClusterConfig, Command, NodeState, Outcome, Setting, Shard};
use control::digest::DigestSchedule;
use control::membership::{redirect_addresses, should_redirect_clients, start_mode};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _};
use parking_lot::Mutex;
use proto::keys;
use raft::{GroupId, NodeId, StartMode};
use runtime::clock::{ManualClock, SeededEntropy};
use runtime::config::Config;
use runtime::outgoing::NoOutgoingHttp;
use shard::routing::peer_network::PeerNetwork;
use store::tables::{Direction, KeyRange};
use store::{
    BlobStore, ExecutionMode, Journal, JournalConfig, MemoryDisk, MemoryTables, SingleBlobDir,
    Tables as _,
};
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use transport::peer::{Lane, LivenessEvent, PeerError, PeerHandler};

use crate::embedded::{ClientGateway, EmbeddedNode, Environment, NodeView};
use crate::node_handle::NodeHandle;

/// How long to wait for a condition, in virtual time. Far longer than it should take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The in-memory network. A disconnected node can neither send nor receive.
#[derive(Default)]
pub(super) struct TestNetwork {
    pub(super) handlers: Mutex<BTreeMap<u64, Arc<dyn PeerHandler>>>,
    disconnected: Mutex<BTreeSet<u64>>,
    liveness_senders: Mutex<BTreeMap<u64, broadcast::Sender<LivenessEvent>>>,
}

impl TestNetwork {
    fn is_connected(&self, one: u64, other: u64) -> bool {
        let disconnected = self.disconnected.lock();
        one == other || !disconnected.contains(&one) && !disconnected.contains(&other)
    }

    pub(super) fn set_connected(&self, node: u64, alive: bool) {
        if alive {
            self.disconnected.lock().remove(&node);
        } else {
            self.disconnected.lock().insert(node);
        }
        let senders = self.liveness_senders.lock();
        for (other, sender) in senders.iter().filter(|(other, _)| **other != node) {
            // There may be no subscriber yet.
            let _ = sender.send(LivenessEvent { node, alive });
            if let Some(own) = senders.get(&node) {
                let _ = own.send(LivenessEvent { node: *other, alive });
            }
        }
    }
}

struct TestTransport {
    node_id: u64,
    network: Arc<TestNetwork>,
}

impl PeerNetwork for TestTransport {
    fn call(
        &self,
        to: u64,
        lane: Lane,
        request: Bytes,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let node_id = self.node_id;
        let network = Arc::clone(&self.network);
        let handler = network.handlers.lock().get(&to).cloned();
        let Some(handler) = handler.filter(|_| network.is_connected(node_id, to)) else {
            return Box::pin(async { Err(PeerError::Unreachable) });
        };
        let response = handler.call(node_id, lane, request);
        Box::pin(async move {
            let response = timeout(time_limit, response).await.map_err(|_| PeerError::Timeout)?;
            if network.is_connected(node_id, to) {
                response.map_err(PeerError::Refused)
            } else {
                Err(PeerError::Lost)
            }
        })
    }

    fn send_bulk(
        &self,
        to: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, String>>,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let handler = self.network.handlers.lock().get(&to).cloned();
        let Some(handler) = handler.filter(|_| self.network.is_connected(self.node_id, to)) else {
            return Box::pin(async { Err(PeerError::Unreachable) });
        };
        let chunks = chunks.map(|chunk| chunk.map_err(PeerError::Refused)).boxed();
        let response = handler.bulk(self.node_id, header, chunks);
        Box::pin(async move { response.await.map_err(PeerError::Refused) })
    }

    // Does nothing: the test network already connects all nodes, and the set of nodes is fixed.
    fn add_peer(&self, _node: u64, _address: String) {}

    fn remove_peer(&self, _node: u64) {}

    fn is_alive(&self, node: u64) -> bool {
        self.network.is_connected(self.node_id, node)
            && self.network.handlers.lock().contains_key(&node)
    }

    fn partition_from(&self, _nodes: BTreeSet<u64>) {}

    fn liveness(&self) -> broadcast::Receiver<LivenessEvent> {
        let mut senders = self.network.liveness_senders.lock();
        senders.entry(self.node_id).or_insert_with(|| broadcast::Sender::new(64)).subscribe()
    }
}

/// A static cluster of the nodes `1..=count`, with four shards of three voters each.
pub(crate) struct TestCluster {
    pub(super) network: Arc<TestNetwork>,
    pub(super) handles: BTreeMap<u64, NodeHandle>,
    pub(crate) views: BTreeMap<u64, NodeView>,
    /// Each node's tables.
    pub(crate) tables: BTreeMap<u64, MemoryTables>,
    /// Each node's asset store.
    blobs: BTreeMap<u64, BlobStore>,
    schedule: DigestSchedule,
    /// The wall clock that all nodes share.
    clock: Arc<ManualClock>,
    gateways: Arc<Mutex<BTreeMap<u64, ClientGateway>>>,
    exit_errors: Arc<Mutex<BTreeMap<u64, String>>>,
    stop: CancellationToken,
}

fn config_text(node: u64, count: u64) -> String {
    let address = |node: u64, port: u64| format!("127.0.0.1:{}", 2000 + node * 10 + port);
    let addresses = |node: u64, indent: &str| {
        let listeners = ["client", "peer", "operations"];
        let lines = (0..)
            .zip(listeners)
            .map(|(port, listener)| format!("{listener} = \"{}\"\n", address(node, port)));
        format!("{indent}\n{}", lines.collect::<String>())
    };
    let mut text =
        format!("node = {node}\ndata = \"/nowhere\"\n{}[tls]\n", addresses(node, "[listen]"));
    for name in ["ca_file", "client_certificate", "client_key", "peer_certificate", "peer_key"] {
        text.push_str(&format!("{name} = \"/nowhere\"\n"));
    }
    text.push_str("[cluster]\nid = \"moved\"\nshards = 4\nreplication = 3\n");
    for node in 1..=count {
        text.push_str(&addresses(node, &format!("[[cluster.nodes]]\nid = {node}")));
    }
    text
}

impl TestCluster {
    async fn bootstrap(count: u64) -> Self {
        Self::bootstrap_with(count, DigestSchedule::default()).await
    }

    /// Bootstraps a cluster whose replicas are compared on `schedule`.
    pub(crate) async fn bootstrap_with(count: u64, schedule: DigestSchedule) -> Self {
        let mut nodes = Self::new(schedule);
        for node in 1..=count {
            nodes.start(node, count);
        }
        nodes.wait_until_serving(count).await;
        nodes
    }

    pub(crate) fn new(schedule: DigestSchedule) -> Self {
        Self {
            network: Arc::default(),
            handles: BTreeMap::new(),
            views: BTreeMap::new(),
            tables: BTreeMap::new(),
            blobs: BTreeMap::new(),
            schedule,
            clock: Arc::new(ManualClock::at(1_700_000_000_000)),
            gateways: Arc::default(),
            exit_errors: Arc::default(),
            stop: CancellationToken::new(),
        }
    }

    pub(super) async fn wait_until_serving(&self, count: u64) {
        let all_serving = |nodes: &Self| nodes.gateways.lock().len() == count as usize;
        self.eventually("all nodes are serving", all_serving).await;
    }

    /// Opens one node without running it.
    pub(crate) fn open(&mut self, node: u64, count: u64) -> EmbeddedNode {
        let disk = MemoryDisk::new(ExecutionMode::Inline);
        let journal = Journal::open(Arc::new(disk), JournalConfig::new([node as u8; 16]));
        let blobs = BlobStore::new(Arc::new(SingleBlobDir(Arc::new(MemoryDisk::default()))), None);
        self.blobs.insert(node, blobs.clone());
        let environment = Environment {
            journal: journal.expect("an empty disk opens"),
            tables: Arc::new(self.tables.entry(node).or_default().clone()),
            blobs,
            raft: raft::Config {
                threading: raft::ThreadingMode::Simulation,
                rebalance_delay: Duration::from_millis(200),
                ..raft::Config::new(NodeId(node))
            },
            clock: self.clock.clone(),
            entropy: Arc::new(SeededEntropy::new(node)),
            transport: Arc::new(TestTransport {
                node_id: node,
                network: Arc::clone(&self.network),
            }),
            outgoing: Arc::new(NoOutgoingHttp),
            mailboxes: None,
            remote_events_retention: None,
            digest_schedule: self.schedule,
            inbox: crate::DormancyLimits::default(),
        };
        let config =
            Config::parse(&config_text(node, count), Path::new("/")).expect("a valid config");
        let embedded = EmbeddedNode::open(config, environment, self.stop.child_token());
        let embedded = embedded.expect("the settings are valid");
        self.network.handlers.lock().insert(node, embedded.peer_handler());
        self.handles.insert(node, embedded.handle());
        self.views.insert(node, embedded.view());
        embedded
    }

    pub(super) fn start(&mut self, node: u64, count: u64) {
        let embedded = self.open(node, count);
        let gateways = Arc::clone(&self.gateways);
        let exit_errors = Arc::clone(&self.exit_errors);
        tokio::spawn(async move {
            let error =
                embedded.run(move |gateway| drop(gateways.lock().insert(node, gateway))).await;
            exit_errors.lock().insert(node, error.to_string());
        });
    }

    pub(crate) async fn eventually(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        let waited = timeout(WAIT_TIMEOUT, async {
            while !condition(self) {
                assert!(self.exit_errors.lock().is_empty(), "{:?}", self.exit_errors.lock());
                sleep(Duration::from_millis(20)).await;
            }
        });
        if waited.await.is_err() {
            let groups: Vec<_> = self.views.values().map(NodeView::groups).collect();
            panic!("timed out waiting until {description}: {groups:#?} {:?}", self.config());
        }
    }

    /// Returns the newest cluster config on any node.
    pub(crate) fn config(&self) -> ClusterConfig {
        // This is polled constantly and most nodes have the same row, so decode each distinct row
        // only once.
        let row = |tables: &MemoryTables| tables.get(&keys::cluster_config()).expect("readable");
        let rows: BTreeSet<Bytes> = self.tables.values().filter_map(row).collect();
        let configs = rows.iter().map(|row| proto::cluster::decode_cluster_config(row));
        configs
            .map(|config| config.expect("a valid cluster config"))
            .max_by_key(|config| config.epoch)
            .expect("bootstrapped")
    }

    /// Proposes a command to the metadata group through its current leader, and asserts that it is
    /// not refused.
    pub(crate) async fn propose(&self, command: Command) {
        for _ in 0..600 {
            let is_leader = |view: &&NodeView| {
                view.groups().iter().any(|group| group.group == 0 && group.is_leader)
            };
            if let Some(view) = self.views.values().find(is_leader)
                && let Some(outcome) = view.propose(&command).await
            {
                assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
        panic!("no leader accepted {command:?}");
    }

    /// Returns whether no move is in progress and every group has one leader and its target
    /// membership, with voters only from `nodes`: three per shard and `meta_voters` in the metadata
    /// group.
    fn is_converged(&self, nodes: &[u64], meta_voters: usize) -> bool {
        let all: BTreeSet<u64> = nodes.iter().copied().collect();
        let config = self.config();
        let no_moves = config.groups().all(|group| config.move_target(group).is_none());
        let ids: BTreeSet<u64> = config.nodes.keys().map(|id| id.0).collect();
        let leaders = |group: u32| {
            let views = nodes.iter().flat_map(|node| self.views[node].groups());
            views.filter(|view| view.group == group && view.is_leader).collect::<Vec<_>>()
        };
        no_moves
            && ids.is_superset(&all)
            && config.groups().all(|group| {
                let target: BTreeSet<u64> =
                    config.target_voters(group).iter().map(|id| id.0).collect();
                let voter_count = if group.is_meta() { meta_voters } else { 3 };
                let learners: BTreeSet<u64> =
                    ids.difference(&target).copied().filter(|_| group.is_meta()).collect();
                let is_valid_target = target.len() == voter_count && target.is_subset(&all);
                let group_leaders = leaders(group.0);
                let matches_target = |leader: &crate::embedded::GroupSummary| {
                    leader.voters == target && leader.learners == learners
                };
                is_valid_target
                    && group_leaders.len() == 1
                    && group_leaders.iter().all(matches_target)
            })
    }

    /// Spawns a client that creates 300 users through `nodes` in turn, and returns the users.
    pub(crate) fn spawn_writer(
        &self,
        nodes: &[u64],
        name: &'static str,
    ) -> tokio::task::JoinHandle<Vec<UserId>> {
        let gateways: Vec<ClientGateway> =
            nodes.iter().map(|node| self.gateways.lock()[node].clone()).collect();
        let stop = self.stop.clone();
        tokio::spawn(async move {
            let mut users = Vec::new();
            for number in 0.. {
                if stop.is_cancelled() || number == 300 {
                    break;
                }
                let user = UserId::parse(&format!("{name}-{number}")).expect("a valid name");
                let gateway = &gateways[number % gateways.len()];
                // Retry as a real client would.
                while gateway.sign_in(user.clone(), 1).await.is_none() {
                    sleep(Duration::from_millis(20)).await;
                }
                users.push(user);
                sleep(Duration::from_millis(10)).await;
            }
            users
        })
    }

    /// Waits until the voters of each shard have the same rows, and the other `nodes` neither run
    /// the shard's group nor have any of its rows. Asserts that the voters have `users`.
    pub(crate) async fn assert_replicas_match(&self, nodes: &[u64], users: &[UserId]) {
        let is_placed = |group: GroupId, shard: &Shard| {
            let rows = |node: u64| self.views[&node].group_rows(group.0).expect("readable");
            let expected = rows(shard.replicas[0].0);
            nodes.iter().all(|node| {
                let runs = self.views[node].groups().iter().any(|it| it.group == group.0);
                if shard.replicas.contains(&NodeId(*node)) {
                    runs && rows(*node) == expected
                } else {
                    !runs && !self.has_rows(*node, group, shard)
                }
            })
        };
        let all_placed = |_: &Self| {
            let config = self.config();
            config.shards.iter().all(|(group, shard)| is_placed(*group, shard))
        };
        self.eventually("each shard is on its voters and nowhere else", all_placed).await;
        let config = self.config();
        for user in users {
            for node in config.replicas(config.shard_of(cluster_config::Slot(user.slot()))) {
                assert!(self.views[&node.0].has_user(user), "{user} is missing on node {node}");
            }
        }
    }

    fn has_rows(&self, node: u64, group: GroupId, shard: &Shard) -> bool {
        let tables = &self.tables[&node];
        let slots = keys::slot_range(shard.slots.start, shard.slots.end);
        let rows = tables.scan(KeyRange::new(slots.start, slots.end), Direction::Ascending, 1);
        !rows.expect("readable").is_empty()
            || tables.get(&keys::applied(group)).expect("readable").is_some()
    }

    /// Moves a shard to the voters `to` and waits until the move is finished.
    async fn move_shard(&self, group: GroupId, to: [u64; 3]) {
        let to = to.map(NodeId).to_vec();
        let if_epoch = self.config().epoch;
        self.propose(Command::MoveShard { group, to: to.clone(), if_epoch }).await;
        self.eventually("the shard has moved", |nodes| nodes.config().replicas(group) == to).await;
    }
}

#[tokio::test(start_paused = true)]
async fn static_cluster_bootstraps_once_all_initial_nodes_are_reachable() {
    let mut nodes = TestCluster::new(DigestSchedule::default());
    for node in [2, 3] {
        nodes.start(node, 3);
    }
    sleep(WAIT_TIMEOUT).await;
    assert!(nodes.gateways.lock().is_empty(), "node 1 might already belong to a cluster");
    nodes.start(1, 3);
    nodes.wait_until_serving(3).await;
}

#[tokio::test(start_paused = true)]
async fn each_shard_is_on_three_of_five_nodes_and_any_node_serves() {
    let nodes = TestCluster::bootstrap(5).await;
    let all = [1, 2, 3, 4, 5];
    nodes.eventually("the membership has converged", |nodes| nodes.is_converged(&all, 5)).await;
    let users = nodes.spawn_writer(&all, "anyone").await.expect("no panic");
    assert_eq!(users.len(), 300);
    nodes.assert_replicas_match(&all, &users).await;
    let config = nodes.config();
    assert!(config.shards.values().all(|shard| shard.moves == 0), "nothing had to move");
}

#[tokio::test(start_paused = true)]
async fn halves_of_a_split_shard_move_away_and_return_separately() {
    let nodes = TestCluster::bootstrap(4).await;
    let all = [1, 2, 3, 4];
    nodes.eventually("the membership has converged", |nodes| nodes.is_converged(&all, 3)).await;
    nodes.propose(Command::ChangeSetting(Setting::Rebalance(false))).await;
    let users = nodes.spawn_writer(&all, "before").await.expect("no panic");
    let parent = GroupId(1);
    let child = GroupId(5);
    nodes.move_shard(parent, [1, 2, 3]).await;
    let if_epoch = nodes.config().epoch;
    nodes.propose(Command::SplitShard { group: parent, slots: 2048..4096, if_epoch }).await;
    nodes.eventually("the shard is split", |nodes| nodes.config().shards.len() == 5).await;
    // Move the two halves of the split (`child` and `parent`) from node 3 to node 4, and then back
    // to node 3.
    let moves = [(child, [1, 2, 4]), (parent, [1, 2, 4]), (parent, [1, 2, 3]), (child, [1, 2, 3])];
    for (group, to) in moves {
        nodes.move_shard(group, to).await;
        nodes.assert_replicas_match(&all, &users).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_node_hands_over_its_votes_under_load_and_is_removed() {
    let nodes = TestCluster::bootstrap(5).await;
    let rest = [1, 3, 4, 5];
    nodes
        .eventually("the membership has converged", |nodes| nodes.is_converged(&[1, 2, 3, 4, 5], 5))
        .await;
    let writing = nodes.spawn_writer(&rest, "during");
    nodes.propose(Command::SetNodeState { node: NodeId(2), state: NodeState::Leaving }).await;
    nodes
        .eventually("the node is removed", |nodes| !nodes.config().nodes.contains_key(&NodeId(2)))
        .await;
    nodes
        .eventually("the remaining nodes are the voters", |nodes| nodes.is_converged(&rest, 3))
        .await;
    let users = writing.await.expect("no panic");
    assert_eq!(users.len(), 300);
    nodes.assert_replicas_match(&rest, &users).await;
    nodes
        .eventually("the node has stopped its groups", |nodes| nodes.views[&2].groups().is_empty())
        .await;
}

/// Signs in at a node and uploads files. Returns the access token, and each file's id and contents.
async fn upload(gateway: &ClientGateway) -> (String, Vec<(String, String)>) {
    let token = loop {
        match gateway.sign_in(UserId::parse("anna").expect("a valid name"), 1).await {
            Some(token) => break token,
            None => sleep(Duration::from_millis(20)).await,
        }
    };
    let mut files = Vec::new();
    for number in 0..16 {
        let text = format!("file {number}");
        let (status, body) = gateway.request("POST", "/asset", &token, text.clone()).await;
        assert_eq!(status, 201, "{body:?}");
        let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        files.push((body["assetId"].as_str().expect("an id").to_owned(), text));
    }
    (token, files)
}

impl TestCluster {
    /// Decommissions a node, and disconnects it once it is removed.
    async fn decommission(&self, node: u64) {
        let command = Command::SetNodeState { node: NodeId(node), state: NodeState::Leaving };
        self.propose(command).await;
        let is_removed = |nodes: &Self| !nodes.config().nodes.contains_key(&NodeId(node));
        self.eventually("the node is removed", is_removed).await;
        self.network.set_connected(node, false);
    }

    /// Asserts that the last remaining node serves all `files`.
    async fn assert_serves_files(&self, last: u64, token: &str, files: &[(String, String)]) {
        let leads_all =
            |nodes: &Self| nodes.views[&last].groups().iter().all(|group| group.is_leader);
        self.eventually("the last node leads every group", leads_all).await;
        let gateway = self.gateways.lock()[&last].clone();
        for (id, text) in files {
            let path = format!("/asset/{id}");
            let (status, bytes) = gateway.request("GET", path.as_str(), token, String::new()).await;
            assert_eq!((status, &bytes[..]), (200, text.as_bytes()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn assets_survive_back_to_back_decommissions() {
    let nodes = TestCluster::bootstrap(4).await;
    nodes
        .eventually("the membership has converged", |nodes| nodes.is_converged(&[1, 2, 3, 4], 3))
        .await;
    let gateway = nodes.gateways.lock()[&1].clone();
    let (token, files) = upload(&gateway).await;
    // Advance the clock, because the repair sweep skips assets that are so new that they may still
    // be replicating.
    nodes.clock.advance(60_000);
    for node in [1, 2, 3] {
        nodes.decommission(node).await;
    }
    nodes.assert_serves_files(4, &token, &files).await;
}

#[tokio::test(start_paused = true)]
async fn decommission_of_sole_holder_tolerates_an_outage_and_lost_blobs() {
    let nodes = TestCluster::bootstrap(3).await;
    nodes
        .eventually("the membership has converged", |nodes| nodes.is_converged(&[1, 2, 3], 3))
        .await;
    nodes.decommission(1).await;
    // With two nodes, each shard has one voter, which holds the only copy of its assets.
    let gateway = nodes.gateways.lock()[&2].clone();
    let (token, mut files) = upload(&gateway).await;
    let is_only_on_node_2 =
        |(id, _): &(String, String)| nodes.blobs[&3].open(id).expect("intact").is_none();
    let lost =
        files.iter().position(is_only_on_node_2).expect("both nodes are voters of some shard");
    nodes.blobs[&2].remove(&files.remove(lost).0).expect("the blob exists");
    assert!(files.iter().any(is_only_on_node_2), "node 2 holds more sole copies");

    let command = Command::SetNodeState { node: NodeId(2), state: NodeState::Leaving };
    nodes.propose(command).await;
    let votes_nowhere = |nodes: &TestCluster| nodes.config().voting_groups(NodeId(2)).is_empty();
    nodes.eventually("node 3 is the only voter", votes_nowhere).await;
    nodes.network.set_connected(2, false);
    sleep(Duration::from_secs(5)).await;
    nodes.network.set_connected(2, true);
    nodes.clock.advance(60_000);
    nodes.decommission(2).await;
    nodes.assert_serves_files(3, &token, &files).await;
}

#[tokio::test(start_paused = true)]
async fn lost_node_is_replaced_as_voter_and_can_return() {
    let nodes = TestCluster::bootstrap(5).await;
    let all = [1, 2, 3, 4, 5];
    nodes.eventually("the membership has converged", |nodes| nodes.is_converged(&all, 5)).await;
    let setting = Setting::RepairAfter(Duration::from_secs(10));
    nodes.propose(Command::ChangeSetting(setting)).await;
    let before = nodes.spawn_writer(&[1, 2, 4, 5], "before").await.expect("no panic");
    nodes.network.set_connected(3, false);
    let is_replaced = |nodes: &TestCluster| {
        let config = nodes.config();
        let votes = config.voting_groups(NodeId(3));
        config.nodes[&NodeId(3)].state == NodeState::Lost
            && votes.iter().all(|group| group.is_meta())
            && config.groups().all(|group| config.move_target(group).is_none())
    };
    nodes.eventually("the lost node's shards have moved", is_replaced).await;
    let during = nodes.spawn_writer(&[1, 2, 4, 5], "during").await.expect("no panic");
    nodes.network.set_connected(3, true);
    let is_ready = |nodes: &TestCluster| nodes.config().nodes[&NodeId(3)].state == NodeState::Ready;
    nodes.eventually("the node is ready again", is_ready).await;
    nodes
        .eventually("the membership has converged again", |nodes| nodes.is_converged(&all, 5))
        .await;
    let users: Vec<UserId> = before.into_iter().chain(during).collect();
    nodes.assert_replicas_match(&all, &users).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_moves_while_rebalancing_is_paused() {
    let nodes = TestCluster::bootstrap(5).await;
    nodes
        .eventually("the membership has converged", |nodes| nodes.is_converged(&[1, 2, 3, 4, 5], 5))
        .await;
    nodes.propose(Command::ChangeSetting(Setting::Rebalance(false))).await;
    nodes.propose(Command::SetNodeState { node: NodeId(2), state: NodeState::Leaving }).await;
    sleep(Duration::from_secs(20)).await;
    assert!(nodes.config().shards.values().all(|shard| shard.moves == 0 && shard.moving.is_none()));
    nodes.propose(Command::ChangeSetting(Setting::Rebalance(true))).await;
    nodes
        .eventually("the node is removed", |nodes| !nodes.config().nodes.contains_key(&NodeId(2)))
        .await;
}

#[test]
fn clients_are_redirected_to_nodes_that_stay() {
    let node = |id: u64, state: &str| {
        let addresses = format!(r#"{{"client":"c:{id}","peer":"p:1","operations":"o:1"}}"#);
        format!(r#""{id}":{{"addresses":{addresses},"zone":null,"weight":1,"state":"{state}"}}"#)
    };
    let config = |states: [&str; 3]| -> ClusterConfig {
        let nodes: Vec<String> = (1..).zip(states).map(|(id, state)| node(id, state)).collect();
        let rest = r#""voters":[1],"settings":{},"keys":[],"shards":{}"#;
        let text = format!(r#"{{"cluster":"c","epoch":1,"nodes":{{{}}},{rest}}}"#, nodes.join(","));
        serde_json::from_str(&text).expect("a valid cluster config")
    };
    let targets = |states| redirect_addresses(&config(states), NodeId(1));
    assert_eq!(targets(["draining", "ready", "ready"]), ["c:2", "c:3"]);
    assert_eq!(targets(["ready", "leaving", "ready"]), ["c:3"]);
    assert_eq!(
        targets(["ready", "draining", "lost"]),
        ["c:2", "c:3"],
        "falls back to nodes that are not ready"
    );
    let redirects = |states| should_redirect_clients(&config(states), NodeId(1), |_| true);
    assert!(
        redirects(["draining", "ready", "draining"]) && redirects(["leaving", "draining", "lost"])
    );
    assert!(
        !redirects(["draining", "draining", "leaving"]),
        "the clients would be redirected back"
    );
    assert!(!redirects(["leaving", "leaving", "lost"]) && !redirects(["ready", "ready", "ready"]));
    let is_reachable = |id: NodeId| id != NodeId(2);
    assert!(!should_redirect_clients(
        &config(["draining", "ready", "draining"]),
        NodeId(1),
        is_reachable
    ));
}

#[test]
fn only_original_voters_of_an_unmoved_shard_bootstrap_it() {
    let text = r#"{"cluster":"c","epoch":9,"nodes":{},"voters":[1],"settings":{},"keys":[],
        "shards":{"1":{"slots":{"start":0,"end":2},"replicas":[1,2,3]},
                  "2":{"slots":{"start":2,"end":4},"replicas":[1,2,3],"moves":1}}}"#;
    let config: ClusterConfig = serde_json::from_str(text).expect("a valid cluster config");
    let bootstrap = StartMode::Bootstrap([1, 2, 3].map(NodeId).into());
    assert_eq!(start_mode(&config, GroupId(1), NodeId(3)), bootstrap);
    assert_eq!(start_mode(&config, GroupId(1), NodeId(4)), StartMode::Join);
    // Node 3 is a voter of this shard, but it must join instead of bootstrapping. The shard has
    // moved, so its first log entry may list other voters.
    assert_eq!(start_mode(&config, GroupId(2), NodeId(3)), StartMode::Join);
}

/// A peer that never responds: it is already partitioned, but not yet considered dead.
struct UnresponsivePeer;

impl PeerHandler for UnresponsivePeer {
    fn call(&self, _: u64, _: Lane, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(std::future::pending())
    }

    fn bulk(
        &self,
        _: u64,
        _: Bytes,
        _: BoxStream<'static, Result<Bytes, PeerError>>,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn request_fails_as_soon_as_the_quorum_is_lost() {
    let nodes = TestCluster::bootstrap(3).await;
    nodes.eventually("all groups have a leader", |nodes| nodes.is_converged(&[1, 2, 3], 3)).await;
    let user = UserId::parse("anna").expect("a valid name");
    let shard = nodes.config().shard_of(cluster_config::Slot(user.slot()));
    let is_leader = |node: &u64| {
        nodes.views[node].groups().iter().any(|group| group.group == shard.0 && group.is_leader)
    };
    let leader = (1..=3).find(is_leader).expect("the shard has a leader");
    let local = leader % 3 + 1;
    let other = (leader + 1) % 3 + 1;
    nodes
        .network
        .handlers
        .lock()
        .values_mut()
        .for_each(|handler| *handler = Arc::new(UnresponsivePeer));
    nodes.network.set_connected(leader, false);
    let request = tokio::spawn(nodes.gateways.lock()[&local].sign_in(user, 1));
    sleep(Duration::from_millis(40)).await;
    assert!(!request.is_finished(), "the third node may still be elected");
    nodes.network.set_connected(other, false);
    let result = timeout(Duration::from_millis(100), request).await;
    assert_eq!(
        result.expect("fails fast, so the client can try another node").expect("no panic"),
        None
    );
}
