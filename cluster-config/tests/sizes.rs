//! Tests of size reports, of splitting by size, and of balancing by size.

use std::collections::BTreeMap;

use cluster_config::{
    ClusterConfig, Command, ConfigApplyResult, GroupId, Halves, NodeId, NodeState, Outcome,
    PlanLimits, SHARDS_MAX, Setting, ShardSize, SizeReport, SplitObstacle, apply, plan, plan_split,
};
use proptest::prelude::*;

use crate::planner::{any_nodes, bootstrap, check_converged, converge, node, uniform_nodes};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const FIRST: GroupId = GroupId(1);

fn cluster(nodes: u64, shards: u32) -> ClusterConfig {
    bootstrap(&uniform_nodes(nodes), shards, 3)
}

pub(crate) fn run(config: &mut ClusterConfig, command: &Command) -> ConfigApplyResult {
    let mut state = Some(config.clone());
    let applied = apply(&mut state, 0, "system", command);
    *config = state.expect("bootstrapped");
    applied
}

/// Returns the size report for a scan that found `slot_bytes` in the shard's first slots.
fn scan_report(config: &ClusterConfig, group: GroupId, slot_bytes: &[u64]) -> Command {
    let slots = config.shards[&group].slots.clone();
    let halves = Halves::from_slot_bytes(slots.start, slot_bytes);
    let size = ShardSize { bytes: halves.total_bytes(), halves: Some(halves) };
    Command::ReportSizes(vec![SizeReport { group, slots, size, load: None }])
}

fn report(config: &mut ClusterConfig, group: GroupId, slot_bytes: &[u64]) -> ConfigApplyResult {
    let command = scan_report(config, group, slot_bytes);
    run(config, &command)
}

/// Reports the sizes of the shards in the order of their ids.
fn report_all(config: &mut ClusterConfig, sizes: &[u64]) {
    let groups: Vec<GroupId> = config.shards.keys().copied().collect();
    for (group, bytes) in groups.into_iter().zip(sizes) {
        report(config, group, &[*bytes]);
    }
}

fn next_split(config: &ClusterConfig) -> Option<Command> {
    plan_split(config, |_| true)
}

pub(crate) fn finish_split(config: &mut ClusterConfig, group: GroupId) -> GroupId {
    let to = config.shards[&group].splitting.as_ref().expect("it is splitting").to;
    assert!(run(config, &Command::FinishSplit { group, to }).event.is_some());
    to
}

fn node_bytes(config: &ClusterConfig) -> Vec<u64> {
    let bytes = |id: &NodeId| -> u64 {
        let held = config.shards.values().filter(|shard| shard.replicas.contains(id));
        held.map(|shard| shard.size.bytes).sum()
    };
    config.nodes.keys().map(bytes).collect()
}

#[test]
fn reports_are_not_audited_and_change_the_epoch_only_with_a_planned_size() {
    let mut config = cluster(3, 4);
    for (mib, is_planned) in [(1, false), (60, false), (1000, true), (1090, false), (1110, true)] {
        let epoch = config.epoch + u64::from(is_planned);
        let applied = report(&mut config, FIRST, &[mib * MIB]);
        let expected =
            if is_planned { Outcome::Accepted { epoch } } else { Outcome::Unchanged { epoch } };
        assert_eq!((applied.outcome, applied.audit), (expected, None), "{mib} MiB");
        assert_eq!(config.shards[&FIRST].size.bytes, mib * MIB);
    }
}

#[test]
fn largest_shard_above_the_threshold_is_split_at_its_middle() {
    let mut config = cluster(3, 4);
    report(&mut config, FIRST, &[3 * MIB, MIB, MIB, 3 * MIB, MIB]);
    report(&mut config, GroupId(2), &[3 * MIB, 3 * MIB]);
    assert_eq!(next_split(&config), None);
    let mut set =
        |bytes| run(&mut config, &Command::ChangeSetting(Setting::ShardSplitBytes(bytes)));
    assert!(matches!(set(1000).outcome, Outcome::Refused(_)));
    assert!(matches!(set(5 * MIB).outcome, Outcome::Accepted { .. }));

    let split = next_split(&config).expect("two shards exceed the threshold");
    let expected = Command::SplitShard { group: FIRST, slots: 2..4096, if_epoch: config.epoch };
    assert_eq!(split, expected);
    let outdated = scan_report(&config, FIRST, &[9 * MIB]);
    assert!(run(&mut config, &split).audit.is_some());
    assert_eq!(next_split(&config), None, "one at a time");
    let to = finish_split(&mut config, FIRST);
    run(&mut config, &outdated);
    let unscanned = |mib: u64| ShardSize { bytes: mib * MIB, halves: None };
    assert_eq!([FIRST, to].map(|group| config.shards[&group].size), [4, 5].map(unscanned));

    assert!(matches!(next_split(&config), Some(Command::SplitShard { group: GroupId(2), .. })));
    run(&mut config, &Command::ChangeSetting(Setting::ShardSplitBytes(0)));
    assert_eq!(next_split(&config), None, "0 turns splitting off");
}

#[test]
fn shard_is_not_split_while_it_moves_or_a_voter_is_unavailable() {
    let mut config = cluster(3, 4);
    report(&mut config, FIRST, &[3 * GIB, 3 * GIB]);
    assert!(next_split(&config).is_some());
    assert_eq!(plan_split(&config, |node| node != NodeId(2)), None);
    let mut leaving = config.clone();
    run(&mut leaving, &Command::SetNodeState { node: NodeId(2), state: NodeState::Leaving });
    assert_eq!(next_split(&leaving), None);
    let to = vec![NodeId(1)];
    let start_move = Command::MoveShard { group: FIRST, to, if_epoch: config.epoch };
    assert!(run(&mut config, &start_move).event.is_some());
    assert_eq!((next_split(&config), config.split_obstacle(FIRST)), (None, None));
}

#[test]
fn obstacles_to_a_split_are_named() {
    let blocked = |mut config: ClusterConfig, slot_bytes: &[u64]| {
        report(&mut config, FIRST, slot_bytes);
        assert_eq!(next_split(&config), None);
        config.split_obstacle(FIRST)
    };
    assert_eq!(blocked(cluster(3, 4), &[GIB, GIB]), None, "it is below the threshold");
    assert_eq!(blocked(cluster(3, 4), &[MIB, 9 * GIB, MIB]), Some(SplitObstacle::LargeSlot));
    assert_eq!(blocked(cluster(3, SHARDS_MAX), &[9 * GIB; 2]), Some(SplitObstacle::ShardLimit));
    let mut frozen = cluster(3, 4);
    run(&mut frozen, &Command::FreezeShard { group: FIRST, frozen: true });
    assert_eq!(blocked(frozen, &[9 * GIB; 2]), Some(SplitObstacle::Frozen));
}

#[test]
fn threshold_is_lower_while_the_nodes_have_too_few_shards() {
    assert_eq!(cluster(3, 1).split_threshold(), Some(4 * GIB), "every node has every shard");
    assert_eq!(cluster(12, 16).split_threshold(), Some(4 * GIB));
    assert_eq!(cluster(13, 16).split_threshold(), Some(GIB / 2));
}

#[test]
fn nodes_with_a_large_shard_give_up_their_small_ones() {
    let (mut config, _) = converge(cluster(6, 16));
    let mut sizes = [200 * MIB; 16];
    sizes[0] = 3000 * MIB;
    report_all(&mut config, &sizes);
    assert_eq!(node_bytes(&config).into_iter().max(), Some(4400 * MIB));
    let (balanced, _) = converge(config);
    // The mean is 3,000 MiB.
    assert!(node_bytes(&balanced).iter().all(|bytes| *bytes <= 3200 * MIB), "{balanced:?}");
}

#[test]
fn sizes_that_grow_at_the_same_rate_cause_no_move_however_their_reports_are_staggered() {
    let mut config = cluster(5, 16);
    config.nodes.insert(NodeId(6), node(None, 1, NodeState::Ready));
    let mut sizes = [GIB; 16];
    report_all(&mut config, &sizes);
    let (mut config, _) = converge(config);
    for round in 0..30 {
        for (group, bytes) in (1..).map(GroupId).zip(&mut sizes) {
            *bytes += *bytes / 50;
            report(&mut config, group, &[*bytes]);
            assert_eq!(plan(&config, PlanLimits::default()), [], "round {round}");
        }
    }
}

/// Regression test: two shards used to move back and forth forever, while four others kept a single
/// replica.
#[test]
fn shards_get_their_missing_voters_before_others_are_balanced() {
    let mut config = bootstrap(&[(NodeId(1), node(None, 2, NodeState::Ready))].into(), 7, 3);
    let sizes =
        [1_853_842_170, 100 * MIB, 307_985_193, 197_699_157, 439_473_872, 100 * MIB, 1_362_092_309];
    report_all(&mut config, &sizes);
    config.nodes.extend((2..=4).map(|id| (NodeId(id), node(None, 1, NodeState::Ready))));
    let (config, _) = converge(config);
    assert!(config.shards.values().all(|shard| shard.replicas.len() == 3), "{:?}", config.shards);
}

fn any_sizes() -> impl Strategy<Value = Vec<u64>> {
    let bytes = prop_oneof![3 => 100 * MIB..GIB, 1 => GIB..40 * GIB];
    proptest::collection::vec(bytes, 1..16)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn plans_converge_with_any_sizes_and_stay_when_all_sizes_double(
        before in any_nodes(), after in any_nodes(), sizes in any_sizes(), replication in 1..6_u32,
    ) {
        let mut config = bootstrap(&before, sizes.len() as u32, replication);
        report_all(&mut config, &sizes);
        for (id, node) in &after {
            config.nodes.entry(*id).and_modify(|existing| existing.state = node.state).or_insert(node.clone());
        }
        let (mut converged, _) = converge(config);
        check_converged(&converged)?;
        report_all(&mut converged, &sizes.iter().map(|bytes| bytes * 2).collect::<Vec<_>>());
        prop_assert!(plan(&converged, PlanLimits::default()).is_empty());
    }

    #[test]
    fn every_move_lowers_the_sorted_loads_whichever_moves_are_made(
        nodes in 4..9_u64, sizes in any_sizes(), choices in proptest::collection::vec(any::<usize>(), 30),
    ) {
        let mut config = cluster(nodes, sizes.len() as u32);
        report_all(&mut config, &sizes);
        let sorted = |config: &ClusterConfig| {
            let mut bytes = node_bytes(config);
            bytes.sort_by_key(|bytes| std::cmp::Reverse(*bytes));
            bytes
        };
        for choice in choices {
            let commands = plan(&config, PlanLimits { moves_per_node: usize::MAX });
            let moves: Vec<(GroupId, Vec<NodeId>)> = commands.into_iter().filter_map(|command| {
                let Command::MoveShard { group, to, .. } = command else { return None };
                let replicas = &config.shards.get(&group)?.replicas;
                to.iter().any(|id| !replicas.contains(id)).then_some((group, to))
            }).collect();
            let Some((group, to)) = moves.get(choice % moves.len().max(1)).cloned() else { break };
            let before = sorted(&config);
            config.shards.get_mut(&group).expect("present").replicas = to;
            prop_assert!(sorted(&config) < before);
        }
    }

    #[test]
    fn small_sizes_do_not_affect_the_plan(
        nodes in any_nodes(), sizes in proptest::collection::vec(0..64 * MIB, 1..16),
    ) {
        let mut config = bootstrap(&nodes, sizes.len() as u32, 3);
        config.nodes.insert(NodeId(200), node(None, 1, NodeState::Ready));
        let unmeasured = plan(&config, PlanLimits::default());
        report_all(&mut config, &sizes);
        prop_assert_eq!(plan(&config, PlanLimits::default()), unmeasured);
    }

    #[test]
    fn splits_end_and_leave_a_quarter_of_the_threshold_in_each_shard(
        slot_bytes in proptest::collection::vec(prop_oneof![9 => 0..GIB, 1 => GIB..20 * GIB], 1..40),
    ) {
        let mut config = cluster(3, 1);
        let mut sizes = BTreeMap::new();
        let mut unscanned = vec![FIRST];
        while let Some(group) = unscanned.pop() {
            let slots = config.shards[&group].slots.clone();
            let end = slot_bytes.len().min(slots.end.into());
            report(&mut config, group, &slot_bytes[usize::from(slots.start)..end]);
            sizes.insert(group, config.shards[&group].size.bytes);
            if let Some(split) = next_split(&config) {
                prop_assert!(run(&mut config, &split).event.is_some());
                unscanned.extend([group, finish_split(&mut config, group)]);
            }
        }
        for (group, bytes) in &sizes {
            prop_assert!(*bytes >= GIB || sizes.len() == 1);
            let is_blocked = config.split_obstacle(*group) == Some(SplitObstacle::LargeSlot);
            prop_assert_eq!(*bytes > 4 * GIB, is_blocked);
        }
    }
}
