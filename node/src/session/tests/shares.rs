//! A flood on a link while somebody else chats.

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::*;
use crate::gateway::limits::{Cost, Spender};

/// Messages of a flood: 1,000 more than the largest burst.
const FLOOD: u64 = 3100;
/// Of them without an answer.
const UNDER_WAY: u64 = 32;

/// Answers how long it took.
async fn flood(link: &mut Client, messages: u64) -> Duration {
    let begun = Instant::now();
    for tag in 1..=messages + UNDER_WAY {
        if tag <= messages {
            link.send(tag, "carol", &format!("m{tag}")).await;
        }
        if let Some(oldest) = tag.checked_sub(UNDER_WAY).filter(|oldest| *oldest > 0) {
            assert_eq!(link.stored(oldest).await.seq, oldest, "late, but neither lost nor refused");
        }
    }
    begun.elapsed()
}

/// Says something after each pause, and never waits for the answer.
async fn chat(link: &mut Client, pause: Duration, tags: std::ops::Range<u64>) {
    for tag in tags {
        sleep(pause).await;
        let begun = Instant::now();
        link.send(tag, "carol", &format!("m{tag}")).await;
        link.stored(tag).await;
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}

/// How long bob's flood takes while alice says something after each pause, and then how long a new link of his waits to be heard.
async fn flood_beside(pause: Duration, messages: u64) -> (Duration, Duration) {
    let (fake, parts, alice, bob) = people();
    fake.join("carol", 3);
    let ((mut hers, _), (mut his, _)) =
        (caught_up(&parts, &alice).await, caught_up(&parts, &bob).await);
    chat(&mut hers, pause, 1..10).await;
    let floods = async {
        let took = flood(&mut his, messages).await;
        let begun = Instant::now();
        connect(&parts, &bob).await.until_pong().await;
        (took, begun.elapsed())
    };
    tokio::select! {
        took = floods => took,
        () = chat(&mut hers, pause, 10..u64::MAX) => unreachable!("she goes on"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_waits_for_those_who_chat_and_loses_nothing() {
    let (took, next_link) = flood_beside(Duration::from_millis(100), FLOOD).await;
    // Two messages in each of two turns a second.
    assert!(took > Duration::from_secs(1000 / 4), "{took:?}");
    assert!(took < Duration::from_secs(FLOOD / 4), "and no fewer: {took:?}");
    assert!(next_link > Duration::ZERO, "another link is no way around it");
}

#[tokio::test(start_paused = true)]
async fn a_full_outbox_is_spread_over_a_moment_and_a_small_one_is_not() {
    let took = async |messages| flood_beside(Duration::from_millis(100), messages).await.0;
    assert_eq!(took(60).await, Duration::ZERO);
    // 320 a second, but for the first 80.
    let full = took(400).await;
    assert!((900..1500).contains(&full.as_millis()), "{full:?}");
}

#[tokio::test(start_paused = true)]
async fn a_flood_that_disturbs_hardly_anybody_waits_for_nothing() {
    assert_eq!(flood_beside(Duration::from_secs(1), FLOOD).await, (Duration::ZERO, Duration::ZERO));
}

/// A node where alice has just chatted, her link, and bob, who spent his burst before and has just made so many calls.
async fn bob_has_spent(calls: u32) -> (Arc<Parts>, Client, Identity) {
    let (fake, parts, alice, bob) = people();
    fake.join("carol", 3);
    let (mut hers, _) = caught_up(&parts, &alice).await;
    let call = |_| {
        parts.limits.spend(Instant::now(), &Spender::User(bob.user.clone()), Cost::CALL);
    };
    (0..=500).for_each(call);
    chat(&mut hers, Duration::from_millis(100), 1..10).await;
    (0..calls).for_each(call);
    (parts, hers, bob)
}

#[tokio::test(start_paused = true)]
async fn many_messages_in_one_frame_are_no_way_around_it() {
    let (parts, mut hers, bob) = bob_has_spent(1).await;
    let stop = CancellationToken::new();
    let mut his = link(&parts, Encoding::Text, Some(token(&parts, &bob)), &stop);
    let item =
        |n| json!({ "receiverId": "carol", "messageId": format!("m{n}"), "messageText": "x" });
    let frame = json!({ "payload": (1..=20).map(item).collect::<Vec<_>>() });
    let answered = async {
        his.frame().await;
        his.write(frame.to_string().into()).await;
        let (begun, mut places) = (Instant::now(), Vec::new());
        while places.len() < 20 {
            let frame: Value = serde_json::from_slice(&his.frame().await).expect("JSON");
            let items = frame["payload"].as_array().into_iter().flatten();
            places.extend(items.map(|item| item["sequence"].as_u64().expect("it is stored")));
        }
        assert_eq!(places, (1..=20).collect::<Vec<_>>());
        begun.elapsed()
    };
    tokio::select! {
        took = answered => assert!(took >= Duration::from_secs(4), "{took:?}"),
        () = chat(&mut hers, Duration::from_millis(100), 10..u64::MAX) => unreachable!("she goes on"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_that_waits_is_told_so_again_before_its_client_would_give_it_up() {
    // Turns of a tenth of a second.
    let (parts, _hers, bob) = bob_has_spent(51).await;
    let begun = Instant::now();
    let frames = connect(&parts, &bob).await.until_pong().await;
    let held = frames.iter().filter_map(|frame| match frame {
        ServerFrame::Held(held) => Some(held.for_ms),
        _ => None,
    });
    assert_eq!(held.collect::<Vec<_>>(), [2000, 2000, 1100]);
    assert_eq!(begun.elapsed(), Duration::from_millis(5100));
}
