//! Tests of log entries below feature level 3, and of the rows that they leave behind.

use proto::{ActivityStep, keys};

use crate::state::tests::dormancy::{
    adders_in_outbox, apply_at, confirm_as_bob, mark, post, shard_with_team, woken_by,
};
use crate::state::tests::*;

/// Like `shard_with_team`, but makes the group dormant as version 0.2 did. That version made a
/// conversation dormant for all members at once, and gave each member's list entry a summary of it.
fn shard_with_dormant_team_of_0_2() -> TestShard {
    let mut shard = shard_with_team(0);
    let round = shard.next_index();
    for step in [ActivityStep::BeginDeactivation, ActivityStep::FinishDeactivation(round)] {
        apply_at(&mut shard, 0, &Command::SetActivity { id: team(), step });
    }
    assert!(!has_row(&shard, &keys::activity(team())));
    shard
}

fn has_row(shard: &TestShard, key: &[u8]) -> bool {
    shard.tables.get(key).expect("in memory").is_some()
}

#[test]
fn outbox_names_no_adder_below_level_3() {
    assert_eq!(adders_in_outbox(2), [None; 3]);
}

#[test]
fn all_members_of_a_dormant_conversation_of_0_2_are_dormant() {
    let mut shard = shard_with_dormant_team_of_0_2();
    assert_eq!(woken_by(&mut shard, 3, &confirm_as_bob(true)), ["bob"]);
    assert_eq!(woken_by(&mut shard, 3, &post("second")), ["alice", "carol"]);

    let mut shard = shard_with_dormant_team_of_0_2();
    assert!(woken_by(&mut shard, 3, &mark("bob")).is_empty());
    assert_eq!(woken_by(&mut shard, 3, &post("second")), ["alice", "bob", "carol"]);
}

#[test]
fn change_during_a_deactivation_of_0_2_keeps_the_mark() {
    let mut shard = shard_with_team(0);
    let step = |step| Command::SetActivity { id: team(), step };
    let round = shard.next_index();
    apply_at(&mut shard, 0, &step(ActivityStep::BeginDeactivation));
    apply_at(&mut shard, 0, &post("second"));
    apply_at(&mut shard, 0, &step(ActivityStep::FinishDeactivation(round)));
    let row = shard.tables.get(&keys::activity(team())).expect("in memory");
    assert_eq!(row, Some(proto::row::encode_activity(proto::row::Activity::Active)));
}

#[test]
fn change_below_level_3_writes_only_the_rows_of_0_2() {
    let mut shard = shard_with_dormant_team_of_0_2();
    assert!(woken_by(&mut shard, 0, &post("second")).is_empty());
    assert!(has_row(&shard, &keys::activity(team())));
    assert!(!has_row(&shard, &keys::dormant_members(team())));
}

#[test]
fn any_command_at_level_3_replaces_the_mark_of_0_2_by_wakes_for_all_members() {
    let activate = Command::SetActivity { id: team(), step: ActivityStep::Activate };
    for command in [activate, post("second"), confirm_as_bob(true), mark("carol")] {
        let mut shard = shard_with_team(0);
        assert_eq!(woken_by(&mut shard, 3, &command), ["alice", "bob", "carol"]);
        // A new leader may not know yet that the feature level has risen, and so may write an entry
        // with level 0.
        woken_by(&mut shard, 0, &post("third"));
        assert!(!has_row(&shard, &keys::activity(team())));
    }
}
