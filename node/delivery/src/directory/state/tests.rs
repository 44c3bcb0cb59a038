//! Tests of the directory's rules on several nodes, with scripted and with random faults.

use proptest::prelude::*;
use shard::testing::user;

use super::*;

const NODES: u64 = 5;

/// Nodes 1 to 5. Every slot has the same homes.
struct Cluster {
    nodes: BTreeMap<NodeId, DirectoryState>,
    homes: Vec<NodeId>,
    now: Instant,
    /// The nodes that are cut off from all other nodes.
    isolated: BTreeSet<NodeId>,
}

impl Cluster {
    /// Starts a cluster in which nodes 1, 2 and 3 are the users' homes, that is, the nodes that
    /// keep track of the users' connections.
    fn new() -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            homes: [1, 2, 3].map(NodeId).into(),
            now: Instant::now(),
            isolated: BTreeSet::new(),
        };
        (1..=NODES).for_each(|node| cluster.restart(node));
        cluster.end_handovers();
        cluster
    }

    fn node(&mut self, node: u64) -> &mut DirectoryState {
        self.nodes.get_mut(&NodeId(node)).expect("the node exists")
    }

    fn restart(&mut self, node: u64) {
        self.nodes.insert(NodeId(node), DirectoryState::new(NodeId(node)));
        self.tell_placement(node);
    }

    fn tell_placement(&mut self, node: u64) {
        let nodes = (1..=NODES).map(NodeId).collect();
        let placement = Placement { nodes, homes: vec![(0..SLOTS, self.homes.clone())] };
        let now = self.now;
        self.node(node).set_placement(&placement, now);
    }

    fn is_heard(&self, from: NodeId, to: NodeId) -> bool {
        from == to || !(self.isolated.contains(&from) || self.isolated.contains(&to))
    }

    /// Delivers one update and its response. Returns the number of users in the update, or `None`
    /// if there was no update to deliver.
    fn exchange(&mut self, from: u64, to: u64) -> Option<usize> {
        let update = self.node(from).next_update(NodeId(to))?;
        let generation = self.node(to).receive(NodeId(from), &update)?;
        self.node(from).handle_response(NodeId(to), &update, generation);
        Some(update.sessions.len() + update.watches.len() + update.changes.len())
    }

    /// Delivers updates until none are left. Returns how many of them were sent between different
    /// nodes.
    fn settle(&mut self) -> usize {
        for id in (1..=NODES).map(NodeId) {
            let heard = Vec::from_iter((1..=NODES).map(|it| self.is_heard(id, NodeId(it))));
            let now = self.now;
            self.node(id.0).tick(now, |peer| heard[peer.0 as usize - 1]);
        }
        let mut count = 0;
        for _ in 0..100 {
            let mut is_quiet = true;
            for (from, to) in (1..=NODES).flat_map(|from| (1..=NODES).map(move |to| (from, to))) {
                if self.is_heard(NodeId(from), NodeId(to)) && self.exchange(from, to).is_some() {
                    is_quiet = false;
                    count += usize::from(from != to);
                }
            }
            if is_quiet {
                return count;
            }
        }
        panic!("the nodes never stop sending updates");
    }

    fn end_handovers(&mut self) {
        self.settle();
        self.now += HANDOVER_TIME;
        self.settle();
    }

    fn connect(&mut self, node: u64, name: &str) {
        self.node(node).set_connected(user(name), Some(Activity::Foreground));
    }

    /// Returns the latest presence change of Ben that `node` has received since the last call.
    fn news_of_ben(&mut self, node: u64) -> Option<bool> {
        self.settle();
        self.node(node).take_changes().remove(&user("ben"))
    }

    /// Connects Ben to node 4, and makes node 5 watch him. Returns the home that node 5 uses to
    /// watch him.
    fn watch_ben(&mut self) -> u64 {
        self.connect(4, "ben");
        self.settle();
        self.node(5).set_watched(user("ben"), true);
        assert_eq!(self.news_of_ben(5), Some(true));
        self.node(5).slot_of(&user("ben")).chosen_home.expect("a home is reachable").0
    }
}

#[test]
fn only_changes_are_sent_and_only_to_homes_and_watchers() {
    let mut cluster = Cluster::new();
    cluster.watch_ben();
    cluster.now += Duration::from_secs(3600);
    assert_eq!(cluster.settle(), 0);
    cluster.node(4).set_connected(user("ben"), None);
    assert_eq!(cluster.settle(), 3 + 1);
    assert_eq!(cluster.news_of_ben(5), Some(false));
    cluster.node(5).set_watched(user("ben"), false);
    cluster.settle();
    cluster.connect(4, "ben");
    assert_eq!(cluster.settle(), 3);
}

#[test]
fn user_is_registered_once_a_majority_of_homes_has_answered() {
    let mut cluster = Cluster::new();
    cluster.connect(4, "ben");
    cluster.exchange(4, 1);
    cluster.node(4).next_update(NodeId(2));
    assert!(!cluster.node(4).is_registered(&user("ben")));
    cluster.exchange(4, 3);
    assert!(cluster.node(4).is_registered(&user("ben")));
    let location = vec![(NodeId(4), Activity::Foreground)];
    assert_eq!(cluster.node(3).locate(&[user("ben"), user("ann")]), [Some(location), Some(vec![])]);
}

#[test]
fn failure_of_a_home_is_no_change() {
    let mut cluster = Cluster::new();
    let home = cluster.watch_ben();
    cluster.isolated.insert(NodeId(home));
    assert_eq!(cluster.news_of_ben(5), Some(true));
    cluster.node(5).close(NodeId(home));
    assert_eq!(cluster.news_of_ben(5), None);
    cluster.node(4).set_connected(user("ben"), None);
    assert_eq!(cluster.news_of_ben(5), Some(false));
}

#[test]
fn home_that_has_restarted_reports_nobody_as_offline_before_it_has_heard_the_others() {
    let mut cluster = Cluster::new();
    let home = cluster.watch_ben();
    cluster.node(5).set_watched(user("ann"), true);
    cluster.restart(home);
    cluster.node(home).tick(Instant::now(), |_| true);
    for _ in 0..3 {
        cluster.exchange(home, 5);
        cluster.exchange(5, home);
    }
    assert_eq!(cluster.node(5).take_changes(), BTreeMap::new());
    cluster.end_handovers();
    assert_eq!(cluster.node(5).take_changes(), [(user("ann"), false), (user("ben"), true)].into());
}

#[test]
fn shard_moves_without_a_change_whichever_node_learns_of_it_first() {
    for order in [[4, 5, 1, 2, 3], [5, 4, 3, 2, 1], [1, 2, 3, 5, 4]] {
        let mut cluster = Cluster::new();
        let home = cluster.watch_ben();
        cluster.homes = vec![NodeId(home % 3 + 1), NodeId(4), NodeId(5)];
        for node in order {
            cluster.tell_placement(node);
            assert_ne!(cluster.news_of_ben(5), Some(false), "{order:?}");
        }
        cluster.end_handovers();
        assert_ne!(cluster.news_of_ben(5), Some(false), "{order:?}");
        let former = cluster.node(home);
        assert!(former.links.values().all(|it| it.incoming.sessions.is_empty()), "{order:?}");
    }
}

#[test]
fn users_of_a_node_are_offline_when_it_is_silent_or_has_restarted() {
    let mut cluster = Cluster::new();
    let home = cluster.watch_ben();
    cluster.isolated.insert(NodeId(4));
    cluster.node(home).close(NodeId(4));
    assert_eq!(cluster.news_of_ben(5), Some(false));
    cluster.isolated.clear();
    assert_eq!(cluster.news_of_ben(5), Some(true), "node 4 did not know that it was given up");
    cluster.restart(4);
    assert_eq!(cluster.news_of_ben(5), Some(false));
}

#[test]
fn nothing_is_queued_for_a_node_that_is_down_and_updates_are_bounded() {
    let mut cluster = Cluster::new();
    cluster.isolated.insert(NodeId(1));
    cluster.node(4).close(NodeId(1));
    (0..=UPDATE_USERS_MAX).for_each(|number| cluster.connect(4, &format!("user-{number}")));
    assert!(cluster.node(4).links[&NodeId(1)].outgoing.sessions.is_empty());
    assert_eq!([(); 3].map(|()| cluster.exchange(4, 2)), [Some(UPDATE_USERS_MAX), Some(1), None]);
}

#[derive(Debug, Clone)]
enum Step {
    Connect {
        node: u64,
        user: usize,
        is_connected: bool,
    },
    Watch {
        node: u64,
        user: usize,
        is_watched: bool,
    },
    Exchange {
        from: u64,
        to: u64,
    },
    /// An update arrives, but its response is lost.
    LoseResponse {
        from: u64,
        to: u64,
    },
    /// An update is delayed, and arrives at the next `Release`.
    Hold {
        from: u64,
        to: u64,
    },
    Release,
    Close {
        node: u64,
        peer: u64,
    },
    Restart(u64),
    /// Changes the homes to three consecutive nodes, chosen by `first`. Only nodes 1 to `notified`
    /// learn of the change immediately.
    Move {
        first: u64,
        notified: u64,
    },
    Settle,
}

const USERS: [&str; 3] = ["ann", "ben", "cara"];

fn step() -> impl Strategy<Value = Step> {
    (0..16, 1..=NODES, 1..=NODES, 0..USERS.len(), any::<bool>()).prop_map(
        |(kind, node, other, user, flag)| match kind {
            0..=1 => Step::Connect { node, user, is_connected: flag },
            2..=3 => Step::Watch { node, user, is_watched: flag },
            4..=7 => Step::Exchange { from: node, to: other },
            8 => Step::LoseResponse { from: node, to: other },
            9 => Step::Hold { from: node, to: other },
            10 => Step::Release,
            11..=12 if node != other => Step::Close { node, peer: other },
            13 => Step::Restart(node),
            14 => Step::Move { first: node, notified: other },
            _ => Step::Settle,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn watchers_know_the_truth_once_the_faults_end(steps in prop::collection::vec(step(), 1..80)) {
        let mut cluster = Cluster::new();
        let mut held: Vec<(u64, u64, Arc<Update>)> = Vec::new();
        for step in steps {
            match step {
                Step::Connect { node, user: index, is_connected } => {
                    let activity = is_connected.then_some(Activity::Foreground);
                    cluster.node(node).set_connected(user(USERS[index]), activity);
                }
                Step::Watch { node, user: index, is_watched } => {
                    cluster.node(node).set_watched(user(USERS[index]), is_watched);
                }
                Step::Exchange { from, to } => drop(cluster.exchange(from, to)),
                Step::LoseResponse { from, to } => {
                    if let Some(update) = cluster.node(from).next_update(NodeId(to)) {
                        cluster.node(to).receive(NodeId(from), &update);
                    }
                }
                Step::Hold { from, to } => {
                    held.extend(cluster.node(from).next_update(NodeId(to)).map(|it| (from, to, it)));
                }
                Step::Release => {
                    if let Some((from, to, update)) = held.pop() {
                        cluster.node(to).receive(NodeId(from), &update);
                    }
                }
                Step::Close { node, peer } => drop(cluster.node(node).close(NodeId(peer))),
                Step::Restart(node) => {
                    // A restart closes the node's connections, so the delayed updates to and from
                    // it are lost.
                    held.retain(|(from, to, _)| *from != node && *to != node);
                    cluster.restart(node);
                }
                Step::Move { first, notified } => {
                    cluster.homes = (0..3).map(|it| NodeId((first + it) % NODES + 1)).collect();
                    (1..=notified).for_each(|node| cluster.tell_placement(node));
                }
                Step::Settle => cluster.end_handovers(),
            }
        }
        (1..=NODES).for_each(|node| cluster.tell_placement(node));
        cluster.end_handovers();
        for user in USERS.map(user) {
            let nodes = || cluster.nodes.values();
            let is_online = nodes().any(|node| node.slot_of(&user).connected.contains_key(&user));
            for node in nodes().filter(|node| node.slot_of(&user).watched.contains(&user)) {
                prop_assert_eq!(node.received_changes.get(&user), Some(&is_online), "at {}", node.node);
            }
        }
    }
}
