//! Tests of fair-share throttling: request floods while other users are chatting.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;
use crate::auth::rate_limits::ShareOwner;

/// Spacing of requests at the peak rate, after the first [`UNDELAYED_REQUESTS`].
const PEAK_INTERVAL: Duration = Duration::from_micros(12_500);
const UNDELAYED_REQUESTS: usize = 17;
/// Spacing of requests once the burst is exhausted.
const PENALTY_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a user who sends ten messages a second, and waits until the node counts as busy.
async fn start_chatting(state: &Arc<ApiState>) {
    let (state, person) = (Arc::clone(state), ShareOwner::User(user("person")));
    tokio::spawn(async move {
        loop {
            state.limits.record_message(Instant::now(), &person);
            sleep(Duration::from_millis(100)).await;
        }
    });
    sleep(Duration::from_secs(1)).await;
}

/// Sends a GET request and returns its status and latency.
async fn get(state: &Arc<ApiState>, path: &str, token: &str) -> (u16, Duration) {
    let started = Instant::now();
    let response = send_json(state, "GET", path, Some(token), Value::Null).await;
    (response.status.as_u16(), started.elapsed())
}

/// Repeats a request, which must return `status`, until the burst is exhausted and one request was
/// delayed at the penalty rate.
async fn exhaust_burst(state: &Arc<ApiState>, path: &str, token: &str, status: u16) {
    let mut waits = Vec::new();
    while waits.last() != Some(&PENALTY_INTERVAL) {
        let (actual, waited) = get(state, path, token).await;
        assert!(actual == status && waits.len() < 600, "{actual} after {waits:?}");
        waits.push(waited);
    }
    assert_eq!(waits[..UNDELAYED_REQUESTS], [Duration::ZERO; UNDELAYED_REQUESTS]);
    // Timers have millisecond resolution.
    let is_at_peak_rate =
        |waited: &Duration| waited.abs_diff(PEAK_INTERVAL) < Duration::from_millis(1);
    assert!(waits[UNDELAYED_REQUESTS..500].iter().all(is_at_peak_rate), "{waits:?}");
}

#[tokio::test(start_paused = true)]
async fn requests_over_fair_share_are_delayed_then_rate_limited() {
    let (fake, state, _, alice_token) = alice_and_bob();
    let carol_token = token(&state, &fake.create_user("carol", 3));
    start_chatting(&state).await;
    exhaust_burst(&state, "/v1/conversations", &alice_token, 200).await;
    let (flood, other) = tokio::join!(
        join_all((0..100).map(|_| get(&state, "/v1/conversations", &alice_token))),
        get(&state, "/v1/conversations", &carol_token),
    );
    assert_eq!(other, (200, Duration::ZERO), "another user at the same address is not delayed");
    let (served, rejected): (Vec<_>, Vec<_>) =
        flood.into_iter().partition(|(status, _)| *status == 200);
    let mut waits: Vec<Duration> = served.into_iter().map(|(_, waited)| waited).collect();
    waits.sort();
    assert_eq!(waits, (1..=20).map(|position| PENALTY_INTERVAL * position).collect::<Vec<_>>());
    assert!(rejected.iter().all(|(status, _)| *status == 429), "{rejected:?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_are_served_up_to_two_seconds_of_peak_rate() {
    let (_fake, state, _, token) = alice_and_bob();
    start_chatting(&state).await;
    let all = join_all((0..300).map(|_| get(&state, "/v1/conversations", &token))).await;
    let count = |status| all.iter().filter(|(actual, _)| *actual == status).count();
    assert_eq!(
        (count(200), count(429)),
        (UNDELAYED_REQUESTS + 160, 300 - UNDELAYED_REQUESTS - 160)
    );
}

#[tokio::test(start_paused = true)]
async fn flood_of_rejected_requests_delays_only_rejections() {
    for (path, status) in [("/v1/conversations", 401), ("/nowhere", 404), ("/v1/users", 405)] {
        let (_fake, state, _, token) = alice_and_bob();
        start_chatting(&state).await;
        exhaust_burst(&state, path, "forged", status).await;
        assert_eq!(get(&state, path, "forged").await, (status, PENALTY_INTERVAL));
        assert_eq!(get(&state, "/v1/conversations", &token).await, (200, Duration::ZERO));
        assert_eq!(get(&state, "/v1/users/nobody", &token).await, (404, Duration::ZERO));
        let flood = join_all((0..200).map(|_| get(&state, path, "forged"))).await;
        assert_eq!(
            flood.into_iter().max(),
            Some((status, Duration::from_secs(2))),
            "the delay is capped"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_passwords_are_throttled_per_address_on_busy_node() {
    let (fake, state) = fake_node();
    post(&state, "/v1/users", credentials("alice", "a secret")).await;
    let login = async |password| post(&state, "/v1/sessions", credentials("alice", password)).await;
    start_chatting(&state).await;
    for _ in 0..16 {
        assert_problem(&login("wrong").await, 401, "wrong_credentials");
    }
    fake.partitioned.store(true, Ordering::Relaxed);
    let response = login("a secret").await;
    assert_problem(&response, 429, "rate_limited");
    fake.partitioned.store(false, Ordering::Relaxed);
    sleep(Duration::from_millis(response.body["retry_after_ms"].as_u64().expect("when"))).await;
    for _ in 0..3 {
        let (one, other) = tokio::join!(login("a secret"), login("a secret"));
        assert_eq!([one.status.as_u16(), other.status.as_u16()], [201, 429], "one at a time");
        sleep(PENALTY_INTERVAL).await;
    }
}
