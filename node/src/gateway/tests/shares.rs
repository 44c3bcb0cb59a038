//! Floods of calls while others chat.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;
use crate::gateway::limits::Spender;

/// From one call of a burst to the next, but for the first so many.
const HURRIED: Duration = Duration::from_micros(12_500);
const AT_ONCE: usize = 17;
/// And after a burst.
const INTERVAL: Duration = Duration::from_millis(100);

/// Somebody says ten things a second, from some time before this ends.
async fn chat(parts: &Arc<Parts>) {
    let (parts, person) = (Arc::clone(parts), Spender::User(user("person")));
    tokio::spawn(async move {
        loop {
            parts.limits.spoke(Instant::now(), &person);
            sleep(Duration::from_millis(100)).await;
        }
    });
    sleep(Duration::from_secs(1)).await;
}

/// The status of the answer, and how long it took.
async fn get(parts: &Arc<Parts>, path: &str, token: &str) -> (u16, Duration) {
    let begun = Instant::now();
    let answer = ask(parts, "GET", path, Some(token), Value::Null).await;
    (answer.status.as_u16(), begun.elapsed())
}

/// Calls again and again, always with this answer, until a burst is spent and a turn of the greedy has just come.
async fn spend_burst(parts: &Arc<Parts>, path: &str, token: &str, status: u16) {
    let mut waits = Vec::new();
    while waits.last() != Some(&INTERVAL) {
        let (answer, waited) = get(parts, path, token).await;
        assert!(answer == status && waits.len() < 600, "{answer} after {waits:?}");
        waits.push(waited);
    }
    assert_eq!(waits[..AT_ONCE], [Duration::ZERO; AT_ONCE]);
    // Timers know whole milliseconds.
    let is_hurried = |waited: &Duration| waited.abs_diff(HURRIED) < Duration::from_millis(1);
    assert!(waits[AT_ONCE..500].iter().all(is_hurried), "{waits:?}");
}

#[tokio::test(start_paused = true)]
async fn calls_beyond_a_fair_share_wait_in_line_and_then_are_told_to_come_back() {
    let (fake, parts, _, hers) = people();
    let his = token(&parts, &fake.join("carol", 3));
    chat(&parts).await;
    spend_burst(&parts, "/v1/conversations", &hers, 200).await;
    let (flood, other) = tokio::join!(
        join_all((0..100).map(|_| get(&parts, "/v1/conversations", &hers))),
        get(&parts, "/v1/conversations", &his),
    );
    assert_eq!(other, (200, Duration::ZERO), "somebody else at the same address");
    let (answered, refused): (Vec<_>, Vec<_>) =
        flood.into_iter().partition(|(status, _)| *status == 200);
    let mut waits: Vec<Duration> = answered.into_iter().map(|(_, waited)| waited).collect();
    waits.sort();
    assert_eq!(waits, (1..=20).map(|turn| INTERVAL * turn).collect::<Vec<_>>());
    assert!(refused.iter().all(|(status, _)| *status == 429), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn of_calls_at_one_moment_those_are_answered_that_the_peak_rate_reaches_in_two_seconds() {
    let (_fake, parts, _, token) = people();
    chat(&parts).await;
    let all = join_all((0..300).map(|_| get(&parts, "/v1/conversations", &token))).await;
    let count = |status| all.iter().filter(|(answer, _)| *answer == status).count();
    assert_eq!((count(200), count(429)), (AT_ONCE + 160, 300 - AT_ONCE - 160));
}

#[tokio::test(start_paused = true)]
async fn an_address_that_is_refused_without_end_waits_for_refusals_and_for_nothing_else() {
    for (path, status) in [("/v1/conversations", 401), ("/nowhere", 404), ("/v1/users", 405)] {
        let (_fake, parts, _, token) = people();
        chat(&parts).await;
        spend_burst(&parts, path, "forged", status).await;
        assert_eq!(get(&parts, path, "forged").await, (status, INTERVAL));
        assert_eq!(get(&parts, "/v1/conversations", &token).await, (200, Duration::ZERO));
        assert_eq!(get(&parts, "/v1/users/nobody", &token).await, (404, Duration::ZERO));
        let flood = join_all((0..200).map(|_| get(&parts, path, "forged"))).await;
        assert_eq!(flood.into_iter().max(), Some((status, Duration::from_secs(2))), "no longer");
    }
}

#[tokio::test(start_paused = true)]
async fn few_wrong_passwords_of_one_address_are_looked_at_while_others_chat() {
    let (fake, parts) = world();
    post(&parts, "/v1/users", credentials("alice", "secret")).await;
    let login = async |password| post(&parts, "/v1/sessions", credentials("alice", password)).await;
    chat(&parts).await;
    for _ in 0..16 {
        assert_problem(&login("wrong").await, 401, "wrong_credentials");
    }
    fake.partitioned.store(true, Ordering::Relaxed);
    let told = login("secret").await;
    assert_problem(&told, 429, "rate_limited");
    fake.partitioned.store(false, Ordering::Relaxed);
    sleep(Duration::from_millis(told.body["retry_after_ms"].as_u64().expect("when"))).await;
    for _ in 0..3 {
        let (one, other) = tokio::join!(login("secret"), login("secret"));
        assert_eq!([one.status.as_u16(), other.status.as_u16()], [201, 429], "one at a time");
        sleep(INTERVAL).await;
    }
}
