//! Tests of fair-share throttling: one user floods a connection while another chats.

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::*;
use crate::auth::rate_limits::{Cost, ShareOwner};

/// Messages in a flood: 1,000 more than the largest burst.
const FLOOD: u64 = 3100;
/// Messages of a flood that are unanswered at a time.
const IN_FLIGHT: u64 = 32;

/// Sends `messages` pipelined messages and returns how long that took.
async fn flood(conn: &mut TestClient, messages: u64) -> Duration {
    let started = Instant::now();
    for tag in 1..=messages + IN_FLIGHT {
        if tag <= messages {
            conn.send(tag, "carol", &format!("m{tag}")).await;
        }
        if let Some(oldest) = tag.checked_sub(IN_FLIGHT).filter(|oldest| *oldest > 0) {
            assert_eq!(
                conn.expect_stored(oldest).await.seq,
                oldest,
                "delayed, but neither lost nor refused"
            );
        }
    }
    started.elapsed()
}

/// Sends a message after each pause, and asserts that it is acknowledged without delay.
async fn chat(conn: &mut TestClient, pause: Duration, tags: std::ops::Range<u64>) {
    for tag in tags {
        sleep(pause).await;
        let started = Instant::now();
        conn.send(tag, "carol", &format!("m{tag}")).await;
        conn.expect_stored(tag).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}

/// Bob floods while Alice sends a message after each pause. Returns the duration of the flood, and
/// how long a new connection of Bob's then waits for a pong.
async fn flood_while_chatting(pause: Duration, messages: u64) -> (Duration, Duration) {
    let (fake, context, alice, bob) = setup();
    fake.create_user("carol", 3);
    let ((mut alice_conn, _), (mut bob_conn, _)) =
        (connect_caught_up(&context, &alice).await, connect_caught_up(&context, &bob).await);
    chat(&mut alice_conn, pause, 1..10).await;
    let floods = async {
        let elapsed = flood(&mut bob_conn, messages).await;
        let started = Instant::now();
        connect(&context, &bob).await.until_pong().await;
        (elapsed, started.elapsed())
    };
    tokio::select! {
        elapsed = floods => elapsed,
        () = chat(&mut alice_conn, pause, 10..u64::MAX) => unreachable!("Alice never stops chatting"),
    }
}

#[tokio::test(start_paused = true)]
async fn flood_is_throttled_while_others_chat_and_loses_nothing() {
    let (elapsed, reconnect_delay) = flood_while_chatting(Duration::from_millis(100), FLOOD).await;
    // Two turns per second, with two messages each.
    assert!(elapsed > Duration::from_secs(1000 / 4), "{elapsed:?}");
    assert!(elapsed < Duration::from_secs(FLOOD / 4), "throttled too much: {elapsed:?}");
    assert!(reconnect_delay > Duration::ZERO, "a new connection must not bypass the throttle");
}

#[tokio::test(start_paused = true)]
async fn large_burst_is_paced_and_small_one_is_not() {
    let flood_time =
        async |messages| flood_while_chatting(Duration::from_millis(100), messages).await.0;
    assert_eq!(flood_time(60).await, Duration::ZERO);
    // 320 per second after the first 80.
    let full = flood_time(400).await;
    assert!((900..1500).contains(&full.as_millis()), "{full:?}");
}

#[tokio::test(start_paused = true)]
async fn flood_on_a_quiet_node_is_not_throttled() {
    assert_eq!(
        flood_while_chatting(Duration::from_secs(1), FLOOD).await,
        (Duration::ZERO, Duration::ZERO)
    );
}

/// Returns a node on which Alice has just chatted, her connection, and Bob, who used up his burst
/// and then made `calls` more calls.
async fn setup_over_share(calls: u32) -> (Arc<SessionContext>, TestClient, Identity) {
    let (fake, context, alice, bob) = setup();
    fake.create_user("carol", 3);
    let (mut alice_conn, _) = connect_caught_up(&context, &alice).await;
    let call = |_| {
        context.limits.charge_share(
            Instant::now(),
            &ShareOwner::User(bob.user.clone()),
            Cost::REQUEST,
        );
    };
    (0..=500).for_each(call);
    chat(&mut alice_conn, Duration::from_millis(100), 1..10).await;
    (0..calls).for_each(call);
    (context, alice_conn, bob)
}

#[tokio::test(start_paused = true)]
async fn batching_messages_in_one_frame_does_not_bypass_throttle() {
    let (context, mut alice_conn, bob) = setup_over_share(1).await;
    let stop = CancellationToken::new();
    let mut bob_conn =
        open_connection(&context, Encoding::Text, Some(token(&context, &bob)), &stop);
    let item =
        |n| json!({ "receiverId": "carol", "messageId": format!("m{n}"), "messageText": "x" });
    let frame = json!({ "payload": (1..=20).map(item).collect::<Vec<_>>() });
    let answered = async {
        bob_conn.read_frame().await;
        bob_conn.write(frame.to_string().into()).await;
        let (started, mut seqs) = (Instant::now(), Vec::new());
        while seqs.len() < 20 {
            let frame: Value = serde_json::from_slice(&bob_conn.read_frame().await).expect("JSON");
            let items = frame["payload"].as_array().into_iter().flatten();
            seqs.extend(items.map(|item| item["sequence"].as_u64().expect("it is stored")));
        }
        assert_eq!(seqs, (1..=20).collect::<Vec<_>>());
        started.elapsed()
    };
    tokio::select! {
        elapsed = answered => assert!(elapsed >= Duration::from_secs(4), "{elapsed:?}"),
        () = chat(&mut alice_conn, Duration::from_millis(100), 10..u64::MAX) => unreachable!("Alice never stops chatting"),
    }
}

#[tokio::test(start_paused = true)]
async fn throttle_notice_is_repeated_before_client_times_out() {
    // Each call adds 100 ms to the wait.
    let (context, _alice_conn, bob) = setup_over_share(51).await;
    let started = Instant::now();
    let frames = connect(&context, &bob).await.until_pong().await;
    let throttled = frames.iter().filter_map(|frame| match frame {
        ServerFrame::Throttled(throttled) => Some(throttled.for_ms),
        _ => None,
    });
    assert_eq!(throttled.collect::<Vec<_>>(), [2000, 2000, 1100]);
    assert_eq!(started.elapsed(), Duration::from_millis(5100));
}
