//! Bulk transfers: completion, aborts, backpressure and cancellation from either end.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use transport::peer::{Lane, PeerError};

use crate::nodes::{Options, TEST_TIMEOUT, TestNode, connected_pair, eventually};

const CHUNK_BYTES: usize = 64 << 10;

/// Returns a counter of polled chunks, and a stream of `count` chunks.
fn chunks(count: usize) -> (Arc<AtomicUsize>, BoxStream<'static, Result<Bytes, String>>) {
    let pulled = Arc::new(AtomicUsize::new(0));
    let counter = pulled.clone();
    let stream = futures::stream::iter(0..count).map(move |n| {
        counter.fetch_add(1, Ordering::SeqCst);
        Ok(Bytes::from(vec![u8::try_from(n % 251).expect("small"); CHUNK_BYTES]))
    });
    (pulled, stream.boxed())
}

async fn wait_for(notify: &tokio::sync::Notify) {
    tokio::time::timeout(TEST_TIMEOUT, notify.notified())
        .await
        .expect("notified before the timeout");
}

fn received(node: &TestNode) -> Vec<Result<Bytes, PeerError>> {
    node.recorder.chunks.lock().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_arrives_complete_and_in_order() {
    let (a, b) = connected_pair(Options::default).await;
    let (_, stream) = chunks(300);
    let result = a.transport.send_bulk(2, Bytes::from_static(b"fast"), stream).await;
    assert_eq!(result, Ok(Bytes::from((300 * CHUNK_BYTES).to_string())));
    for (n, chunk) in received(&b).into_iter().enumerate() {
        let chunk = chunk.expect("intact");
        assert!(chunk.len() == CHUNK_BYTES && usize::from(chunk[0]) == n % 251, "chunk {n}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_receiver_applies_backpressure() {
    let (a, b) = connected_pair(Options::default).await;
    let (pulled, stream) = chunks(10_000);
    let sending = tokio::spawn(a.transport.send_bulk(2, Bytes::from_static(b"slow"), stream));
    wait_for(&b.recorder.first_chunk).await;
    // Give a sender without backpressure plenty of time to run ahead.
    for _ in 0..500 {
        let hi = Bytes::from_static(b"hi");
        assert!(
            a.transport.call(2, Lane::Raft, hi, TEST_TIMEOUT).await.is_ok(),
            "bulk must not block other lanes"
        );
    }
    let in_flight = pulled.load(Ordering::SeqCst) * CHUNK_BYTES;
    assert!(in_flight < 32 << 20, "{in_flight} bytes were pulled for one chunk read");
    // Cancelling the sender also cancels the receiving handler.
    sending.abort();
    wait_for(&b.recorder.aborted).await;
}

#[tokio::test]
async fn receiver_can_abort_a_transfer() {
    let (a, _b) = connected_pair(Options::default).await;
    let (pulled, stream) = chunks(10_000);
    let result = a.transport.send_bulk(2, Bytes::from_static(b"leave"), stream).await;
    assert_eq!(result, Err(PeerError::Refused("enough".into())));
    assert!(pulled.load(Ordering::SeqCst) < 10_000, "the rest was not sent");
}

#[tokio::test]
async fn aborted_transfer_is_not_mistaken_for_complete() {
    let (a, b) = connected_pair(Options::default).await;
    let (_, stream) = chunks(3);
    let stream = stream.chain(futures::stream::iter([Err("disk_gone".to_owned())])).boxed();
    let result = a.transport.send_bulk(2, Bytes::from_static(b"fast"), stream).await;
    assert_eq!(result, Err(PeerError::Refused("disk_gone".into())));
    eventually("the receiver sees the error", async || {
        received(&b).last() == Some(&Err(PeerError::Lost))
    })
    .await;
}

#[tokio::test]
async fn oversized_chunk_is_refused() {
    let (a, _b) = connected_pair(Options::default).await;
    let large = futures::stream::iter([Ok(Bytes::from(vec![0; (1 << 20) + 1]))]).boxed();
    let result = a.transport.send_bulk(2, Bytes::from_static(b"fast"), large).await;
    assert_eq!(result, Err(PeerError::Refused("too_large".into())));
}

#[tokio::test]
async fn partition_fails_a_transfer_with_lost() {
    let (a, b) = connected_pair(Options::default).await;
    let (_, stream) = chunks(10_000);
    let sending = tokio::spawn(a.transport.send_bulk(2, Bytes::from_static(b"slow"), stream));
    wait_for(&b.recorder.first_chunk).await;
    a.transport.partition_from([2].into());
    let result = sending.await.expect("not aborted");
    assert_eq!(result, Err(PeerError::Lost));
}
