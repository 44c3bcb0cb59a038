//! Tests of resume tokens. A resumed connection must receive the same data as a new connection,
//! while the node loads fewer conversations for it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use chat::{ChangeMessage, Command, MessageId, MessageOp};
use delivery::fanout::SessionRegistry;
use delivery::resume::ResumeToken;
use parking_lot::RwLock;
use runtime::clock::SeededEntropy;
use shard::read::query::{Shards, TestPlacement};
use shard::state::ShardListener as _;

use super::*;

/// The seqs and change numbers that a connection received during catch-up, by conversation.
type Received = BTreeMap<Vec<u8>, (Vec<u64>, Vec<u64>)>;

/// A connection that has caught up.
struct Connected {
    client: TestClient,
    received: Received,
    /// The last resume token that it received.
    token: String,
    reset: bool,
}

/// Connects with `resume` and reads everything up to the end of catch-up, including the resume
/// token after it.
async fn connect_with_resume(
    context: &Arc<SessionContext>,
    identity: &Identity,
    resume: Option<&str>,
) -> Connected {
    let mut client = open_connection(context, Encoding::Binary, None, &CancellationToken::new());
    let resume = resume.map(str::to_owned);
    let hello = frames::Hello {
        device: String::new(),
        token: token(context, identity),
        version: 1,
        resume,
        nodes: false,
        background: false,
        heads: false,
    };
    client.request(ClientFrame::Hello(hello)).await;
    let ServerFrame::Welcome(welcome) = client.next_frame().await else {
        panic!("expected a welcome first")
    };
    let mut received = Received::new();
    let mut token = welcome.resume;
    let mut reset = welcome.reset;
    let mut caught_up = false;
    // Ping twice, so that the second pong comes after the resume token that follows catch-up.
    let mut pongs = 0;
    while pongs < 2 {
        let frames =
            if caught_up { client.until_pong().await } else { vec![client.next_frame().await] };
        pongs += usize::from(caught_up);
        for frame in frames {
            match frame {
                ServerFrame::Deliver(deliver) => {
                    for message in deliver.messages {
                        let id = message.conversation.to_vec();
                        received.entry(id).or_default().0.push(message.seq);
                    }
                }
                ServerFrame::Changes(changes) => {
                    for change in changes.changes {
                        let id = change.conversation.to_vec();
                        received.entry(id).or_default().1.push(change.number);
                    }
                }
                ServerFrame::CaughtUp(_) => caught_up = true,
                ServerFrame::Resume(resume) if resume.reset => reset = true,
                ServerFrame::Resume(resume) => token = resume.token,
                ServerFrame::Status(_) => {}
                other => panic!("unexpected {other:?}"),
            }
        }
    }
    Connected { client, received, token, reset }
}

/// The number of users who write to Bob.
const PEERS: u64 = 6;

fn peer(number: u64) -> Identity {
    Identity { user: user(&format!("p{number}")), device: DeviceId(100 + number) }
}

fn random_below(rng: &SeededEntropy, below: u64) -> u64 {
    rng.next_u64() % below
}

/// Applies one random operation: a peer sends a message, or Bob reacts to one or confirms.
fn apply_random_op(fake: &FakeCluster, rng: &SeededEntropy, bob: &Identity, step: u64) {
    let peer = peer(random_below(rng, PEERS));
    let id = ConversationId::direct(&peer.user, &bob.user);
    let last = fake.head(id).expect("memory").map_or(Seq(0), |head| head.last_seq);
    match random_below(rng, 5) {
        0 | 1 => {
            fake.send_direct(&peer, "bob", &format!("s{step}"));
        }
        2 if last > Seq(0) => {
            let seq = Seq(1 + random_below(rng, last.0));
            let change = ChangeMessage {
                by: bob.user.clone(),
                device: bob.device,
                change_id: MessageId::parse(&format!("c{step}")).expect("valid"),
                seq,
                op: MessageOp::React("+1".to_owned()),
            };
            fake.apply(id, &Command::Change(change));
        }
        3 if last > Seq(0) => {
            let user = bob.user.clone();
            let device = bob.device;
            let seq = last;
            fake.apply(
                id,
                &Command::Confirm {
                    user,
                    device,
                    seq,
                    read: false,
                    hidden: false,
                    unreadable: Default::default(),
                },
            );
        }
        4 if last > Seq(0) => {
            let user = bob.user.clone();
            let device = bob.device;
            let change = fake.head(id).expect("memory").expect("it exists").last_change;
            fake.apply(id, &Command::ConfirmChanges { user, device, change });
        }
        _ => {}
    }
}

#[tokio::test(start_paused = true)]
async fn resumed_connection_gets_the_same_as_a_new_one() {
    let mut resumed = 0;
    for seed in 1..=30 {
        let rng = SeededEntropy::new(seed);
        let (fake, context) = fake_session_node();
        let bob = fake.create_user("bob", 2);
        for number in 0..PEERS {
            let peer = peer(number);
            fake.create_user(peer.user.as_str(), peer.device.0);
        }
        let mut tokens: Vec<String> = Vec::new();
        for step in 0..40 {
            apply_random_op(&fake, &rng, &bob, step);
            if random_below(&rng, 4) > 0 {
                continue;
            }
            let full = connect_with_resume(&context, &bob, Some("")).await;
            // Any earlier token must work, not only the newest.
            let which = random_below(&rng, tokens.len() as u64 + 1) as usize;
            if let Some(token) = tokens.get(which) {
                let again = connect_with_resume(&context, &bob, Some(token)).await;
                assert_eq!(again.received, full.received, "seed {seed}, step {step}");
                resumed += usize::from(!again.reset);
                tokens.push(again.token);
            }
            // A token reflects everything that happened up to the time it was issued.
            tokens.push(full.token);
        }
    }
    assert!(resumed > 100, "only {resumed} connections resumed");
}

#[tokio::test(start_paused = true)]
async fn go_away_carries_an_up_to_date_resume_token() {
    // Repeat the scenario, because it is random whether the driver sees the hint or the stop signal
    // first.
    for _ in 0..20 {
        stop_with_hint_in_flight().await;
    }
}

async fn stop_with_hint_in_flight() {
    let (fake, context, alice, bob) = setup();
    let stop = CancellationToken::new();
    let mut client =
        open_connection(&context, Encoding::Binary, Some(token(&context, &bob)), &stop);
    while !matches!(client.next_frame().await, ServerFrame::CaughtUp(_)) {}
    fake.send_direct(&alice, "bob", "one");
    stop.cancel();
    let resume = loop {
        if let ServerFrame::GoAway(go_away) = client.next_frame().await {
            break go_away.resume;
        }
    };
    // Add a message in another conversation. Alice's message must still be delivered, because the
    // token lists it as unconfirmed.
    let carol = fake.create_user("carol", 3);
    fake.send_direct(&carol, "bob", "two");
    let connected = connect_with_resume(&context, &bob, Some(&resume)).await;
    let received: Vec<_> = connected.received.into_values().collect();
    assert!(!connected.reset);
    let once = (vec![1], vec![]);
    assert_eq!(received, [once.clone(), once], "the unconfirmed message and the new one");
}

#[tokio::test(start_paused = true)]
async fn unusable_resume_token_resets_without_losing_messages() {
    let (fake, context, alice, bob) = setup();
    fake.send_direct(&alice, "bob", "one");
    let first = connect_with_resume(&context, &bob, Some("")).await;
    assert!(!first.reset && !first.token.is_empty());
    let other_users_token = connect_with_resume(&context, &alice, Some("")).await.token;
    // A node that started after the token was issued has no record of the changes that far back.
    let later = Arc::new(session_context(&fake, SessionRegistry::default(), fake.clone()));
    later.recent_activity.on_started(raft::GroupId(1), 0..chat::SLOTS, 1_000_000);
    for (context, presented) in
        [(&context, other_users_token.as_str()), (&context, "x"), (&later, &first.token)]
    {
        let connected = connect_with_resume(context, &bob, Some(presented)).await;
        assert!(connected.reset, "{presented}");
        assert_eq!(connected.received, first.received);
    }
    let connected = connect_with_resume(&context, &bob, None).await;
    assert!(!connected.reset && connected.received == first.received);
    drop(connected.client);
}

/// The routing backend of a lagging node that has not applied a split yet, and so treats two shards
/// as one. It records the read barriers that it is asked for.
struct SplittingRoute {
    fake: Arc<FakeCluster>,
    barriers: Mutex<Vec<u16>>,
}

const HALF: u16 = chat::SLOTS / 2;

impl RouterBackend for SplittingRoute {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        self.fake.submit(slot, command)
    }

    fn read_barrier(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        self.barriers.lock().push(slot);
        self.fake.read_barrier(slot)
    }
}

#[tokio::test]
async fn resume_across_split_catches_up_with_both_shards() {
    let (fake, _, _alice, bob) = setup();
    fake.add_direct_conversations("bob", 0..30);
    let route = Arc::new(SplittingRoute { fake: Arc::clone(&fake), barriers: Mutex::default() });
    let mut context = session_context(&fake, SessionRegistry::default(), route.clone());
    context.recent_activity.on_started(raft::GroupId(2), HALF..chat::SLOTS, 0);
    context.recent_activity.on_slots_reduced(raft::GroupId(1), 0..HALF);
    let remote = vec![fake.new_local_shard(1, 0..HALF), fake.new_local_shard(2, HALF..chat::SLOTS)];
    let placement = Arc::new(RwLock::new(TestPlacement { local: Vec::new(), remote }));
    context.shards = Shards::with_test_placement(placement, context.router.clone());
    // The token comes from a node that has already applied the split.
    let resume_from = ResumeToken {
        has_heads: false,
        indexes: [(1, 99), (2, 99)].into(),
        unacked: Some(BTreeSet::new()),
        has_channels: false,
    };
    let loaded = setup::load_positions(
        Arc::new(context),
        bob,
        Recency::Linearizable,
        Some(resume_from),
        None,
    )
    .await;
    assert_eq!(loaded.expect("memory").mode, setup::LoadMode::Resumed);
    let barriers = route.barriers.lock();
    let [_list, first, second] = barriers[..] else { panic!("{barriers:?}") };
    assert!(first < HALF && HALF <= second, "{barriers:?}");
}

#[tokio::test(start_paused = true)]
async fn resume_reads_do_not_depend_on_other_users_traffic() {
    let (fake, context, alice, bob) = setup();
    let mut token = connect_with_resume(&context, &bob, Some("")).await.token;
    fake.send_direct(&alice, "bob", "one");
    let mut lookups = Vec::new();
    for others in [0, 9000] {
        for number in 0..others {
            let receiver = user(&format!("other{number}"));
            let id = ConversationId::direct(&alice.user, &receiver);
            fake.send_in(id, &alice, Some(receiver), "hello");
        }
        // Let the previous connection close, so that its reads are not counted.
        tokio::time::sleep(TEST_TIMEOUT).await;
        fake.tables.members_read.store(0, Ordering::Relaxed);
        let connected = connect_with_resume(&context, &bob, Some(&token)).await;
        assert!(!connected.reset);
        assert_eq!(connected.received.into_values().collect::<Vec<_>>(), [(vec![1], vec![])]);
        lookups.push(fake.tables.members_read.load(Ordering::Relaxed));
        token = connected.token;
    }
    assert!(lookups[0] > 0 && lookups[0] == lookups[1], "{lookups:?}");
}

#[tokio::test]
async fn resume_without_conversations_catches_up_only_with_the_list() {
    let (fake, _, _alice, bob) = setup();
    let route = Arc::new(SplittingRoute { fake: Arc::clone(&fake), barriers: Mutex::default() });
    let context = session_context(&fake, SessionRegistry::default(), route.clone());
    let resume_from = ResumeToken {
        has_heads: false,
        indexes: [(1, 99)].into(),
        unacked: Some(BTreeSet::new()),
        has_channels: false,
    };
    let slot = bob.user.slot();
    let loaded = setup::load_positions(
        Arc::new(context),
        bob,
        Recency::Linearizable,
        Some(resume_from),
        None,
    )
    .await;
    assert_eq!(loaded.expect("memory").mode, setup::LoadMode::Resumed);
    assert_eq!(*route.barriers.lock(), [slot]);
}
