//! Tests of the remote event stream between one gateway and two replicas, with scripted events and faults.

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use auth::tokens::Identity;
use chat::{ConversationId, ConversationKind, DeviceId, Member, Seq, UserEvent};
use parking_lot::Mutex;
use raft::NodeId;
use runtime::clock::SeededEntropy;
use shard::read::history::MessageRange;
use shard::routing::rpc;
use shard::state::{Audience, ShardEvent};
use shard::testing::{FakeCluster, user};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Placement, PollFuture};
use super::protocol::{Poll, RemoteEvent};
use super::*;
use crate::fanout::{Fanout, Hint, Mailbox, SessionRegistry};

const SHARD: GroupId = GroupId(1);
const SLOTS: Range<u16> = 0..1024;
/// A slot that belongs to `SHARD`, whether or not the test puts the users in that shard.
const REMOTE_SLOT: u16 = 1;
const ROUND_TRIP: Duration = Duration::from_millis(10);
/// Long enough for any retry. Time is virtual.
const SETTLE: Duration = Duration::from_secs(5);

#[derive(Default)]
struct FakeTopology {
    placement: Mutex<Placement>,
    sources: Mutex<Vec<Arc<RemoteEventSource>>>,
    /// The index in `sources` of the replica that is currently polled. All shards use the same one.
    current: AtomicUsize,
    /// While set, polls are answered but the responses are lost.
    loses_responses: AtomicBool,
    is_isolated: AtomicBool,
    /// Whether the users' own shard is different from the shard that is polled.
    are_users_local: AtomicBool,
    polls: AtomicUsize,
    min_indexes: Mutex<BTreeMap<GroupId, u64>>,
}

impl Topology for Arc<FakeTopology> {
    fn placement(&self) -> Placement {
        self.placement.lock().clone()
    }

    fn shard_of(&self, slot: u16) -> Option<GroupId> {
        let is_local = self.are_users_local.load(Ordering::SeqCst) && slot != REMOTE_SLOT;
        Some(if is_local { GroupId(7) } else { SHARD })
    }

    fn is_connected(&self, _group: GroupId) -> bool {
        !self.is_isolated.swap(false, Ordering::SeqCst)
    }

    fn source(&self, _group: GroupId) -> Option<NodeId> {
        Some(NodeId(self.current.load(Ordering::SeqCst) as u64))
    }

    fn skip_source(&self, _group: GroupId, node: NodeId) {
        self.current.store(1 - node.0 as usize, Ordering::SeqCst);
    }

    fn min_index(&self, group: GroupId) -> u64 {
        self.min_indexes.lock().get(&group).copied().unwrap_or(0)
    }

    fn observe(&self, group: GroupId, _slots: &Range<u16>, index: u64) {
        let index = index.max(self.min_index(group));
        self.min_indexes.lock().insert(group, index);
    }

    fn poll(&self, node: NodeId, poll: Poll, wait: Duration) -> PollFuture {
        let source = Arc::clone(&self.sources.lock()[node.0 as usize]);
        let this = Arc::clone(self);
        self.polls.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            let response = source.answer(NodeId(9), poll).await;
            if this.loses_responses.load(Ordering::SeqCst) {
                sleep(wait).await;
                return None;
            }
            sleep(ROUND_TRIP).await;
            rpc::decode(&rpc::encode(&response)).expect("the response is decodable")
        })
    }
}

struct Fixture {
    topology: Arc<FakeTopology>,
    replicas: [EventBuffer; 2],
    feed: RemoteEvents,
    sessions: SessionRegistry,
    placement_changed: watch::Sender<()>,
}

impl Fixture {
    /// Starts a gateway that follows one shard, whose replicas have applied entry 10.
    async fn start() -> Self {
        let topology = Arc::new(FakeTopology::default());
        topology.placement.lock().remote = vec![SHARD];
        let shared: Arc<dyn Topology> = Arc::new(Arc::clone(&topology));
        let replicas = [(); 2].map(|()| started_buffer());
        let source =
            |buffer: &EventBuffer| RemoteEventSource::new(buffer.clone(), Arc::clone(&shared));
        *topology.sources.lock() = replicas.iter().map(source).collect();
        let feed = RemoteEvents::default();
        let sessions = SessionRegistry::default();
        let poller = RemoteEventPoller {
            feed: feed.clone(),
            topology: shared,
            buffer: EventBuffer::default(),
            sink: Arc::new(Fanout::new(sessions.clone())),
            sessions: sessions.clone(),
            entropy: Arc::new(SeededEntropy::new(1)),
        };
        let placement_changed = watch::Sender::new(());
        tokio::spawn(poller.run(placement_changed.subscribe()));
        sleep(SETTLE).await;
        Self { topology, replicas, feed, sessions, placement_changed }
    }

    async fn connect(&self, name: &str) -> Mailbox {
        let mailbox = self.sessions.register(&Identity { user: user(name), device: DeviceId(1) });
        timeout(SETTLE, self.feed.subscribe(0)).await.expect("subscribing ends");
        mailbox
    }

    fn apply_on_both(&self, name: &str, indexes: &[u64]) {
        self.replicas.iter().for_each(|replica| apply(replica, SHARD, name, indexes));
    }

    /// Returns the listener of the gateway's own replicas.
    fn local_listener(&self) -> ServedEvents {
        let topology = Arc::clone(&self.topology);
        ServedEvents {
            feed: self.feed.clone(),
            sink: Arc::new(Fanout::new(self.sessions.clone())),
            served: Box::new(move || topology.placement().local),
        }
    }

    fn serve_locally(&self, local: Vec<(GroupId, Range<u16>)>) {
        *self.topology.placement.lock() = Placement { local, ..Placement::default() };
        self.placement_changed.send_replace(());
    }

    fn checkpoints(&self) -> AppliedIndexes {
        self.feed.checkpoints(&AppliedIndexes::new())
    }
}

fn started_buffer() -> EventBuffer {
    let buffer = EventBuffer::default();
    buffer.set_needed(true);
    buffer.on_started(SHARD, SLOTS, 10);
    buffer
}

fn conversation(index: u64) -> ConversationId {
    ConversationId::direct(&user("alice"), &user(&format!("u{index}")))
}

/// Applies one batch. The entry at each of `indexes` has one event for user `name`.
fn apply(listener: &dyn ShardListener, group: GroupId, name: &str, indexes: &[u64]) {
    let event = |index: &u64| ShardEvent::User {
        user: user(name),
        event: UserEvent::RemovedFromList { conversation: conversation(*index) },
    };
    let events: Vec<ShardEvent> = indexes.iter().map(event).collect();
    listener.on_batch(&EventBatch { group, events: &events, indexes });
    listener.on_applied(group, indexes[indexes.len() - 1], &[].into());
}

/// Asserts that `mailbox` gets exactly the events of the log entries `indexes`, and is told of a
/// gap in exactly the slots `gap`.
async fn expect(mailbox: &Mailbox, indexes: &[u64], gap: Option<Range<u16>>) {
    sleep(SETTLE).await;
    let mut hints = Vec::new();
    mailbox.take_all(&mut hints);
    let actual: Vec<_> = hints.iter().filter_map(Hint::conversation).collect();
    assert_eq!(actual, Vec::from_iter(indexes.iter().copied().map(conversation)));
    assert_eq!(mailbox.take_lagging_slots(), Vec::from_iter(gap));
    assert_eq!(mailbox.take_lag(), None);
}

#[tokio::test(start_paused = true)]
async fn earlier_events_of_the_users_shard_arrive_before_the_subscription_returns() {
    let fixture = Fixture::start().await;
    fixture.apply_on_both("alice", &[11]);
    let others = async {
        sleep(ROUND_TRIP / 2).await;
        fixture.connect("bob").await
    };
    let first = async {
        let alice = fixture.connect("alice").await;
        let mut hints = Vec::new();
        alice.take_all(&mut hints);
        assert_eq!((hints.len(), fixture.topology.min_index(SHARD)), (1, 11));
        alice
    };
    let (alice, _bob) = tokio::join!(first, others);
    fixture.apply_on_both("alice", &[12]);
    fixture.apply_on_both("bob", &[13]);
    expect(&alice, &[12], None).await;
    assert_eq!(fixture.checkpoints(), [(1, 13)].into());
}

#[tokio::test(start_paused = true)]
async fn session_neither_waits_for_nor_polls_another_shard_and_misses_none_of_its_events() {
    let fixture = Fixture::start().await;
    fixture.topology.are_users_local.store(true, Ordering::SeqCst);
    let alice = fixture.connect("alice").await;
    sleep(SETTLE).await;
    let started = Instant::now();
    let polls = fixture.topology.polls.load(Ordering::SeqCst);
    let bob = fixture.connect("bob").await;
    assert_eq!(started.elapsed(), Duration::ZERO);
    assert_eq!(fixture.topology.polls.load(Ordering::SeqCst), polls);
    // The poll in flight was sent before Bob connected, so it does not name him. Alice's event
    // makes the source answer that poll.
    fixture.apply_on_both("bob", &[11]);
    fixture.apply_on_both("alice", &[12]);
    expect(&bob, &[11], None).await;
    expect(&alice, &[12], None).await;
}

#[tokio::test(start_paused = true)]
async fn stream_of_new_connections_delays_an_event_by_one_round_trip() {
    let fixture = Fixture::start().await;
    fixture.topology.are_users_local.store(true, Ordering::SeqCst);
    let alice = fixture.connect("alice").await;
    sleep(SETTLE).await;
    let mut others = Vec::new();
    let mut hints = Vec::new();
    for step in 0..40 {
        others.push(fixture.connect(&format!("user-{step}")).await);
        fixture.feed.expedite([REMOTE_SLOT]);
        fixture.apply_on_both("alice", &[11 + step]);
        sleep(ROUND_TRIP / 2).await;
        alice.take_all(&mut hints);
        // An event is delayed by up to three polls: the one in flight, the one that first returns
        // the event, and one more.
        assert!(hints.len() as u64 + 6 > step, "{} events after {step} steps", hints.len());
    }
    expect(&alice, &Vec::from_iter(11 + hints.len() as u64..51), None).await;
}

#[tokio::test(start_paused = true)]
async fn expedited_source_learns_of_a_new_user_at_once() {
    let fixture = Fixture::start().await;
    fixture.topology.are_users_local.store(true, Ordering::SeqCst);
    let alice = fixture.connect("alice").await;
    fixture.feed.expedite([REMOTE_SLOT]);
    fixture.apply_on_both("alice", &[11]);
    let mut hints = Vec::new();
    timeout(2 * ROUND_TRIP, alice.receive(&mut hints, 1)).await.expect("the event arrives");
}

#[tokio::test(start_paused = true)]
async fn lost_responses_lose_no_event_and_do_not_block_a_connect() {
    let fixture = Fixture::start().await;
    let alice = fixture.connect("alice").await;
    fixture.topology.loses_responses.store(true, Ordering::SeqCst);
    fixture.apply_on_both("alice", &[11]);
    let bob = fixture.connect("bob").await;
    fixture.apply_on_both("bob", &[12]);
    expect(&alice, &[], None).await;
    assert_eq!(fixture.checkpoints(), [(1, 10)].into(), "no token passes an undelivered event");
    fixture.topology.loses_responses.store(false, Ordering::SeqCst);
    expect(&alice, &[11], None).await;
    expect(&bob, &[12], None).await;
}

#[tokio::test(start_paused = true)]
async fn isolated_source_is_replaced_by_one_with_other_batches() {
    let fixture = Fixture::start().await;
    let alice = fixture.connect("alice").await;
    apply(&fixture.replicas[0], SHARD, "alice", &[11, 12]);
    apply(&fixture.replicas[1], SHARD, "alice", &[11, 12, 13, 14]);
    expect(&alice, &[11, 12], None).await;
    fixture.topology.is_isolated.store(true, Ordering::SeqCst);
    expect(&alice, &[13, 14], None).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_on_the_source_is_a_gap_in_its_slots() {
    let fixture = Fixture::start().await;
    let alice = fixture.connect("alice").await;
    fixture.replicas[0].on_started(SHARD, SLOTS, 50);
    expect(&alice, &[], Some(SLOTS)).await;
    fixture.apply_on_both("alice", &[51]);
    expect(&alice, &[51], None).await;
}

#[tokio::test(start_paused = true)]
async fn split_is_a_gap_only_in_the_new_shard() {
    let fixture = Fixture::start().await;
    let alice = fixture.connect("alice").await;
    let child = GroupId(2);
    for replica in &fixture.replicas {
        replica.on_started(child, 512..1024, 12);
        replica.on_slots_reduced(SHARD, 0..512);
    }
    fixture.apply_on_both("alice", &[11, 12]);
    fixture.topology.placement.lock().remote.push(child);
    fixture.placement_changed.send_replace(());
    expect(&alice, &[11, 12], Some(512..1024)).await;
    apply(&fixture.replicas[0], child, "alice", &[13]);
    expect(&alice, &[13], None).await;
    assert_eq!(fixture.checkpoints(), [(1, 12), (2, 13)].into());
}

#[tokio::test(start_paused = true)]
async fn local_replica_counts_only_once_it_is_served_and_past_what_was_seen() {
    let fixture = Fixture::start().await;
    let alice = fixture.connect("alice").await;
    let local = fixture.local_listener();
    local.on_started(SHARD, SLOTS, 7);
    apply(&local, SHARD, "alice", &[8]);
    expect(&alice, &[], None).await;
    assert_eq!(fixture.feed.checkpoints(&[(1, 8)].into()), [(1, 10)].into());

    fixture.serve_locally(vec![(SHARD, SLOTS)]);
    expect(&alice, &[], Some(SLOTS)).await;
    assert_eq!(fixture.feed.checkpoints(&[(1, 8)].into()), [(1, 10)].into());
    apply(&local, SHARD, "alice", &[9, 10, 11]);
    fixture.apply_on_both("alice", &[11]);
    // `on_started` is called twice for a new shard: once by the split, and once when the shard's
    // state machine opens.
    local.on_started(GroupId(2), 512..1024, 11);
    local.on_started(GroupId(2), 512..1024, 11);
    apply(&local, GroupId(2), "alice", &[12]);
    expect(&alice, &[11, 12], None).await;
    local.on_started(GroupId(2), 512..1024, 50);
    expect(&alice, &[], Some(512..1024)).await;
}

#[tokio::test(start_paused = true)]
async fn replayed_split_does_not_hide_the_events_of_the_new_shard() {
    let fixture = Fixture::start().await;
    let alice = fixture.connect("alice").await;
    let child = GroupId(2);
    let local = fixture.local_listener();
    fixture.serve_locally(vec![(SHARD, SLOTS)]);
    expect(&alice, &[], Some(SLOTS)).await;
    // The gateway has already received the parent's events up to entry 10 from another node. Its
    // own replica now replays entry 8, which is the split.
    local.on_started(child, 512..1024, 8);
    fixture.serve_locally(vec![(SHARD, 0..512), (child, 512..1024)]);
    expect(&alice, &[], Some(512..1024)).await;
    apply(&local, child, "alice", &[9]);
    expect(&alice, &[9], None).await;
}

#[tokio::test(start_paused = true)]
async fn buffer_is_bounded_by_age_and_size_and_empty_unless_needed() {
    let covers = |buffer: &EventBuffer, after: u64| {
        buffer.read(SHARD, Some(after)).expect("the shard has started").batches.is_some()
    };
    let events = started_buffer();
    apply(&events, SHARD, "alice", &[11]);
    assert!(covers(&events, 10) && !covers(&events, 9));
    sleep(buffer::AGE_MAX * 2).await;
    assert!(covers(&events, 11) && !covers(&events, 10));
    // One shard may use a sixteenth of the buffer. Every event takes over 256 bytes, so the events
    // up to `last` exceed that share.
    let last = 11 + (buffer::BYTES_MAX / 16 / 256) as u64;
    (12..=last).for_each(|index| apply(&events, SHARD, "alice", &[index]));
    assert!(covers(&events, last - 100) && !covers(&events, 11));

    let unneeded = started_buffer();
    unneeded.set_needed(false);
    apply(&unneeded, SHARD, "alice", &[11]);
    assert!(!covers(&unneeded, 10));
    apply(&unneeded, SHARD, "alice", &[12]);
    assert!(covers(&unneeded, 11), "a shard that is being polled is stored");
    unneeded.on_removed(SHARD, SLOTS);
    assert!(unneeded.read(SHARD, Some(12)).is_none());
}

#[test]
fn message_is_sent_only_to_a_gateway_with_a_recipient_and_names_only_those() {
    let fake = FakeCluster::new();
    let alice = fake.create_user("alice", 1);
    let bob = fake.create_user("bob", 2);
    let id = ConversationId::direct(&alice.user, &bob.user);
    fake.send_direct(&alice, "bob", "hello");
    let message = fake.messages(id, MessageRange::single(Seq(1))).expect("memory").remove(0);
    let kind: ConversationKind = fake.head(id).expect("memory").expect("it exists").kind;
    let members: BTreeMap<_, Member> = fake.members(id).expect("memory");
    let audience = Arc::new(Audience { kind, members, is_channel: false });
    let event = ShardEvent::Message { message: Arc::new(message), audience };
    assert!(RemoteEvent::select(&event, &[user("carol")].into()).is_none());
    let selected = RemoteEvent::select(&event, &[user("bob"), user("carol")].into());
    let Some(RemoteEvent::Message(_, audience)) = selected else { panic!("{selected:?}") };
    assert_eq!(Vec::from_iter(audience.members.into_keys()), [bob.user]);
}

#[tokio::test(start_paused = true)]
async fn channel_events_reach_the_subscribers_of_a_gateway_that_has_no_admin() {
    let fake = FakeCluster::new();
    let alice = fake.create_user("alice", 1);
    let bob = fake.create_user("bob", 2);
    let id = fake.create_news(&alice, &bob, chat::HistoryVisibility::All);
    fake.send_in(id, &alice, None, "post");
    let message = fake.messages(id, MessageRange::single(Seq(1))).expect("memory").remove(0);
    let kind = fake.head(id).expect("memory").expect("it exists").kind;
    let audience = Audience { kind, members: fake.members(id).expect("memory"), is_channel: true };
    let post = ShardEvent::Message { message: Arc::new(message), audience: Arc::new(audience) };
    let selected = RemoteEvent::select(&post, &[user("alice")].into());
    assert!(matches!(selected, Some(RemoteEvent::Message(_, it)) if it.members.is_empty()));
    let read = ShardEvent::ChannelRead {
        conversation: id,
        user: bob.user,
        device: bob.device,
        read: Seq(1),
    };
    assert!(RemoteEvent::select(&read, &[alice.user].into()).is_none());

    let fixture = Fixture::start().await;
    let staying = fixture.connect("bob").await;
    let leaving = fixture.connect("carol").await;
    staying.subscribe(id);
    leaving.subscribe(id);
    let removed = vec![user("carol")];
    let removal = ShardEvent::Members { conversation: id, added: Vec::new(), removed };
    let events = [removal, post, read, ShardEvent::GroupDeleted(id)];
    let batch = EventBatch { group: SHARD, events: &events, indexes: &[11, 12, 13, 14] };
    fixture.replicas[0].on_batch(&batch);
    fixture.replicas[0].on_applied(SHARD, 14, &[].into());
    sleep(SETTLE).await;
    let [staying, leaving] = [staying, leaving].map(|mailbox| {
        let mut hints = Vec::new();
        mailbox.take_all(&mut hints);
        hints
    });
    assert!(
        matches!(staying[..], [Hint::Message(_), Hint::ChannelRead(_), Hint::Removed(_)]),
        "{staying:?}"
    );
    assert!(matches!(leaving[..], [Hint::Removed(_)]), "{leaving:?}");
}
