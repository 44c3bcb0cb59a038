//! Tests of the pusher on a node that leads a user's shard but does not hold the shard of their
//! conversation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use chat::{CanonicalId, ConversationId, EventSubject, EventType, FeedEvent, SLOTS, Timestamp};
use delivery::testing::fake_delivery_node;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use proto::{keys, row, rows};
use raft::GroupId;
use shard::read::profiles::Identity;
use shard::read::query::{LocalShard, Shards, TestPlacement};
use shard::routing::router::{OutcomeFuture, RouteError, Router, RouterBackend};
use shard::testing::{FakeCluster, user};
use shard::work_queue::LeaderSlots;
use store::tables::{Batch, Tables as _};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::channels::create_channel;
use super::{FakeServers, add_user_with_webhook, new_pusher, send_with_hint};
use crate::push::PushHints;
use crate::push::remote_messages::RemoteMessages;

const REMOTE: GroupId = GroupId(2);
/// Long enough for the pusher to do all that is due.
const SETTLE: Duration = Duration::from_secs(30);

/// Routes to a fake cluster whose second shard starts at `boundary`.
struct TwoShards {
    fake: Arc<FakeCluster>,
    boundary: u16,
}

impl RouterBackend for TwoShards {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        RouterBackend::submit(&*self.fake, slot, command)
    }

    fn read_barrier(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        RouterBackend::read_barrier(&*self.fake, slot)
    }

    fn shard_end(&self, slot: u16) -> u16 {
        if slot < self.boundary { self.boundary } else { SLOTS }
    }
}

/// A running pusher on a node that holds Ben's shard, but not the shard of his conversation with
/// Anna.
struct TestNode {
    fake: Arc<FakeCluster>,
    servers: Arc<FakeServers>,
    hints: PushHints,
    placement: Arc<RwLock<TestPlacement>>,
    is_leader: Arc<AtomicBool>,
    anna: Identity,
    remote: LocalShard,
    last_event: u64,
    _pusher: AbortOnDropHandle<()>,
}

impl TestNode {
    async fn start() -> Self {
        let (fake, state) = fake_delivery_node();
        let anna = fake.create_user("anna", 1);
        add_user_with_webhook(&fake, "ben", "quick");
        let ben = user("ben").slot();
        let conversation = conversation_with("anna").slot();
        let boundary = ben.max(conversation);
        let (led, other) = if ben < conversation {
            (0..boundary, boundary..SLOTS)
        } else {
            (boundary..SLOTS, 0..boundary)
        };
        let local = vec![fake.new_local_shard(1, led.clone())];
        let remote = fake.new_local_shard(REMOTE.0, other);
        let placement =
            Arc::new(RwLock::new(TestPlacement { local, remote: vec![remote.clone()] }));
        let router = Router::new(Arc::new(TwoShards { fake: Arc::clone(&fake), boundary }));
        let shards = Shards::with_test_placement(Arc::clone(&placement), router);

        let servers = Arc::default();
        let is_leader = Arc::new(AtomicBool::new(true));
        let mut pusher = new_pusher(&fake, &state, &servers);
        pusher.remote = RemoteMessages::new(shards.clone());
        Arc::get_mut(&mut pusher.context).expect("not shared yet").shards = shards;
        let flag = Arc::clone(&is_leader);
        pusher.cluster = pusher.cluster.with_leader_slots(move || {
            LeaderSlots(flag.load(Ordering::Relaxed).then(|| led.clone()).into_iter().collect())
        });
        let node = Self {
            fake,
            servers,
            hints: pusher.hints.clone(),
            placement,
            is_leader,
            anna,
            remote,
            last_event: 0,
            _pusher: AbortOnDropHandle::new(tokio::spawn(pusher.run(CancellationToken::new()))),
        };
        node.write_feed(Batch::new());
        assert_eq!(node.pushes().await, 0);
        node
    }

    /// Sends a message from Anna to Ben, and adds its event to the remote shard's feed. With
    /// `is_trimmed`, the feed behaves as if that event had already been trimmed.
    fn send(&mut self, is_trimmed: bool) {
        let seq = self.fake.send_direct(&self.anna, "ben", &format!("m{}", self.last_event));
        let id = CanonicalId { conversation: conversation_with("anna"), seq };
        self.record((!is_trimmed).then_some(id));
    }

    /// Adds the event of the message `id` to the remote shard's feed. If `id` is `None`, it
    /// advances the feed as if an event had been added and trimmed.
    fn record(&mut self, id: Option<CanonicalId>) {
        self.last_event += 1;
        let mut batch = Batch::new();
        if let Some(id) = id {
            let event =
                FeedEvent { kind: EventType::MessageCreated, subject: EventSubject::Message(id) };
            let feed_row = row::FeedRow { at: Timestamp(0), events: vec![event] };
            batch.put(keys::feed(REMOTE, self.last_event), row::encode_feed(&feed_row));
        }
        self.write_feed(batch);
    }

    /// Writes `batch` together with the bounds of the remote feed.
    fn write_feed(&self, mut batch: Batch) {
        let slots = self.remote.slots();
        let applied = rows::AppliedState {
            slots_from: slots.start.into(),
            slots_end: slots.end.into(),
            feed_last: self.last_event,
            ..Default::default()
        };
        batch.put(keys::applied(REMOTE), row::encode_applied(&applied));
        self.fake.tables.write(batch).expect("in memory");
    }

    /// Creates a user whose conversation with Ben is in the local shard, and returns their name.
    fn create_local_peer(&self) -> String {
        let mut names = (0..100_000).map(|number| format!("carl{number}"));
        let is_local =
            |name: &String| !self.remote.slots().contains(&conversation_with(name).slot());
        let carl = names.find(is_local).expect("some conversation is in the local shard");
        self.fake.create_user(&carl, 1);
        carl
    }

    fn set_reachable(&self, is_reachable: bool) {
        self.placement.write().remote = Vec::from_iter(is_reachable.then(|| self.remote.clone()));
    }

    /// Waits until the pusher is idle, and returns how many pushes it has sent in all.
    async fn pushes(&self) -> usize {
        sleep(SETTLE).await;
        self.servers.0.lock().len()
    }
}

fn conversation_with(name: &str) -> ConversationId {
    ConversationId::direct(&user(name), &user("ben"))
}

#[tokio::test(start_paused = true)]
async fn remote_message_is_pushed_and_causes_no_check_of_its_sender() {
    let mut node = TestNode::start().await;
    node.send(false);
    assert_eq!(node.pushes().await, 1);
    let ben = Identity { user: user("ben"), device: chat::DeviceId(2) };
    let seq = node.fake.send_direct(&ben, "anna", "reply");
    node.record(Some(CanonicalId { conversation: conversation_with("anna"), seq }));
    node.fake.tables.lists_read.store(0, Ordering::Relaxed);
    assert_eq!(node.pushes().await, 1);
    assert_eq!(node.fake.tables.lists_read.load(Ordering::Relaxed), 0, "no user is checked");
}

#[tokio::test(start_paused = true)]
async fn remote_messages_are_pushed_across_partitions_trims_leader_changes_and_moves() {
    let mut node = TestNode::start().await;
    node.set_reachable(false);
    node.send(false);
    assert_eq!(node.pushes().await, 0);
    node.set_reachable(true);
    assert_eq!(node.pushes().await, 1, "after a partition");

    node.send(true);
    assert_eq!(node.pushes().await, 2, "after the feed was trimmed");

    node.is_leader.store(false, Ordering::Relaxed);
    assert_eq!(node.pushes().await, 2);
    node.send(false);
    assert_eq!(node.pushes().await, 2);
    node.is_leader.store(true, Ordering::Relaxed);
    assert_eq!(node.pushes().await, 3, "after a leader change");

    node.set_reachable(false);
    node.send(false);
    node.placement.write().local.push(node.remote.clone());
    assert_eq!(node.pushes().await, 4, "after the shard has moved here");
}

#[tokio::test(start_paused = true)]
async fn post_in_a_remote_channel_is_pushed_although_its_walk_fails_at_first() {
    let mut node = TestNode::start().await;
    let mut names = (0..100_000).map(|number| format!("news{number}"));
    let name = names.find(|name| node.remote.slots().contains(&chat::slot_of(name.as_bytes())));
    let name = name.expect("some channel is in the remote shard");
    let conversation = create_channel(&node.fake, &name, &["ben".to_owned()]);
    let seq = node.fake.send_in(conversation, &node.anna, None, "news");
    node.record(Some(CanonicalId { conversation, seq }));
    // Wait until after the next poll, but not until the end of the grace period.
    sleep(Duration::from_millis(1500)).await;
    node.set_reachable(false);
    assert_eq!(node.pushes().await, 0);
    node.set_reachable(true);
    assert_eq!(node.pushes().await, 1);
}

#[tokio::test(start_paused = true)]
async fn unreachable_shard_delays_only_its_own_conversations() {
    let mut node = TestNode::start().await;
    let carl = node.create_local_peer();
    node.send(true);
    node.set_reachable(false);
    send_with_hint(&node.fake, &node.hints, &carl, "ben", "hello");
    assert_eq!(node.pushes().await, 1);
    node.set_reachable(true);
    assert_eq!(node.pushes().await, 2);
}

#[tokio::test(start_paused = true)]
async fn outstanding_notification_of_an_unreachable_shard_does_not_delay_later_ones() {
    let node = TestNode::start().await;
    let carl = node.create_local_peer();
    node.set_reachable(false);
    let items = vec![(conversation_with("anna"), node.fake.send_direct(&node.anna, "ben", "far"))];
    let push = chat::PushId(1);
    let command = chat::PushCommand::Notify { after: 0, items };
    node.fake.apply_user(&user("ben"), &chat::UserCommand::Push { push, command });
    send_with_hint(&node.fake, &node.hints, &carl, "ben", "hello");
    assert_eq!(node.pushes().await, 2);
    node.set_reachable(true);
    assert_eq!(node.pushes().await, 2, "neither is repeated");
}
