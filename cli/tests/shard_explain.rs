//! Tests `synod shard explain` by injecting faults into a real cluster and checking the verdict and
//! the suggested next command for each.

#![allow(clippy::disallowed_methods, reason = "it watches real processes in real time")]

use std::time::{Duration, Instant};

use crate::SmallDisk;
use crate::api::metrics;
use crate::node_clients::{TestCluster, TestNode};
use crate::synod::{TEST_TIMEOUT, TestHome, eventually, signal};
use serde_json::Value;

/// The polling interval. It is short, because a shard's explanation shows some verdicts only
/// briefly.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster into which faults are injected one after another.
struct FaultHarness<'a> {
    cluster: TestCluster<'a>,
    home: &'a TestHome,
    disk: Option<SmallDisk>,
}

/// A fault, its expected explanation, and how to heal it. `{shard}` in `next` stands for the
/// queried shard.
struct FaultCase {
    name: &'static str,
    inject: fn(&mut FaultHarness<'_>),
    /// The node to query, and the shard to explain.
    query: (usize, ShardSelector),
    verdict: &'static str,
    next: Option<&'static str>,
    heal: fn(&mut FaultHarness<'_>),
}

/// Selects the shard to explain.
#[derive(Clone, Copy)]
enum ShardSelector {
    /// The shard with this number.
    Number(u32),
    /// A shard whose preferred leader is this node.
    PreferredBy(u64),
}

fn no_op(_: &mut FaultHarness<'_>) {}

impl FaultHarness<'_> {
    fn join(&mut self, number: usize, zone: &str) {
        let node = node_in_zone(self.home, number, zone);
        self.join_node(node);
    }

    fn join_node(&mut self, node: TestNode) {
        let join = self.cluster.join_token.clone();
        self.cluster.join(node, &join);
    }

    /// Waits until node 3's disk is no longer reported as low. To detect that, it watches the shard
    /// whose preferred leader is node 3, until that shard's verdict is the same as before the disk
    /// was filled.
    fn wait_for_disk_recovery(&self) {
        eventually("the disk is no longer reported as low", || {
            let shard = self.resolve_shard(ShardSelector::PreferredBy(3)).to_string();
            self.cluster.get(&["shards", &shard, "explanation"])["verdict"] == "shared_zone"
        });
    }

    fn signal(&self, node: usize, name: &str) {
        signal(self.cluster.nodes[node - 1].pid(), name);
    }

    fn run(&self, args: &[&str]) {
        self.cluster.run_ok(args);
    }

    /// Waits until no moves are running or planned, and every shard has its preferred leader.
    fn wait_until_balanced(&self) {
        self.cluster.wait_for_moves();
        eventually("every shard has its preferred leader", || {
            let has_preferred_leader =
                |shard: &Value| shard["leader"].is_u64() && shard["leader"] == shard["voters"][0];
            self.cluster.shards().iter().all(has_preferred_leader)
        });
    }

    /// Waits until all nodes are ready and the cluster is balanced.
    fn wait_until_recovered(&self) {
        eventually("all nodes are ready", || {
            let nodes = self.cluster.get(&["nodes"]);
            let nodes = nodes["nodes"].as_array().cloned().unwrap_or_default();
            let is_ready = |node: &Value| node["state"] == "ready" && node["alive"] == true;
            nodes.len() == self.cluster.nodes.len() && nodes.iter().all(is_ready)
        });
        self.wait_until_balanced();
    }

    fn resolve_shard(&self, shard: ShardSelector) -> u32 {
        let node = match shard {
            ShardSelector::Number(number) => return number,
            ShardSelector::PreferredBy(node) => node,
        };
        let shards = self.cluster.shards();
        let preferred =
            shards.iter().find(|shard| shard["group"] != 0 && shard["voters"][0] == node);
        let preferred =
            preferred.unwrap_or_else(|| panic!("node {node} leads a shard: {shards:?}"));
        u32::try_from(preferred["group"].as_u64().expect("a number")).expect("it fits in a u32")
    }

    /// Injects a fault, waits for the expected verdict, and heals the fault.
    fn run_case(&mut self, fault: &FaultCase) {
        let (queried, shard) = fault.query;
        let node = queried.to_string();
        let shard = self.resolve_shard(shard).to_string();
        (fault.inject)(self);
        let args = ["shard", "explain", shard.as_str(), "--addr", node.as_str()];
        let started = Instant::now();
        let mut seen = Vec::new();
        let explanation = loop {
            let mut explanation =
                self.cluster.get_from(queried, &["shards", &shard, "explanation"]);
            if explanation["verdict"] == fault.verdict {
                explanation = self.cluster.run_unchecked(&args);
            }
            if explanation["verdict"] == fault.verdict {
                break explanation;
            }
            // The verdict `non_preferred_leader` holds for only three seconds, so the test may have
            // missed it if the machine stalled for that long. Inject the fault again.
            if fault.verdict == "non_preferred_leader" && explanation["verdict"] == "healthy" {
                (fault.inject)(self);
            }
            // If another node has become the leader, the old leader cannot take the shard back
            // during the partition, so the expected verdict would never appear. Heal the fault and
            // inject it again.
            let reports = explanation["evidence"][0].as_str().unwrap_or_default();
            let has_other_leader = ["leader 2", "leader 3"].iter().any(|it| reports.contains(it));
            if fault.verdict == "leader_unreachable" && has_other_leader {
                (fault.heal)(self);
                (fault.inject)(self);
            }
            if seen.last() != Some(&explanation) {
                seen.push(explanation);
            }
            assert!(
                started.elapsed() < TEST_TIMEOUT,
                "{}: got only these explanations: {seen:?}",
                fault.name
            );
            std::thread::sleep(POLL_INTERVAL);
        };
        println!("{:<55} {:<15} {:?}", fault.name, fault.verdict, started.elapsed());
        let next = fault.next.map(|next| next.replace("{shard}", &shard));
        assert_eq!(explanation["next"].as_str(), next.as_deref(), "{}: {explanation}", fault.name);
        assert_eq!(explanation["answeredBy"].to_string(), node, "{explanation}");
        (fault.heal)(self);
    }
}

fn node_in_zone(home: &TestHome, number: usize, zone: &str) -> TestNode {
    let extra = format!("[advertise]\nzone = \"{zone}\"\n[faults]\nenabled = true\n");
    TestNode::prepare_with(home, number, &extra)
}

/// The cases for three nodes, two of which share a zone.
const THREE_NODE_CASES: &[FaultCase] = &[
    FaultCase {
        name: "two of three voters are in one zone",
        inject: no_op,
        query: (1, ShardSelector::Number(1)),
        verdict: "shared_zone",
        next: Some("synod node join-token"),
        heal: no_op,
    },
    FaultCase {
        name: "a node is killed",
        inject: |harness| harness.cluster.kill(3),
        query: (1, ShardSelector::Number(1)),
        verdict: "unreachable_voter",
        next: Some("synod node show 3"),
        heal: no_op,
    },
    FaultCase {
        name: "the node stays down, and no other can replace it as a voter",
        inject: |harness| harness.run(&["settings", "set", "repair_after=10"]),
        query: (1, ShardSelector::Number(1)),
        verdict: "lost_voter",
        next: Some("synod node replace 3"),
        heal: |harness| {
            harness.run(&["settings", "set", "repair_after=600"]);
            harness.cluster.restart(3);
            harness.wait_until_recovered();
        },
    },
    FaultCase {
        name: "a node is paused",
        inject: |harness| harness.signal(2, "STOP"),
        query: (1, ShardSelector::Number(1)),
        verdict: "unreachable_voter",
        next: Some("synod node show 2"),
        heal: |harness| harness.signal(2, "CONT"),
    },
    FaultCase {
        name: "two of three nodes are paused",
        inject: |harness| {
            harness.signal(2, "STOP");
            harness.signal(3, "STOP");
        },
        query: (1, ShardSelector::Number(1)),
        verdict: "no_quorum",
        next: Some("synod node show 2"),
        heal: |harness| {
            // Node 1 still considers itself the leader of its groups, but its metrics must report
            // them as leaderless.
            let metrics = metrics(harness.cluster.nodes[0].operations);
            assert!(metrics.contains("\nsynod_groups_without_leader 5\n"), "{metrics}");
            harness.signal(2, "CONT");
            harness.signal(3, "CONT");
            harness.wait_until_recovered();
        },
    },
    FaultCase {
        name: "the queried node is partitioned from all others",
        inject: |harness| harness.cluster.partition(3, &[1, 2]),
        query: (3, ShardSelector::Number(1)),
        verdict: "no_quorum",
        next: Some("synod node show 1"),
        heal: |harness| {
            harness.cluster.partition(3, &[]);
            harness.wait_until_recovered();
        },
    },
    FaultCase {
        name: "the leader is partitioned from the queried node only",
        inject: |harness| harness.cluster.partition(3, &[1]),
        query: (3, ShardSelector::PreferredBy(1)),
        verdict: "leader_unreachable",
        next: Some("synod node show 1"),
        heal: |harness| {
            harness.cluster.partition(3, &[]);
            harness.wait_until_recovered();
        },
    },
    FaultCase {
        name: "a node drains while moves are paused",
        inject: |harness| {
            harness.run(&["rebalance", "pause"]);
            harness.run(&["node", "drain", "1"]);
        },
        query: (2, ShardSelector::PreferredBy(1)),
        verdict: "paused",
        next: Some("synod rebalance pause --off"),
        heal: |harness| {
            harness.run(&["node", "undrain", "1"]);
            harness.run(&["rebalance", "pause", "--off"]);
        },
    },
    FaultCase {
        name: "a node drains and its shard is frozen",
        inject: |harness| {
            let shard = harness.resolve_shard(ShardSelector::PreferredBy(1)).to_string();
            harness.run(&["shard", "freeze", &shard]);
            harness.run(&["node", "drain", "1"]);
        },
        query: (2, ShardSelector::PreferredBy(1)),
        verdict: "frozen",
        next: Some("synod shard freeze {shard} --off"),
        heal: |harness| {
            harness.run(&["node", "undrain", "1"]);
            let shard = harness.resolve_shard(ShardSelector::PreferredBy(1)).to_string();
            harness.run(&["shard", "freeze", &shard, "--off"]);
            harness.wait_until_recovered();
        },
    },
];

/// The cases that need a fourth node, in a zone of its own.
const FOUR_NODE_CASES: &[FaultCase] = &[
    FaultCase {
        name: "the node that should become a voter is paused",
        inject: |harness| {
            harness.run(&["rebalance", "pause"]);
            harness.join(4, "c");
            harness.signal(4, "STOP");
            eventually("node 4 is reported down", || {
                harness.cluster.get(&["nodes", "4"])["alive"] == Value::Bool(false)
            });
            harness.run(&["node", "decommission", "3"]);
            harness.run(&["rebalance", "pause", "--off"]);
        },
        query: (1, ShardSelector::Number(0)),
        verdict: "new_voter_unreachable",
        next: Some("synod node show 4"),
        heal: no_op,
    },
    FaultCase {
        name: "the move is queued behind others",
        inject: no_op,
        query: (1, ShardSelector::Number(4)),
        verdict: "move_planned",
        next: None,
        heal: |harness| {
            harness.signal(4, "CONT");
            eventually("node 3 is no longer a voter in any group", || {
                let node = harness.cluster.get(&["nodes", "3"]);
                node["votes"] == Value::Array(vec![]) && node["metadataVoter"] == false
            });
            // Kill the node instead of stopping it. A graceful stop would wait 25 s for clients to
            // move to other nodes, and this node has no clients.
            harness.cluster.kill(3);
            eventually("node 3 is removed", || {
                let nodes = harness.cluster.get(&["nodes"]);
                nodes["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3)
            });
            harness.wait_until_balanced();
        },
    },
    FaultCase {
        name: "no fault remains",
        inject: no_op,
        query: (1, ShardSelector::Number(1)),
        verdict: "healthy",
        next: None,
        heal: no_op,
    },
    FaultCase {
        name: "the preferred leader has just restarted",
        inject: |harness| harness.cluster.restart(2),
        query: (1, ShardSelector::PreferredBy(2)),
        verdict: "non_preferred_leader",
        next: None,
        heal: |harness| harness.wait_until_balanced(),
    },
];

/// This case needs a small dedicated disk. The node keeps half of that disk, about 116 MiB, as its
/// reserve, and an operator can release half of the reserve.
const DISK_NEARLY_FULL: FaultCase = FaultCase {
    name: "the preferred leader's disk is nearly full",
    inject: |harness| harness.disk.as_ref().expect("the small disk is mounted").fill_but(88),
    query: (1, ShardSelector::PreferredBy(3)),
    verdict: "disk_low",
    next: Some("synod node show 3"),
    heal: |harness| {
        let release = |extra: &[&str]| {
            let args = [&["node", "release-reserve", "3"][..], extra].concat();
            let released = harness.cluster.run_unchecked(&args);
            assert_eq!(released["wasLow"], true, "{released}");
        };
        release(&["--dry-run"]);
        // Query node 3 itself, which would be the first to know if the dry run had an effect.
        release(&["--dry-run", "--addr", "3"]);
        release(&[]);
        harness.wait_for_disk_recovery();
        harness.disk.as_ref().expect("the small disk is mounted").free();
    },
};

/// This case needs the same small disk as `DISK_NEARLY_FULL`. It fills the disk so far that no
/// reserve is left to release.
const DISK_FULL: FaultCase = FaultCase {
    name: "the preferred leader's disk is full",
    inject: |harness| harness.disk.as_ref().expect("the small disk is mounted").fill_but(4),
    query: (1, ShardSelector::PreferredBy(3)),
    verdict: "disk_low",
    next: Some("synod node show 3"),
    heal: |harness| {
        harness.disk.as_ref().expect("the small disk is mounted").free();
        harness.wait_for_disk_recovery();
    },
};

#[test]
fn explain_names_each_injected_fault_and_the_next_command() {
    let home = TestHome::new();
    let formed = TestCluster::bootstrap(&home, node_in_zone(&home, 1, "a"), 3);
    let mut harness = FaultHarness { cluster: formed, home: &home, disk: None };
    harness.run_case(&FaultCase {
        name: "a cluster of one node",
        inject: no_op,
        query: (1, ShardSelector::Number(1)),
        verdict: "too_few_nodes",
        next: Some("synod node join-token"),
        heal: no_op,
    });
    harness.join(2, "b");
    let third = node_in_zone(&home, 3, "a");
    harness.disk = SmallDisk::mount(&third.data);
    harness.join_node(third);
    harness.wait_until_balanced();
    if harness.disk.is_some() {
        harness.run_case(&DISK_NEARLY_FULL);
        harness.run_case(&DISK_FULL);
    }
    for fault in THREE_NODE_CASES {
        harness.run_case(fault);
    }
}

#[test]
fn explain_follows_a_blocked_move_until_the_cluster_is_healthy() {
    let home = TestHome::new();
    let mut cluster = TestCluster::bootstrap(&home, node_in_zone(&home, 1, "a"), 3);
    cluster.join_all([node_in_zone(&home, 2, "b"), node_in_zone(&home, 3, "a")]);
    let mut harness = FaultHarness { cluster, home: &home, disk: None };
    harness.wait_until_recovered();
    for fault in FOUR_NODE_CASES {
        harness.run_case(fault);
    }
}
