//! Tests that later commands in a batch see the effects of earlier ones before any row is written.

use chat::{Conflict, Refusal};

use super::*;

/// Applies the commands in three ways: all in one entry, one entry each within a single batch, and
/// one batch each. Asserts that the outcomes agree and returns them.
fn apply_all_ways(commands: &[Command]) -> Vec<Outcome> {
    let one_entry = TestShard::new().run(commands);
    let entries: Vec<_> =
        commands.iter().map(|command| entry(1000, std::slice::from_ref(command))).collect();
    let one_batch = TestShard::new().apply(&entries).expect("storage does not fail");
    let mut shard = TestShard::new();
    let batches = entries
        .iter()
        .flat_map(|entry| shard.apply(std::slice::from_ref(entry)).expect("storage does not fail"));
    let batches: Vec<_> = batches.collect();
    assert_eq!(one_batch, batches);
    assert_eq!(one_entry, batches.into_iter().flatten().collect::<Vec<_>>());
    one_entry
}

fn seq_and_order(outcome: &Outcome) -> (u64, u64) {
    match outcome {
        Outcome::Accepted(place) | Outcome::Duplicate(place) => (place.seq.0, place.order.0),
        other => panic!("expected an accepted or duplicate outcome: {other:?}"),
    }
}

#[test]
fn two_sends_from_one_device_in_a_batch_are_both_stored() {
    let sends = [
        send_direct("alice", "bob", 1, "m1", Some(1)),
        send_direct("alice", "bob", 1, "m2", Some(2)),
    ];
    let outcomes = apply_all_ways(&sends);
    assert_eq!(outcomes.iter().map(seq_and_order).collect::<Vec<_>>(), [(1, 1), (2, 2)]);
}

#[test]
fn duplicate_send_within_a_batch_is_stored_once() {
    let ordered = send_direct("alice", "bob", 1, "m1", Some(1));
    let unordered = send_direct("alice", "bob", 1, "m1", None);
    for sends in [
        [ordered.clone(), ordered.clone()],
        [unordered.clone(), unordered],
        [ordered.clone(), send_direct("alice", "bob", 1, "m1", None)],
    ] {
        let outcomes = apply_all_ways(&sends);
        assert!(matches!(outcomes[0], Outcome::Accepted(_)));
        assert!(matches!(outcomes[1], Outcome::Duplicate(_)), "{outcomes:?}");
        assert_eq!(seq_and_order(&outcomes[0]), seq_and_order(&outcomes[1]));
    }
}

#[test]
fn conflict_within_a_batch_is_detected() {
    let outcomes = apply_all_ways(&[
        send_direct("alice", "bob", 1, "m1", Some(1)),
        send_direct("alice", "bob", 1, "m1", Some(2)),
        send_direct("alice", "bob", 1, "m2", Some(1)),
    ]);
    assert_eq!(outcomes[1], Outcome::Conflict(Conflict::MessageIdUsed));
    assert_eq!(outcomes[2], Outcome::Conflict(Conflict::OrderUsed));
}

#[test]
fn names_are_unique_within_a_batch() {
    let taken = Outcome::Refused(Refusal::NameTaken);
    assert_eq!(apply_all_ways(&[register("team"), create_group("team", "alice", &[])])[1], taken);
    assert_eq!(apply_all_ways(&[create_group("team", "alice", &[]), register("team")])[1], taken);
    assert_eq!(apply_all_ways(&[register("alice"), register("alice")])[1], taken);
}

#[test]
fn membership_is_checked_in_batch_order() {
    let team_message = |id| {
        let command = chat::Command::Send(message("bob", 2, id, None));
        Command::Conversation { id: team(), command }
    };
    let outcomes = apply_all_ways(&[
        create_group("team", "alice", &["bob"]),
        team_message("m1"),
        remove_member("alice", "bob"),
        team_message("m2"),
        add_member("alice", "bob"),
        team_message("m3"),
    ]);
    assert_eq!(seq_and_order(&outcomes[1]), (1, 1));
    assert_eq!(outcomes[3], Outcome::Refused(Refusal::NotAMember));
    assert_eq!(seq_and_order(&outcomes[5]), (2, 2));
}

#[test]
fn name_claim_holds_within_its_batch_and_after_a_restart() {
    let claim = |name| Command::ClaimName { name: user(name), unused: None };
    let taken = Outcome::Refused(Refusal::NameTaken);
    let mut shard = TestShard::new();
    assert_eq!(shard.run(&[claim("Maria"), claim("maria")])[1], taken);
    let outcomes = shard.reopen().run(&[claim("MARIA"), claim("Maria")]);
    assert_eq!(outcomes[0], taken);
    assert!(matches!(outcomes[1], Outcome::Accepted(_)));
}
