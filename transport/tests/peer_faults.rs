//! Failure detection for killed, unresponsive and partitioned peers, and the errors that calls
//! return meanwhile.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use tokio::sync::broadcast;
use transport::peer::{Lane, LivenessEvent, PeerConnectionError, PeerError};

use crate::nodes::{
    CLUSTER, Options, TEST_TIMEOUT, TestNode, add_as_peers, connected_pair, eventually, new_ca,
    start, wait_connected,
};

fn hi() -> Bytes {
    Bytes::from_static(b"hi")
}

async fn next_event(events: &mut broadcast::Receiver<LivenessEvent>) -> LivenessEvent {
    let event = tokio::time::timeout(TEST_TIMEOUT, events.recv()).await;
    event.expect("an event arrives in time").expect("the transport is running")
}

/// A node on its own runtime, so that all its tasks can be killed at once like a process.
struct Process {
    runtime: Option<tokio::runtime::Runtime>,
    node: TestNode,
}

impl Process {
    async fn start(ca: &transport::ca::CertificateAuthority, id: u64, options: Options) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let _guard = runtime.enter();
        let started = start(ca, id, options);
        // The future is polled on the test's runtime, but the tasks and sockets that it creates
        // belong to the runtime entered above.
        let node = started.await;
        drop(_guard);
        Process { runtime: Some(runtime), node }
    }

    fn kill(mut self) {
        self.runtime.take().expect("killed once").shutdown_background();
        std::mem::drop(self.node);
    }
}

/// Options with a failure timeout so long that only connection loss can mark a peer dead.
fn without_failure_timeout() -> Options {
    Options { cluster: CLUSTER, failure_timeout: Duration::from_secs(3600), ..Options::default() }
}

#[tokio::test(flavor = "current_thread")]
async fn killed_peer_is_detected_before_the_failure_timeout() {
    let ca = new_ca();
    let a = start(&ca, 1, without_failure_timeout()).await;
    let b = Process::start(&ca, 2, without_failure_timeout()).await;
    add_as_peers(1, &a.transport, 2, &b.node.transport);
    wait_connected(&a.transport, 2).await;
    let mut events = a.transport.subscribe_liveness();
    let lost = a.transport.call(2, Lane::Forward, Bytes::from_static(b"hold"), TEST_TIMEOUT);
    eventually("the call arrived", async || b.node.recorder.held_call_count() == 1).await;
    b.kill();
    assert_eq!(next_event(&mut events).await, LivenessEvent { node: 2, alive: false });
    assert_eq!(lost.await, Err(PeerError::Lost), "the peer may have processed the call");
    let unsent = a.transport.call(2, Lane::Forward, hi(), TEST_TIMEOUT).await;
    assert_eq!(unsent, Err(PeerError::Unreachable), "it was definitely not sent");
    assert!(!a.transport.is_alive(2));
}

#[tokio::test]
async fn unresponsive_peer_is_declared_dead_and_its_calls_are_lost() {
    let (a, b) = connected_pair(Options::default).await;
    let mut events = a.transport.subscribe_liveness();
    let pending = a.transport.call(2, Lane::Forward, Bytes::from_static(b"hold"), TEST_TIMEOUT);
    eventually("the call arrived", async || b.recorder.held_call_count() == 1).await;
    // Like a frozen process: connections stay open but nothing arrives.
    b.transport.partition_from(BTreeSet::from([1]));
    assert_eq!(next_event(&mut events).await, LivenessEvent { node: 2, alive: false });
    assert_eq!(pending.await, Err(PeerError::Lost));
    eventually("every lane reports a timeout", async || {
        let failures = a.transport.status(2).expect("known").failures;
        failures.iter().all(|f| {
            matches!(f, Some(PeerConnectionError::Unresponsive | PeerConnectionError::TimedOut))
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_blocks_both_directions_and_healing_restores_all_lanes() {
    let ca = new_ca();
    let a = start(&ca, 1, Options::default()).await;
    let b = start(&ca, 2, Options::default()).await;
    let c = start(&ca, 3, Options::default()).await;
    add_as_peers(1, &a.transport, 2, &b.transport);
    add_as_peers(1, &a.transport, 3, &c.transport);
    add_as_peers(2, &b.transport, 3, &c.transport);
    for (transport, peers) in
        [(&a.transport, [2, 3]), (&b.transport, [1, 3]), (&c.transport, [1, 2])]
    {
        for peer in peers {
            wait_connected(transport, peer).await;
        }
    }
    for _ in 0..3 {
        let mut at_a = a.transport.subscribe_liveness();
        let mut at_b = b.transport.subscribe_liveness();
        a.transport.partition_from(BTreeSet::from([2]));
        assert_eq!(next_event(&mut at_a).await, LivenessEvent { node: 2, alive: false });
        assert_eq!(next_event(&mut at_b).await, LivenessEvent { node: 1, alive: false });
        for lane in Lane::ALL {
            assert_eq!(
                a.transport.call(2, lane, hi(), TEST_TIMEOUT).await,
                Err(PeerError::Unreachable)
            );
            assert_eq!(
                b.transport.call(1, lane, hi(), TEST_TIMEOUT).await,
                Err(PeerError::Unreachable)
            );
            assert_eq!(
                a.transport.call(3, lane, hi(), TEST_TIMEOUT).await,
                Ok(hi()),
                "other peers stay reachable"
            );
            assert_eq!(c.transport.call(2, lane, hi(), TEST_TIMEOUT).await, Ok(hi()));
        }
        a.transport.partition_from(BTreeSet::new());
        assert_eq!(next_event(&mut at_a).await, LivenessEvent { node: 2, alive: true });
        assert_eq!(next_event(&mut at_b).await, LivenessEvent { node: 1, alive: true });
        wait_connected(&a.transport, 2).await;
        wait_connected(&b.transport, 1).await;
    }
}

#[tokio::test]
async fn no_call_crosses_a_partition() {
    let (a, b) = connected_pair(Options::default).await;
    a.transport.partition_from(BTreeSet::from([2]));
    // Make the calls before either end has noticed the partition, so that they wait in the queue or
    // in the stalled connection.
    let calls: Vec<_> =
        (0..100).map(|_| a.transport.call(2, Lane::Forward, hi(), TEST_TIMEOUT)).collect();
    let reverse_call = b.transport.call(1, Lane::Forward, hi(), TEST_TIMEOUT);
    for call in calls {
        let result = call.await;
        assert!(matches!(result, Err(PeerError::Lost | PeerError::Unreachable)), "{result:?}");
    }
    assert!(reverse_call.await.is_err());
    assert!(b.recorder.calls.lock().is_empty(), "a call crossed the partition");
    assert!(a.recorder.calls.lock().is_empty(), "a call crossed the partition in reverse");
}

#[tokio::test(flavor = "current_thread")]
async fn restarted_peer_is_reconnected() {
    let ca = new_ca();
    let a = start(&ca, 1, Options::default()).await;
    let b = Process::start(&ca, 2, Options::default()).await;
    add_as_peers(1, &a.transport, 2, &b.node.transport);
    wait_connected(&a.transport, 2).await;
    let mut events = a.transport.subscribe_liveness();
    b.kill();
    assert_eq!(next_event(&mut events).await, LivenessEvent { node: 2, alive: false });
    let b = Process::start(&ca, 2, Options::default()).await;
    add_as_peers(1, &a.transport, 2, &b.node.transport);
    assert_eq!(next_event(&mut events).await, LivenessEvent { node: 2, alive: true });
    wait_connected(&a.transport, 2).await;
    b.kill();
}

#[tokio::test(flavor = "current_thread")]
async fn graceful_shutdown_of_a_peer_is_detected() {
    let (a, b) = connected_pair(without_failure_timeout).await;
    let mut events = a.transport.subscribe_liveness();
    b.stop.cancel();
    assert_eq!(next_event(&mut events).await, LivenessEvent { node: 2, alive: false });
}
