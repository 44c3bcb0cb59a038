//! Tests of a session on a node that holds no shard, while one of two shards is unavailable.

use std::ops::Range;

use delivery::fanout::Fanout;
use parking_lot::RwLock;
use shard::read::conversation_lists::ConversationLists;
use shard::read::query::{Shards, TestPlacement};
use shard::routing::router::Router;
use shard::state::ShardListener as _;
use shard::testing::Outage;
use tokio::time::sleep;

use super::*;

const HALF: u16 = chat::SLOTS / 2;

struct TwoShardRoute(Arc<FakeCluster>);

impl RouterBackend for TwoShardRoute {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        self.0.submit(slot, command)
    }

    fn read_barrier(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        self.0.read_barrier(slot)
    }

    fn shard_end(&self, slot: u16) -> u16 {
        if slot < HALF { HALF } else { chat::SLOTS }
    }
}

struct Fixture {
    fake: Arc<FakeCluster>,
    context: Arc<SessionContext>,
    placement: Arc<RwLock<TestPlacement>>,
    /// The slots of Bob's shard, and of the other one.
    slots: [Range<u16>; 2],
    bob: Identity,
    /// `near` is a user whose direct conversation with Bob is in Bob's shard. `far` is a user whose
    /// direct conversation with Bob is in the other shard.
    near: Identity,
    far: Identity,
}

impl Fixture {
    fn new() -> Self {
        let (fake, mut context, _alice, bob) = setup();
        let mut slots = [0..HALF, HALF..chat::SLOTS];
        slots.rotate_left(usize::from(bob.user.slot() >= HALF));
        let [near, far] = [0_usize, 1].map(|index| {
            let is_there = |name: &String| {
                slots[index].contains(&ConversationId::direct(&bob.user, &user(name)).slot())
            };
            let name = (0..100).map(|number| format!("peer{number}")).find(is_there);
            fake.create_user(&name.expect("both shards have conversations"), 10 + index as u64)
        });
        let placement = Arc::new(RwLock::new(TestPlacement::default()));
        let shared = Arc::get_mut(&mut context).expect("not shared yet");
        shared.router = Router::new(Arc::new(TwoShardRoute(Arc::clone(&fake))));
        shared.shards = Shards::with_test_placement(Arc::clone(&placement), shared.router.clone());
        Self { fake, context, placement, slots, bob, near, far }
    }

    /// Makes the first `count` of the two shards available.
    fn set_available(&self, count: usize) {
        let shards = self.slots.iter().map(|slots| self.fake.new_local_shard(1, slots.clone()));
        self.placement.write().remote = shards.take(count).collect();
    }

    fn send_unnoticed(&self, from: &Identity, text: &str) {
        self.fake.drop_events.store(true, Ordering::Relaxed);
        self.fake.send_direct(from, "bob", text);
        self.fake.drop_events.store(false, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn unavailable_shard_delays_only_its_own_conversations_and_resume_tokens() {
    let fixture = Fixture::new();
    fixture.fake.send_direct(&fixture.near, "bob", "near");
    fixture.fake.send_direct(&fixture.far, "bob", "far");
    fixture.set_available(1);
    let mut client =
        open_connection(&fixture.context, Encoding::Binary, None, &CancellationToken::new());
    let token = token(&fixture.context, &fixture.bob);
    let resume = Some(String::new());
    client
        .request(ClientFrame::Hello(frames::Hello {
            device: String::new(),
            token,
            version: 1,
            resume,
            nodes: false,
            background: false,
            heads: false,
        }))
        .await;
    assert!(matches!(client.next_frame().await, ServerFrame::Welcome(_)));
    assert_eq!(client.expect_texts(1).await, ["near"]);
    assert!(matches!(client.next_frame().await, ServerFrame::CaughtUp(_)));
    sleep(Duration::from_secs(90)).await;
    assert_eq!(client.until_pong().await, [], "a resume token would pass the other message");

    fixture.set_available(2);
    assert_eq!(client.expect_texts(1).await, ["far"]);
    assert!(matches!(client.next_frame().await, ServerFrame::Resume(_)));
}

#[tokio::test(start_paused = true)]
async fn gap_in_an_unavailable_shard_is_filled_when_it_returns() {
    let fixture = Fixture::new();
    fixture.fake.send_direct(&fixture.far, "bob", "far1");
    fixture.set_available(2);
    let (mut client, _) = connect_caught_up(&fixture.context, &fixture.bob).await;
    assert_eq!(client.until_pong().await, []);
    fixture.set_available(1);
    fixture.send_unnoticed(&fixture.far, "far2");
    fixture.fake.send_direct(&fixture.far, "bob", "far3");
    fixture.fake.send_direct(&fixture.near, "bob", "near");
    assert_eq!(client.expect_texts(1).await, ["near"]);
    assert_eq!(client.until_pong().await, []);
    fixture.set_available(2);
    assert_eq!(client.expect_texts(2).await, ["far2", "far3"]);
}

#[tokio::test(start_paused = true)]
async fn remote_events_gap_reloads_only_the_conversations_in_its_slots() {
    let fixture = Fixture::new();
    fixture.fake.send_direct(&fixture.near, "bob", "near1");
    fixture.set_available(2);
    let (mut client, _) = connect_caught_up(&fixture.context, &fixture.bob).await;
    fixture.send_unnoticed(&fixture.near, "near2");
    fixture.send_unnoticed(&fixture.far, "far");
    let fanout = Fanout::new(fixture.context.session_registry.clone());
    fanout.on_state_replaced(fixture.slots[1].clone());
    assert_eq!(client.expect_texts(1).await, ["far"]);
    sleep(TEST_TIMEOUT).await;
    assert_eq!(client.until_pong().await, []);
    fanout.on_state_replaced(fixture.slots[0].clone());
    assert_eq!(client.expect_texts(1).await, ["near2"]);
}

#[tokio::test(start_paused = true)]
async fn device_that_signed_in_during_an_outage_gets_later_messages_but_no_history() {
    let cases: [(bool, &[&str]); 2] = [(false, &["new"]), (true, &["undelivered", "new"])];
    for (is_only_device, expected) in cases {
        let (fake, context, alice, bob) = setup();
        let user = bob.user.clone();
        let device = bob.device;
        let seq = fake.send_direct(&alice, "bob", "delivered");
        fake.apply(
            direct(),
            &chat::Command::Confirm {
                user,
                device,
                seq,
                read: false,
                hidden: false,
                unreadable: Default::default(),
            },
        );
        fake.send_direct(&alice, "bob", "undelivered");
        if is_only_device {
            fake.apply_user(&bob.user, &UserCommand::EndSession { device });
        }
        fake.clock.advance(60_000);
        let shards = fake.shards_during(Outage::NoReplica, direct().slot());
        let lists = ConversationLists::new(shards, Arc::clone(&context.clock));
        let phone = Identity { user: bob.user.clone(), device: DeviceId(8) };
        let starts = lists.device_starts(&bob.user).await.expect("his own shard works");
        let open = UserCommand::MintSession {
            device: phone.device,
            name: String::new(),
            refresh_digest: chat::Digest([0; 32]),
            start_seqs: starts.start_seqs,
            list_start: starts.list_start,
        };
        fake.apply_user(&bob.user, &open);
        fake.send_direct(&alice, "bob", "new");
        fake.clock.advance(60_000);
        assert_eq!(connect_caught_up(&context, &phone).await.1, expected);
    }
}
