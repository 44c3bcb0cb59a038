//! Law D1 at its root: whoever is a member and connected here is told, once, and nobody else is.
//! Events are handed in as a shard would publish them; no shard runs.

use std::time::Duration;

use chat::{DeviceId, GroupId, History, Kind, Seq};
use futures::FutureExt as _;
use tokio::time::{Instant, timeout};

use super::*;
use crate::gateway::fake::{user, world};
use crate::gateway::tokens::Identity;

fn who(name: &str, device: u64) -> Identity {
    Identity { user: user(name), device: DeviceId(device) }
}

/// What waits for a session, if anything does.
fn look(mailbox: &Mailbox) -> Option<Vec<Hint>> {
    let mut hints = Vec::new();
    let something = mailbox.receive(&mut hints, usize::MAX).now_or_never().is_some();
    something.then_some(hints)
}

fn group() -> (ConversationId, Kind) {
    let group = GroupId::parse("team").expect("legal");
    let kind = Kind::Group { group: group.clone(), name: String::new(), history: History::All };
    (ConversationId::group(&group), kind)
}

fn removal(name: &str) -> ShardEvent {
    let (added, removed) = (Vec::new(), vec![user(name)]);
    ShardEvent::Members { conversation: group().0, added, removed }
}

#[test]
fn every_session_of_every_member_is_told_whichever_side_is_smaller() {
    for strangers in [0, 50] {
        let (fake, parts) = world();
        let alice = fake.join("alice", 1);
        let first = parts.directory.enter(&alice);
        let second = parts.directory.enter(&alice);
        let carol = parts.directory.enter(&who("carol", 3));
        let others: Vec<_> =
            (0..strangers).map(|n| parts.directory.enter(&who(&format!("s{n}"), n + 10))).collect();
        fake.join("bob", 2);
        fake.say(&alice, "bob", "hello");
        for mailbox in [&first, &second] {
            assert!(matches!(look(mailbox).as_deref(), Some([Hint::Message(_), ..])));
        }
        assert!(look(&carol).is_none(), "not a member");
        drop(others);
    }
}

#[test]
fn a_full_mailbox_notes_what_it_lost() {
    let directory = Directory::default();
    let fanout = Fanout::new(directory.clone());
    let mailbox = directory.enter_bounded(&who("alice", 1), 2);
    let event = || removal("alice");
    fanout.publish(vec![event(), event()]);
    assert_eq!(mailbox.take_lag(), None);
    fanout.publish(vec![event()]);
    assert_eq!(mailbox.take_lag(), Some(Lag::Some([group().0].into())));
    assert_eq!(mailbox.take_lag(), None, "it is told once");
    assert!(matches!(look(&mailbox).as_deref(), Some([Hint::Removed(_), Hint::Removed(_)])));
    assert!(look(&mailbox).is_none());
}

#[test]
fn what_found_no_room_is_told_though_all_hints_were_taken() {
    let directory = Directory::default();
    let fanout = Fanout::new(directory.clone());
    let mailbox = directory.enter_bounded(&who("alice", 1), 1);
    fanout.publish(vec![removal("alice"), removal("alice")]);
    let mut hints = Vec::new();
    mailbox.take_all(&mut hints);
    assert_eq!(hints.len(), 1);
    assert!(look(&mailbox).is_some(), "there is another note");
    assert!(mailbox.take_lag().is_some());
    assert!(look(&mailbox).is_none(), "once");
}

#[test]
fn a_hint_that_is_missed_is_noted_and_the_next_one_finds_room() {
    let directory = Directory::with(Mailboxes { hints_max: 8, missed_every: Some(2) });
    let fanout = Fanout::new(directory.clone());
    let mailbox = directory.enter(&who("alice", 1));
    fanout.publish(vec![removal("alice"), removal("alice"), removal("alice")]);
    assert_eq!(mailbox.take_lag(), Some(Lag::Some([group().0].into())));
    assert!(matches!(look(&mailbox).as_deref(), Some([Hint::Removed(_), Hint::Removed(_)])));
}

#[tokio::test(start_paused = true)]
async fn whoever_waits_is_woken_for_a_hint_and_gets_no_more_than_it_can_take() {
    let directory = Directory::default();
    let fanout = Fanout::new(directory.clone());
    let mailbox = directory.enter(&who("alice", 1));
    let mut hints = Vec::new();
    let post = async { fanout.publish(vec![removal("alice"), removal("alice"), removal("alice")]) };
    // In this order: it waits before anything is there.
    let both = async { futures::join!(mailbox.receive(&mut hints, 2), post) };
    let begun = Instant::now();
    timeout(Duration::from_secs(5), both).await.expect("something is there");
    assert_eq!(begun.elapsed(), Duration::ZERO, "it was woken, and did not find it at the end");
    assert_eq!(hints.len(), 2);
    assert_eq!(look(&mailbox).map(|left| left.len()), Some(1));
}

#[test]
fn a_session_is_not_woken_for_a_message_that_it_is_past_and_others_are() {
    let (fake, parts) = world();
    let alice = fake.join("alice", 1);
    fake.join("bob", 2);
    fake.say(&alice, "bob", "one");
    let [past, other] = [(); 2].map(|()| parts.directory.enter(&alice));
    past.pass(ConversationId::direct(&alice.user, &user("bob")), Seq(2));
    fake.say(&alice, "bob", "two");
    assert!(look(&past).is_none());
    assert!(matches!(look(&other).as_deref(), Some([Hint::Message(_)])));
    fake.say(&alice, "bob", "three");
    assert!(matches!(look(&past).as_deref(), Some([Hint::Message(_)])));
}

#[test]
fn replaced_state_makes_every_session_look_again() {
    let directory = Directory::default();
    let fanout = Fanout::new(directory.clone());
    let mailbox = directory.enter(&who("alice", 1));
    fanout.replaced(0..16384);
    assert!(look(&mailbox).is_some(), "it is woken for it");
    assert_eq!(mailbox.take_lag(), Some(Lag::All));
}

#[test]
fn an_ended_session_is_told_on_its_own_device_only() {
    let directory = Directory::default();
    let fanout = Fanout::new(directory.clone());
    let one = directory.enter(&who("alice", 1));
    let other = directory.enter(&who("alice", 2));
    let event = UserEvent::SessionEnded { device: DeviceId(1) };
    fanout.publish(vec![ShardEvent::User { user: user("alice"), event }]);
    assert!(look(&one).is_some(), "it is woken for it");
    assert!(one.is_ended());
    assert!(look(&one).is_none(), "once");
    assert!(!other.is_ended());
}

#[test]
fn the_directory_forgets_who_left() {
    let directory = Directory::default();
    assert!(directory.is_empty());
    let one = directory.enter(&who("alice", 1));
    let other = directory.enter(&who("alice", 1));
    assert_eq!(directory.sessions(), 2);
    drop(one);
    assert!(directory.is_online(&user("alice")));
    drop(other);
    assert!(!directory.is_online(&user("alice")) && directory.is_empty());
}

#[test]
fn a_removed_member_is_told_to_stop() {
    let directory = Directory::default();
    let fanout = Fanout::new(directory.clone());
    let mailbox = directory.enter(&who("alice", 1));
    fanout.publish(vec![removal("alice")]);
    assert!(matches!(look(&mailbox).as_deref(), Some([Hint::Removed(id)]) if *id == group().0));
}
