//! Tests that the config's invariants hold when arbitrary splits are interleaved with moves and
//! freezes.

use std::collections::{BTreeMap, BTreeSet};

use cluster_config::{
    Addresses, AdmissionState, ClusterConfig, ClusterId, Command, GroupId, NodeId, NodeSpec,
    Outcome, PlanLimits, Refusal, SLOTS, Slot, TokenKey, apply, plan,
};
use proptest::prelude::*;

fn cluster(shards: u32) -> Option<ClusterConfig> {
    let address = || "h:1".to_owned();
    let addresses = Addresses { client: address(), peer: address(), operations: address() };
    let spec = NodeSpec { addresses, zone: None, weight: 1 };
    let nodes: BTreeMap<_, _> = (1..=4).map(|id| (NodeId(id), spec.clone())).collect();
    let token_key = TokenKey { id: 1, seed: [1; 32], created_at_ms: 0, retired: false };
    let bootstrap = Command::Bootstrap {
        open_registration: false,
        cluster: ClusterId::parse("demo").expect("valid"),
        nodes,
        shards,
        replication: 3,
        token_key,
        admission: AdmissionState::default(),
    };
    let mut config = None;
    apply(&mut config, 0, "", &bootstrap);
    config
}

/// A generated operation. `shard` selects among the existing shards, modulo their number.
#[derive(Debug, Clone)]
enum Step {
    Split { shard: usize, part: u16, upper: bool },
    FinishSplit { shard: usize },
    Plan,
    FinishMove { shard: usize },
    Freeze { shard: usize, on: bool },
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (any::<usize>(), 1..2000_u16, any::<bool>())
            .prop_map(|(shard, part, upper)| Step::Split { shard, part, upper }),
        4 => any::<usize>().prop_map(|shard| Step::FinishSplit { shard }),
        1 => Just(Step::Plan),
        2 => any::<usize>().prop_map(|shard| Step::FinishMove { shard }),
        1 => (any::<usize>(), any::<bool>()).prop_map(|(shard, on)| Step::Freeze { shard, on }),
    ]
}

fn commands(config: &ClusterConfig, step: &Step) -> Vec<Command> {
    let nth = |shard: usize| *config.shards.keys().nth(shard % config.shards.len()).expect("one");
    match *step {
        Step::Split { shard, part, upper } => {
            let group = nth(shard);
            let slots = config.shards[&group].slots.clone();
            let slots = if upper {
                slots.end.saturating_sub(part)..slots.end
            } else {
                slots.start..slots.start + part
            };
            vec![Command::SplitShard { group, slots, if_epoch: config.epoch }]
        }
        Step::FinishSplit { shard } => {
            let group = nth(shard);
            let split = config.shards[&group].splitting.as_ref();
            split.map(|split| Command::FinishSplit { group, to: split.to }).into_iter().collect()
        }
        Step::Plan => plan(config, PlanLimits::default()),
        Step::FinishMove { shard } => {
            let group = nth(shard);
            let replicas = config.move_target(group).map(<[NodeId]>::to_vec);
            replicas.map(|replicas| Command::FinishMove { group, replicas }).into_iter().collect()
        }
        Step::Freeze { shard, on } => vec![Command::FreezeShard { group: nth(shard), frozen: on }],
    }
}

proptest! {
    #[test]
    fn slot_has_one_owner_and_moves_only_to_a_child_group(
        shards in 1..6_u32, steps in proptest::collection::vec(any_step(), 1..60),
    ) {
        let mut state = cluster(shards);
        let mut assigned: BTreeSet<GroupId> = BTreeSet::new();
        for step in &steps {
            let before = state.clone().expect("bootstrapped");
            for command in commands(&before, step) {
                let applied = apply(&mut state, 0, "", &command);
                if let (Command::SplitShard { group, .. }, Outcome::Accepted { .. }) =
                    (&command, &applied.outcome)
                {
                    let after = state.as_ref().expect("bootstrapped");
                    let to = after.shards[group].splitting.as_ref().expect("accepted").to;
                    prop_assert!(assigned.insert(to), "group id {to} was assigned twice");
                    prop_assert!(!before.shards.contains_key(&to));
                    prop_assert_eq!(after.pending_split_into(to).map(|(ancestor, _)| ancestor), Some(*group));
                }
            }
            let after = state.as_ref().expect("bootstrapped");
            for slot in (0..SLOTS).step_by(97).map(Slot) {
                let old_owner = before.shard_of(slot);
                let new_owner = after.shard_of(slot);
                prop_assert!(old_owner == new_owner || after.shards[&new_owner].parent == Some(old_owner), "{old_owner} to {new_owner}");
                // A group's initial slots are exactly those that it or its descendants own now.
                for group in after.shards.keys() {
                    let initial = after.initial_slots(*group).expect("the group exists");
                    let mut ancestor = new_owner;
                    while ancestor != *group && let Some(parent) = after.shards[&ancestor].parent {
                        ancestor = parent;
                    }
                    prop_assert_eq!(initial.contains(&slot.0), ancestor == *group);
                }
            }
        }
    }
}

#[test]
fn repeated_split_is_idempotent() {
    let mut state = cluster(2);
    let epoch = |state: &Option<ClusterConfig>| state.as_ref().expect("bootstrapped").epoch;
    let group = GroupId(1);
    let to = GroupId(3);
    let request = |if_epoch| Command::SplitShard { group, slots: 4096..8192, if_epoch };
    let first = request(epoch(&state));
    assert!(apply(&mut state, 0, "", &first).event.is_some());
    // Retry with the original and with the current epoch, both during the split and after it.
    for next in [Some(Command::FinishSplit { group, to }), None] {
        let at = epoch(&state);
        for retry in [&first, &request(at)] {
            assert_eq!(apply(&mut state, 0, "", retry).outcome, Outcome::Unchanged { epoch: at });
        }
        let config = state.as_ref().expect("bootstrapped");
        assert_eq!(config.split_child(group, &(4096..8192)), Some(to));
        assert_eq!(config.split_child(group, &(6144..8192)), None, "a different slot range");
        next.iter().for_each(|next| assert!(apply(&mut state, 0, "", next).event.is_some()));
    }
    assert_eq!(state.expect("bootstrapped").shards.len(), 3);
}

#[test]
fn shard_limit_counts_splits_in_progress() {
    let mut state = cluster(cluster_config::SHARDS_MAX - 1);
    let epoch = |state: &Option<ClusterConfig>| state.as_ref().expect("bootstrapped").epoch;
    let split = |group, if_epoch, state: &Option<ClusterConfig>| {
        let slots = state.as_ref().expect("bootstrapped").shards[&GroupId(group)].slots.clone();
        Command::SplitShard { group: GroupId(group), slots: slots.start..slots.end - 1, if_epoch }
    };
    let first = split(1, epoch(&state), &state);
    assert!(apply(&mut state, 0, "", &first).event.is_some());
    let second = split(2, epoch(&state), &state);
    let refused = Outcome::Refused(Refusal::OutOfBounds { what: "shards".to_owned() });
    assert_eq!(apply(&mut state, 0, "", &second).outcome, refused);
}
