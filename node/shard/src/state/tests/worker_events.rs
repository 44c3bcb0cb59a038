//! Tests that the shard publishes the events that tell the push and retention workers about new
//! work.

use chat::Retention;

use super::*;

/// Applies a command that must be accepted, and returns whether it published an event of `kind`.
fn publishes(shard: &mut TestShard, at_ms: u64, command: Command, kind: &str) -> bool {
    let outcomes = shard.apply(&[entry(at_ms, &[command])]).expect("storage does not fail");
    assert!(matches!(outcomes[0][0], Outcome::Accepted(_)), "{outcomes:?}");
    let events = std::mem::take(&mut *shard.listener.0.lock());
    events.iter().any(|event| event.starts_with(kind))
}

#[test]
fn only_a_message_with_no_older_one_to_expire_is_announced() {
    let mut shard = TestShard::new();
    let send = |id| send_direct("alice", "bob", 1, id, None);
    let apply = |command| Command::Conversation { id: direct("alice", "bob"), command };
    let by = user("bob");
    let retention = Some(Retention(1));
    let steps = [
        (send("m1"), true),
        (send("m2"), false),
        (apply(chat::Command::Expire { up_to: Seq(2), cluster_retention: retention }), false),
        (send("m3"), true),
        (apply(chat::Command::SetRetention { by, retention }), false),
        (send("m4"), true),
        (send("m5"), false),
        (apply(chat::Command::MarkExpired { up_to: Seq(5) }), false),
        (send("m6"), true),
    ];
    for (step, (command, expected)) in (1..).zip(steps) {
        let published = publishes(&mut shard, step * 10_000, command, "FirstUnexpiredMessage");
        assert_eq!(published, expected, "step {step}");
    }
}

#[test]
fn changes_that_may_leave_a_notification_to_send_are_announced() {
    let mut shard = TestShard::new();
    let device = DeviceId(1);
    let conversation = direct("alice", "bob");
    let push = |command| UserCommand::Push { push: PushId(1), command };
    let session = UserCommand::MintSession {
        device,
        name: String::new(),
        refresh_digest: chat::Digest([0; 32]),
        start_seqs: Default::default(),
        list_start: None,
    };
    let to = ListTarget::Peer(user("alice"));
    let joined = ChangeNumber(0);
    let origin = chat::AccountOrigin::Password;
    let steps = [
        (UserCommand::Create { password_hash: String::new(), origin }, false),
        (session, false),
        (push(PushCommand::Add { device, target: PushTarget::Fcm { token: "t".into() } }), true),
        (
            UserCommand::AddToList { conversation, to, joined, is_unsolicited: false, adder: None },
            true,
        ),
        (push(PushCommand::Notify { after: 0, items: vec![(conversation, Seq(1))] }), true),
        (push(PushCommand::MarkPushed { after: 0, up_to: 1, display: None }), true),
        (push(PushCommand::Replay { from: 1 }), true),
        (UserCommand::HidePresence { hidden: true }, false),
        (UserCommand::Suspend { suspended: true }, true),
        (UserCommand::Suspend { suspended: false }, true),
    ];
    for (step, (command, expected)) in steps.into_iter().enumerate() {
        let command = Command::User { user: user("bob"), command };
        let published = publishes(&mut shard, 1000, command, "PushStateChanged");
        assert_eq!(published, expected, "step {step}");
    }
}
