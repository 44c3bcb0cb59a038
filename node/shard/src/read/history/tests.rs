//! Tests of history reads against an in-memory replica: visibility, ordering and consistency
//! levels. The wire formats of pages are tested with their codecs.

use std::sync::atomic::Ordering;

use chat::{DeviceId, GroupId, HistoryVisibility};

use super::*;
use crate::read::profiles::Identity;
use crate::testing::{FakeCluster, user};

fn query(name: &str, cut: PagePosition, limit: u32) -> HistoryQuery {
    let consistency = Consistency::Linearizable;
    HistoryQuery {
        target: HistoryScope::Name(user(name)),
        position: cut,
        limit,
        consistency,
        bytes_max: scan::PAGE_BYTES_MAX,
    }
}

fn by_id(id: &str) -> MessageRef {
    MessageRef::Id(id.to_owned())
}

fn seqs(page: &HistoryPage) -> Vec<u64> {
    page.messages.iter().map(|message| message.seq.0).collect()
}

fn history(fake: &Arc<FakeCluster>) -> HistoryReader {
    HistoryReader::new(fake.shards())
}

/// Creates a direct conversation in which Alice has sent `n` messages to Bob.
fn direct_chat(n: u64) -> (Arc<FakeCluster>, HistoryReader, Identity) {
    let fake = FakeCluster::new();
    let alice = fake.create_user("alice", 1);
    fake.create_user("bob", 2);
    for number in 1..=n {
        fake.send_direct(&alice, "bob", &format!("m{number}"));
    }
    let history = history(&fake);
    (fake, history, alice)
}

#[tokio::test]
async fn pages_neither_skip_nor_repeat_in_either_direction() {
    let (_fake, history, alice) = direct_chat(23);
    let mut forwards = Vec::new();
    let mut cut = PagePosition::After(None);
    loop {
        let page =
            history.page(&alice.user, &query("bob", cut, 5)).await.expect("alice is a member");
        forwards.extend(seqs(&page));
        match page.next_after() {
            Some(next) => cut = PagePosition::After(Some(by_id(&next.to_string()))),
            None => break,
        }
    }
    assert_eq!(forwards, (1..=23).collect::<Vec<_>>());

    let mut backwards: Vec<u64> = Vec::new();
    let mut cut = PagePosition::Before(MessageRef::Seq(Seq(24)));
    loop {
        let page =
            history.page(&alice.user, &query("bob", cut, 5)).await.expect("alice is a member");
        backwards.splice(0..0, seqs(&page));
        match page.next_before() {
            Some(next) => cut = PagePosition::Before(by_id(&next.to_string())),
            None => break,
        }
    }
    assert_eq!(backwards, forwards);
}

#[tokio::test]
async fn client_message_id_resolves_unless_two_devices_used_it() {
    let (fake, history, alice) = direct_chat(3);
    let after = |id: &str| query("bob", PagePosition::After(Some(by_id(id))), 50);
    assert_eq!(
        seqs(&history.page(&alice.user, &after("m2")).await.expect("the message exists")),
        [3]
    );
    let phone = Identity { user: user("alice"), device: DeviceId(9) };
    fake.add_device(&phone);
    fake.send_direct(&phone, "bob", "m2");
    let problem = history.page(&alice.user, &after("m2")).await.expect_err("the id is ambiguous");
    assert_eq!(problem.code, ProblemCode::AmbiguousId);
    let problem =
        history.page(&alice.user, &after("nothing")).await.expect_err("the id is unknown");
    assert_eq!((problem.code, problem.field.as_deref()), (ProblemCode::NotFound, Some("after_id")));
}

#[tokio::test]
async fn non_members_and_removed_members_cannot_read() {
    let (fake, _, alice) = direct_chat(0);
    let history = history(&fake);
    let team = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&team);
    fake.apply(
        id,
        &chat::Command::CreateGroup {
            group: team,
            name: String::new(),
            owner: alice.user.clone(),
            members: [user("bob")].into(),
            history: HistoryVisibility::All,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    fake.send_in(id, &alice, None, "hello");
    fake.create_user("carol", 3);
    let all = query("team", PagePosition::After(None), 50);
    let code = |result: Result<HistoryPage, Problem>| result.expect_err("not a member").code;
    assert_eq!(code(history.page(&user("carol"), &all).await), ProblemCode::NotAMember);
    assert_eq!(seqs(&history.page(&user("bob"), &all).await.expect("a member")), [1]);
    let remove = chat::Command::RemoveMember { by: alice.user.clone(), member: user("bob") };
    fake.apply(id, &remove);
    assert_eq!(code(history.page(&user("bob"), &all).await), ProblemCode::NotAMember);
}

#[tokio::test]
async fn new_member_sees_only_messages_since_joining() {
    let (fake, _, alice) = direct_chat(0);
    let history = history(&fake);
    let team = GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&team);
    fake.apply(
        id,
        &chat::Command::CreateGroup {
            group: team,
            name: String::new(),
            owner: alice.user.clone(),
            members: Default::default(),
            history: HistoryVisibility::SinceJoin,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    fake.send_in(id, &alice, None, "before");
    let add = chat::Command::AddMembers {
        by: alice.user.clone(),
        members: [user("bob")].into(),
        passive: false,
    };
    fake.apply(id, &add);
    fake.send_in(id, &alice, None, "after");
    let page = history.page(&user("bob"), &query("team", PagePosition::After(None), 50)).await;
    assert_eq!(seqs(&page.expect("a member")), [2]);
    let before = query("team", PagePosition::Before(MessageRef::Seq(Seq(3))), 50);
    let page = history.page(&user("bob"), &before).await.expect("a member");
    assert_eq!((seqs(&page), page.next_before()), (vec![2], None));
    let hidden = query("team", PagePosition::After(Some(by_id("before"))), 50);
    let problem = history.page(&user("bob"), &hidden).await.expect_err("the message is hidden");
    assert_eq!(problem.code, ProblemCode::NotFound);
}

#[tokio::test]
async fn empty_conversation_is_an_empty_page_and_unknown_user_an_error() {
    let (_fake, history, alice) = direct_chat(0);
    let page = history.page(&alice.user, &query("bob", PagePosition::After(None), 50)).await;
    assert_eq!(page.expect("bob exists").messages, []);
    let unknown = history.page(&alice.user, &query("nobody", PagePosition::After(None), 50)).await;
    assert_eq!(unknown.expect_err("no such name").code, ProblemCode::NoSuchUser);
}

#[tokio::test]
async fn page_limits_are_enforced() {
    let (_fake, history, alice) = direct_chat(3);
    for limit in [0, 101] {
        let result =
            history.page(&alice.user, &query("bob", PagePosition::After(None), limit)).await;
        assert_eq!(result.expect_err("out of range").code, ProblemCode::LimitOutOfRange);
    }
    let query = HistoryQuery { bytes_max: 3, ..query("bob", PagePosition::After(None), 50) };
    let page = history.page(&alice.user, &query).await.expect("alice is a member");
    assert_eq!(seqs(&page), [1], "the page ends early, after at least one message");
    assert!(page.next_after().is_some());
}

#[tokio::test]
async fn page_byte_limit_counts_the_edited_text() {
    let (fake, history, alice) = direct_chat(3);
    let direct = ConversationId::direct(&alice.user, &user("bob"));
    let long = "what is longer than what was said";
    for seq in 1..=3 {
        let change = chat::ChangeMessage {
            by: alice.user.clone(),
            device: alice.device,
            change_id: chat::MessageId::parse(&format!("c{seq}")).expect("valid"),
            seq: Seq(seq),
            op: chat::MessageOp::edit(long.to_owned()),
        };
        fake.apply(direct, &chat::Command::Change(change));
    }
    let pages = [PagePosition::After(None), PagePosition::Before(MessageRef::Seq(Seq(4)))];
    for (cut, expected) in pages.into_iter().zip([[1], [3]]) {
        let query = HistoryQuery { bytes_max: long.len() * 3 / 2, ..query("bob", cut, 50) };
        let page = history.page(&alice.user, &query).await.expect("alice is a member");
        assert_eq!(seqs(&page), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn only_local_reads_succeed_without_a_quorum() {
    let (fake, history, alice) = direct_chat(3);
    fake.partitioned.store(true, Ordering::Relaxed);
    let with =
        |consistency| HistoryQuery { consistency, ..query("bob", PagePosition::After(None), 50) };
    let fresh = history.page(&alice.user, &with(Consistency::Linearizable)).await;
    assert_eq!(fresh.expect_err("no quorum").code, ProblemCode::Unavailable);
    assert_eq!(
        seqs(&history.page(&alice.user, &with(Consistency::Local)).await.expect("local")),
        [1, 2, 3]
    );
    let present = history.page(&alice.user, &with(Consistency::AtLeast(Seq(3)))).await;
    assert_eq!(seqs(&present.expect("seq 3 is applied")), [1, 2, 3]);
    let future = history.page(&alice.user, &with(Consistency::AtLeast(Seq(4)))).await;
    let problem = future.expect_err("seq 4 never arrives");
    assert!(problem.code == ProblemCode::Unavailable && problem.retry_after.is_some());
}

#[tokio::test]
async fn unread_count_is_exact_up_to_its_limit_and_capped_beyond() {
    let (fake, _, alice) = direct_chat(1000);
    let bob = Identity { user: user("bob"), device: DeviceId(2) };
    let id = ConversationId::direct(&alice.user, &bob.user);
    let unread = || {
        let view = fake.view(id, &[&bob.user]).expect("memory").expect("it exists");
        let unread = unread_messages(&fake, id, &view, &bob.user, MentionSearch::Counted)
            .expect("memory")
            .unread;
        (unread.count, unread.is_capped)
    };
    let send = |from: &Identity, to: &str, numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| _ = fake.send_direct(from, to, &format!("later {number}")));
    };
    let user = bob.user.clone();
    let device = bob.device;
    let unreadable = Default::default();
    let read = chat::Command::Confirm {
        user,
        device,
        seq: Seq(1000),
        read: true,
        hidden: false,
        unreadable,
    };
    fake.apply(id, &read);
    send(&bob, "alice", 0..50);
    send(&alice, "bob", 0..1000);
    assert_eq!(unread(), (1000, false));
    send(&alice, "bob", 1000..1001);
    assert_eq!(unread(), (1000, true));
    for seq in [1051, 1500, 2051] {
        fake.apply(
            id,
            &chat::Command::Cleanup(chat::CleanupCommand::DeleteMessage { seq: Seq(seq) }),
        );
    }
    assert_eq!(unread(), (998, false));
    send(&bob, "alice", 50..5500);
    assert_eq!(unread(), (998, false));
    send(&bob, "alice", 5500..17_500);
    assert_eq!(unread(), (0, true), "one count reads a bounded number of own messages");
}

#[tokio::test]
async fn pages_of_large_edits_end_at_the_size_limit_with_a_cursor() {
    let (fake, history, alice) = direct_chat(100);
    let id = ConversationId::direct(&alice.user, &user("bob"));
    for seq in 1..=100 {
        let change = chat::ChangeMessage {
            by: alice.user.clone(),
            device: alice.device,
            change_id: chat::MessageId::parse(&format!("c{seq}")).expect("valid"),
            seq: Seq(seq),
            op: chat::MessageOp::edit("x".repeat(chat::limits::TEXT_BYTES_MAX)),
        };
        fake.apply(id, &chat::Command::Change(change));
    }
    let changes = history.changes(&alice.user, id, ChangeNumber(0), 90, Consistency::Local).await;
    let (changes, next) = changes.expect("alice is a member");
    assert!(changes.iter().map(|change| change.number.0).eq(1..=7));
    assert_eq!(next, Some(ChangeNumber(7)));

    let before = query("bob", PagePosition::Before(MessageRef::Seq(Seq(96))), 90);
    let page = history.page(&alice.user, &before).await.expect("alice is a member");
    assert_eq!(seqs(&page), (89..=95).collect::<Vec<_>>());
    assert!(page.patches.keys().map(|seq| seq.0).eq(89..=95));
    assert_eq!(page.next_before().map(|id| id.seq), Some(Seq(89)));
}

#[tokio::test]
async fn own_message_sent_during_the_count_does_not_reduce_unread() {
    let (fake, _, _) = direct_chat(3);
    let bob = Identity { user: user("bob"), device: DeviceId(2) };
    let id = ConversationId::direct(&user("alice"), &bob.user);
    let conversation = fake.view(id, &[&bob.user]).expect("memory").expect("it exists");
    fake.send_direct(&bob, "alice", "meanwhile");
    assert_eq!(
        unread_messages(&fake, id, &conversation, &bob.user, MentionSearch::Counted)
            .expect("memory")
            .unread
            .count,
        3
    );
}

#[tokio::test(start_paused = true)]
async fn at_least_beyond_the_end_reports_the_last_seq() {
    let (_fake, history, alice) = direct_chat(3);
    let consistency = Consistency::AtLeast(Seq(4));
    let query = HistoryQuery { consistency, ..query("bob", PagePosition::After(None), 50) };
    let problem = history.page(&alice.user, &query).await.expect_err("seq 4 does not exist");
    assert_eq!((problem.code, problem.expected), (ProblemCode::BeyondEnd, Some(3)));
}

#[tokio::test(start_paused = true)]
async fn at_least_waits_for_an_in_flight_message() {
    let (fake, history, alice) = direct_chat(3);
    let query = HistoryQuery {
        consistency: Consistency::AtLeast(Seq(4)),
        ..query("bob", PagePosition::After(None), 50)
    };
    let reader = alice.user.clone();
    let reading = tokio::spawn(async move { history.page(&reader, &query).await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    fake.send_direct(&alice, "bob", "late");
    let page = reading.await.expect("no panic").expect("the message arrived");
    assert_eq!(seqs(&page), [1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_cursor_beyond_the_end_is_refused_once_the_end_is_verified() {
    for last in [0, 3] {
        let (fake, history, alice) = direct_chat(last);
        let at_end = query("bob", PagePosition::After(Some(MessageRef::Seq(Seq(last)))), 50);
        assert_eq!(history.page(&alice.user, &at_end).await.expect("a valid cursor").messages, []);
        let beyond = MessageRef::Seq(Seq(last + 1));
        for cut in [PagePosition::After(Some(beyond.clone())), PagePosition::Around(beyond)] {
            let local =
                HistoryQuery { consistency: Consistency::Local, ..query("bob", cut.clone(), 50) };
            for query in [&query("bob", cut, 50), &local] {
                let problem = history.page(&alice.user, query).await.expect_err("beyond the end");
                assert_eq!((problem.code, problem.expected), (ProblemCode::BeyondEnd, Some(last)));
            }
            fake.partitioned.store(true, Ordering::Relaxed);
            let problem = history.page(&alice.user, &local).await.expect_err("no quorum");
            assert_eq!(problem.code, ProblemCode::Unavailable, "this replica may only be lagging");
            fake.partitioned.store(false, Ordering::Relaxed);
        }
    }
}
