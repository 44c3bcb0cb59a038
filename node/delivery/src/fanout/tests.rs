//! Fan-out tests for invariant D1: every member connected to this node is notified exactly once,
//! and non-members never are. The tests publish shard events directly; no shard runs.

use std::time::Duration;

use auth::tokens::Identity;
use chat::{ConversationKind, DeviceId, GroupId, HistoryVisibility, Seq};
use futures::FutureExt as _;
use shard::testing::user;
use tokio::time::{Instant, timeout};

use super::*;
use crate::testing::fake_delivery_node;

fn identity(name: &str, device: u64) -> Identity {
    Identity { user: user(name), device: DeviceId(device) }
}

/// Takes the pending hints of `mailbox` without waiting; `None` if the session would not wake up.
fn try_receive(mailbox: &Mailbox) -> Option<Vec<Hint>> {
    let mut hints = Vec::new();
    let is_ready = mailbox.receive(&mut hints, usize::MAX).now_or_never().is_some();
    is_ready.then_some(hints)
}

fn group() -> (ConversationId, ConversationKind) {
    let group = GroupId::parse("team").expect("valid");
    let kind = ConversationKind::Group {
        group: group.clone(),
        name: String::new(),
        history: HistoryVisibility::All,
    };
    (ConversationId::group(&group), kind)
}

fn removal(name: &str) -> ShardEvent {
    let added = Vec::new();
    let removed = vec![user(name)];
    ShardEvent::Members { conversation: group().0, added, removed }
}

#[test]
fn all_member_sessions_are_notified_with_few_or_many_other_users() {
    for non_members in [0, 50] {
        let (fake, state) = fake_delivery_node();
        let alice = fake.create_user("alice", 1);
        let first = state.session_registry.register(&alice);
        let second = state.session_registry.register(&alice);
        let carol = state.session_registry.register(&identity("carol", 3));
        let others: Vec<_> = (0..non_members)
            .map(|n| state.session_registry.register(&identity(&format!("s{n}"), n + 10)))
            .collect();
        fake.create_user("bob", 2);
        fake.send_direct(&alice, "bob", "hello");
        for mailbox in [&first, &second] {
            assert!(matches!(try_receive(mailbox).as_deref(), Some([Hint::Message(_), ..])));
        }
        assert!(try_receive(&carol).is_none(), "not a member");
        drop(others);
    }
}

#[test]
fn full_mailbox_records_lag_for_dropped_hints() {
    let session_registry = SessionRegistry::default();
    let fanout = Fanout::new(session_registry.clone());
    let mailbox = session_registry.register_with_capacity(&identity("alice", 1), 2);
    let event = || removal("alice");
    fanout.on_events(&[event(), event()]);
    assert_eq!(mailbox.take_lag(), None);
    fanout.on_events(&[event()]);
    assert_eq!(mailbox.take_lag(), Some(MailboxLag::Conversations([group().0].into())));
    assert_eq!(mailbox.take_lag(), None, "lag is reported once");
    assert!(matches!(try_receive(&mailbox).as_deref(), Some([Hint::Removed(_), Hint::Removed(_)])));
    assert!(try_receive(&mailbox).is_none());
}

#[test]
fn lag_wakes_session_even_after_all_hints_are_drained() {
    let session_registry = SessionRegistry::default();
    let fanout = Fanout::new(session_registry.clone());
    let mailbox = session_registry.register_with_capacity(&identity("alice", 1), 1);
    fanout.on_events(&[removal("alice"), removal("alice")]);
    let mut hints = Vec::new();
    mailbox.take_all(&mut hints);
    assert_eq!(hints.len(), 1);
    assert!(try_receive(&mailbox).is_some(), "the lag causes another wakeup");
    assert!(mailbox.take_lag().is_some());
    assert!(try_receive(&mailbox).is_none(), "once");
}

#[test]
fn missed_hint_records_lag_and_next_hint_is_queued() {
    let session_registry =
        SessionRegistry::new(MailboxConfig { hints_max: 8, drop_every: Some(2) });
    let fanout = Fanout::new(session_registry.clone());
    let mailbox = session_registry.register(&identity("alice", 1));
    fanout.on_events(&[removal("alice"), removal("alice"), removal("alice")]);
    assert_eq!(mailbox.take_lag(), Some(MailboxLag::Conversations([group().0].into())));
    assert!(matches!(try_receive(&mailbox).as_deref(), Some([Hint::Removed(_), Hint::Removed(_)])));
}

#[tokio::test(start_paused = true)]
async fn waiting_receiver_wakes_and_gets_at_most_its_limit() {
    let session_registry = SessionRegistry::default();
    let fanout = Fanout::new(session_registry.clone());
    let mailbox = session_registry.register(&identity("alice", 1));
    let mut hints = Vec::new();
    let post = async { fanout.on_events(&[removal("alice"), removal("alice"), removal("alice")]) };
    // The receiver is polled first, so it is already waiting when the hints are published.
    let both = async { futures::join!(mailbox.receive(&mut hints, 2), post) };
    let started = Instant::now();
    timeout(Duration::from_secs(5), both).await.expect("hints arrive before the timeout");
    assert_eq!(
        started.elapsed(),
        Duration::ZERO,
        "the receiver was woken by the hint, not by the timeout"
    );
    assert_eq!(hints.len(), 2);
    assert_eq!(try_receive(&mailbox).map(|left| left.len()), Some(1));
}

#[test]
fn session_is_not_woken_for_message_it_has_already_passed() {
    let (fake, state) = fake_delivery_node();
    let alice = fake.create_user("alice", 1);
    fake.create_user("bob", 2);
    fake.send_direct(&alice, "bob", "one");
    let [past, other] = [(); 2].map(|()| state.session_registry.register(&alice));
    past.skip_up_to(ConversationId::direct(&alice.user, &user("bob")), Seq(2));
    fake.send_direct(&alice, "bob", "two");
    assert!(try_receive(&past).is_none());
    assert!(matches!(try_receive(&other).as_deref(), Some([Hint::Message(_)])));
    fake.send_direct(&alice, "bob", "three");
    assert!(matches!(try_receive(&past).as_deref(), Some([Hint::Message(_)])));
}

#[test]
fn snapshot_install_marks_every_session_as_lagging() {
    let session_registry = SessionRegistry::default();
    let fanout = Fanout::new(session_registry.clone());
    let mailbox = session_registry.register(&identity("alice", 1));
    for slots in [0..1024, 4096..5120, 0..512] {
        fanout.on_state_replaced(slots);
    }
    assert!(try_receive(&mailbox).is_some(), "the session is woken");
    assert_eq!(mailbox.take_lagging_slots(), [0..1024, 4096..5120]);
    assert_eq!(mailbox.take_lag(), None, "other shards are not read again");
}

#[test]
fn session_end_notifies_only_the_affected_device() {
    let session_registry = SessionRegistry::default();
    let fanout = Fanout::new(session_registry.clone());
    let one = session_registry.register(&identity("alice", 1));
    let other = session_registry.register(&identity("alice", 2));
    let event = UserEvent::SessionEnded { device: DeviceId(1) };
    fanout.on_events(&[ShardEvent::User { user: user("alice"), event }]);
    assert!(try_receive(&one).is_some(), "the session is woken");
    assert_eq!(one.end_reason(), Some(proto::ProblemCode::SessionEnded));
    assert!(try_receive(&one).is_none(), "once");
    assert_eq!(other.end_reason(), None);
}

#[test]
fn clearing_a_suspension_keeps_the_end_of_the_session() {
    let ended = UserEvent::SessionEnded { device: DeviceId(1) };
    let suspended = UserEvent::StateChanged { state: chat::AccountState::Suspended };
    for events in [[ended.clone(), suspended.clone()], [suspended, ended]] {
        let session_registry = SessionRegistry::default();
        let mailbox = session_registry.register(&identity("alice", 1));
        let events = events.map(|event| ShardEvent::User { user: user("alice"), event });
        Fanout::new(session_registry).on_events(&events);
        mailbox.clear_suspension();
        assert_eq!(mailbox.end_reason(), Some(proto::ProblemCode::SessionEnded));
    }
}

#[test]
fn directory_drops_disconnected_sessions() {
    let session_registry = SessionRegistry::default();
    assert!(session_registry.is_empty());
    let one = session_registry.register(&identity("alice", 1));
    let other = session_registry.register(&identity("alice", 1));
    assert_eq!(session_registry.session_count(), 2);
    drop(one);
    assert!(session_registry.is_online(&user("alice")));
    drop(other);
    assert!(!session_registry.is_online(&user("alice")) && session_registry.is_empty());
}

#[tokio::test]
async fn typing_stops_at_a_block_and_members_of_a_deleted_group_are_removed() {
    let (fake, state) = fake_delivery_node();
    let alice = fake.create_user("alice", 1);
    let bob = fake.create_user("bob", 2);
    fake.send_direct(&alice, "bob", "hello");
    let direct = ConversationId::direct(&alice.user, &bob.user);
    let team = fake.create_team(&alice, &bob);
    let mailbox = state.session_registry.register(&alice);
    let notifier =
        crate::typing::TypingNotifier::new(state.session_registry.clone(), state.shards.clone());
    for (blocked, conversation, is_delivered) in
        [(true, direct, false), (true, team, true), (false, direct, true)]
    {
        let by = alice.user.clone();
        let user = bob.user.clone();
        fake.apply(direct, &chat::Command::SetBlock { by, user, blocked });
        let recipients = notifier.recipients(conversation, &bob.user).await.expect("memory");
        let typing = TypingEvent { conversation, user: bob.user.clone(), is_typing: true };
        notifier.notify(typing, &recipients);
        assert_eq!(try_receive(&mailbox).is_some(), is_delivered);
    }
    fake.apply(team, &chat::Command::DeleteGroup { by: alice.user });
    let hints = try_receive(&mailbox).expect("a hint");
    assert!(matches!(hints[0], Hint::Removed(id) if id == team));
}

#[test]
fn removed_member_receives_removal_hint() {
    let session_registry = SessionRegistry::default();
    let fanout = Fanout::new(session_registry.clone());
    let mailbox = session_registry.register(&identity("alice", 1));
    fanout.on_events(&[removal("alice")]);
    assert!(
        matches!(try_receive(&mailbox).as_deref(), Some([Hint::Removed(id)]) if *id == group().0)
    );
}

#[test]
fn partial_messages_are_coalesced_and_bounded() {
    let alice = UserId::parse("alice").expect("valid");
    let registry = SessionRegistry::default();
    let identity = auth::tokens::Identity { user: alice.clone(), device: chat::DeviceId(1) };
    let session = registry.register(&identity);
    for text in ["old", "new"] {
        for number in 0..=mailbox::PARTIALS_MAX {
            let partial = PartialMessage {
                conversation: ConversationId::direct(&alice, &alice),
                user: alice.clone(),
                message_id: MessageId::parse(&number.to_string()).expect("valid"),
                text: text.to_owned(),
            };
            registry.post(&alice, &Hint::Partial(Arc::new(partial)));
        }
    }
    let mut hints = Vec::new();
    session.take_all(&mut hints);
    assert_eq!(hints.len(), mailbox::PARTIALS_MAX);
    assert!(hints.iter().all(|hint| matches!(hint, Hint::Partial(one) if one.text == "new")));
    assert_eq!(session.take_lag(), None, "a dropped one needs no catch-up");
}

#[test]
fn channel_post_is_shared_by_the_subscribers_and_reaches_no_other_session() {
    let (fake, state) = fake_delivery_node();
    let alice = fake.create_user("alice", 1);
    let bob = fake.create_user("bob", 2);
    let id = fake.create_news(&alice, &bob, HistoryVisibility::All);
    let [one, other, former] = [(); 3].map(|()| state.session_registry.register(&bob));
    let owner = state.session_registry.register(&alice);
    for mailbox in [&one, &one, &other, &former] {
        mailbox.subscribe(id);
    }
    former.unsubscribe(id);
    fake.send_in(id, &alice, None, "post");
    let [first, second] = [&one, &other].map(|mailbox| match try_receive(mailbox).as_deref() {
        Some([Hint::Message(shared)]) => Arc::clone(shared),
        hints => panic!("{hints:?}"),
    });
    assert!(Arc::ptr_eq(&first, &second), "they share its encodings");
    assert!(try_receive(&former).is_none() && try_receive(&owner).is_none());

    // When a session closes, its queue and the hints in it must be freed.
    fake.send_in(id, &alice, None, "unread");
    let hints = try_receive(&one).expect("a hint");
    let Hint::Message(unread) = &hints[0] else { panic!("{hints:?}") };
    assert_eq!(Arc::strong_count(unread), 2);
    drop(other);
    assert_eq!(Arc::strong_count(unread), 1);
}

#[test]
fn subscription_ends_with_a_removal_a_deletion_or_a_gap_even_if_the_mailbox_is_full() {
    for cause in ["removal", "deletion", "gap", "gap elsewhere"] {
        let (fake, state) = fake_delivery_node();
        let alice = fake.create_user("alice", 1);
        let bob = fake.create_user("bob", 2);
        let id = fake.create_news(&alice, &bob, HistoryVisibility::All);
        let fanout = Fanout::new(state.session_registry.clone());
        let mailbox = state.session_registry.register_with_capacity(&bob, 1);
        mailbox.subscribe(id);
        fake.send_in(id, &alice, None, "fills the mailbox");
        match cause {
            "removal" => {
                let added = Vec::new();
                let removed = vec![bob.user.clone()];
                fanout.on_events(&[ShardEvent::Members { conversation: id, added, removed }]);
            }
            "deletion" => fanout.on_events(&[ShardEvent::GroupDeleted(id)]),
            "gap" => fanout.on_state_replaced(id.slot()..id.slot() + 1),
            _ => fanout.on_state_replaced(0..id.slot()),
        }
        assert!(matches!(try_receive(&mailbox).as_deref(), Some([Hint::Message(_)])));
        assert!(mailbox.take_lag().is_some() || !mailbox.take_lagging_slots().is_empty());
        fake.send_in(id, &alice, None, "later");
        assert_eq!(try_receive(&mailbox).is_some(), cause == "gap elsewhere", "{cause}");
    }
}

#[tokio::test]
async fn typing_in_a_channel_has_no_recipients() {
    let (fake, state) = fake_delivery_node();
    let alice = fake.create_user("alice", 1);
    let bob = fake.create_user("bob", 2);
    let id = fake.create_news(&alice, &bob, HistoryVisibility::All);
    let notifier =
        crate::typing::TypingNotifier::new(state.session_registry.clone(), state.shards.clone());
    assert!(notifier.recipients(id, &alice.user).await.expect("memory").is_empty());
}
