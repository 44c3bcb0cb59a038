//! Tests of the retention worker: what it erases, in which batches, and what it leaves alone.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use chat::limits::EXPIRE_MAX;
use chat::{Command, Outcome, Seq};
use cluster_config::Setting;
use shard::read::history::{Direction, MessageRange};
use shard::state::{ShardEvent, ShardListener as _};
use shard::testing::{FakeCluster, user};
use tokio::time::sleep;

use super::*;

/// Long enough for the worker to do all that is due.
const SETTLE: Duration = Duration::from_secs(60);

/// Creates a group with a retention period of one minute, in which Alice sent Bob `count`
/// messages, one per second.
fn setup(count: u64) -> (Arc<FakeCluster>, RetentionWorker, ConversationId) {
    let fake = FakeCluster::new();
    let alice = fake.create_user("alice", 1);
    let group = chat::GroupId::parse("team").expect("valid");
    let id = ConversationId::group(&group);
    let create = Command::CreateGroup {
        group,
        name: String::new(),
        owner: fake.create_user("bob", 2).user,
        members: [user("alice")].into(),
        history: chat::HistoryVisibility::All,
        passive: false,
        custom: None,
        channel: None,
        origin: None,
        settings: Default::default(),
    };
    fake.apply(id, &create);
    for number in 0..count {
        fake.send_in(id, &alice, None, &format!("m{number}"));
        fake.clock.advance(1000);
    }
    let cluster = Arc::clone(&fake);
    set_retention(&fake, id, Some(Retention(60)));
    let worker = RetentionWorker {
        hints: RetentionHints::default(),
        checker: RetentionChecker::new(fake.shards()),
        cluster: cluster.cluster_view(),
        clock: Arc::clone(&fake.clock) as _,
    };
    (fake, worker, id)
}

fn set_retention(fake: &FakeCluster, id: ConversationId, retention: Option<Retention>) {
    let by = user("bob");
    let outcome = fake.apply(id, &Command::SetRetention { by, retention });
    assert!(matches!(outcome, Outcome::Accepted(_)), "{outcome:?}");
}

fn expired_seq(fake: &FakeCluster, id: ConversationId) -> u64 {
    fake.head(id).expect("memory").expect("the conversation exists").expired.0
}

/// Creates `count` direct conversations with two messages each. The first message is kept, and the
/// second expires after a minute.
fn add_conversations(fake: &FakeCluster, count: u64) -> Vec<ConversationId> {
    let add = |number| {
        let sender = fake.create_user(&format!("u{number}"), 10 + number);
        fake.send_direct(&sender, "bob", "kept");
        let id = ConversationId::direct(&sender.user, &user("bob"));
        set_retention(fake, id, Some(Retention(60)));
        fake.send_direct(&sender, "bob", "expiring");
        id
    };
    (0..count).map(add).collect()
}

/// Returns how many of `ids` still have the text of their second message.
fn unexpired_count(fake: &FakeCluster, ids: &[ConversationId]) -> usize {
    let second = |id: &ConversationId| fake.messages(*id, MessageRange::single(Seq(2)));
    ids.iter().filter(|id| second(id).expect("memory").iter().any(|it| it.erased.is_none())).count()
}

#[tokio::test(start_paused = true)]
async fn only_expired_messages_are_erased_in_bounded_batches() {
    let (fake, worker, id) = setup(400);
    let before = *fake.command_count.lock();
    let now = fake.clock.now();
    let (_, result) = worker.check(id, now, None).await;
    // 400 s have passed. The messages of the last minute remain.
    assert_eq!(expired_seq(&fake, id), 341, "a message exactly one minute old has expired");
    assert_eq!(*fake.command_count.lock() - before, 3, "128, 128 and the rest");
    assert_eq!(result.next, Some(Timestamp(now.0 + 1000)), "the next message expires in a second");
    assert_eq!(result.overdue_since, Some(Timestamp(now.0 - 340_000)));
    let all =
        MessageRange { after: Seq(0), before: None, limit: 400, direction: Direction::OldestFirst };
    let texts = fake.messages(id, all).expect("memory").into_iter();
    let remaining = texts.filter(|message| !message.body.text.is_empty()).count();
    assert_eq!(remaining, 59);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_erased_without_a_retention_period() {
    let (fake, worker, id) = setup(100);
    set_retention(&fake, id, None);
    assert_eq!(worker.check(id, fake.clock.now(), None).await.1, CheckResult::default());
    assert_eq!(expired_seq(&fake, id), 0);
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_erases_and_a_new_leader_needs_no_event() {
    let (fake, mut worker, id) = setup(100);
    let is_leader = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_leader);
    worker.cluster = worker.cluster.with_leader_slots(move || {
        if flag.load(Ordering::Relaxed) { LeaderSlots::all() } else { LeaderSlots::default() }
    });
    let running = tokio::spawn(worker.run(CancellationToken::new()));
    for (leads, expired) in [(false, 0), (true, 42), (false, 42), (true, 44)] {
        is_leader.store(leads, Ordering::Relaxed);
        fake.clock.advance(u64::from(expired > 0) * 1000);
        sleep(SETTLE).await;
        assert_eq!(expired_seq(&fake, id), expired);
    }
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn conversations_beyond_the_queue_bound_expire() {
    let (fake, worker, _) = setup(0);
    let ids = add_conversations(&fake, 40);
    let running = tokio::spawn(async move { worker.run_checks(2).await });
    sleep(SETTLE).await;
    assert_eq!(unexpired_count(&fake, &ids), ids.len());
    fake.clock.advance(60_000);
    sleep(SETTLE).await;
    assert_eq!(unexpired_count(&fake, &ids), 0);
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn idle_worker_reads_nothing_until_a_message_is_due() {
    let (fake, worker, group) = setup(0);
    let ids = add_conversations(&fake, 40);
    let hints = worker.hints.clone();
    fake.settings.lock().change(Setting::MessageRetention(Duration::from_secs(1_000_000)));
    let running = tokio::spawn(worker.run(CancellationToken::new()));
    let heads_read_in_two_hours = async |wall_ms| {
        sleep(SETTLE).await;
        let before = fake.tables.heads_read.load(Ordering::Relaxed);
        fake.clock.advance(wall_ms);
        sleep(Duration::from_secs(7200)).await;
        fake.tables.heads_read.load(Ordering::Relaxed) - before
    };
    assert_eq!(heads_read_in_two_hours(59_000).await, 0, "no message is due");
    assert!(heads_read_in_two_hours(1000).await >= 40);
    assert_eq!(unexpired_count(&fake, &ids), 0);
    assert_eq!(heads_read_in_two_hours(7_200_000).await, 0, "no message has a short period");

    let alice = shard::read::profiles::Identity { user: user("alice"), device: chat::DeviceId(1) };
    fake.send_in(group, &alice, None, "first");
    hints.on_events(&[ShardEvent::FirstUnexpiredMessage(group)]);
    heads_read_in_two_hours(60_000).await;
    assert_eq!(expired_seq(&fake, group), 1);
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn cluster_retention_reaches_conversations_without_a_period() {
    let (fake, worker, group) = setup(100);
    let carol = fake.create_user("carol", 3);
    let [plain, longer] = ["alice", "bob"].map(|to| ConversationId::direct(&carol.user, &user(to)));
    fake.send_direct(&carol, "alice", "old");
    fake.send_direct(&carol, "bob", "old");
    set_retention(&fake, longer, Some(Retention(9_000)));
    fake.send_direct(&carol, "bob", "in-a-span");
    set_retention(&fake, longer, None);
    fake.clock.advance(50_000);
    fake.send_direct(&carol, "alice", "new");
    fake.settings.lock().change(Setting::MessageRetention(Duration::from_secs(1_000)));
    let running = tokio::spawn(worker.run(CancellationToken::new()));
    sleep(Duration::from_secs(30)).await;
    let expired = || [group, plain, longer].map(|id| expired_seq(&fake, id));
    assert_eq!(expired(), [91, 0, 0], "the group's shorter period still applies");
    fake.clock.advance(950_000);
    sleep(Duration::from_secs(950)).await;
    assert_eq!(expired(), [100, 1, 2]);
    let head = fake.head(longer).expect("memory").expect("it exists");
    assert_eq!(head.pending_retention(), None, "the span is finished");
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn change_during_a_check_triggers_another_check() {
    let id = setup(0).2;
    let now = Timestamp(1);
    let mut schedule = Schedule::new(9, now);
    assert!(schedule.start_check(id) && !schedule.start_check(id));
    schedule.finish_check(id, &CheckResult::default());
    assert_eq!(schedule.queue.pop_due(now, &LeaderSlots::all()), Some(id));
    assert!(schedule.start_check(id));
    schedule.finish_check(id, &CheckResult::default());
    assert_eq!(schedule.queue.next_at(), None);
}

#[tokio::test(start_paused = true)]
async fn lag_covers_waiting_and_failing_checks_and_returns_to_zero() {
    let id = setup(0).2;
    let now = Timestamp(10_000);
    let mut schedule = Schedule::new(9, now);
    schedule.queue.insert(id, Timestamp(9000));
    assert_eq!(schedule.lag(), Duration::from_secs(1));
    schedule.queue.pop_due(now, &LeaderSlots::all());
    let next = Some(Timestamp(12_000));
    let overdue_since = Some(Timestamp(3000));
    schedule.finish_check(id, &CheckResult { next, overdue_since });
    assert_eq!(schedule.lag(), Duration::from_secs(7));
    sleep(LAG_WINDOW).await;
    assert_eq!(schedule.lag(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn deleted_group_is_found_by_the_scan_until_all_its_messages_are_erased() {
    let (fake, worker, _) = setup(1);
    let carol = fake.create_user("carol", 3);
    let group = chat::GroupId::parse("doomed").expect("valid");
    let id = ConversationId::group(&group);
    let by = carol.user.clone();
    let name = String::new();
    let history = chat::HistoryVisibility::All;
    let owner = by.clone();
    let members = BTreeSet::new();
    fake.apply(
        id,
        &Command::CreateGroup {
            group,
            name,
            owner,
            members,
            history,
            passive: false,
            custom: None,
            channel: None,
            origin: None,
            settings: Default::default(),
        },
    );
    (0..=EXPIRE_MAX).for_each(|number| _ = fake.send_in(id, &carol, None, &format!("m{number}")));
    fake.apply(id, &Command::DeleteGroup { by });
    fake.clock.advance(1000);
    let is_indexed = || fake.conversations_with_retention(id.slot()).expect("memory").contains(&id);
    assert!(is_indexed());
    assert_eq!(worker.check(id, fake.clock.now(), None).await.1.next, None);
    let last = fake.messages(id, MessageRange::single(Seq(EXPIRE_MAX + 1))).expect("memory");
    assert!(last.is_empty() && !is_indexed());
}

#[tokio::test(start_paused = true)]
async fn deleted_channel_is_found_by_the_scan_until_its_members_are_purged() {
    let (fake, worker, _) = setup(0);
    let carol = fake.create_user("carol", 3);
    let dave = fake.create_user("dave", 4);
    let id = fake.create_news(&carol, &dave, chat::HistoryVisibility::All);
    let members = (0..chat::limits::CHANNEL_BATCH_MAX).map(|n| user(&format!("m{n}"))).collect();
    fake.apply(id, &Command::AddMembers { by: carol.user.clone(), members, passive: false });
    fake.apply(id, &Command::DeleteGroup { by: carol.user });
    let is_indexed = || fake.conversations_with_retention(id.slot()).expect("memory").contains(&id);
    let is_listed = || !fake.list_entries(&dave.user, None, 10).expect("memory").is_empty();
    assert!(is_indexed() && is_listed());
    let before = *fake.command_count.lock();
    assert_eq!(worker.check(id, fake.clock.now(), None).await.1.next, None);
    assert_eq!(*fake.command_count.lock() - before, 2, "1,000 members and the other two");
    assert!(!is_indexed() && !is_listed());
    assert!(fake.channel_member_rows(id, None, 1).expect("memory").is_empty());
}

#[tokio::test(start_paused = true)]
async fn deleted_direct_conversation_loses_the_handshake_of_a_blocked_and_deleted_sender() {
    let fake = FakeCluster::new();
    let anna = fake.create_user("anna", 1).user;
    let eve = fake.create_user("eve", 2);
    let carl = fake.create_user("carl", 3).user;
    let id = ConversationId::direct(&anna, &eve.user);
    let seq = fake.rekey(id, &eve, Some(anna.clone()), 0);
    let commands = [
        Command::SetRetention { by: eve.user.clone(), retention: Some(Retention(86_400)) },
        Command::SetBlock { by: anna.clone(), user: eve.user.clone(), blocked: true },
        Command::Cleanup(chat::CleanupCommand::CloseDirect { user: eve.user }),
        Command::Cleanup(chat::CleanupCommand::DeleteDirect),
    ];
    for command in &commands {
        assert!(matches!(fake.apply(id, command), chat::Outcome::Accepted(_)), "{command:?}");
    }
    assert_eq!(fake.group_info(id).expect("in memory"), None);
    assert!(fake.list_entries(&anna, None, 10).expect("in memory").is_empty());
    let read = |user| shard::read::history::visible_history(&fake, user, id);
    assert!(read(&anna).is_err());
    assert!(matches!(read(&carl), Ok(None)), "others do not learn that it existed");

    fake.clock.advance(1000);
    RetentionChecker::new(fake.shards()).check(id, fake.clock.now(), None).await;
    let stored = fake.messages(id, shard::read::history::MessageRange::single(seq));
    assert!(stored.expect("in memory").is_empty());
    fake.conversation(id).expect("in memory").expect("the head stays").assert_invariants();
}
