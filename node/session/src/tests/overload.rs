//! Tests of admission control: sessions in front of a cluster with a fixed capacity, in virtual time.

use std::sync::atomic::AtomicUsize;

use futures::future::join_all;
use tokio::time::{sleep, sleep_until, timeout_at};

use super::*;

/// The cluster completes one message per millisecond.
const SERVICE_TIME: Duration = Duration::from_millis(1);
/// The most unanswered messages that a client may have. With eight clients, this is enough to queue
/// two seconds of work.
const WINDOW: usize = 250;

/// A route that completes commands in order, at a fixed rate.
struct FixedCapacityRoute {
    fake: Arc<FakeCluster>,
    /// A delay that is added to every command, whatever the load.
    latency: Duration,
    /// The time at which the route will have finished the last queued command.
    busy_until: Mutex<Instant>,
    /// The most commands that were queued at once.
    longest_queue: AtomicUsize,
}

impl RouterBackend for FixedCapacityRoute {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        let now = Instant::now();
        let mut busy_until = self.busy_until.lock();
        *busy_until = now.max(*busy_until) + SERVICE_TIME;
        let queued = (*busy_until - now).div_duration_f64(SERVICE_TIME);
        self.longest_queue.fetch_max(queued as usize, Ordering::Relaxed);
        let done_at = *busy_until + self.latency;
        let outcome = self.fake.submit(slot, command);
        sleep_until(done_at).then(|()| outcome).boxed()
    }

    fn read_barrier(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        self.fake.read_barrier(slot)
    }

    fn fresh_at(&self, slot: u16) -> Option<Instant> {
        self.fake.fresh_at(slot)
    }
}

/// Sends a message every `interval` until `count` messages are stored in order, and returns how
/// many refusals it got.
///
/// The messages have no order numbers. After a refusal, the client waits for the suggested time and
/// continues from the refused message.
async fn offer(mut conn: TestClient, interval: Duration, count: u32) -> usize {
    let start = Instant::now();
    let mut paused_until = Instant::now();
    // For each attempt, the number of the message that it sent. The index is the attempt's tag.
    // Tags start at 1, so index 0 is a placeholder.
    let mut attempts: Vec<u32> = vec![0];
    let mut next = 1;
    let mut stored = 0;
    let mut unanswered = 0;
    let mut refusals = 0;
    // The tag of the first attempt that the client has made since it last went back to resend a
    // refused message.
    let mut first_current = 0;
    while stored < count {
        let frame = if next <= count && unanswered < WINDOW {
            let due = paused_until.max(start + interval * next);
            timeout_at(due, conn.next_frame()).await.ok()
        } else {
            Some(conn.next_frame().await)
        };
        let sent = match frame {
            Some(ServerFrame::Sent(sent)) => sent,
            Some(_) => continue,
            None => {
                conn.send(attempts.len() as u64, "reader", &format!("m{next}")).await;
                attempts.push(next);
                next += 1;
                unanswered += 1;
                continue;
            }
        };
        unanswered -= 1;
        let number = attempts[sent.tag as usize];
        match sent.result.expect("a result") {
            frames::sent::Result::Stored(result) => {
                assert_eq!((result.seq, result.duplicate), (u64::from(number), false));
                stored += 1;
            }
            frames::sent::Result::Problem(problem) => {
                assert_eq!(problem.code, "overloaded");
                assert!(problem.retryable && problem.retry_after_ms > 0, "{problem:?}");
                refusals += 1;
                if sent.tag as usize >= first_current {
                    next = number;
                    first_current = attempts.len();
                    paused_until = Instant::now() + Duration::from_millis(problem.retry_after_ms);
                }
            }
        }
    }
    refusals
}

/// Runs one client for each item of `loads`, which is a pair of `(milliseconds between messages,
/// number of messages)`. Returns the number of refusals for each client, and the
/// `FixedCapacityRoute` that handled their messages.
async fn run_clients(
    latency: Duration,
    loads: &[(u64, u32)],
) -> (Vec<usize>, Arc<FixedCapacityRoute>) {
    let (fake, ..) = setup();
    fake.create_user("reader", 3);
    let route = Arc::new(FixedCapacityRoute {
        fake: Arc::clone(&fake),
        latency,
        busy_until: Mutex::new(Instant::now()),
        longest_queue: AtomicUsize::new(0),
    });
    let context = Arc::new(session_context(&fake, Default::default(), route.clone()));
    let mut clients = Vec::new();
    for (device, (interval_ms, count)) in (10..).zip(loads) {
        let identity = fake.create_user(&format!("sender-{device}"), device);
        let conn = connect(&context, &identity).await;
        clients.push(offer(conn, Duration::from_millis(*interval_ms), *count));
    }
    // Wait until the writes from setting up the connections have completed.
    sleep(Duration::from_secs(5)).await;
    (join_all(clients).await, route)
}

#[tokio::test(start_paused = true)]
async fn twice_the_capacity_is_served_at_capacity_and_only_heavy_senders_are_refused() {
    let heavy = (4, 600);
    let medium = (20, 200);
    let light = (1000, 4);
    let loads = [[heavy; 8].as_slice(), &[medium, light, light]].concat();
    let started = Instant::now();
    let (refusals, route) = run_clients(Duration::ZERO, &loads).await;
    assert!(refusals[..8].iter().all(|count| *count > 0), "{refusals:?}");
    assert_eq!(refusals[8..], [0; 3]);
    let longest_queue = route.longest_queue.load(Ordering::Relaxed);
    assert!(longest_queue < 1000, "{longest_queue} of the 2,000 that the windows allow");
    let served: u32 = loads.iter().map(|(_, count)| count).sum();
    let elapsed = started.elapsed() - Duration::from_secs(5);
    let capacity = elapsed.div_duration_f64(SERVICE_TIME);
    assert!(f64::from(served) > 0.85 * capacity, "{served} of {capacity}");
}

#[tokio::test(start_paused = true)]
async fn distant_cluster_with_spare_capacity_refuses_nothing() {
    // The clients send 750 messages per second in total. With a latency of 800 ms, 600 messages are
    // in flight at a time.
    let (refusals, _) = run_clients(Duration::from_millis(800), &[(4, 600); 3]).await;
    assert_eq!(refusals, [0; 3]);
}

/// Sends a message to Bob. Returns its seq, or the code of its refusal.
async fn send_to_bob(conn: &mut TestClient, tag: u64, id: &str) -> Result<u64, String> {
    conn.send(tag, "bob", id).await;
    loop {
        if let ServerFrame::Sent(sent) = conn.next_frame().await {
            return match sent.result.expect("a result") {
                frames::sent::Result::Stored(stored) => Ok(stored.seq),
                frames::sent::Result::Problem(problem) => Err(problem.code),
            };
        }
    }
}

#[tokio::test(start_paused = true)]
async fn connection_waits_for_the_resend_of_a_message_that_the_shard_refused() {
    let (fake, context, alice, _bob) = setup();
    let (mut conn, _) = connect_caught_up(&context, &alice).await;
    assert_eq!(send_to_bob(&mut conn, 1, "m1").await, Ok(1));
    // Lets the writes of the connection setup complete, so that the fault hits the next message.
    sleep(Duration::from_millis(100)).await;
    fake.faults.lock().push_back(InjectedFault::QueueFull);
    let overloaded = Err("overloaded".to_owned());
    assert_eq!(send_to_bob(&mut conn, 2, "m2").await, overloaded);
    assert_eq!(send_to_bob(&mut conn, 3, "m3").await, overloaded, "although the shard has room");
    assert_eq!(send_to_bob(&mut conn, 4, "m2").await, Ok(2));
    assert_eq!(send_to_bob(&mut conn, 5, "m3").await, Ok(3));
}
