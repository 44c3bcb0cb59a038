//! Tests of the retention worker: what it erases, in which batches, and what it leaves alone.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_config::Setting;

use super::*;
use crate::api::fake::{FakeCluster, fake_node, user};

/// Creates a group with a retention period of one minute, in which Alice sent Bob `count`
/// messages, one per second.
fn setup(count: u64) -> (Arc<FakeCluster>, RetentionWorker, ConversationId) {
    let (fake, _) = fake_node();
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
    };
    fake.apply(id, &create);
    for number in 0..count {
        fake.send_in(id, &alice, None, &format!("m{number}"));
        fake.clock.advance(1000);
    }
    let cluster = Arc::clone(&fake);
    set_retention(&fake, id, Some(Retention(60)));
    let worker = RetentionWorker {
        schedule: RetentionSchedule::default(),
        settings: Arc::new(move || cluster.settings.lock().clone()),
        is_leader: Arc::new(|_| true),
        replica: Arc::clone(&fake) as Arc<dyn Replica>,
        router: Router::new(Arc::clone(&fake) as _),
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
    fake.head(id).expect("the fake replica cannot fail").expect("the conversation exists").expired.0
}

#[tokio::test(start_paused = true)]
async fn only_expired_messages_are_erased_in_bounded_batches() {
    let (fake, worker, id) = setup(400);
    let before = *fake.command_count.lock();
    let next = worker.check_conversation(id).await.expect("the fake replica cannot fail");
    // 400 s have passed. The messages of the last minute remain.
    assert_eq!(expired_seq(&fake, id), 341, "a message exactly one minute old has expired");
    assert_eq!(*fake.command_count.lock() - before, 3, "128, 128 and the rest");
    let NextCheck::After(delay) = next else { panic!("another check must be scheduled") };
    assert_eq!(delay, Duration::from_secs(1), "the next message expires in one second");
    let all =
        MessageRange { after: Seq(0), before: None, limit: 400, direction: Direction::OldestFirst };
    let texts = fake.messages(id, all).expect("the fake replica cannot fail").into_iter();
    let remaining = texts.filter(|message| !message.body.text.is_empty()).count();
    assert_eq!(remaining, 59);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_erased_without_retention_or_leadership() {
    let (fake, mut worker, id) = setup(100);
    let is_leader = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_leader);
    worker.is_leader = Arc::new(move |_| flag.load(Ordering::Relaxed));
    assert!(
        matches!(worker.check_conversation(id).await, Ok(NextCheck::After(_))),
        "a follower checks again later"
    );
    assert_eq!(expired_seq(&fake, id), 0);
    is_leader.store(true, Ordering::Relaxed);
    set_retention(&fake, id, None);
    assert!(matches!(worker.check_conversation(id).await, Ok(NextCheck::Never)));
    assert_eq!(expired_seq(&fake, id), 0);
}

#[tokio::test(start_paused = true)]
async fn scan_finds_conversations_without_an_event() {
    let (fake, worker, id) = setup(100);
    let stop = CancellationToken::new();
    let running = tokio::spawn(worker.run(stop.clone()));
    while expired_seq(&fake, id) < 41 {
        sleep(TICK_INTERVAL).await;
    }
    stop.cancel();
    running.await.expect("no panic");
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
    let (schedule, now) = (RetentionSchedule::default(), Instant::now());
    let (_, _, id) = setup(1);
    let later = now + RECHECK_DELAY_MAX;
    let due = |at: Instant| schedule.due((at, None), 9, &|_| true);
    schedule.schedule_now(id);
    assert_eq!(due(now), [id]);
    schedule.start_check(id, later);
    schedule.schedule_now(id);
    schedule.finish_check(id, Some(later));
    assert_eq!(due(now), [id], "the change must not be lost");
    schedule.start_check(id, later);
    schedule.finish_check(id, Some(later));
    assert_eq!(due(now), []);
    assert_eq!(due(later), [id]);
    schedule.start_check(id, later);
    schedule.finish_check(id, None);
    assert_eq!(due(later), []);
}

#[tokio::test(start_paused = true)]
async fn due_is_round_robin_and_skips_slots_led_elsewhere() {
    let (schedule, now) = (RetentionSchedule::default(), Instant::now());
    let with = |number: u32| ConversationId::direct(&user("alice"), &user(&format!("u{number}")));
    let all: BTreeSet<ConversationId> = (0..5 * 1024).map(with).collect();
    all.iter().for_each(|id| schedule.schedule_now(*id));
    let own = all.last().expect("the set is not empty").slot();
    let due = schedule.due((now, None), 1, &|slot| slot == own);
    assert_eq!(
        due.iter().map(|id| id.slot()).collect::<Vec<_>>(),
        [own],
        "other nodes lead the remaining slots"
    );
    // No check is ever finished, so all conversations stay due.
    let (mut last, mut checked) = (None, BTreeSet::new());
    for _ in 0..5 {
        let due = schedule.due((now, last), 1024, &|_| true);
        last = due.last().copied();
        checked.extend(due);
    }
    assert_eq!(checked, all);
}

#[tokio::test(start_paused = true)]
async fn deleted_group_is_found_by_the_scan_until_all_its_messages_are_erased() {
    let (fake, worker, _) = setup(1);
    let carol = fake.create_user("carol", 3);
    let group = chat::GroupId::parse("doomed").expect("valid");
    let (id, by) = (ConversationId::group(&group), carol.user.clone());
    let (name, history) = (String::new(), chat::HistoryVisibility::All);
    let (owner, members) = (by.clone(), BTreeSet::new());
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
        },
    );
    (0..=EXPIRE_MAX).for_each(|number| _ = fake.send_in(id, &carol, None, &format!("m{number}")));
    fake.apply(id, &Command::DeleteGroup { by });
    fake.clock.advance(1000);
    let is_indexed = || fake.conversations_with_retention(id.slot()).expect("memory").contains(&id);
    assert!(is_indexed());
    assert!(matches!(worker.check_conversation(id).await, Ok(NextCheck::Never)));
    let last = fake.messages(id, MessageRange::single(Seq(EXPIRE_MAX + 1))).expect("memory");
    assert!(last[0].erased.is_some() && !is_indexed());
}
