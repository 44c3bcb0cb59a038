//! A cluster of nodes that tests can start, kill, isolate and restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use raft::{
    Certainty, Clock, Config, Group, GroupId, MembershipProgress, NodeId, ProposeError, Raft,
    StartMode, TargetMembership, ThreadingMode,
};
use store::{Journal, JournalConfig, MemoryDisk, disk::ExecutionMode};

use super::{
    eventually,
    network::TestNetwork,
    slow_disk::{FsyncLatency, SlowDisk},
    state_machine::{ListState, ListStore},
};

pub(crate) const ALL_NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The size of a journal segment. It is small, so that the tests fill several segments.
pub(crate) const SMALL_SEGMENT_BYTES: u64 = 256 << 10;

/// A clock that advances by one millisecond on each call.
pub(crate) struct CountingClock(AtomicU64);

impl Clock for CountingClock {
    fn now_ms(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

struct TestNode {
    disk: MemoryDisk,
    latency: Arc<FsyncLatency>,
    tables: BTreeMap<GroupId, ListStore>,
    raft: Option<Raft>,
    journal: Option<Journal>,
    start_mode: StartMode,
}

/// A set of nodes that all run the same groups.
pub(crate) struct Cluster {
    pub(crate) network: Arc<TestNetwork>,
    nodes: BTreeMap<NodeId, TestNode>,
    groups: u32,
    /// Groups that were created by a split.
    split_groups: BTreeSet<GroupId>,
    segment_bytes: u64,
    configure: fn(&mut Config),
}

/// Returns settings whose election timeouts and leases exceed every test timeout, so that no test
/// can pass by relying on openraft's own timers.
fn config(node: NodeId) -> Config {
    Config {
        threading: ThreadingMode::Simulation,
        election_timeout_min: Duration::from_secs(60),
        election_timeout_max: Duration::from_secs(90),
        ..Config::new(node)
    }
}

impl Cluster {
    /// Starts three nodes with groups `1..=groups`; group `g` prefers node `(g - 1) % 3 + 1`.
    pub(crate) async fn start(groups: u32, configure: fn(&mut Config)) -> Self {
        Self::start_with(groups, SMALL_SEGMENT_BYTES, configure).await
    }

    /// Like `start`, with the given journal segment size.
    pub(crate) async fn start_with(
        groups: u32,
        segment_bytes: u64,
        configure: fn(&mut Config),
    ) -> Self {
        Self::bootstrap(&ALL_NODES, groups, segment_bytes, configure).await
    }

    /// Starts `voters` as the bootstrap nodes of all groups.
    pub(crate) async fn bootstrap(
        voters: &[NodeId],
        groups: u32,
        segment_bytes: u64,
        configure: fn(&mut Config),
    ) -> Self {
        let mut cluster = Self::prepare(voters, groups, segment_bytes, configure);
        for node in voters {
            cluster.boot(*node).await;
        }
        cluster
    }

    /// Creates the bootstrap nodes with empty disks, without starting them.
    pub(crate) fn prepare(
        voters: &[NodeId],
        groups: u32,
        segment_bytes: u64,
        configure: fn(&mut Config),
    ) -> Self {
        let mut cluster = Self {
            network: Default::default(),
            nodes: Default::default(),
            groups,
            split_groups: Default::default(),
            segment_bytes,
            configure,
        };
        let start_mode = StartMode::Bootstrap(voters.iter().copied().collect());
        for node in voters {
            cluster.add_node(*node, start_mode.clone());
        }
        cluster
    }

    /// Gives a node that has never run an initial state, as restoring a backup does.
    pub(crate) fn restore_state(
        &mut self,
        id: NodeId,
        group: GroupId,
        index: u64,
        list: Vec<Bytes>,
    ) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        let applied = raft::bootstrap_state(&ALL_NODES.into(), index).expect("a valid membership");
        let state = ListState { applied: applied.clone(), list };
        let table = node.tables.entry(group).or_default();
        *table.memory.lock().expect("not poisoned") = state.clone();
        *table.disk.lock().expect("not poisoned") = state;
        let config =
            JournalConfig { segment_bytes: self.segment_bytes, ..JournalConfig::new([1; 16]) };
        let journal = Journal::open(Arc::new(node.disk.clone()), config).expect("an empty disk");
        raft::bootstrap_log(&journal, group, &applied).expect("the group has no log yet");
        assert!(raft::bootstrap_log(&journal, group, &applied).is_err(), "once");
        journal.close();
    }

    /// Starts a new node that is not yet a member of any group.
    pub(crate) async fn join(&mut self, id: NodeId) {
        self.add_node(id, StartMode::Join);
        self.boot(id).await;
    }

    fn add_node(&mut self, id: NodeId, start_mode: StartMode) {
        let disk = MemoryDisk::new(ExecutionMode::Inline);
        let tables = BTreeMap::new();
        let latency = FsyncLatency::new();
        let node = TestNode { disk, latency, tables, raft: None, journal: None, start_mode };
        self.nodes.insert(id, node);
    }

    /// Asks the current leader to take membership steps until the group has the `target`
    /// membership. Continues with the new leader if leadership changes.
    pub(crate) async fn change_membership(&self, group: GroupId, target: &TargetMembership) {
        let reached = || async {
            let leads = |id: &NodeId| self.group(*id, group).status().is_leader;
            let Some(leader) = self.running().into_iter().find(leads) else { return false };
            let step = self.group(leader, group).step_membership(target.clone()).await;
            matches!(step, Ok(MembershipProgress::Done))
        };
        eventually("the group has the target membership", reached).await;
    }

    /// Starts or restarts a node from the contents of its disks.
    pub(crate) async fn boot(&mut self, id: NodeId) {
        let mut config = config(id);
        (self.configure)(&mut config);
        let node = self.nodes.get_mut(&id).expect("a known node");
        assert!(node.raft.is_none(), "the node is not running");
        let journal =
            JournalConfig { segment_bytes: self.segment_bytes, ..JournalConfig::new([1; 16]) };
        let disk = SlowDisk { disk: node.disk.clone(), latency: node.latency.clone() };
        let journal = Journal::open(Arc::new(disk), journal);
        let clock = Arc::new(CountingClock(AtomicU64::new(0)));
        let journal = journal.expect("the journal is intact");
        node.journal = Some(journal.clone());
        let raft = Raft::open(config, journal, self.network.endpoint(id), clock);
        let raft = raft.expect("the settings are valid");
        raft.add_known_nodes(ALL_NODES);
        self.network.attach(id, raft.clone());
        for number in 1..=self.groups {
            let group = GroupId(number);
            let table = node.tables.entry(group).or_default();
            let start_mode = node.start_mode.clone();
            let started =
                raft.start(group, table.state_machine(), start_mode, preferred_leader(group)).await;
            started.expect("the group starts");
        }
        node.raft = Some(raft);
        for group in self.split_groups.clone() {
            self.start_split(id, group).await.expect("the group starts");
        }
    }

    /// Gives a node the unflushed state of the new group `to`, as applying a split entry does.
    pub(crate) fn seed_split_state(&mut self, id: NodeId, to: GroupId, split_state: ListState) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        let table = node.tables.entry(to).or_default();
        *table.memory.lock().expect("not poisoned") = split_state;
        self.split_groups.insert(to);
    }

    /// Makes a stopped node the only member of a split-off group that has no log yet, as disaster
    /// recovery does.
    pub(crate) fn recover_split(&self, id: NodeId, to: GroupId, split_state: &ListState) {
        let node = &self.nodes[&id];
        let config =
            JournalConfig { segment_bytes: self.segment_bytes, ..JournalConfig::new([1; 16]) };
        let journal =
            Journal::open(Arc::new(node.disk.clone()), config).expect("the journal is intact");
        raft::bootstrap_log(&journal, to, &split_state.applied).expect("the group has no log yet");
        raft::force_single_voter(&journal, to, id, 1, 0, Vec::new())
            .expect("the group has a log now");
        journal.close();
    }

    /// Starts group `to`, which was created by a split, on node `id`. If the node already has the
    /// state that the split left for that group, the group starts from that state.
    pub(crate) async fn start_split(
        &mut self,
        id: NodeId,
        to: GroupId,
    ) -> Result<Group, raft::Error> {
        let node = self.nodes.get_mut(&id).expect("a known node");
        let machine = node.tables.entry(to).or_default().state_machine();
        let raft = node.raft.clone().expect("the node is running");
        raft.start(to, machine, StartMode::Split, preferred_leader(to)).await
    }

    /// Returns the control for a node's simulated fsync latency.
    pub(crate) fn latency(&self, node: NodeId) -> &FsyncLatency {
        &self.nodes[&node].latency
    }

    pub(crate) fn raft(&self, node: NodeId) -> &Raft {
        self.nodes[&node].raft.as_ref().expect("the node is running")
    }

    pub(crate) fn group(&self, node: NodeId, group: GroupId) -> Group {
        self.raft(node).group(group).expect("the group was started")
    }

    pub(crate) fn table(&self, node: NodeId, group: GroupId) -> ListStore {
        self.nodes[&node].tables[&group].clone()
    }

    /// Returns how many entries a node has purged from a group's log.
    pub(crate) fn purged_entries(&self, node: NodeId, group: GroupId) -> u64 {
        let journal = self.nodes[&node].journal.as_ref().expect("the node is running");
        journal.group(group.0).state().purged.map_or(0, |at| at.index + 1)
    }

    pub(crate) fn running(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.raft.is_some()).map(|(id, _)| *id).collect()
    }

    /// Kills a node and keeps its disks. The other nodes' failure detectors are not updated.
    pub(crate) async fn kill(&mut self, id: NodeId) {
        self.network.detach(id);
        let node = self.nodes.get_mut(&id).expect("a known node");
        node.raft.take().expect("the node is running").shutdown().await;
        node.journal = None;
        node.disk = node.disk.kill();
    }

    /// Simulates a power loss on a killed node. The tables keep only what was flushed; the journal
    /// keeps what was fsynced and a random part of the rest.
    pub(crate) fn lose_power(&mut self, id: NodeId, seed: u64) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        assert!(node.raft.is_none(), "the node was killed");
        node.disk = node.disk.power_loss(seed);
        node.tables.values().for_each(ListStore::lose_power);
    }

    /// Removes a killed node's tables, as if they had been damaged and quarantined.
    pub(crate) fn lose_tables(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        assert!(node.raft.is_none(), "the node was killed");
        node.tables.clear();
    }

    /// Returns the disk of a node's journal.
    pub(crate) fn disk(&self, id: NodeId) -> &MemoryDisk {
        &self.nodes[&id].disk
    }

    /// Makes the failure detectors of all other running nodes consider `id` dead.
    pub(crate) fn report_down(&self, id: NodeId) {
        for other in self.running().into_iter().filter(|other| *other != id) {
            self.set_liveness(other, id, false);
        }
    }

    pub(crate) fn report_up(&self, id: NodeId) {
        for other in self.running().into_iter().filter(|other| *other != id) {
            self.set_liveness(other, id, true);
        }
    }

    /// Sets whether the failure detector of node `detector` considers `peer` alive.
    pub(crate) fn set_liveness(&self, detector: NodeId, peer: NodeId, alive: bool) {
        self.network.set_liveness(detector, peer, alive);
        if alive {
            self.raft(detector).on_peer_up(peer);
        } else {
            self.raft(detector).on_peer_down(peer);
        }
    }

    /// Drops all traffic to and from a node. Failure detectors are not updated.
    pub(crate) fn isolate(&self, id: NodeId) {
        for other in self.nodes.keys().copied().filter(|other| *other != id) {
            self.network.cut(id, other);
            self.network.cut(other, id);
        }
    }

    /// Waits until all running nodes agree on the group's leader, and returns it.
    pub(crate) async fn leader(&self, group: GroupId) -> NodeId {
        self.leader_among(&self.running(), group).await
    }

    pub(crate) async fn leader_among(&self, nodes: &[NodeId], group: GroupId) -> NodeId {
        let agreed_leader = || {
            let mut leaders = nodes.iter().filter(|id| self.group(**id, group).status().is_leader);
            let leader = leaders.next().copied()?;
            let known = |id: &NodeId| self.group(*id, group).status().leader == Some(leader);
            nodes.iter().all(known).then_some(leader)
        };
        eventually("the nodes agree on a leader", || async { agreed_leader().is_some() }).await;
        agreed_leader().expect("the leader has not changed since")
    }

    /// Proposes a command to the leader and returns its outcome, retrying after definite errors.
    pub(crate) async fn write(&self, group: GroupId, command: &str) -> Bytes {
        let command = Bytes::copy_from_slice(command.as_bytes());
        loop {
            let leader = self.leader(group).await;
            match self.group(leader, group).propose(command.clone()).await {
                Ok(outcome) => return outcome,
                Err(ProposeError::Unknown) => panic!("unexpected unknown outcome"),
                Err(error) => assert_eq!(error.certainty(), Certainty::Definite),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until `nodes` have identical lists of at least `len` commands, and returns that list.
    pub(crate) async fn wait_converged(
        &self,
        nodes: &[NodeId],
        group: GroupId,
        len: usize,
    ) -> Vec<Bytes> {
        let lists = || nodes.iter().map(|id| self.table(*id, group).list()).collect::<Vec<_>>();
        eventually("the nodes have the same list", || async {
            let lists = lists();
            lists.iter().all(|list| list.len() >= len && *list == lists[0])
        })
        .await;
        lists().swap_remove(0)
    }

    pub(crate) async fn stop(mut self) {
        for id in self.running() {
            self.kill(id).await;
        }
    }
}

/// Returns the preferred leader of a group.
pub(crate) fn preferred_leader(group: GroupId) -> NodeId {
    ALL_NODES[(group.0 as usize - 1) % ALL_NODES.len()]
}
