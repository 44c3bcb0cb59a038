//! Authorisation of the peer port. A caller that is not a node of the cluster gets no response at
//! all, not even the HTTP/2 preface. A node is identified by its certificate, and may make only the
//! requests that nodes make.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _};
use prost::Message as _;
use proto::peer as wire;
use proto::peer::{forward_request, raft_request};
use rustls::pki_types::ServerName;
use serde_json::json;
use tests::authorisation::{AuthzMatrix, Verdict, World};
use tests::{tls, with_timeout};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;
use transport::peer::{Config, Lane, PeerError, PeerHandler, PeerIdentity, PeerTransport};

use super::frames::oneof_fields;

/// The schema of the peer protocol.
const SCHEMA: &str = include_str!("../../../../../proto/schema/peer.proto");
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The node that the test impersonates, by using that node's certificate. The real node is stopped
/// during that time.
const IMPERSONATED_NODE: u64 = 3;

/// The kinds of caller on the peer port, by the certificate that they present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerCaller {
    /// A node of this cluster.
    Node,
    /// Signed by the cluster's CA, for a node id that the cluster does not know.
    UnknownNode,
    /// Signed by the cluster's CA, for a cluster with another name.
    OtherClusterName,
    /// Has a node's name, but is signed by another CA.
    OtherCa,
    /// The certificate of a node's client port.
    ClientPortCertificate,
    NoCertificate,
}

impl PeerCaller {
    const ALL: [Self; 6] = [
        Self::Node,
        Self::UnknownNode,
        Self::OtherClusterName,
        Self::OtherCa,
        Self::ClientPortCertificate,
        Self::NoCertificate,
    ];

    /// Returns the caller's certificate and key as PEM.
    fn certificate_and_key(self, world: &World) -> Option<(Vec<u8>, Vec<u8>)> {
        let read = |node_dir: std::path::PathBuf, name: &str| {
            let part = |extension: &str| {
                std::fs::read(node_dir.join(format!("{name}.{extension}"))).expect("a file")
            };
            Some((part("pem"), part("key")))
        };
        let issued = |cluster: &str, node| Some(world.cluster.ca().issue_node_pem(cluster, node));
        match self {
            Self::Node => read(world.cluster.node_dir(IMPERSONATED_NODE), "peer"),
            Self::UnknownNode => issued("test", 9),
            Self::OtherClusterName => issued("best", IMPERSONATED_NODE),
            Self::OtherCa => {
                Some(world.other_cluster.ca().issue_node_pem("test", IMPERSONATED_NODE))
            }
            Self::ClientPortCertificate => {
                read(world.cluster.node_dir(IMPERSONATED_NODE), "client")
            }
            Self::NoCertificate => None,
        }
    }
}

pub(crate) async fn check(world: &mut World, matrix: &AuthzMatrix) {
    world.cluster.stop_node(IMPERSONATED_NODE).await;
    for caller in PeerCaller::ALL {
        let expected = match caller {
            PeerCaller::Node => Verdict::Allowed,
            _ => Verdict::refused("no response"),
        };
        for node in [1, 2] {
            let actual = probe_peer_port(world, caller, node).await;
            matrix.check_cell(&format!("the peer port of node {node}"), caller, &expected, &actual);
        }
    }
    let (peer_transport, stop) =
        start_transport(world, PeerCaller::Node, IMPERSONATED_NODE, "test")
            .await
            .expect("the node's own certificate is valid");
    check_node_requests(&peer_transport, matrix).await;
    stop.cancel();
    for (caller, node, cluster) in [
        (PeerCaller::UnknownNode, 9, "test"),
        (PeerCaller::OtherClusterName, IMPERSONATED_NODE, "best"),
        (PeerCaller::OtherCa, IMPERSONATED_NODE, "test"),
    ] {
        let (peer_transport, stop) = start_rogue_transport(world, caller, node, cluster).await;
        for (lane, name, request) in harmless_requests() {
            let response = peer_transport.call(1, lane, request, CALL_TIMEOUT).await;
            let actual = verdict_from(response);
            matrix.check_cell(
                &format!("{name} on {}", lane.name()),
                caller,
                &Verdict::refused("unreachable"),
                &actual,
            );
        }
        let bulk =
            peer_transport.send_bulk(1, Bytes::new(), futures::stream::empty().boxed()).await;
        matrix.check_cell("bulk", caller, &Verdict::refused("unreachable"), &verdict_from(bulk));
        stop.cancel();
    }
    world.cluster.start_node(IMPERSONATED_NODE);
    world.cluster.wait_ready(IMPERSONATED_NODE).await;
}

async fn start_rogue_transport(
    world: &World,
    caller: PeerCaller,
    node: u64,
    cluster: &str,
) -> (PeerTransport, CancellationToken) {
    start_transport(world, caller, node, cluster)
        .await
        .expect("a transport starts with any certificate")
}

/// Sends the HTTP/2 preface as tonic does. The verdict is `Allowed` if the listener sends any byte
/// after the TLS handshake.
async fn probe_peer_port(world: &World, caller: PeerCaller, node: u64) -> Verdict {
    let credentials = caller.certificate_and_key(world);
    let credentials =
        credentials.as_ref().map(|(certificate, key)| (certificate.as_slice(), key.as_slice()));
    let name = ServerName::try_from(format!("node-{node}.test.synod")).expect("a name");
    let address = world.cluster.peer_address(node);
    let stream =
        tls::connect_with_name(address, name, &world.cluster.ca_pem(), "h2", credentials).await;
    let Ok(mut stream) = stream else { return Verdict::refused("no response") };
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    if stream.write_all(preface).await.is_err() {
        return Verdict::refused("no response");
    }
    let mut byte = [0];
    match with_timeout(stream.read(&mut byte)).await {
        Ok(1) => Verdict::Allowed,
        _ => Verdict::refused("no response"),
    }
}

/// Returns one request of every kind in the schema. None of them would harm the cluster if it were
/// accepted.
fn harmless_requests() -> Vec<(Lane, String, Bytes)> {
    // Use an old Raft term, so that even an accepted request changes nothing.
    let vote = Some(wire::Vote { term: 1, node: IMPERSONATED_NODE, committed: false });
    let leader_vote = Some(wire::Vote { term: 1, node: IMPERSONATED_NODE, committed: true });
    let stale_vote_request = wire::VoteRequest { vote, last_log_id: None, transfer_from: None };
    let raft = [
        (
            "append",
            raft_request::Request::Append(wire::AppendEntries {
                vote: leader_vote,
                ..Default::default()
            }),
        ),
        ("vote", raft_request::Request::Vote(stale_vote_request)),
        ("pre_vote", raft_request::Request::PreVote(stale_vote_request)),
        (
            "transfer",
            raft_request::Request::Transfer(wire::TransferLeader {
                from: vote,
                to: 2,
                last_log_id: None,
            }),
        ),
        ("read_index", raft_request::Request::ReadIndex(wire::ReadIndexRequest {})),
        ("fetch", raft_request::Request::Fetch(wire::FetchState { at_least: u64::MAX })),
        ("compare", raft_request::Request::Compare(wire::CompareRanges::default())),
    ];
    let forward = [
        (
            "propose",
            forward_request::Request::Propose(wire::Propose {
                group: 77,
                ..wire::Propose::default()
            }),
        ),
        ("node_info", forward_request::Request::NodeInfo(wire::NodeInfoRequest {})),
        (
            "typed",
            typed_request(
                "read_barrier",
                json!({ "slot": 0, "group": 1, "min_index": 0, "read_barrier": false }),
            ),
        ),
    ];
    let names = |names: &[&str]| -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    };
    assert_eq!(
        oneof_fields(SCHEMA, "RaftRequest", "request"),
        names(&raft.each_ref().map(|one| one.0))
    );
    assert_eq!(
        oneof_fields(SCHEMA, "ForwardRequest", "request"),
        names(&forward.each_ref().map(|one| one.0))
    );
    let raft = raft.into_iter().map(|(name, request)| {
        let request = wire::RaftRequest { group: 1, request: Some(request) };
        (Lane::Raft, name.to_owned(), Bytes::from(request.encode_to_vec()))
    });
    let forward = forward.into_iter().chain(subsystem_requests()).map(|(name, request)| {
        let request = wire::ForwardRequest { request: Some(request) };
        (Lane::Forward, name.to_owned(), Bytes::from(request.encode_to_vec()))
    });
    raft.chain(forward).collect()
}

/// An id of 16 bytes that no conversation or asset has.
const ID: &str = "0123456789abcdef";

/// Returns harmless requests to a node's subsystems: sessions, assets, digests and disk.
fn subsystem_requests() -> [(&'static str, forward_request::Request); 8] {
    const USER: &str = "az-owner";
    let signal = |signal| json!({ "signal": signal, "recipients": [] });
    let typing = json!({ "Typing": { "conversation": ID, "user": USER, "is_typing": true } });
    let partial = json!({ "conversation": ID, "user": USER, "message_id": "m1", "text": "" });
    let query = json!({ "group": 0, "index": 0, "comparison_id": 0 });
    [
        ("typing", "post_signal", signal(typing)),
        ("partial", "post_signal", signal(json!({ "Partial": partial }))),
        // These requests ask for the first byte of an unknown asset, and for the status of an
        // unknown upload.
        ("asset_read", "read_asset_chunk", json!({ "id": ID, "offset": 0, "length": 1 })),
        ("upload", "upload_step", json!({ "id": ID, "user": USER, "step": "Status" })),
        // These two requests are harmless: one names an unknown digest version, and the other
        // reports a divergence of group 0 as resolved.
        ("digest", "digest", json!({ "version": 0, "query": query, "include_slots": false })),
        ("digest_report", "digest_report", json!({ "Resolved": 0 })),
        ("release_reserve", "release_reserve", json!({})),
        ("unknown", "unknown", json!({})),
    ]
    .map(|(label, name, body)| (label, typed_request(name, body)))
}

/// Builds a typed request by encoding `body` as CBOR. JSON has no byte strings, so the text [`ID`]
/// in the body is turned into a CBOR byte string.
fn typed_request(name: &str, body: serde_json::Value) -> forward_request::Request {
    /// The CBOR header of a byte string of 16 bytes (RFC 8949, section 3.1).
    const BYTES_16: u8 = 0x50;
    let mut body = minicbor_serde::to_vec(body).expect("CBOR can encode JSON");
    if let Some(start) = body.windows(ID.len()).position(|bytes| bytes == ID.as_bytes()) {
        body[start - 1] = BYTES_16;
    }
    let body = body.into();
    forward_request::Request::Typed(wire::TypedRequest { name: name.to_owned(), body })
}

/// Checks what a node's certificate permits, and what it does not.
async fn check_node_requests(peer_transport: &PeerTransport, matrix: &AuthzMatrix) {
    let connected = async {
        let call = |lane, request| peer_transport.call(1, lane, request, CALL_TIMEOUT);
        let request_named = |name: &str| {
            harmless_requests().into_iter().find(|one| one.1 == name).expect("the request exists")
        };
        while call(Lane::Raft, request_named("read_index").2).await.is_err()
            || call(Lane::Forward, request_named("typing").2).await.is_err()
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    with_timeout(connected).await;
    for (lane, name, request) in harmless_requests() {
        let response = peer_transport.call(1, lane, request, CALL_TIMEOUT).await;
        if name == "asset_read" {
            // The encoding of `Err(ChunkError::NotFound)`.
            let is_not_found = response.as_ref().is_ok_and(|bytes| bytes.ends_with(b"NotFound"));
            matrix.check_invariant(is_not_found, || format!("an unknown asset: {response:?}"));
        }
        let actual = verdict_from(response);
        let expected = match name.as_str() {
            "unknown" => Verdict::refused("not_ready"),
            _ => Verdict::Allowed,
        };
        matrix.check_cell(
            &format!("{name} on {}", lane.name()),
            PeerCaller::Node,
            &expected,
            &actual,
        );
    }
    // The following requests claim to come from another node. They must be refused, because a
    // certificate is valid only for its own node.
    let vote = Some(wire::Vote { term: 1 << 40, node: 2, committed: false });
    let vote_request = wire::VoteRequest { vote, last_log_id: None, transfer_from: None };
    let leader_vote = Some(wire::Vote { term: 1 << 40, node: 2, committed: true });
    for (name, request) in [
        (
            "append",
            raft_request::Request::Append(wire::AppendEntries {
                vote: leader_vote,
                ..Default::default()
            }),
        ),
        ("vote", raft_request::Request::Vote(vote_request)),
        ("pre_vote", raft_request::Request::PreVote(vote_request)),
        (
            "transfer",
            raft_request::Request::Transfer(wire::TransferLeader {
                from: leader_vote,
                to: 1,
                last_log_id: None,
            }),
        ),
    ] {
        let request = wire::RaftRequest { group: 1, request: Some(request) };
        let response =
            peer_transport.call(1, Lane::Raft, request.encode_to_vec().into(), CALL_TIMEOUT).await;
        let refused = matches!(response, Err(PeerError::Refused(_)));
        matrix.check_invariant(refused, || {
            format!("{name} in another node's name was not refused: {response:?}")
        });
        let actual = if refused { Verdict::refused("refused") } else { Verdict::Allowed };
        matrix.check_cell(
            &format!("{name} in another node's name"),
            PeerCaller::Node,
            &Verdict::refused("refused"),
            &actual,
        );
    }
}

fn verdict_from(response: Result<Bytes, PeerError>) -> Verdict {
    match response {
        Ok(_) => Verdict::Allowed,
        Err(PeerError::Unreachable) => Verdict::refused("unreachable"),
        Err(PeerError::Refused(code)) => Verdict::refused(code),
        Err(error) => Verdict::refused(error.to_string()),
    }
}

/// Starts a peer transport that presents the caller's certificate. The transport knows only the
/// address of node 1, and rejects all incoming requests.
async fn start_transport(
    world: &World,
    caller: PeerCaller,
    node: u64,
    cluster: &str,
) -> Result<(PeerTransport, CancellationToken), transport::peer::Error> {
    let (certificate, key) =
        caller.certificate_and_key(world).expect("the caller has a certificate");
    let identity = PeerIdentity::from_pem(&certificate, &key, &world.cluster.ca_pem())?;
    let config = Config {
        node,
        cluster: cluster.to_owned(),
        listen: "127.0.0.1:0".parse().expect("an address"),
        identity,
        peers: BTreeMap::from([(1, vec![world.cluster.peer_address(1).to_string()])]),
        fallbacks: BTreeMap::new(),
        incarnation: None,
        heartbeat_interval: Config::HEARTBEAT_INTERVAL,
        failure_timeout: Config::FAILURE_TIMEOUT,
    };
    let stop = CancellationToken::new();
    let peer_transport =
        PeerTransport::serve(config, Arc::new(RejectingHandler), stop.clone()).await?;
    Ok((peer_transport, stop))
}

struct RejectingHandler;

impl PeerHandler for RejectingHandler {
    fn call(&self, _: u64, _: Lane, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err("not served".to_owned()) })
    }

    fn bulk(
        &self,
        _: u64,
        _: Bytes,
        _: BoxStream<'static, Result<Bytes, PeerError>>,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err("not served".to_owned()) })
    }
}
