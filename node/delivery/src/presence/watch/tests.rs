//! Tests of watch lists on one node: authorization, the timing of updates, and limits.

use std::time::Duration;

use auth::tokens::Identity;
use chat::{ConversationId, DeviceId, GroupId, HistoryVisibility, Timestamp};
use futures::FutureExt as _;
use shard::read::query::Shards;
use shard::routing::peers::PeerClient;
use shard::testing::{FakeCluster, Outage, user};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::lists::{
    ACCOUNT_CHECKS_PER_ROUND_MAX, ACCOUNT_ENTRIES_MAX, OFFLINE_DELAY, RESERVED_ENTRIES,
    RETRY_INTERVAL, SHARED_ENTRIES_MAX,
};
use super::service::{ROUND_DELAY, ROWS_PER_ROUND};
use super::*;
use crate::directory::Directory;
use crate::fanout::{Mailbox, SessionRegistry};

/// A span of virtual time that is long enough for one round of contact checks, and too short for
/// two rounds.
const MOMENT: Duration = Duration::from_millis(30);
/// Long enough for any update.
const SETTLE: Duration = Duration::from_secs(5);

type Updates = Vec<(String, Result<bool, ProblemCode>)>;

struct Fixture {
    fake: Arc<FakeCluster>,
    sessions: SessionRegistry,
    directory: Directory,
    watches: WatchRegistry,
    service: Option<JoinHandle<()>>,
    handle: WatchHandle,
}

impl Fixture {
    /// Sets up Alice as the watcher, with Bob as her only contact.
    fn new() -> Self {
        let fake = FakeCluster::new();
        let alice = fake.create_user("alice", 1);
        let bob = fake.create_user("bob", 2);
        fake.create_user("carol", 3);
        fake.send_direct(&bob, "alice", "hello");
        let sessions = SessionRegistry::default();
        let directory =
            Directory::new(fake.cluster_view(), PeerClient::default(), sessions.clone());
        tokio::spawn(directory.clone().run());
        let watches = WatchRegistry::default();
        let handle = watches.register(&alice.user);
        let mut fixture = Self { fake, sessions, directory, watches, service: None, handle };
        fixture.serve_from(fixture.fake.shards());
        fixture
    }

    /// Replaces the running service with a new one that reads from `shards`.
    fn serve_from(&mut self, shards: Shards) {
        let service = WatchService {
            watches: self.watches.clone(),
            directory: self.directory.clone(),
            shards,
            clock: Arc::clone(&self.fake.clock) as _,
        };
        self.service.take().inspect(JoinHandle::abort);
        self.service = Some(tokio::spawn(service.run()));
    }

    fn set(&self, users: &[&str]) {
        self.handle.set(users.iter().map(|name| user(name)).collect());
    }

    fn connect(&self, name: &str) -> Mailbox {
        self.sessions.register(&Identity { user: user(name), device: DeviceId(2) })
    }

    /// Waits for `time`, and then takes the updates that are pending for the watching connection.
    async fn updates_after(&self, time: Duration) -> Updates {
        sleep(time).await;
        take_updates(&self.handle)
    }
}

fn take_updates(handle: &WatchHandle) -> Updates {
    let to_result = |update| match update {
        PresenceUpdate::Status(status) => Ok(status.online),
        PresenceUpdate::Refused(code) => Err(code),
    };
    let updates = handle.next_updates().now_or_never().unwrap_or_default().into_iter();
    updates.map(|(user, update)| (user.as_str().to_owned(), to_result(update))).collect()
}

fn status(user: &str, online: bool) -> (String, Result<bool, ProblemCode>) {
    (user.to_owned(), Ok(online))
}

fn refused(user: &str) -> (String, Result<bool, ProblemCode>) {
    (user.to_owned(), Err(ProblemCode::NotAllowed))
}

#[tokio::test(start_paused = true)]
async fn contacts_are_reported_on_change_and_non_contacts_refused() {
    let fixture = Fixture::new();
    fixture.set(&["alice", "bob", "carol", "nobody"]);
    let first = fixture.updates_after(MOMENT).await;
    assert_eq!(first, [status("alice", false), status("bob", false)]);
    let late = fixture.updates_after(RETRY_INTERVAL + MOMENT).await;
    assert_eq!(late, [refused("carol"), refused("nobody")], "a second check refuses them");
    let _carol = fixture.connect("carol");
    let bob = fixture.connect("bob");
    assert_eq!(fixture.updates_after(MOMENT).await, [status("bob", true)]);
    drop(bob);
    assert_eq!(fixture.updates_after(OFFLINE_DELAY - MOMENT).await, []);
    let bob = fixture.connect("bob");
    assert_eq!(fixture.updates_after(SETTLE).await, [], "a quick reconnect does not show");
    bob.silence_setter()(true);
    assert_eq!(fixture.updates_after(OFFLINE_DELAY + MOMENT).await, [status("bob", false)]);
    fixture.set(&["bob"]);
    let again = fixture.updates_after(MOMENT).await;
    assert_eq!(again, [status("bob", false)], "a new list gets initial updates");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_while_nothing_changes() {
    let fixture = Fixture::new();
    fixture.set(&["bob", "carol"]);
    assert_eq!(fixture.updates_after(SETTLE).await.len(), 2);
    let lists = fixture.watches.0.lists.lock();
    assert_eq!((lists.next_check_at(), lists.next_offline_at()), (None, None));
}

#[tokio::test(start_paused = true)]
async fn user_who_is_watched_again_at_once_is_reported_again() {
    let fixture = Fixture::new();
    let _bob = fixture.connect("bob");
    for _ in 0..2 {
        fixture.set(&[]);
        fixture.set(&["bob"]);
        assert_eq!(fixture.updates_after(MOMENT).await, [status("bob", true)]);
    }
}

#[tokio::test(start_paused = true)]
async fn watch_is_refused_after_the_contact_is_removed() {
    let fixture = Fixture::new();
    create_group(&fixture.fake, "team", "carol", [user("alice")].into());
    fixture.set(&["bob", "carol"]);
    assert_eq!(fixture.updates_after(MOMENT).await, [status("bob", false), status("carol", false)]);
    let id = ConversationId::group(&GroupId::parse("team").expect("valid"));
    fixture.fake.add_listener(fixture.watches.clone());
    fixture
        .fake
        .apply(id, &chat::Command::RemoveMember { by: user("carol"), member: user("alice") });
    let _sessions = [fixture.connect("bob"), fixture.connect("carol")];
    let first = fixture.updates_after(MOMENT).await;
    assert_eq!(first, [status("bob", true)], "no further updates about carol");
    assert_eq!(fixture.updates_after(SETTLE).await, [refused("carol")]);
}

#[tokio::test(start_paused = true)]
async fn check_that_ran_while_a_contact_was_lost_is_discarded() {
    let watches = WatchRegistry::default();
    let handle = watches.register(&user("alice"));
    handle.set([user("bob")].into());
    let check = watches.lock_and_invalidate().take_due_checks(Instant::now()).remove(0);
    watches.schedule_check(&watches.0.lost, &[user("bob")], false);
    watches.lock_and_invalidate().finish_check(check, Some(vec![user("bob")]), Timestamp(1));
    assert_eq!(watches.lock_and_invalidate().take_added_or_removed(1), [], "bob is not watched");
    assert_eq!(watches.lock_and_invalidate().take_due_checks(Instant::now()).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn latest_update_replaces_an_undelivered_one() {
    let fixture = Fixture::new();
    fixture.set(&["bob"]);
    sleep(SETTLE).await;
    let _bob = fixture.connect("bob");
    assert_eq!(fixture.updates_after(MOMENT).await, [status("bob", true)]);
}

#[tokio::test(start_paused = true)]
async fn possibly_stale_node_does_not_refuse_a_watch() {
    let fixture = Fixture::new();
    fixture.set(&["carol"]);
    fixture.fake.partitioned.store(true, Ordering::Relaxed);
    assert_eq!(fixture.updates_after(SETTLE).await, []);
    fixture.fake.partitioned.store(false, Ordering::Relaxed);
    assert_eq!(fixture.updates_after(SETTLE).await, [refused("carol")]);
}

#[tokio::test(start_paused = true)]
async fn conversation_created_between_two_checks_makes_a_contact() {
    let fixture = Fixture::new();
    fixture.set(&["carol"]);
    assert_eq!(fixture.updates_after(MOMENT).await, []);
    let carol = Identity { user: user("carol"), device: DeviceId(3) };
    fixture.fake.send_direct(&carol, "alice", "hello");
    assert_eq!(fixture.updates_after(SETTLE).await, [status("carol", false)]);
}

#[tokio::test(start_paused = true)]
async fn passive_member_is_refused_once_however_often_it_is_checked() {
    let fixture = Fixture::new();
    create_group(&fixture.fake, "team", "alice", BTreeSet::new());
    let id = ConversationId::group(&GroupId::parse("team").expect("valid"));
    let by = user("alice");
    let members = [user("carol")].into();
    fixture.fake.apply(id, &chat::Command::AddMembers { by, members, passive: true });
    fixture.set(&["carol"]);
    let watches = &fixture.watches;
    let mut updates = Vec::new();
    for _ in 0..6 {
        watches.schedule_check(&watches.0.gained, &[user("carol")], false);
        updates.extend(fixture.updates_after(RETRY_INTERVAL).await);
    }
    assert_eq!(updates, [refused("carol")]);
    create_group(&fixture.fake, "own", "carol", [user("alice")].into());
    watches.schedule_check(&watches.0.gained, &[user("carol")], false);
    assert_eq!(fixture.updates_after(SETTLE).await, [status("carol", false)]);
}

#[tokio::test(start_paused = true)]
async fn unavailable_shard_leaves_only_its_own_contacts_unverified() {
    let team = ConversationId::group(&GroupId::parse("team").expect("valid"));
    let blocks = ConversationId::direct(&user("alice"), &user("carol"));
    for slot in [team.slot(), blocks.slot(), user("carol").slot()] {
        let mut fixture = Fixture::new();
        create_group(&fixture.fake, "team", "carol", [user("alice")].into());
        create_group(&fixture.fake, "club", "dave", [user("alice")].into());
        fixture.serve_from(fixture.fake.shards_during(Outage::NoReplica, slot));
        fixture.set(&["bob", "carol", "dave"]);
        let updates = fixture.updates_after(SETTLE).await;
        let others = [status("bob", false), status("dave", false)];
        assert_eq!(updates, others, "carol is neither shown nor refused");
        fixture.serve_from(fixture.fake.shards());
        assert_eq!(fixture.updates_after(SETTLE).await, [status("carol", false)]);
    }
}

fn create_group(fake: &FakeCluster, name: &str, owner: &str, members: BTreeSet<UserId>) {
    let group = GroupId::parse(name).expect("valid");
    let id = ConversationId::group(&group);
    let name = String::new();
    let owner = user(owner);
    let history = HistoryVisibility::All;
    fake.apply(
        id,
        &chat::Command::CreateGroup {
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
}

fn names(prefix: &str, count: usize) -> BTreeSet<UserId> {
    (0..count).map(|number| user(&format!("{prefix}-{number}"))).collect()
}

#[tokio::test(start_paused = true)]
async fn a_round_does_bounded_work_for_an_account_with_many_groups_and_lists() {
    let fixture = Fixture::new();
    let mallory = fixture.fake.create_user("mallory", 4).user;
    for number in 0..ROWS_PER_ROUND {
        create_group(&fixture.fake, &format!("empty-{number}"), "mallory", BTreeSet::new());
    }
    create_group(&fixture.fake, "shared", "mallory", [user("carol")].into());
    let mut list = names("unknown", 39);
    list.insert(user("carol"));
    let mut hostile: Vec<_> = (0..100).map(|_| fixture.watches.register(&mallory)).collect();
    hostile.iter().for_each(|handle| handle.set(list.clone()));
    fixture.set(&["bob"]);

    let before = fixture.fake.tables.lists_read.load(Ordering::Relaxed);
    let updates = fixture.updates_after(ROUND_DELAY * 3 / 2).await;
    assert_eq!(updates, [status("bob", false)], "alice does not queue behind mallory");
    let lists_read = fixture.fake.tables.lists_read.load(Ordering::Relaxed) - before;
    assert_eq!(lists_read, ACCOUNT_CHECKS_PER_ROUND_MAX as u64);

    hostile.truncate(1);
    sleep(SETTLE).await;
    let mut results = take_updates(&hostile[0]);
    assert_eq!(results.len(), list.len(), "every entry eventually gets a result");
    results.retain(|(_, result)| *result != Err(ProblemCode::NotAllowed));
    assert_eq!(results, [status("carol", false)]);
}

/// Sets a watch list of `users` for a new connection of `owner`. Returns the list's handle and the
/// refusals that it received.
fn watch(
    watches: &WatchRegistry,
    owner: &str,
    users: BTreeSet<UserId>,
) -> (WatchHandle, Vec<ProblemCode>) {
    let handle = watches.register(&user(owner));
    handle.set(users);
    let refusals = take_updates(&handle).into_iter().filter_map(|(_, it)| it.err()).collect();
    (handle, refusals)
}

#[test]
fn one_account_cannot_exceed_its_limit() {
    let watches = WatchRegistry::default();
    let count = ACCOUNT_ENTRIES_MAX / WATCHED_MAX + 1;
    let lists = (0..count).map(|_| watch(&watches, "mallory", names("member", WATCHED_MAX)));
    let (_handles, refusals): (Vec<_>, Vec<_>) = lists.unzip();
    let excess = count * WATCHED_MAX - ACCOUNT_ENTRIES_MAX;
    assert_eq!(refusals.concat(), vec![ProblemCode::RateLimited; excess]);
    assert_eq!(watch(&watches, "alice", names("member", WATCHED_MAX)).1, []);
}

#[test]
fn every_connection_keeps_its_reserved_entries_when_long_lists_have_filled_the_node() {
    let watches = WatchRegistry::default();
    let crowd = names("member", WATCHED_MAX);
    let mut long_lists = Vec::new();
    for number in 0..=SHARED_ENTRIES_MAX / (WATCHED_MAX - RESERVED_ENTRIES) {
        long_lists.push(watch(&watches, &format!("long-{number}"), crowd.clone()));
    }
    assert!(long_lists.pop_if(|(_, it)| it.contains(&ProblemCode::Overloaded)).is_some());
    assert!(long_lists.iter().all(|(_, refusals)| refusals.is_empty()));
    let _full = watch(&watches, "last", crowd.clone());

    let mut short_lists = Vec::new();
    for number in 0..20_000 {
        let users = names(&format!("contact-{number}"), 15);
        let (handle, refusals) = watch(&watches, &format!("short-{number}"), users);
        assert_eq!(refusals, []);
        short_lists.push(handle);
    }
    long_lists.clear();
    assert_eq!(watch(&watches, "late", crowd).1, [], "closed connections make room");
}
