//! Tests of the pusher: grace periods, bounds, idle cost and isolation of slow hosts.

mod addresses;
mod channels;
mod remote_shard;

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chat::{PushCommand, PushId, PushTarget, UserCommand};
use delivery::fanout::{PartialMessage, TypingEvent};
use delivery::presence::RemotePresence;
use delivery::testing::{DeliveryState, NoOtherNodes, fake_delivery_node};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::clock::SeededEntropy;
use shard::read::history::MessageRange;
use shard::state::{Audience, ShardEvent, ShardListener as _};
use shard::testing::{FakeCluster, user};
use tokio::time::{sleep, timeout};
use transport::outgoing::{Error, Request, Response};

use super::super::job::JOB_DURATION_MAX;
use super::*;

/// Response time of the slow host, just below the request timeout.
const SLOW: Duration = Duration::from_secs(9);
/// Response time of the other hosts.
const QUICK: Duration = Duration::from_millis(100);
/// Long enough for the pusher to do all that is due.
const SETTLE: Duration = Duration::from_secs(600);
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(90 * 86_400);

/// Fake webhook servers that record the requested URLs. `slow.example` responds slowly and
/// `failing.example` with 503.
#[derive(Default)]
struct FakeServers(Mutex<Vec<String>>);

impl OutgoingHttp for FakeServers {
    fn send(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        let delay = if request.url.contains("//slow.") { SLOW } else { QUICK };
        let status = if request.url.contains("//failing.") { 503 } else { 204 };
        self.0.lock().push(request.url);
        Box::pin(async move {
            sleep(delay).await;
            Ok(Response { status, retry_after: None, body: Bytes::new(), ..Response::default() })
        })
    }
}

fn new_pusher(
    fake: &Arc<FakeCluster>,
    state: &DeliveryState,
    servers: &Arc<FakeServers>,
) -> Pusher {
    Pusher::new(PusherDeps {
        hints: PushHints::default(),
        budgets: Arc::new(Budgets::new(&Default::default())),
        cluster: ClusterView::for_test().with_settings(|| cluster_config::Settings {
            access_token_ttl: Duration::ZERO,
            refresh_token_ttl: SESSION_IDLE_TIMEOUT,
            ..Default::default()
        }),
        shards: state.shards.clone(),
        presence: state.presence.clone(),
        http: Arc::clone(servers) as _,
        clock: Arc::clone(&fake.clock) as _,
        entropy: Arc::new(SeededEntropy::new(1)),
        key: VapidKeySource::default(),
        services: Arc::default(),
        settings: PushConfig::default(),
    })
}

/// Creates a user with a webhook registration at the host `server`.
fn add_user_with_webhook(fake: &FakeCluster, name: &str, server: &str) {
    fake.create_user(name, 1);
    let url = format!("https://{server}.example/{name}");
    let target = PushTarget::Webhook { url, secret: [7; 32] };
    let command = PushCommand::Add { device: chat::DeviceId(1), target };
    fake.apply_user(&user(name), &UserCommand::Push { push: PushId(1), command });
}

/// Sends a direct message and publishes its event to `hints`.
fn send_with_hint(fake: &FakeCluster, hints: &PushHints, from: &str, to: &str, text: &str) {
    let sender = shard::read::profiles::Identity { user: user(from), device: chat::DeviceId(1) };
    let seq = fake.send_direct(&sender, to, text);
    let id = chat::ConversationId::direct(&user(from), &user(to));
    let message = Arc::new(fake.messages(id, MessageRange::single(seq)).expect("memory").remove(0));
    let conversation = fake.conversation(id).expect("memory").expect("it exists");
    let audience = Arc::new(Audience {
        kind: conversation.head.kind,
        members: conversation.members,
        is_channel: false,
    });
    hints.on_events(&[ShardEvent::Message { message, audience }]);
}

/// Creates Anna, and `count` other users who each have a webhook. Returns the names of those users.
fn add_users(fake: &FakeCluster, count: usize) -> Vec<String> {
    fake.create_user("anna", 1);
    let names: Vec<String> = (0..count).map(|number| format!("ben{number}")).collect();
    names.iter().for_each(|name| add_user_with_webhook(fake, name, "quick"));
    names
}

/// Runs `pusher` until a request goes to a URL that ends in `suffix`, and returns the virtual time
/// that this took.
async fn time_until_push(pusher: Pusher, servers: &FakeServers, suffix: &str) -> Duration {
    let stop = CancellationToken::new();
    let start = Instant::now();
    let running = tokio::spawn(pusher.run(stop.clone()));
    let pushed = async {
        while !servers.0.lock().iter().any(|url| url.ends_with(suffix)) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(120), pushed).await.expect("the push is sent");
    let elapsed = start.elapsed();
    stop.cancel();
    running.await.expect("no panic");
    elapsed
}

#[tokio::test(start_paused = true)]
async fn suspended_user_is_notified_only_after_the_suspension() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let anna = fake.create_user("anna", 1);
    for name in ["ben", "carl"] {
        add_user_with_webhook(&fake, name, "quick");
        fake.send_direct(&anna, name, "hello");
    }
    fake.apply_user(&user("ben"), &UserCommand::Suspend { suspended: true });
    let stop = CancellationToken::new();
    let running = tokio::spawn(new_pusher(&fake, &state, &servers).run(stop.clone()));
    sleep(Duration::from_secs(120)).await;
    assert_eq!(*servers.0.lock(), ["https://quick.example/carl"]);
    stop.cancel();
    running.await.expect("no panic");
    fake.apply_user(&user("ben"), &UserCommand::Suspend { suspended: false });
    time_until_push(new_pusher(&fake, &state, &servers), &servers, "/ben").await;
}

#[tokio::test(start_paused = true)]
async fn scan_does_not_restart_the_grace_period() {
    let grace = PushConfig::default().grace_period();
    // Run with and without a hint. Without one, as after a leader change, the scan alone must find
    // the message.
    for (users, hinted) in [1, 10].into_iter().flat_map(|users| [(users, true), (users, false)]) {
        let (fake, state) = fake_delivery_node();
        let servers = Arc::new(FakeServers::default());
        let pusher = new_pusher(&fake, &state, &servers);
        for name in (0..users).map(|number| format!("ben{number}")) {
            add_user_with_webhook(&fake, &name, "quick");
        }
        fake.send_direct(&fake.create_user("anna", 1), "ben0", "hello");
        if hinted {
            pusher.hints.users.insert(user("ben0"));
        }
        let elapsed = time_until_push(pusher, &servers, "/ben0").await;
        assert!((grace..grace + TICK_INTERVAL).contains(&elapsed), "{users} users: {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn retries_do_not_restart_another_registrations_grace_period() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let mut pusher = new_pusher(&fake, &state, &servers);
    let settings = &mut Arc::get_mut(&mut pusher.context).expect("not shared yet").settings;
    settings.retry_min_ms = 100;
    settings.retry_max_ms = 100;
    settings.attempts_max = u32::MAX;
    let grace = settings.grace_period();
    add_user_with_webhook(&fake, "ben", "failing");
    let anna = fake.create_user("anna", 1);
    fake.send_direct(&anna, "ben", "first");
    let context = Arc::clone(&pusher.context);
    let failed = PushJob {
        badge: Default::default(),
        context,
        user: user("ben"),
        grace_elapsed: true,
        channel: None,
        retries: UserRetries::new(),
    }
    .run()
    .await;
    assert_eq!(failed.retries.len(), 1, "the first registration is being retried");
    pusher.handle_job_result(Ok(failed));

    let target =
        PushTarget::Webhook { url: "https://quick.example/second".into(), secret: [7; 32] };
    let command = PushCommand::Add { device: chat::DeviceId(1), target };
    fake.apply_user(&user("ben"), &UserCommand::Push { push: PushId(2), command });
    fake.send_direct(&anna, "ben", "second");
    pusher.hints.users.insert(user("ben"));
    let elapsed = time_until_push(pusher, &servers, "/second").await;
    assert!((grace..grace + TICK_INTERVAL).contains(&elapsed), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_host_does_not_delay_pushes_to_other_hosts() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    let anna = fake.create_user("anna", 1);
    let slow = (0..2 * JOBS_MAX).map(|number| (format!("ben{number}"), "slow"));
    for (name, server) in slow.chain([("zoe".to_owned(), "quick")]) {
        add_user_with_webhook(&fake, &name, server);
        fake.send_direct(&anna, &name, "hello");
        pusher.hints.users.insert(user(&name));
    }
    let stop = CancellationToken::new();
    let running = tokio::spawn(pusher.run(stop.clone()));
    let pushed = async {
        while !servers.0.lock().iter().any(|url| url.ends_with("/zoe")) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SLOW, pushed).await.expect("the fast host is notified before the slow host responds");
    assert!(servers.0.lock().len() > 1, "the slow host also received requests");
    stop.cancel();
    running.await.expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn fast_host_receives_a_thousand_pushes_within_seconds() {
    const USERS: usize = 2 * JOBS_MAX;
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    let anna = fake.create_user("anna", 1);
    for name in (0..USERS).map(|number| format!("ben{number}")) {
        add_user_with_webhook(&fake, &name, "quick");
        fake.send_direct(&anna, &name, "hello");
        pusher.hints.users.insert(user(&name));
    }
    let stop = CancellationToken::new();
    let running = tokio::spawn(pusher.run(stop.clone()));
    let pushed = async {
        while servers.0.lock().len() < USERS {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(5), pushed)
        .await
        .expect("all pushes are sent within 5 s, including the 2 s grace period");
    stop.cancel();
    running.await.expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn rows_read_do_not_depend_on_the_number_of_idle_users() {
    let mut heads_read = Vec::new();
    for users in [1, 200] {
        let (fake, state) = fake_delivery_node();
        let servers = Arc::new(FakeServers::default());
        let pusher = new_pusher(&fake, &state, &servers);
        let hints = pusher.hints.clone();
        for name in add_users(&fake, users) {
            send_with_hint(&fake, &hints, "anna", &name, "first");
        }
        assert!(hints.take_messages().conversations.is_empty(), "no registration is known yet");
        let running = tokio::spawn(pusher.run(CancellationToken::new()));
        sleep(SETTLE).await;
        assert_eq!(servers.0.lock().len(), users);
        let take_reads = || {
            [&fake.tables.lists_read, &fake.tables.heads_read]
                .map(|count| count.swap(0, Ordering::Relaxed))
        };
        take_reads();
        sleep(2 * SETTLE).await;
        assert_eq!(take_reads(), [0, 0], "an idle pusher reads nothing");
        send_with_hint(&fake, &hints, "anna", "ben0", "second");
        sleep(SETTLE).await;
        assert_eq!(servers.0.lock().len(), users + 1);
        heads_read.push(take_reads());
        running.abort();
    }
    assert_eq!(heads_read[0], heads_read[1]);
}

#[tokio::test(start_paused = true)]
async fn users_beyond_the_timer_bound_are_notified() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let mut pusher = new_pusher(&fake, &state, &servers);
    pusher.timers = DueQueue::new("push", 4, Instant::now());
    let names = add_users(&fake, 40);
    let hints = pusher.hints.clone();
    let running = tokio::spawn(pusher.run(CancellationToken::new()));
    sleep(SETTLE).await;
    names.iter().for_each(|name| send_with_hint(&fake, &hints, "anna", name, "hello"));
    sleep(SETTLE).await;
    assert_eq!(servers.0.lock().iter().collect::<BTreeSet<_>>().len(), names.len());
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn messages_from_before_a_leader_change_or_in_a_snapshot_are_pushed() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let mut pusher = new_pusher(&fake, &state, &servers);
    let is_leader = Arc::new(AtomicBool::new(true));
    let hints = pusher.hints.clone();
    let flag = Arc::clone(&is_leader);
    pusher.cluster = pusher.cluster.with_leader_slots(move || {
        if flag.load(Ordering::Relaxed) { LeaderSlots::all() } else { LeaderSlots::default() }
    });
    add_users(&fake, 1);
    let running = tokio::spawn(pusher.run(CancellationToken::new()));
    let pushes = async || {
        sleep(SETTLE).await;
        servers.0.lock().len()
    };
    assert_eq!(pushes().await, 0);
    is_leader.store(false, Ordering::Relaxed);
    send_with_hint(&fake, &hints, "anna", "ben0", "to-a-follower");
    assert_eq!(pushes().await, 0);
    is_leader.store(true, Ordering::Relaxed);
    assert_eq!(pushes().await, 1);
    send_with_hint(&fake, &PushHints::default(), "anna", "ben0", "in-a-snapshot");
    assert_eq!(pushes().await, 1);
    hints.on_state_replaced(0..1);
    assert_eq!(pushes().await, 2);
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn message_is_pushed_when_its_conversation_reaches_the_users_list_later() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    add_users(&fake, 1);
    let ben = user("ben0");
    let hints = pusher.hints.clone();
    let running = tokio::spawn(pusher.run(CancellationToken::new()));
    sleep(SETTLE).await;
    send_with_hint(&fake, &hints, "anna", "ben0", "hello");
    // The fake cluster adds the conversation to Ben's list at once. Undo that, to simulate a
    // delayed outbox.
    let conversation = chat::ConversationId::direct(&user("anna"), &ben);
    fake.apply_user(
        &ben,
        &UserCommand::RemoveFromList { conversation, left: chat::ChangeNumber(0) },
    );
    sleep(SETTLE).await;
    assert!(servers.0.lock().is_empty());
    let to = chat::ListTarget::Peer(user("anna"));
    let joined = chat::ChangeNumber(0);
    fake.apply_user(
        &ben,
        &UserCommand::AddToList { conversation, to, joined, is_unsolicited: false, adder: None },
    );
    // The user's shard publishes this event when it applies the addition.
    hints.on_events(&[ShardEvent::PushStateChanged(ben)]);
    sleep(SETTLE).await;
    assert_eq!(servers.0.lock().len(), 1);
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn notification_that_could_not_be_committed_is_retried_without_a_hint() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    add_users(&fake, 1);
    send_with_hint(&fake, &pusher.hints, "anna", "ben0", "hello");
    fake.partitioned.store(true, Ordering::Relaxed);
    let running = tokio::spawn(pusher.run(CancellationToken::new()));
    for expected in [0, 1] {
        sleep(SETTLE).await;
        assert_eq!(servers.0.lock().len(), expected);
        fake.partitioned.store(false, Ordering::Relaxed);
    }
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn job_stops_at_its_time_limit_and_the_next_one_continues() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    add_user_with_webhook(&fake, "ben", "slow");
    for number in 0..5 {
        let sender = fake.create_user(&format!("anna{number}"), 1);
        fake.send_direct(&sender, "ben", "hello");
    }
    let run_job = async || {
        let context = Arc::clone(&pusher.context);
        let start = Instant::now();
        let run_job = PushJob {
            badge: Default::default(),
            context,
            user: user("ben"),
            grace_elapsed: true,
            channel: None,
            retries: UserRetries::new(),
        };
        assert!(!run_job.run().await.next.is_empty(), "a follow-up job is always scheduled");
        assert!(start.elapsed() < JOB_DURATION_MAX + SLOW, "it took {:?}", start.elapsed());
        servers.0.lock().len()
    };
    assert_eq!(
        [run_job().await, run_job().await, run_job().await],
        [2, 4, 5],
        "each notification is sent once"
    );
}

#[tokio::test(start_paused = true)]
async fn conversations_are_read_once_for_all_registrations() {
    let (fake, state) = fake_delivery_node();
    let context = new_pusher(&fake, &state, &Arc::default()).context;
    let ben = fake.create_user("ben", 1);
    fake.create_user("anna", 2);
    for number in 1..=5 {
        let url = format!("https://quick.example/{number}");
        let target = PushTarget::Webhook { url, secret: [7; 32] };
        let command = PushCommand::Add { device: ben.device, target };
        fake.apply_user(&ben.user, &UserCommand::Push { push: PushId(number), command });
    }
    fake.send_direct(&ben, "anna", "hello");
    let before = fake.tables.heads_read.load(Ordering::Relaxed);
    PushJob {
        badge: Default::default(),
        context,
        user: ben.user,
        grace_elapsed: true,
        channel: None,
        retries: UserRetries::new(),
    }
    .run()
    .await;
    assert_eq!(fake.tables.heads_read.load(Ordering::Relaxed) - before, 1);
}

#[tokio::test(start_paused = true)]
async fn a_registration_ends_when_its_session_lapses() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let context = new_pusher(&fake, &state, &servers).context;
    add_user_with_webhook(&fake, "ben", "quick");
    fake.clock.advance(u64::try_from(SESSION_IDLE_TIMEOUT.as_millis()).expect("small") + 1);
    fake.send_direct(&fake.create_user("anna", 1), "ben", "hello");
    PushJob {
        badge: Default::default(),
        context,
        user: user("ben"),
        grace_elapsed: true,
        channel: None,
        retries: UserRetries::new(),
    }
    .run()
    .await;
    assert!(servers.0.lock().is_empty());
    assert!(
        fake.push_registrations(&user("ben")).expect("the fake replica cannot fail").is_empty()
    );
}

/// Simulates another node that Ben is connected to. While the pusher asks it for Ben's presence,
/// Ben's receipt is committed and he disconnects.
struct LeavesAfterConfirming(Arc<FakeCluster>);

impl RemotePresence for LeavesAfterConfirming {
    fn any_online(&self, name: &UserId, foreground_only: bool) -> BoxFuture<'static, bool> {
        let device = chat::DeviceId(1);
        let seq = chat::Seq(1);
        let unreadable = Default::default();
        let confirm = chat::Command::Confirm {
            user: user("ben"),
            device,
            seq,
            read: false,
            hidden: false,
            unreadable,
        };
        if *name == user("ben") {
            self.0.apply(chat::ConversationId::direct(&user("anna"), name), &confirm);
        }
        NoOtherNodes.any_online(name, foreground_only)
    }

    fn register(&self, name: &UserId) -> BoxFuture<'static, ()> {
        NoOtherNodes.register(name)
    }

    fn send_typing(&self, typing: &TypingEvent, to: &[UserId]) -> BoxFuture<'static, ()> {
        NoOtherNodes.send_typing(typing, to)
    }

    fn send_partial(&self, partial: &PartialMessage, to: &[UserId]) -> BoxFuture<'static, ()> {
        NoOtherNodes.send_partial(partial, to)
    }
}

#[tokio::test(start_paused = true)]
async fn receipt_that_is_committed_just_before_its_user_leaves_prevents_the_push() {
    let (fake, mut state) = fake_delivery_node();
    let remote = Arc::new(LeavesAfterConfirming(Arc::clone(&fake)));
    let clock = Arc::clone(&fake.clock);
    state.presence = Presence::new(state.session_registry.clone(), remote, fake.shards(), clock);
    let servers = Arc::new(FakeServers::default());
    let anna = fake.create_user("anna", 2);
    for name in ["ben", "carl"] {
        add_user_with_webhook(&fake, name, "quick");
        fake.send_direct(&anna, name, "hello");
    }
    let running = new_pusher(&fake, &state, &servers).run(CancellationToken::new());
    timeout(Duration::from_secs(120), running).await.expect_err("it runs until it is stopped");
    assert_eq!(*servers.0.lock(), ["https://quick.example/carl"]);
}

#[tokio::test(start_paused = true)]
async fn jobs_of_a_user_wait_for_their_debt_and_delay_nobody_else() {
    let (fake, state) = fake_delivery_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    for name in add_users(&fake, 2) {
        send_with_hint(&fake, &pusher.hints, "anna", &name, "hello");
    }
    let budget = pusher.context.budgets.of(&runtime::cost::Payer::Jobs(user("ben0")));
    budget.charge_cpu(Duration::from_secs(20));
    time_until_push(pusher, &servers, "/ben0").await;
    assert!(!budget.is_in_debt());
    assert_eq!(*servers.0.lock(), ["https://quick.example/ben1", "https://quick.example/ben0"]);
}
