//! Tests of the pusher: grace periods, sweep bounds and isolation of slow hosts.

use std::collections::HashSet;

use bytes::Bytes;
use chat::{PushCommand, PushId, PushTarget, UserCommand};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use transport::outgoing::{Error, Request, Response};

use super::super::job::JOB_DURATION_MAX;
use super::super::schedule::UserRetries;
use super::*;
use crate::api::ApiState;
use crate::api::fake::{FakeCluster, fake_node, user};
use crate::runtime::clock::SeededEntropy;

/// Response time of the slow host, just below the request timeout.
const SLOW: Duration = Duration::from_secs(9);
/// Response time of the other hosts.
const QUICK: Duration = Duration::from_millis(100);
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(90 * 86_400);

/// Fake webhook servers that record the requested URLs. `slow.example` responds slowly and
/// `failing.example` with 503.
#[derive(Default)]
struct FakeServers(Mutex<Vec<String>>);

impl PushHttpClient for FakeServers {
    fn send(&self, request: Request) -> BoxFuture<'static, Result<Response, Error>> {
        let delay = if request.url.contains("//slow.") { SLOW } else { QUICK };
        let status = if request.url.contains("//failing.") { 503 } else { 204 };
        self.0.lock().push(request.url);
        Box::pin(async move {
            sleep(delay).await;
            Ok(Response { status, retry_after: None, body: Bytes::new() })
        })
    }
}

fn new_pusher(fake: &Arc<FakeCluster>, state: &ApiState, servers: &Arc<FakeServers>) -> Pusher {
    Pusher::new(PusherDeps {
        hints: PushHints::default(),
        is_leader: Arc::new(|_| true),
        replica: Arc::clone(fake) as _,
        router: state.router.clone(),
        presence: state.presence.clone(),
        http: Arc::clone(servers) as _,
        clock: Arc::clone(&fake.clock) as _,
        entropy: Arc::new(SeededEntropy::new(1)),
        key: VapidKeySource::default(),
        services: Arc::default(),
        settings: PushConfig::default(),
        session_idle_timeout: Arc::new(|| SESSION_IDLE_TIMEOUT),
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

/// Runs `new_pusher` until a request goes to a URL that ends in `suffix`; returns the virtual time
/// taken.
async fn time_until_push(pusher: Pusher, servers: &FakeServers, suffix: &str) -> Duration {
    let (stop, start) = (CancellationToken::new(), Instant::now());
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
    let (fake, state) = fake_node();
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
async fn sweep_does_not_restart_the_grace_period() {
    let grace = PushConfig::default().grace_period();
    // Without a hint, as after a leader change, the sweep alone must find the message.
    for (users, hinted) in (1..=10).flat_map(|users| [(users, true), (users, false)]) {
        let (fake, state) = fake_node();
        let servers = Arc::new(FakeServers::default());
        let pusher = new_pusher(&fake, &state, &servers);
        for name in (0..users).map(|number| format!("ben{number}")) {
            add_user_with_webhook(&fake, &name, "quick");
            pusher.hints.add_registered(&user(&name));
        }
        fake.send_direct(&fake.create_user("anna", 1), "ben0", "hello");
        if hinted {
            pusher.hints.add_hint(&user("ben0"));
        }
        let elapsed = time_until_push(pusher, &servers, "/ben0").await;
        assert!(
            (grace..grace + SWEEP_STEP_INTERVAL).contains(&elapsed),
            "{users} users: {elapsed:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retries_do_not_restart_another_registrations_grace_period() {
    let (fake, state) = fake_node();
    let servers = Arc::new(FakeServers::default());
    let mut pusher = new_pusher(&fake, &state, &servers);
    let settings = &mut Arc::get_mut(&mut pusher.context).expect("not shared yet").settings;
    (settings.retry_min_ms, settings.retry_max_ms, settings.attempts_max) = (100, 100, u32::MAX);
    let grace = settings.grace_period();
    add_user_with_webhook(&fake, "ben", "failing");
    let anna = fake.create_user("anna", 1);
    fake.send_direct(&anna, "ben", "first");
    let context = Arc::clone(&pusher.context);
    let failed =
        PushJob { context, user: user("ben"), grace_elapsed: true, retries: UserRetries::new() }
            .run()
            .await;
    assert_eq!(failed.retries.len(), 1, "the first registration is being retried");
    pusher.handle_job_result(failed);

    let target =
        PushTarget::Webhook { url: "https://quick.example/second".into(), secret: [7; 32] };
    let command = PushCommand::Add { device: chat::DeviceId(1), target };
    fake.apply_user(&user("ben"), &UserCommand::Push { push: PushId(2), command });
    fake.send_direct(&anna, "ben", "second");
    pusher.hints.add_hint(&user("ben"));
    let elapsed = time_until_push(pusher, &servers, "/second").await;
    assert!((grace..grace + SWEEP_STEP_INTERVAL).contains(&elapsed), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_host_does_not_delay_pushes_to_other_hosts() {
    let (fake, state) = fake_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    let anna = fake.create_user("anna", 1);
    let slow = (0..2 * JOBS_MAX).map(|number| (format!("ben{number}"), "slow"));
    for (name, server) in slow.chain([("zoe".to_owned(), "quick")]) {
        add_user_with_webhook(&fake, &name, server);
        fake.send_direct(&anna, &name, "hello");
        pusher.hints.add_hint(&user(&name));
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
    let (fake, state) = fake_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    let anna = fake.create_user("anna", 1);
    for name in (0..USERS).map(|number| format!("ben{number}")) {
        add_user_with_webhook(&fake, &name, "quick");
        fake.send_direct(&anna, &name, "hello");
        pusher.hints.add_hint(&user(&name));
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
async fn sweep_steps_are_bounded_and_a_pass_covers_all_users() {
    const USERS: usize = 40_000;
    let (fake, state) = fake_node();
    let mut pusher = new_pusher(&fake, &state, &Arc::default());
    (0..USERS).for_each(|number| pusher.hints.add_registered(&user(&format!("ben{number}"))));
    let mut scheduled = HashSet::new();
    for _ in 0..USERS.div_ceil(SWEEP_STEP_JOBS_MAX) {
        pusher.sweep_step();
        let before = scheduled.len();
        while let Some((user, _)) = pusher.schedule.take_due(Instant::now()) {
            scheduled.insert(user);
        }
        assert!(
            scheduled.len() - before <= SWEEP_STEP_JOBS_MAX,
            "{} after {before}",
            scheduled.len()
        );
    }
    assert_eq!(scheduled.len(), USERS);
}

#[tokio::test(start_paused = true)]
async fn sweep_pass_keeps_its_duration_when_users_are_added() {
    const USERS: usize = 1000;
    let (fake, state) = fake_node();
    let mut pusher = new_pusher(&fake, &state, &Arc::default());
    pusher.hints.add_registered(&user("anna"));
    pusher.sweep_step();
    (1..USERS).for_each(|number| pusher.hints.add_registered(&user(&format!("ben{number}"))));
    let steps =
        PushConfig::default().sweep_interval().as_millis() / SWEEP_STEP_INTERVAL.as_millis();
    (0..steps).for_each(|_| pusher.sweep_step());
    let mut scheduled = HashSet::new();
    while let Some((user, _)) = pusher.schedule.take_due(Instant::now()) {
        scheduled.insert(user);
    }
    assert_eq!(scheduled.len(), USERS);
}

#[tokio::test(start_paused = true)]
async fn job_stops_at_its_time_limit_and_the_next_one_continues() {
    let (fake, state) = fake_node();
    let servers = Arc::new(FakeServers::default());
    let pusher = new_pusher(&fake, &state, &servers);
    add_user_with_webhook(&fake, "ben", "slow");
    for number in 0..5 {
        let sender = fake.create_user(&format!("anna{number}"), 1);
        fake.send_direct(&sender, "ben", "hello");
    }
    let run_job = async || {
        let (context, start) = (Arc::clone(&pusher.context), Instant::now());
        let run_job = PushJob {
            context,
            user: user("ben"),
            grace_elapsed: true,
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
async fn expensive_account_is_scanned_once_per_job_and_swept_less_often() {
    let (fake, state) = fake_node();
    let mut pusher = new_pusher(&fake, &state, &Arc::default());
    let ben = fake.create_user("ben", 1);
    fake.create_user("anna", 2);
    for number in 1..=5 {
        let url = format!("https://quick.example/{number}");
        let target = PushTarget::Webhook { url, secret: [7; 32] };
        let command = PushCommand::Add { device: ben.device, target };
        fake.apply_user(&ben.user, &UserCommand::Push { push: PushId(number), command });
    }
    for number in 0..900 {
        fake.send_direct(&ben, "anna", &number.to_string());
    }
    pusher.hints.add_registered(&ben.user);
    let context = Arc::clone(&pusher.context);
    let job = PushJob { context, user: ben.user, grace_elapsed: true, retries: UserRetries::new() };
    let result = job.run().await;
    assert!((900..1000).contains(&result.rows), "{}", result.rows);
    pusher.handle_job_result(result);
    pusher.sweep_step();
    assert_eq!(pusher.schedule.next_at(), None);
    sleep(Duration::from_secs(1)).await;
    pusher.sweep_step();
    assert!(pusher.schedule.next_at().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_registration_ends_when_its_session_lapses() {
    let (fake, state) = fake_node();
    let servers = Arc::new(FakeServers::default());
    let context = new_pusher(&fake, &state, &servers).context;
    add_user_with_webhook(&fake, "ben", "quick");
    fake.clock.advance(u64::try_from(SESSION_IDLE_TIMEOUT.as_millis()).expect("small") + 1);
    fake.send_direct(&fake.create_user("anna", 1), "ben", "hello");
    PushJob { context, user: user("ben"), grace_elapsed: true, retries: UserRetries::new() }
        .run()
        .await;
    assert!(servers.0.lock().is_empty());
    assert!(
        fake.push_registrations(&user("ben")).expect("the fake replica cannot fail").is_empty()
    );
}
