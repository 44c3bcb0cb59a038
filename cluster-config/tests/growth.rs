//! Tests of the splits that happen when a cluster gains nodes or load.

use cluster_config::{
    ClusterConfig, Command, GroupId, NodeId, NodeState, SLOTS, Setting, ShardLoad, SizeReport,
    plan_split, preview_plan,
};

use crate::planner::{bootstrap, node, uniform_nodes};
use crate::sizes::{finish_split, run};

const FIRST: GroupId = GroupId(1);

fn join(mut config: ClusterConfig, count: u64) -> ClusterConfig {
    for _ in 0..count {
        config.nodes.insert(config.next_node_id(), node(None, 1, NodeState::Ready));
    }
    config
}

fn settle(config: &ClusterConfig) -> ClusterConfig {
    preview_plan(config).1
}

/// Carries out the splits that give each node a shard, and moves nothing.
pub(crate) fn split_for_nodes(mut config: ClusterConfig) -> ClusterConfig {
    while config.shards.len() < config.nodes.len() {
        let split = plan_split(&config, |_| true).expect("a node has no shard");
        let Command::SplitShard { group, .. } = split else { panic!("{split:?}") };
        run(&mut config, &split);
        finish_split(&mut config, group);
    }
    config
}

/// Returns the percentages of all slots that each node holds and leads.
fn shares(config: &ClusterConfig) -> Vec<(usize, usize)> {
    let percent = |has: &dyn Fn(&[NodeId]) -> bool| {
        let shards = config.shards.values().filter(|shard| has(&shard.replicas));
        let slots: usize = shards.map(|shard| shard.slots.len()).sum();
        (100.0 * slots as f64 / f64::from(SLOTS)).round() as usize
    };
    let share = |id| (percent(&|all| all.contains(id)), percent(&|all| all.first() == Some(id)));
    config.nodes.keys().map(share).collect()
}

fn report_load(config: &mut ClusterConfig, group: GroupId, threads: Option<u32>) {
    let shard = &config.shards[&group];
    let load = threads.map(|threads| ShardLoad { boundary: shard.slots.start + 100, threads });
    let report = SizeReport { group, slots: shard.slots.clone(), size: shard.size, load };
    run(config, &Command::ReportSizes(vec![report]));
}

#[test]
fn cluster_that_grows_to_six_nodes_is_as_balanced_as_one_formed_with_six() {
    let formed = settle(&bootstrap(&uniform_nodes(6), 6, 3));
    assert_eq!(shares(&formed), [(50, 17); 6]);
    let first = bootstrap(&uniform_nodes(1), 3, 3);
    assert_eq!(shares(&settle(&join(first.clone(), 2))), [(100, 33); 3]);
    for steps in [&[5][..], &[2, 3]] {
        let grown = steps.iter().fold(first.clone(), |config, count| settle(&join(config, *count)));
        assert_eq!((grown.shards.len(), shares(&grown)), (6, shares(&formed)), "{steps:?}");
    }
}

#[test]
fn every_node_gets_a_shard_to_lead_and_few_more_are_made() {
    let mut config = bootstrap(&uniform_nodes(3), 3, 3);
    for nodes in 4..=13 {
        config = settle(&join(config, 1));
        assert!((nodes..2 * nodes).contains(&config.shards.len()), "{}", config.shards.len());
        assert!(shares(&config).iter().all(|(_, led)| *led > 0), "{:?}", shares(&config));
    }
}

#[test]
fn split_for_a_node_waits_for_a_wide_shard() {
    let mut config = join(split_for_nodes(join(bootstrap(&uniform_nodes(3), 3, 3), 2)), 1);
    let (wide, _) = config.shards.iter().max_by_key(|(_, it)| it.slots.len()).expect("a shard");
    let start_move =
        Command::MoveShard { group: *wide, to: vec![NodeId(6)], if_epoch: config.epoch };
    assert!(plan_split(&config, |_| true).is_some());
    run(&mut config, &start_move);
    assert_eq!(plan_split(&config, |_| true), None);
}

#[test]
fn shards_that_an_operator_has_chosen_are_kept() {
    let grown = join(bootstrap(&uniform_nodes(3), 3, 3), 1);
    for setting in [Setting::Rebalance(false), Setting::ShardSplitBytes(0)] {
        let mut config = grown.clone();
        run(&mut config, &Command::ChangeSetting(setting.clone()));
        assert_eq!(settle(&config).shards.len(), 3, "{setting:?}");
    }
    assert_eq!(settle(&join(bootstrap(&uniform_nodes(1), 1, 3), 2)).shards.len(), 1);
    assert_eq!(settle(&bootstrap(&uniform_nodes(5), 2, 3)).shards.len(), 2);
}

#[test]
fn busy_shard_is_split_only_while_its_new_half_gets_an_idle_thread_or_node() {
    for (shards, threads, expected) in [(3, 1, 3), (3, 3, 3), (3, 4, 4), (3, 8, 8), (1, 1, 3)] {
        let mut config = bootstrap(&uniform_nodes(3), shards, 3);
        for _ in 0..10 {
            let groups: Vec<GroupId> = config.shards.keys().copied().collect();
            groups.into_iter().for_each(|group| report_load(&mut config, group, Some(threads)));
            config = settle(&config);
        }
        assert_eq!(config.shards.len(), expected, "{shards} shards, {threads} threads");
        assert!(shares(&config).iter().all(|(_, led)| *led > 0) || shards == 1);
    }
}

#[test]
fn split_by_load_needs_a_current_report_and_uses_its_boundary() {
    let mut config = bootstrap(&uniform_nodes(3), 3, 3);
    report_load(&mut config, FIRST, Some(8));
    let after = settle(&config);
    assert_eq!((after.shards.len(), after.shards[&FIRST].slots.clone()), (4, 0..100));
    report_load(&mut config, FIRST, None);
    assert_eq!(plan_split(&config, |_| true), None);
}
