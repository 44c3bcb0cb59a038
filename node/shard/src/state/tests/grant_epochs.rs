//! Tests that a conversation's grant epoch takes effect with the command that raises it, even if
//! the conversation does not exist yet.
//!
//! A conversation refuses a message that relies on an asset grant from an older epoch.

use chat::Refusal;

use super::*;

/// Builds a message from alice to bob that references an asset granted at `grant_epoch`.
fn send_with_asset(id: &str, grant_epoch: u64) -> Command {
    let attachment_uris = vec!["/asset/30313233343536373839616263646566".to_owned()];
    let send = SendMessage {
        receiver: Some(user("bob")),
        body: Body { attachment_uris, ..Body::default() },
        grant_epoch: GrantEpoch(grant_epoch),
        ..message("alice", 1, id, None)
    };
    Command::Conversation { id: direct("alice", "bob"), command: chat::Command::Send(send) }
}

#[test]
fn grant_epoch_applies_within_its_batch_and_after_a_restart() {
    let conversation = direct("alice", "bob");
    let raise = |to| Command::RaiseGrantEpoch { conversation, to: GrantEpoch(to) };
    let stale = Outcome::Refused(Refusal::StaleGrant);
    let mut shard = TestShard::new();
    let outcomes = shard.run(&[
        raise(2),
        send_with_asset("m1", 1),
        send_with_asset("m1", 2),
        raise(1),
        send_with_asset("m2", 1),
    ]);
    let is_accepted = |outcome: &Outcome| matches!(outcome, Outcome::Accepted(_));
    let accepted: Vec<bool> = outcomes.iter().map(is_accepted).collect();
    assert_eq!(accepted, [true, false, true, true, false]);
    assert_eq!([&outcomes[1], &outcomes[4]], [&stale; 2]);
    let mut shard = shard.reopen();
    assert_eq!(shard.reader().grant_epoch(conversation).expect("no error"), GrantEpoch(2));
    assert_eq!(shard.run(&[send_with_asset("m2", 1)]), [stale]);
    let plain = shard.run(&[send_direct("alice", "bob", 1, "m2", None)]);
    assert!(is_accepted(&plain[0]), "a message without assets ignores the grant epoch");
}
