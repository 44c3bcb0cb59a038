//! Calls between nodes: ordering, volume, limits, timeouts and error classification.

use std::time::Duration;

use bytes::Bytes;
use transport::peer::{Lane, PeerError};

use crate::nodes::{Options, TEST_TIMEOUT, connected_pair, eventually};

fn number(n: usize) -> Bytes {
    Bytes::from(n.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_calls_arrive_in_order_and_get_matching_responses() {
    let (a, b) = connected_pair(Options::default).await;
    for lane in Lane::ALL {
        b.recorder.calls.lock().clear();
        let calls: Vec<_> =
            (0..10_000).map(|n| a.transport.call(2, lane, number(n), TEST_TIMEOUT)).collect();
        for (n, call) in calls.into_iter().enumerate() {
            assert_eq!(call.await, Ok(number(n)));
        }
        let arrived = b.recorder.calls.lock();
        let expected: Vec<_> = (0..10_000).map(|n| (1, lane, number(n))).collect();
        assert!(*arrived == expected, "calls arrived out of order on {lane:?}");
    }
}

#[tokio::test]
async fn one_way_request_is_handled_in_order_with_calls() {
    let (a, b) = connected_pair(Options::default).await;
    b.recorder.calls.lock().clear();
    a.transport.send(2, Lane::Raft, number(1));
    assert_eq!(a.transport.call(2, Lane::Raft, number(2), TEST_TIMEOUT).await, Ok(number(2)));
    assert_eq!(*b.recorder.calls.lock(), [1, 2].map(|n| (1, Lane::Raft, number(n))));
}

#[tokio::test]
async fn handler_refusal_carries_its_code() {
    let (a, _b) = connected_pair(Options::default).await;
    let result =
        a.transport.call(2, Lane::Forward, Bytes::from_static(b"refuse"), TEST_TIMEOUT).await;
    assert_eq!(result, Err(PeerError::Refused("not_today".into())));
}

#[tokio::test]
async fn unanswered_call_times_out_and_the_lane_stays_usable() {
    let (a, _b) = connected_pair(Options::default).await;
    let hold = Bytes::from_static(b"hold");
    let result = a.transport.call(2, Lane::Raft, hold, Duration::from_millis(30)).await;
    assert_eq!(result, Err(PeerError::Timeout));
    assert_eq!(a.transport.call(2, Lane::Raft, number(1), TEST_TIMEOUT).await, Ok(number(1)));
}

#[tokio::test]
async fn calls_beyond_the_in_flight_limit_are_refused_at_both_ends() {
    let (a, b) = connected_pair(Options::default).await;
    let hold = Bytes::from_static(b"hold");
    let mut pending = Vec::new();
    let refused = loop {
        let mut call = a.transport.call(2, Lane::Forward, hold.clone(), TEST_TIMEOUT);
        match futures::poll!(&mut call) {
            std::task::Poll::Pending => pending.push(call),
            std::task::Poll::Ready(result) => break result,
        }
        assert!(pending.len() <= 100_000, "the in-flight limit was never reached");
    };
    assert_eq!(refused, Err(PeerError::Refused("overloaded".into())));
    let other = a.transport.call(2, Lane::Raft, number(7), TEST_TIMEOUT).await;
    assert_eq!(other, Ok(number(7)), "a full lane does not affect other lanes");
    eventually("the pending calls arrive", async || b.recorder.held_call_count() == pending.len())
        .await;
    drop(pending);
    // The caller has dropped its calls, but the receiver still has them in flight. So this time it
    // is the receiver that refuses the new call, and it does so without closing the stream.
    let refused = a.transport.call(2, Lane::Forward, number(8), TEST_TIMEOUT).await;
    assert_eq!(refused, Err(PeerError::Refused("overloaded".into())));
}

#[tokio::test]
async fn oversized_request_is_refused_before_it_is_sent() {
    let (a, b) = connected_pair(Options::default).await;
    let large = Bytes::from(vec![0; (8 << 20) + 1]);
    let result = a.transport.call(2, Lane::Forward, large, TEST_TIMEOUT).await;
    assert_eq!(result, Err(PeerError::Refused("too_large".into())));
    assert!(b.recorder.calls.lock().is_empty());
    let largest = Bytes::from(vec![1; 8 << 20]);
    let result = a.transport.call(2, Lane::Forward, largest.clone(), TEST_TIMEOUT).await;
    assert!(result == Ok(largest), "the largest call passes");
}

#[tokio::test]
async fn dropped_call_is_not_sent() {
    let (a, b) = connected_pair(Options::default).await;
    // This call is dropped before the connection can take it from the queue, so it is never sent.
    drop(a.transport.call(2, Lane::Forward, Bytes::from_static(b"never"), TEST_TIMEOUT));
    assert_eq!(a.transport.call(2, Lane::Forward, number(1), TEST_TIMEOUT).await, Ok(number(1)));
    let arrived = b.recorder.calls.lock().clone();
    assert_eq!(arrived, vec![(1, Lane::Forward, number(1))]);
}

#[tokio::test]
async fn call_to_unknown_peer_is_unreachable() {
    let (a, _b) = connected_pair(Options::default).await;
    let result = a.transport.call(77, Lane::Raft, number(1), TEST_TIMEOUT).await;
    assert_eq!(result, Err(PeerError::Unreachable));
}
