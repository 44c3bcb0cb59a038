//! Support for the peer tests: transports on free loopback ports, a test CA, and a handler that
//! records what it receives.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use transport::{
    ca::CertificateAuthority,
    peer::{Config, Incarnation, Lane, PeerError, PeerHandler, PeerIdentity, PeerTransport},
};

pub(crate) const CLUSTER: &str = "test";
/// How long a condition may take to hold on a loaded machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The calls and bulk chunks that a node has received.
#[derive(Default)]
pub(crate) struct Recorder {
    pub(crate) calls: Mutex<Vec<(u64, Lane, Bytes)>>,
    pub(crate) chunks: Mutex<Vec<Result<Bytes, PeerError>>>,
    /// A transfer whose header is `slow` pauses after each chunk until `resume` is notified.
    pub(crate) resume: Arc<Notify>,
    pub(crate) first_chunk: Arc<Notify>,
    pub(crate) aborted: Arc<Notify>,
}

impl Recorder {
    pub(crate) fn held_call_count(&self) -> usize {
        self.calls.lock().iter().filter(|(_, _, body)| body.starts_with(b"hold")).count()
    }
}

/// Notifies the recorder if a transfer ends before it is complete.
struct AbortGuard(Option<Arc<Recorder>>);

impl Drop for AbortGuard {
    fn drop(&mut self) {
        if let Some(recorder) = &self.0 {
            recorder.aborted.notify_one();
        }
    }
}

/// Records and echoes calls. Never answers those that start with `hold`, and refuses those that
/// start with `refuse`.
pub(crate) struct RecordingHandler(pub(crate) Arc<Recorder>);

impl PeerHandler for RecordingHandler {
    fn call(
        &self,
        from: u64,
        lane: Lane,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        self.0.calls.lock().push((from, lane, body.clone()));
        if body.starts_with(b"hold") {
            return futures::future::pending().boxed();
        }
        if body.starts_with(b"refuse") {
            return futures::future::ready(Err("not_today".to_owned())).boxed();
        }
        async move {
            // Respond asynchronously and in any order, as a real node does.
            tokio::task::yield_now().await;
            Ok(body)
        }
        .boxed()
    }

    fn bulk(
        &self,
        _from: u64,
        header: Bytes,
        mut chunks: BoxStream<'static, Result<Bytes, PeerError>>,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let recorder = self.0.clone();
        async move {
            let mut guard = AbortGuard(Some(recorder.clone()));
            if header.starts_with(b"leave") {
                let _first = chunks.next().await;
                return Err("enough".to_owned());
            }
            let mut bytes = 0;
            while let Some(chunk) = chunks.next().await {
                let failed = chunk.is_err();
                bytes += chunk.as_ref().map_or(0, Bytes::len);
                recorder.chunks.lock().push(chunk);
                if failed {
                    return Err("broken".to_owned());
                }
                if header.starts_with(b"slow") {
                    recorder.first_chunk.notify_one();
                    recorder.resume.notified().await;
                }
            }
            guard.0 = None;
            Ok(Bytes::from(bytes.to_string()))
        }
        .boxed()
    }
}

/// One node of a test cluster.
pub(crate) struct TestNode {
    pub(crate) transport: PeerTransport,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) stop: CancellationToken,
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

pub(crate) struct Options {
    pub(crate) cluster: &'static str,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) failure_timeout: Duration,
    pub(crate) incarnation: Option<Incarnation>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            cluster: CLUSTER,
            heartbeat_interval: Config::HEARTBEAT_INTERVAL,
            failure_timeout: Config::FAILURE_TIMEOUT,
            incarnation: None,
        }
    }
}

/// Creates a CA for the test cluster.
pub(crate) fn new_ca() -> CertificateAuthority {
    CertificateAuthority::create(CLUSTER).expect("the name is usable").0
}

/// Starts a node without any peers.
pub(crate) async fn start(ca: &CertificateAuthority, node: u64, options: Options) -> TestNode {
    let issued = ca.issue_peer_certificate(options.cluster, node).expect("the name is usable");
    let identity = PeerIdentity::from_pem(
        issued.certificate_pem.as_bytes(),
        issued.key_pem.as_bytes(),
        ca.certificate_pem().as_bytes(),
    );
    let config = Config {
        node,
        cluster: options.cluster.to_owned(),
        listen: "127.0.0.1:0".parse().expect("an address"),
        identity: identity.expect("issued just now"),
        incarnation: options.incarnation,
        peers: BTreeMap::new(),
        fallbacks: BTreeMap::new(),
        heartbeat_interval: options.heartbeat_interval,
        failure_timeout: options.failure_timeout,
    };
    let recorder = Arc::new(Recorder::default());
    let stop = CancellationToken::new();
    let handler = Arc::new(RecordingHandler(recorder.clone()));
    let transport = PeerTransport::serve(config, handler, stop.clone()).await.expect("a free port");
    TestNode { transport, recorder, stop }
}

/// Adds two nodes as each other's peers.
pub(crate) fn add_as_peers(a_id: u64, a: &PeerTransport, b_id: u64, b: &PeerTransport) {
    a.add_peer(b_id, b.local_addr().to_string());
    b.add_peer(a_id, a.local_addr().to_string());
}

/// Starts nodes 1 and 2 and waits until they are connected on every lane.
pub(crate) async fn connected_pair(options: impl Fn() -> Options) -> (TestNode, TestNode) {
    let ca = new_ca();
    let a = start(&ca, 1, options()).await;
    let b = start(&ca, 2, options()).await;
    add_as_peers(1, &a.transport, 2, &b.transport);
    wait_connected(&a.transport, 2).await;
    wait_connected(&b.transport, 1).await;
    a.recorder.calls.lock().clear();
    b.recorder.calls.lock().clear();
    (a, b)
}

/// Waits until `peer` answers calls on every lane and is considered alive.
pub(crate) async fn wait_connected(transport: &PeerTransport, peer: u64) {
    for lane in Lane::ALL {
        eventually("a call is answered", async || {
            transport.call(peer, lane, Bytes::from_static(b"hello"), TEST_TIMEOUT).await.is_ok()
        })
        .await;
    }
    eventually("the peer is alive", async || transport.is_alive(peer)).await;
}

/// Polls until `condition` holds, and panics with `what` on timeout.
pub(crate) async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    let waited = tokio::time::timeout(TEST_TIMEOUT, async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "timed out waiting until: {what}");
}
