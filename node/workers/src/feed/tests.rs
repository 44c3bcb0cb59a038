//! Tests of the event feed, from the commands that cause events to the pages that a consumer reads.

use std::collections::BTreeSet;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chat::{ChangeMessage, DeviceId, MessageId, MessageOp, Outcome, Seq, UserCommand};
use cluster_config::{ClusterConfig, Setting};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use proto::{Command, Problem, ProblemCode};
use raft::{CommittedEntry, GroupId, StateMachine as _};
use runtime::clock::ManualClock;
use serde_json::{Value, json};
use shard::meta::MetaGroup;
use shard::meta::cluster_view::ClusterView;
use shard::read::query::{LocalShard, Shards, TestPlacement};
use shard::routing::router::{OutcomeFuture, RouteError, Router, RouterBackend, SlotOwners};
use shard::state::{ShardReader, ShardStateMachine};
use shard::testing::commands::{
    add_member, committed, create_group, direct, entry, membership, register, remove_member,
    send_direct,
};
use shard::testing::{GROUP, bootstrapped, open_machine, user};
use store::tables::{MemoryTables, Tables};
use tokio::sync::watch;

use super::{EventFeed, FeedCursor, FeedTrimmer, PageQuery};

/// The shards of a cluster whose config is never updated after a split. The reader's node holds
/// only `GROUP`.
struct TestFeed {
    tables: Arc<dyn Tables>,
    owners: SlotOwners,
    machines: Mutex<std::collections::BTreeMap<GroupId, ShardStateMachine>>,
    config: Mutex<ClusterConfig>,
    /// The slots whose shards have no leader.
    leaderless: Mutex<Range<u16>>,
    placement: Arc<RwLock<TestPlacement>>,
    applied: watch::Sender<()>,
}

impl TestFeed {
    fn start() -> (Arc<Self>, EventFeed) {
        let node = Arc::new(Self {
            tables: Arc::new(MemoryTables::new()),
            owners: SlotOwners::default(),
            machines: Mutex::default(),
            config: Mutex::new(bootstrapped().expect("a config")),
            leaderless: Mutex::new(0..0),
            placement: Arc::default(),
            applied: watch::Sender::new(()),
        });
        node.run_in(GROUP, 0, &[]);
        let feed = EventFeed {
            shards: Shards::with_test_placement(
                Arc::clone(&node.placement),
                Router::new(node.clone()),
            ),
            meta: node.clone(),
            applied: node.applied.subscribe(),
        };
        (node, feed)
    }

    /// Applies `commands` as one entry with the time `at_ms`.
    fn run_in(&self, group: GroupId, at_ms: u64, commands: &[Command]) {
        let mut machines = self.machines.lock();
        let machine = machines.entry(group).or_insert_with(|| {
            open_machine(group, 0..chat::SLOTS, &self.tables, &self.owners).expect("it opens")
        });
        let index = machine.applied_state().expect("read").position.map_or(0, |at| at.index + 1);
        let entry = committed(index, entry(at_ms, commands));
        let entry = CommittedEntry { applied_membership: membership(), ..entry };
        machine.apply(vec![entry]).expect("storage does not fail");
        *self.placement.write() = self.current_placement();
        self.applied.send_replace(());
    }

    fn current_placement(&self) -> TestPlacement {
        let reader = ShardReader::new(Arc::clone(&self.tables));
        let mut slot = 0;
        let mut placement = TestPlacement::default();
        while let Some(group) = self.owners.owner(slot) {
            let slots = reader.feed(group, slot).expect("the owner has the slot").slots;
            slot = slots.end;
            let shards = if group == GROUP { &mut placement.local } else { &mut placement.remote };
            shards.push(LocalShard::for_test(group, slots, Arc::clone(&self.tables)));
        }
        placement
    }
}

impl RouterBackend for TestFeed {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        let group = self.owners.owner(slot).expect("every slot has an owner");
        self.run_in(group, 0, &[proto::decode_command(&command).expect("a command")]);
        Box::pin(ready(Ok(Outcome::Accepted(chat::CommitInfo::default()))))
    }

    fn read_barrier(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        let has_leader = !self.leaderless.lock().contains(&slot);
        Box::pin(ready(has_leader.then_some(()).ok_or(RouteError::Stopped)))
    }
}

impl MetaGroup for TestFeed {
    fn config(&self) -> Arc<ClusterConfig> {
        Arc::new(self.config.lock().clone())
    }

    fn propose<'a>(
        &'a self,
        _actor: &'a str,
        _command: &'a cluster_config::Command,
    ) -> BoxFuture<'a, Result<cluster_config::Outcome, RouteError>> {
        Box::pin(ready(Err(RouteError::Stopped)))
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), RouteError>> {
        Box::pin(ready(Ok(())))
    }
}

struct PageLimits {
    limit: usize,
    bytes_max: usize,
    wait_ms: u64,
}

/// Reads one page, waiting up to `wait_ms`, and advances `cursor`. The new cursor is converted to
/// text and parsed back.
async fn page(
    feed: &EventFeed,
    cursor: &mut FeedCursor,
    limits: PageLimits,
) -> Result<Vec<Value>, Problem> {
    let PageLimits { limit, bytes_max, wait_ms } = limits;
    let query = PageQuery { after: cursor, until: None, types: &BTreeSet::new(), limit, bytes_max };
    let page = feed.next_page(&query, tokio::time::sleep(Duration::from_millis(wait_ms))).await?;
    *cursor = FeedCursor::parse(&page.cursor.to_string())?;
    Ok(serde_json::from_str(&format!("[{}]", page.events)).expect("valid JSON"))
}

const LARGE: PageLimits = PageLimits { limit: 1000, bytes_max: 1 << 20, wait_ms: 0 };

/// Follows `cursor` to the end in pages of `limit` events.
async fn read_all(feed: &EventFeed, mut cursor: FeedCursor, limit: usize) -> Vec<Value> {
    let mut all = Vec::new();
    loop {
        let events = page(feed, &mut cursor, PageLimits { limit, bytes_max: 1 << 20, wait_ms: 0 })
            .await
            .expect("a page");
        assert!(events.len() <= limit);
        if events.is_empty() {
            return all;
        }
        all.extend(events);
    }
}

fn field<'a>(events: &'a [Value], pointer: &str) -> Vec<&'a str> {
    events.iter().filter_map(|event| event.pointer(pointer)?.as_str()).collect()
}

fn send(id: &str) -> Command {
    send_direct("alice", "bob", 1, id, None)
}

fn change(id: &str, seq: u64, op: MessageOp) -> Command {
    let by = user("alice");
    let change_id = MessageId::parse(id).expect("valid");
    let change = ChangeMessage { by, device: DeviceId(1), change_id, seq: Seq(seq), op };
    Command::Conversation { id: direct("alice", "bob"), command: chat::Command::Change(change) }
}

#[tokio::test(start_paused = true)]
async fn commands_cause_their_events_once_and_data_reads_as_it_does_now() {
    let (node, feed) = TestFeed::start();
    node.run_in(GROUP, 1, &[register("early")]);
    let start = feed.end().await.expect("available");
    let rename = UserCommand::SetProfile { display_name: "Alice".to_owned() };
    let commands = [
        register("alice"),
        Command::User { user: user("alice"), command: rename },
        create_group("team", "alice", &["bob"]),
        add_member("alice", "carol"),
        remove_member("alice", "bob"),
        send("secret"),
        send("kept"),
        change("c1", 2, MessageOp::edit("edited")),
        change("c2", 2, MessageOp::React("+1".to_owned())),
        change("c3", 1, MessageOp::Delete),
    ];
    node.run_in(GROUP, 1000, &commands);
    node.run_in(GROUP, 1000, &commands[..4]);
    node.run_in(GROUP, 1000, &commands[4..]);
    let events = read_all(&feed, start.clone(), 1000).await;
    let expected = "user.created user.updated conversation.created member.added member.added \
        member.added member.removed conversation.created message.created message.created \
        message.updated reaction.changed message.deleted";
    assert_eq!(field(&events, "/type").join(" "), expected);
    assert_eq!(field(&events[2..7], "/data/userId"), ["alice", "bob", "carol", "bob"]);
    assert_eq!(events[7]["data"]["members"], json!(["alice", "bob"]));
    assert_eq!(field(&events, "/data/messageText"), ["", "edited", "edited", "edited", ""]);
    assert_eq!(
        (&events[8]["data"]["deleted"], &events[11]["data"]["userId"]),
        (&json!(true), &json!("alice"))
    );
    assert_eq!(field(&events, "/id").into_iter().collect::<BTreeSet<_>>().len(), events.len());
    assert_eq!(read_all(&feed, start.clone(), 1).await, events, "the page size does not matter");
    let short =
        page(&feed, &mut start.clone(), PageLimits { limit: 1000, bytes_max: 1, wait_ms: 0 })
            .await
            .expect("a page");
    assert_eq!(short, events[..1], "a page is bounded in bytes, but not empty");
}

/// Sends messages from alice to bob, while the slot of their conversation is split off into a new
/// shard twice. Each shard's clock is behind that of the one before.
fn send_across_splits(node: &TestFeed) {
    let slot = direct("alice", "bob").slot();
    let split = |to, slots| Command::Split { to: GroupId(to), slots };
    node.run_in(GROUP, 900, &[send("m1"), send("m2"), split(2, slot..chat::SLOTS), send("moved")]);
    node.run_in(GroupId(2), 800, &[split(3, slot..slot + 1)]);
    node.run_in(GroupId(3), 700, &[send("m3"), send("m4")]);
}

#[tokio::test(start_paused = true)]
async fn conversation_stays_in_order_across_splits() {
    let (node, feed) = TestFeed::start();
    let start = feed.end().await.expect("available");
    send_across_splits(&node);
    let after_splits = feed.end().await.expect("available");
    node.run_in(GroupId(3), 600, &[send("m5")]);
    for limit in [1, 2, 1000] {
        let events = read_all(&feed, start.clone(), limit).await;
        assert_eq!(field(&events, "/data/messageId"), ["m1", "m2", "m3", "m4", "m5"]);
    }
    assert_eq!(field(&read_all(&feed, after_splits, 1).await, "/data/messageId"), ["m5"]);
}

#[tokio::test(start_paused = true)]
async fn leaderless_shard_holds_back_only_its_own_events_and_is_never_an_empty_page() {
    let (node, feed) = TestFeed::start();
    let slot = direct("alice", "bob").slot();
    node.run_in(GROUP, 1, &[Command::Split { to: GroupId(2), slots: slot..chat::SLOTS }]);
    let mut cursor = feed.end().await.expect("available");
    node.run_in(GroupId(2), 2, &[send("m1")]);
    node.run_in(GROUP, 3, &[create_group("team", "alice", &[])]);
    *node.leaderless.lock() = slot..chat::SLOTS;
    let events = page(&feed, &mut cursor, LARGE).await.expect("the other shard has events");
    assert_eq!(field(&events, "/data/groupId"), ["team", "team"]);
    let refused = page(&feed, &mut cursor, LARGE).await.expect_err("events may be missing");
    assert_eq!(refused.code, ProblemCode::Unavailable);
    assert!(feed.end().await.is_err());
    *node.leaderless.lock() = 0..0;
    assert_eq!(field(&read_all(&feed, cursor, 9).await, "/data/messageId"), ["m1"]);
}

#[tokio::test(start_paused = true)]
async fn waiting_reader_is_woken_by_the_next_event() {
    let (node, feed) = TestFeed::start();
    let mut cursor = feed.end().await.expect("available");
    let write = async {
        for commands in [vec![], vec![register("alice")]] {
            tokio::time::sleep(Duration::from_secs(1)).await;
            node.run_in(GROUP, 1, &commands);
        }
    };
    let limits = PageLimits { limit: 9, bytes_max: 999, wait_ms: 60_000 };
    let (events, ()) = tokio::join!(page(&feed, &mut cursor, limits), write);
    assert_eq!(field(&events.expect("a page"), "/type"), ["user.created"]);
}

#[tokio::test(start_paused = true)]
async fn waiting_reader_is_woken_by_a_remote_shard_and_by_a_split() {
    let (node, feed) = TestFeed::start();
    let slot = direct("alice", "bob").slot();
    let mut cursor = feed.end().await.expect("available");
    for (split, id) in [(true, "m1"), (false, "m2")] {
        let write = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            if split {
                let split = Command::Split { to: GroupId(2), slots: slot..chat::SLOTS };
                node.run_in(GROUP, 1, &[split]);
            }
            node.run_in(GroupId(2), 2, &[send(id)]);
        };
        let limits = PageLimits { limit: 9, bytes_max: 9999, wait_ms: 60_000 };
        let (events, ()) = tokio::join!(page(&feed, &mut cursor, limits), write);
        assert_eq!(field(&events.expect("a page"), "/data/messageId"), [id]);
    }
}

#[tokio::test(start_paused = true)]
async fn events_whose_subjects_are_in_an_unreachable_shard_are_not_skipped() {
    let (node, feed) = TestFeed::start();
    let slot = direct("alice", "bob").slot();
    let mut cursor = feed.end().await.expect("available");
    let split = Command::Split { to: GroupId(2), slots: slot..chat::SLOTS };
    node.run_in(GROUP, 1, &[send("m1"), split]);
    let remote = std::mem::take(&mut node.placement.write().remote);
    let refused = page(&feed, &mut cursor, LARGE).await.expect_err("the message cannot be read");
    assert_eq!(refused.code, ProblemCode::Unavailable);
    node.placement.write().remote = remote;
    assert_eq!(field(&read_all(&feed, cursor, 9).await, "/data/messageId"), ["m1"]);
}

#[tokio::test(start_paused = true)]
async fn old_events_are_trimmed_and_only_cursors_before_them_expire() {
    let (node, feed) = TestFeed::start();
    let mut start = feed.end().await.expect("available");
    // Write more feed rows than a single command trims.
    (0..300).for_each(|n| node.run_in(GROUP, 1000, &[send(&format!("m{n}"))]));
    let idle = feed.end().await.expect("available");
    node.run_in(GROUP, 95_000, &[send("recent")]);
    let clock = Arc::new(ManualClock::at(100_000));
    tokio::spawn(FeedTrimmer { feed: feed.clone(), cluster: ClusterView::for_test(), clock }.run());
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(read_all(&feed, start.clone(), 99).await.len(), 302, "a week by default");
    node.config.lock().settings.change(Setting::EventRetention(Duration::from_secs(10)));
    tokio::time::sleep(Duration::from_secs(60)).await;
    let refused = page(&feed, &mut start, LARGE).await.expect_err("trimmed");
    assert_eq!(refused.code, ProblemCode::CursorExpired);
    assert_eq!(field(&read_all(&feed, idle, 9).await, "/data/messageId"), ["recent"]);
    let reader = ShardReader::new(Arc::clone(&node.tables));
    assert_eq!(reader.feed_rows(GROUP, 0, 99).expect("readable").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn altered_cursors_are_invalid_and_those_of_another_history_have_expired() {
    let (node, feed) = TestFeed::start();
    node.run_in(GROUP, 1, &[send("m1")]);
    let mut cursor = feed.end().await.expect("available");
    let text = cursor.to_string();
    for at in 0..text.len() {
        let other = if &text[at..=at] == "A" { "B" } else { "A" };
        for altered in [text[..at].to_owned(), format!("{}{other}{}", &text[..at], &text[at + 1..])]
        {
            let refused = FeedCursor::parse(&altered).expect_err("altered");
            assert_eq!(refused.code, ProblemCode::InvalidRequest);
        }
    }
    let (_, empty) = TestFeed::start();
    let refused = page(&empty, &mut cursor, LARGE).await.expect_err("beyond the end");
    assert_eq!(refused.code, ProblemCode::InvalidRequest);
    node.config.lock().history_epoch += 1;
    let refused = page(&feed, &mut cursor, LARGE).await.expect_err("restored");
    assert_eq!(refused.code, ProblemCode::CursorExpired);
}
