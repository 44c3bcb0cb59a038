//! Tests that the slots are spread evenly at every cluster size, with few shards and few moves.
//!
//! Run them with `--nocapture` to see the measurements for each size.

use cluster_config::{
    ClusterConfig, Command, GroupId, NodeId, NodeState, SLOTS, Setting, Shard, preview_plan,
};
use proptest::prelude::*;

use crate::growth::split_for_nodes;
use crate::planner::{any_nodes, bootstrap, check_converged, node, uniform_nodes};
use crate::sizes::run;

const NODES_MAX: usize = 30;
/// The limits on a node's slots, as multiples of its fair share. `LED_MAX` is for the slots that
/// the node leads, and `HELD_MAX` for the slots of which it holds replicas.
const LED_MAX: f64 = 1.25;
const HELD_MAX: f64 = 1.35;

/// Carries out all splits and moves that the planner proposes, and checks that it eventually
/// proposes no more.
fn settle(config: &ClusterConfig) -> ClusterConfig {
    let (commands, settled) = preview_plan(config);
    assert!(commands.len() <= 20 * settled.shards.len(), "{} commands", commands.len());
    assert_eq!(preview_plan(&settled).0, []);
    settled
}

/// Returns the zone of a node when the nodes are assigned to `zones` zones in turn. Returns `None`
/// if `zones` is 0.
fn zone(id: NodeId, zones: u64) -> Option<String> {
    id.0.checked_rem(zones).map(|zone| format!("z{zone}"))
}

/// Forms a cluster with a shard for each node.
fn form(nodes: u32, zones: u64) -> ClusterConfig {
    let mut members = uniform_nodes(nodes.into());
    members.iter_mut().for_each(|(id, node)| node.zone = zone(*id, zones));
    settle(&bootstrap(&members, nodes, 3))
}

fn add_node(mut config: ClusterConfig, zones: u64) -> ClusterConfig {
    let id = config.next_node_id();
    config.nodes.insert(id, node(zone(id, zones), 1, NodeState::Ready));
    config.last_node = id;
    config
}

fn set_state(mut config: ClusterConfig, node: NodeId, state: NodeState) -> ClusterConfig {
    run(&mut config, &Command::SetNodeState { node, state });
    settle(&config)
}

fn remove_oldest_node(config: ClusterConfig) -> ClusterConfig {
    let oldest = *config.nodes.keys().next().expect("a node");
    set_state(config, oldest, NodeState::Leaving)
}

/// Returns the fraction of all slots that is in the shards that `has` selects.
fn fraction(config: &ClusterConfig, has: impl Fn(&Shard) -> bool) -> f64 {
    let slots: usize = config.shards.values().filter(|it| has(it)).map(|it| it.slots.len()).sum();
    slots as f64 / f64::from(SLOTS)
}

/// Returns the most slots that any node leads, as a multiple of that node's fair share.
fn most_led(config: &ClusterConfig) -> f64 {
    let total_weight: u32 = config.nodes.values().map(|node| node.weight).sum();
    let led = config.nodes.iter().map(|(id, node)| {
        let share = f64::from(node.weight) / f64::from(total_weight);
        fraction(config, |shard| shard.replicas[0] == *id) / share
    });
    led.fold(0.0, f64::max)
}

/// Returns the most slots that any node holds replicas of, as a multiple of that node's fair share.
///
/// With three zones, each zone holds every slot once, so the nodes of a smaller zone have a larger
/// share.
fn most_held(config: &ClusterConfig, zones: u64) -> f64 {
    let held = config.nodes.iter().map(|(id, node)| {
        let in_zone = config.nodes.values().filter(|other| other.zone == node.zone).count();
        let share = if zones == 3 { 1.0 / in_zone as f64 } else { 3.0 / config.nodes.len() as f64 };
        fraction(config, |shard| shard.replicas.contains(id)) / share
    });
    held.fold(0.0, f64::max)
}

fn print_statistics(history: &str, config: &ClusterConfig, zones: u64) {
    let (nodes, shards) = (config.nodes.len(), config.shards.len());
    let (led, held) = (most_led(config), most_held(config, zones));
    println!(
        "{history}, {zones} zones: {nodes} nodes, {shards} shards, led {led:.2}, held {held:.2}"
    );
}

fn assert_balanced(history: &str, config: &ClusterConfig, zones: u64) {
    print_statistics(history, config, zones);
    assert!(most_led(config) <= LED_MAX, "a node leads too much");
    assert!(most_held(config, zones) <= HELD_MAX, "a node holds too much");
    check_converged(config).expect("the voters are placed correctly");
}

fn assert_few_shards(config: &ClusterConfig) {
    assert!(config.shards.len() < config.nodes.len() * 2, "{} shards", config.shards.len());
}

fn grow_and_shrink(zones: u64) {
    let mut config = form(3, zones);
    while config.nodes.len() < NODES_MAX {
        config = settle(&add_node(config, zones));
        assert_balanced("grown", &config, zones);
        assert_few_shards(&config);
    }
    let shards = config.shards.len();
    while config.nodes.len() > 3 {
        config = remove_oldest_node(config);
        assert_balanced("shrunk", &config, zones);
    }
    assert!(config.shards.len() <= shards + 3, "shrinking needs hardly any split");
}

#[test]
fn every_size_is_balanced_while_a_cluster_grows_and_shrinks() {
    grow_and_shrink(0);
}

#[test]
fn every_size_is_balanced_while_a_cluster_in_three_zones_grows_and_shrinks() {
    grow_and_shrink(3);
}

#[test]
fn formed_cluster_is_left_alone_and_stays_balanced_while_it_shrinks() {
    for (nodes, zones) in [(4, 0), (5, 0), (6, 3), (9, 0), (12, 3)] {
        let mut config = form(nodes, zones);
        assert_eq!(preview_plan(&config).0, []);
        while config.nodes.len() > 3 {
            config = remove_oldest_node(config);
            assert_balanced("formed and shrunk", &config, zones);
        }
    }
}

#[test]
fn replacing_a_node_causes_no_split() {
    // With four shards on three nodes, one node leads two shards. The operator chose that imbalance
    // at bootstrap, so it must not cause a split.
    let formed = settle(&bootstrap(&uniform_nodes(3), 4, 3));
    let replaced = remove_oldest_node(add_node(formed, 0));
    assert_eq!((replaced.nodes.len(), replaced.shards.len()), (3, 4));
}

#[test]
fn nodes_that_are_away_for_a_while_cause_no_split() {
    let mut config = form(3, 0);
    for _ in 3..8 {
        config = settle(&add_node(config, 0));
    }
    let shards = config.shards.len();
    for id in (1..=8).map(NodeId) {
        for state in [NodeState::Draining, NodeState::Lost] {
            let away = set_state(config.clone(), id, state);
            assert_eq!(away.shards.len(), shards, "node {id} is {state:?}");
            let back = set_state(away, id, NodeState::Ready);
            assert_balanced("returned", &back, 0);
            assert_few_shards(&back);
        }
    }
}

#[test]
fn halves_of_a_hot_shard_keep_different_leaders() {
    let mut config = form(3, 0);
    let slots = config.shards[&GroupId(1)].slots.clone();
    let slots = slots.start.midpoint(slots.end)..slots.end;
    let split = Command::SplitShard { group: GroupId(1), slots, if_epoch: config.epoch };
    run(&mut config, &split);
    let config = settle(&config);
    assert_eq!(config.shards.len(), 4);
    assert_ne!(config.replicas(GroupId(1))[0], config.replicas(GroupId(4))[0]);
}

#[test]
fn shares_follow_the_weights() {
    let mut config = form(3, 0);
    for weight in [2, 1, 2, 2] {
        config.nodes.insert(config.next_node_id(), node(None, weight, NodeState::Ready));
        config = settle(&config);
        assert!(most_led(&config) <= LED_MAX, "{:?}", config.shards);
    }
}

#[test]
fn operator_can_prevent_splits_for_balance() {
    let four_nodes = split_for_nodes(add_node(form(3, 0), 0));
    assert!(settle(&four_nodes).shards.len() > 4);
    for setting in [Setting::Rebalance(false), Setting::ShardSplitBytes(0)] {
        let mut config = four_nodes.clone();
        run(&mut config, &Command::ChangeSetting(setting.clone()));
        assert_eq!(settle(&config).shards.len(), 4, "{setting:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn splits_and_moves_end_whatever_the_zones_weights_and_sizes(
        nodes in any_nodes(),
        are_all_ready in any::<bool>(),
        leader_zone in proptest::option::of(Just("a".to_owned())),
        sizes in any::<[u32; 3]>(),
        replication in 1..6_u32,
    ) {
        let mut config = bootstrap(&uniform_nodes(1), 3, replication);
        config.settings.leader_zone = leader_zone;
        for (shard, bytes) in config.shards.values_mut().zip(sizes) {
            shard.size.bytes = u64::from(bytes / 8);
            shard.planned_bytes = shard.size.bytes;
        }
        for mut node in nodes.into_values() {
            if are_all_ready {
                node.state = NodeState::Ready;
            }
            config.nodes.insert(config.next_node_id(), node);
        }
        let settled = settle(&config);
        check_converged(&settled)?;
        prop_assert!(settled.shards.len() <= 3 * config.nodes.len());
    }
}
