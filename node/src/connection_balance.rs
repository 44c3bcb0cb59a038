//! Balances the client connections across the nodes.
//!
//! A connection can last for days. When a killed node returns or a new one joins, the clients are
//! all connected elsewhere, and have no reason to move to it. So a node with many connections
//! regularly asks the others how many they have. If it has more than its share and another node has
//! clearly fewer, it sends `GoAway` to a few of its clients, with that node's address listed first.
//!
//! Unlike in a drain, this is only a request: the node keeps serving a client that stays. A client
//! that follows the request may also fail to reach the other node, for example if a load balancer
//! sends it back. The node therefore watches whether the other node's load actually rises, and
//! stops sending clients there if it does not.
//!
//! [`Balancer`] decides, and [`run`] does the IO. See `docs/decisions/0104-connection-balance.md`.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use cluster_config::{ClusterConfig, NodeState};
use futures::future::join_all;
use operator::operations::AdminBackend as _;
use raft::NodeId;
use serde::{Deserialize, Serialize};
use session::Sessions;
use shard::routing::rpc::PeerRequest;
use tokio::time::sleep;

use crate::node_handle::NodeHandle;
use crate::progress;

/// The length of a round, which is the time between two balancing decisions. The client moves of
/// one decision are spread over the round.
const ROUND: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node must have been running before clients are sent to it. A node that has just
/// started may fail again at once.
///
/// This is longer than `ROUND`, so that the other nodes notice every restart.
const WARM_UP: Duration = Duration::from_secs(30);
/// A node with at most this many connections keeps them all, since they are no burden.
const CONNECTIONS_MIN: u64 = 100;
/// Clients are sent to a node whose load is below this percentage of this node's.
const UNDERLOADED_PERCENT: u64 = 85;
/// A node takes no further clients once it has this percentage of `listen.connections_max`.
const FULL_PERCENT: u64 = 90;
/// In one round, a node moves at most this percentage of its connections.
const MOVED_PERCENT_MAX: u64 = 2;
/// In one round, a node moves only a fraction of its excess connections: at most the excess divided
/// by this value.
///
/// All overloaded nodes decide at the same time. If each moved its whole excess, together they
/// could send an underloaded node more clients than it lacks.
const EXCESS_DIVISOR: u64 = 5;
/// The minimum effect that sending clients to another node must have. Within `PROGRESS_ROUNDS_MAX`
/// rounds, the receiving node's load must rise by at least this percentage of the sending node's
/// load.
const PROGRESS_PERCENT_MIN: u64 = 2;
/// Sending clients to another node should raise its load by `PROGRESS_PERCENT_MIN`. If that has not
/// happened after this many rounds of sending, this node stops sending clients there.
const PROGRESS_ROUNDS_MAX: u32 = 12;

/// Asks a node for its number of connections. The node answers `None` if it currently takes no part
/// in balancing.
#[derive(Serialize, Deserialize)]
struct ConnectionCountRequest {}

impl PeerRequest for ConnectionCountRequest {
    const NAME: &'static str = "connection_count";
    type Response = Option<u64>;
}

/// A node's number of connections, and its weight. In a balanced cluster, connections are
/// proportional to weights.
#[derive(Clone, Copy, Debug)]
struct Load {
    connections: u64,
    /// At least 1.
    weight: u64,
}

impl Load {
    /// Returns this load as a percentage of the load `other`. Both are measured in connections per
    /// unit of weight.
    fn percent_of(self, other: Load) -> u64 {
        let scaled = self.connections.saturating_mul(100 * other.weight);
        scaled / other.connections.saturating_mul(self.weight).max(1)
    }
}

/// Tracks whether the clients that are sent to one node actually raise its load.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The receiving node's load, as a percentage of this node's load. It is recorded each time
    /// that the receiving node's load has risen noticeably.
    percent: u64,
    /// The number of rounds in which clients were moved since the load last rose noticeably.
    rounds: u32,
}

/// Decides how many clients this node sends to which other nodes.
#[derive(Default)]
struct Balancer {
    /// The underloaded nodes, each with a record of whether sending clients to it has raised its
    /// load.
    ///
    /// A node is removed from the map when its load catches up, or when it stops taking part in
    /// balancing, as during a restart. So if this node has given up on sending clients to another
    /// node, it tries again after that node restarts.
    underloaded: BTreeMap<NodeId, Progress>,
}

impl Balancer {
    /// Returns the destination of each client that should move in this round. `peers` are the other
    /// nodes that take part.
    fn plan_round(&mut self, own: Load, peers: &BTreeMap<NodeId, Load>) -> Vec<NodeId> {
        self.update_underloaded(own, peers);
        let is_given_up = |id: &NodeId| {
            self.underloaded.get(id).is_some_and(|it| it.rounds >= PROGRESS_ROUNDS_MAX)
        };
        let mut loads = peers.clone();
        loads.retain(|id, _| !is_given_up(id));
        let all = || loads.values().chain([&own]);
        let connections = all().fold(0_u64, |sum, load| sum.saturating_add(load.connections));
        let share = connections.saturating_mul(own.weight) / all().map(|it| it.weight).sum::<u64>();
        let excess = own.connections.saturating_sub(share.max(CONNECTIONS_MIN));
        let count = excess.div_ceil(EXCESS_DIVISOR).min(own.connections * MOVED_PERCENT_MAX / 100);

        loads.retain(|id, _| self.underloaded.contains_key(id));
        let mut moves = Vec::new();
        for _ in 0..count {
            let emptiest = loads.iter_mut().min_by_key(|(_, load)| load.connections / load.weight);
            let Some((id, load)) = emptiest else { break };
            load.connections += 1;
            moves.push(*id);
        }
        for (_, progress) in self.underloaded.iter_mut().filter(|(id, _)| moves.contains(id)) {
            progress.rounds += 1;
        }
        moves
    }

    fn update_underloaded(&mut self, own: Load, peers: &BTreeMap<NodeId, Load>) {
        let before = std::mem::take(&mut self.underloaded);
        for (id, load) in peers {
            let percent = load.percent_of(own);
            if percent < UNDERLOADED_PERCENT {
                let stalled =
                    before.get(id).filter(|it| percent < it.percent + PROGRESS_PERCENT_MIN);
                let progress = stalled.copied().unwrap_or(Progress { percent, rounds: 0 });
                self.underloaded.insert(*id, progress);
            }
        }
    }
}

/// Answers the connection count requests of other nodes from now on.
///
/// This node offers to take clients from other nodes only if `is_enabled` is set, and only until it
/// has nearly `connections_max` connections.
pub(crate) fn register_requests(node: &NodeHandle, is_enabled: bool, connections_max: usize) {
    let this = node.clone();
    let full = (connections_max as u64).saturating_mul(FULL_PERCENT) / 100;
    node.handlers.register(move |_from, _: ConnectionCountRequest| {
        let connections = this.session_count() as u64;
        let takes_part = is_enabled
            && connections < full
            && this.started_at.elapsed() >= WARM_UP
            && progress::serves_clients(&this);
        ready(takes_part.then_some(connections))
    });
}

/// Asks clients to move whenever this node has too many. Never returns.
pub(crate) async fn run(node: NodeHandle, sessions: Sessions) {
    let mut balancer = Balancer::default();
    loop {
        let addresses = plan_moves(&node, &mut balancer).await;
        let pause = ROUND / u32::try_from(addresses.len() + 1).unwrap_or(u32::MAX);
        for address in addresses {
            sessions.ask_one_to_move(address);
            sleep(pause).await;
        }
        sleep(pause).await;
    }
}

/// Returns one address for each client that should move in this round: the client-facing address of
/// the node that it should move to.
async fn plan_moves(node: &NodeHandle, balancer: &mut Balancer) -> Vec<String> {
    let connections = node.session_count() as u64;
    // A node that is draining or cannot serve does no balancing, because it is already sending all
    // of its clients away.
    let is_active = |config: &ClusterConfig| {
        connections > CONNECTIONS_MIN && config.settings.rebalance && progress::serves_clients(node)
    };
    let Some(config) = node.cluster_config().filter(|config| is_active(config)) else {
        *balancer = Balancer::default();
        return Vec::new();
    };
    let load = |id: NodeId, connections: u64| {
        let weight = config.nodes.get(&id).map_or(1, |member| member.weight.max(1));
        Load { connections, weight: weight.into() }
    };
    let mut requests = Vec::new();
    for (id, member) in &config.nodes {
        if *id != node.id && member.state == NodeState::Ready && node.peers.is_alive(id.0) {
            requests.push(ask_peer(node, *id));
        }
    }
    let answers = join_all(requests).await.into_iter().flatten();
    let peers = answers.map(|(id, connections)| (id, load(id, connections))).collect();
    let moves = balancer.plan_round(load(node.id, connections), &peers);
    let members = moves.iter().filter_map(|id| config.nodes.get(id));
    members.map(|member| member.addresses.client.clone()).collect()
}

async fn ask_peer(node: &NodeHandle, peer: NodeId) -> Option<(NodeId, u64)> {
    let answer = node.peers.request(peer, &ConnectionCountRequest {}, REQUEST_TIMEOUT).await;
    Some((peer, answer.ok()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUNDS_PER_HOUR: usize = 360;

    /// Simulated nodes whose balancers all decide at the same time, from the same connection
    /// counts.
    struct Nodes {
        loads: Vec<Load>,
        balancers: Vec<Balancer>,
    }

    impl Nodes {
        fn new(connections: &[u64]) -> Nodes {
            let loads = connections.iter().map(|it| Load { connections: *it, weight: 1 }).collect();
            Nodes { loads, balancers: connections.iter().map(|_| Balancer::default()).collect() }
        }

        /// Runs `rounds` rounds, and returns the number of moves.
        ///
        /// `route` is called for each move with the client's current node and the node that it was
        /// sent to. It returns the node at which the client actually arrives.
        fn run(&mut self, rounds: usize, mut route: impl FnMut(usize, usize) -> usize) -> usize {
            let mut moved = 0;
            for _ in 0..rounds {
                let loads: BTreeMap<NodeId, Load> =
                    (0..).map(NodeId).zip(self.loads.clone()).collect();
                for (from, balancer) in self.balancers.iter_mut().enumerate() {
                    let mut peers = loads.clone();
                    let own = peers.remove(&NodeId(from as u64)).expect("every node has a load");
                    for to in balancer.plan_round(own, &peers) {
                        self.loads[from].connections -= 1;
                        self.loads[route(from, to.0 as usize)].connections += 1;
                        moved += 1;
                    }
                }
            }
            moved
        }

        fn assert_within_percent(&self, percent: u64) {
            let is_close =
                |load: &Load| self.loads.iter().all(|it| load.percent_of(*it) >= percent);
            assert!(self.loads.iter().all(is_close), "{:?}", self.loads);
        }
    }

    fn obey(_from: usize, to: usize) -> usize {
        to
    }

    #[test]
    fn empty_node_is_filled_gradually_and_no_client_moves_twice() {
        for others in [2, 8, 20] {
            let mut nodes = Nodes::new(&[vec![0], vec![1_500; others]].concat());
            let mut moved = nodes.run(1, obey);
            assert!((1..=30 * others).contains(&moved), "{moved}");
            moved += nodes.run(30, obey);
            nodes.assert_within_percent(UNDERLOADED_PERCENT);
            assert_eq!(moved as u64, nodes.loads[0].connections);
            assert_eq!(nodes.run(ROUNDS_PER_HOUR, obey), 0);
        }
    }

    #[test]
    fn connections_follow_the_weights() {
        let mut nodes = Nodes::new(&[3_000, 3_000, 3_000]);
        nodes.loads[0].weight = 4;
        nodes.run(ROUNDS_PER_HOUR, obey);
        nodes.assert_within_percent(UNDERLOADED_PERCENT);
    }

    #[test]
    fn few_connections_and_small_differences_are_left_alone() {
        for connections in [[100, 100, 0], [10_000, 9_000, 8_500]] {
            assert_eq!(Nodes::new(&connections).run(ROUNDS_PER_HOUR, obey), 0);
        }
    }

    #[test]
    fn load_balancer_that_takes_turns_fills_the_empty_node_too() {
        for count in [3, 21] {
            let mut nodes = Nodes::new(&[vec![0], vec![1_500; count - 1]].concat());
            let mut turns = (0..count).cycle();
            let mut take_turns = |_, _| turns.next().expect("a cycle has no end");
            nodes.run(ROUNDS_PER_HOUR, &mut take_turns);
            nodes.assert_within_percent(70);
            assert_eq!(nodes.run(ROUNDS_PER_HOUR, &mut take_turns), 0);
        }
    }

    #[test]
    fn moves_stop_if_clients_come_back_and_resume_after_a_restart() {
        let mut nodes = Nodes::new(&[1_500, 0]);
        assert_eq!(nodes.run(ROUNDS_PER_HOUR, |from, _| from), 30 * PROGRESS_ROUNDS_MAX as usize);
        assert_eq!(nodes.balancers[0].plan_round(nodes.loads[0], &BTreeMap::new()), []);
        nodes.run(ROUNDS_PER_HOUR, obey);
        nodes.assert_within_percent(UNDERLOADED_PERCENT);
    }

    #[test]
    fn node_that_clients_cannot_reach_does_not_keep_another_empty() {
        let mut nodes = Nodes::new(&[0, 0, 3_000]);
        nodes.run(ROUNDS_PER_HOUR, |from, to| if to == 0 { from } else { to });
        assert!(nodes.loads[1].percent_of(nodes.loads[2]) >= UNDERLOADED_PERCENT);
    }
}
