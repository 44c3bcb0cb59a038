//! Authorisation of `/chat`: every client frame by every caller, in binary over QUIC, WebSocket and
//! WebTransport.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chat::ConversationId;
use futures::{StreamExt as _, stream};
use prost::Message as _;
use proto::frames::{
    self, ClientFrame, ServerFrame, client_frame, read_history, send, server_frame,
};
use serde_json::Value;
use tests::authorisation::{
    AccessRule, AuthzMatrix, CallerKind, EPOCH, GROUP, GROUP_SECRET, Verdict, World,
    leaks_no_secret,
};
use tests::encrypted_bodies::{ciphertext_body, key_change_body};
use tests::with_timeout;
use transport::tls::CertificateHash;
use transport::{ClientTls, Encoding, FramedConnection};

/// The schema of the binary client frames.
const SCHEMA: &str = include_str!("../../../../../proto/schema/frames.proto");
/// How many frames are pipelined on one connection after an invalid token. The first response must
/// refuse the token.
///
/// The frames share a connection because the test would otherwise need a thousand more connections.
const FRAMES_PER_BAD_TOKEN: usize = 8;
/// How many callers send frames at the same time.
///
/// The nodes are unoptimised, and share the machine with those of other tests. If all callers send
/// at once, their requests can queue on a node until they time out. The node then answers
/// `unavailable`, which says nothing about authorisation.
const CONCURRENT_CALLERS: usize = 3;

/// Returns the field names of the oneof `name` of `message` in a protobuf schema.
pub(crate) fn oneof_fields(schema: &str, message: &str, name: &str) -> BTreeSet<String> {
    let after =
        schema.split(&format!("message {message} {{")).nth(1).expect("the schema has the message");
    let after = after.split(&format!("oneof {name} {{")).nth(1).expect("the message has the oneof");
    let fields = after.split('}').next().expect("the oneof has a body");
    let lines = fields.lines().map(|line| line.split("//").next().unwrap_or_default());
    let text: String = lines.collect();
    let fields =
        text.split(';').filter_map(|field| field.split('=').next()?.split_whitespace().nth(1));
    fields.map(str::to_owned).collect()
}

/// A row of the matrix: a frame and who may send it. `kind` is its field name in the schema.
struct FrameCase {
    kind: &'static str,
    label: String,
    rule: AccessRule,
    frame: client_frame::Frame,
}

fn case(
    kind: &'static str,
    label: impl Into<String>,
    rule: AccessRule,
    frame: client_frame::Frame,
) -> FrameCase {
    FrameCase { kind, label: label.into(), rule, frame }
}

fn id_bytes(conversation: ConversationId) -> Bytes {
    Bytes::copy_from_slice(conversation.as_bytes())
}

fn plaintext_body() -> frames::MessageBody {
    frames::MessageBody { text: "hello".to_owned(), ..Default::default() }
}

/// Returns the cases for all frames after `Hello`. `id_prefix` must be unique, as message ids
/// derive from it.
fn all_cases(world: &World, id_prefix: &str) -> Vec<FrameCase> {
    use client_frame::Frame;
    let [group, direct] = world.conversations;
    let mut cases =
        vec![case("ping", "", AccessRule::Authenticated, Frame::Ping(frames::Ping { tag: 1 }))];
    let not_found = "no_such_conversation";
    for (to, rule) in [
        (send::To::Receiver("az-owner".to_owned()), AccessRule::Authenticated),
        (send::To::Receiver("az-nobody".to_owned()), AccessRule::RefusedAfterAuth("no_such_user")),
        (send::To::Group(GROUP.to_owned()), AccessRule::GroupMembers),
        (send::To::Group("az-nothing".to_owned()), AccessRule::RefusedAfterAuth(not_found)),
        (send::To::Conversation(id_bytes(group)), AccessRule::GroupMembers),
        (send::To::Conversation(id_bytes(direct)), AccessRule::DirectParties(not_found)),
    ] {
        let label = format!("to {to:?}");
        let message_id = format!("{id_prefix}-{}", cases.len());
        let body = Some(plaintext_body());
        let send =
            frames::Send { tag: 1, to: Some(to), order: 0, predecessor: None, message_id, body };
        cases.push(case("send", label, rule, Frame::Send(send)));
    }
    for (label, rule, body) in [
        ("sealed", AccessRule::GroupMembers, ciphertext_body(EPOCH, "bytes")),
        (
            "encrypted under a stale epoch",
            AccessRule::RefusedForMembers("stale_epoch"),
            ciphertext_body(1, "bytes"),
        ),
        (
            "a handshake for a stale epoch",
            AccessRule::RefusedForMembers("stale_epoch"),
            key_change_body(world.encrypted_group, 1, 0, "somebody"),
        ),
        (
            "plaintext in an encrypted group",
            AccessRule::RefusedForMembers("encrypted_only"),
            plaintext_body(),
        ),
    ] {
        let to = Some(id_bytes(world.encrypted_group));
        let message_id = format!("{id_prefix}-{}", cases.len());
        let to = to.map(send::To::Conversation);
        let send =
            frames::Send { tag: 1, to, order: 0, predecessor: None, message_id, body: Some(body) };
        cases.push(case("send", label, rule, Frame::Send(send)));
    }
    for (target, rule) in
        [(group, AccessRule::GroupMembers), (direct, AccessRule::DirectParties(not_found))]
    {
        for read in [false, true] {
            let confirm = frames::Confirm {
                tag: 1,
                conversation: id_bytes(target),
                seq: 1,
                read,
                unreadable: Vec::new(),
            };
            cases.push(case("confirm", format!("{target}"), rule, Frame::Confirm(confirm)));
        }
    }
    cases.extend(change_cases(group, direct, id_prefix));
    cases.extend(history_cases(group, direct));
    cases
}

fn change_cases(group: ConversationId, direct: ConversationId, id_prefix: &str) -> Vec<FrameCase> {
    use frames::change_message::Op;
    let not_found = "no_such_conversation";
    let mut cases = Vec::new();
    let react = || Op::React("+1".to_owned());
    for (n, (target, rule, op)) in [
        (group, AccessRule::GroupMembers, react()),
        (direct, AccessRule::DirectParties(not_found), react()),
        (group, AccessRule::GroupOwner, Op::Edit(GROUP_SECRET.to_owned())),
    ]
    .into_iter()
    .enumerate()
    {
        let label = format!("{op:?} in {target}");
        let change_id = format!("{id_prefix}-c{n}");
        let conversation = id_bytes(target);
        let change =
            frames::ChangeMessage { tag: 1, conversation, seq: 1, change_id, op: Some(op) };
        let frame = client_frame::Frame::ChangeMessage(change);
        cases.push(case("change_message", label, rule, frame));
    }
    for (target, rule) in
        [(group, AccessRule::GroupMembers), (direct, AccessRule::DirectParties(not_found))]
    {
        let confirm = frames::ConfirmChanges { tag: 1, conversation: id_bytes(target), change: 0 };
        let frame = client_frame::Frame::ConfirmChanges(confirm);
        cases.push(case("confirm_changes", format!("{target}"), rule, frame));
    }
    cases
}

fn history_cases(group: ConversationId, direct: ConversationId) -> Vec<FrameCase> {
    let not_found = "no_such_conversation";
    let mut cases = Vec::new();
    for (target, rule) in [
        (read_history::Of::Peer(GROUP.to_owned()), AccessRule::GroupMembers),
        (read_history::Of::Peer("az-owner".to_owned()), AccessRule::Authenticated),
        (read_history::Of::Conversation(id_bytes(group)), AccessRule::GroupMembers),
        (read_history::Of::Conversation(id_bytes(direct)), AccessRule::DirectParties(not_found)),
    ] {
        for consistency in ["LINEARIZABLE", "AT_LEAST", "LOCAL"] {
            for before in [0, 100] {
                let level =
                    frames::Consistency::from_str_name(&format!("CONSISTENCY_{consistency}"));
                let history = frames::ReadHistory {
                    tag: 1,
                    of: Some(target.clone()),
                    after: 0,
                    before,
                    limit: 10,
                    consistency: level.expect("a known consistency level").into(),
                    at_least: 0,
                    around: 0,
                };
                let label = format!("{target:?} {consistency} before {before}");
                cases.push(case(
                    "read_history",
                    label,
                    rule,
                    client_frame::Frame::ReadHistory(history),
                ));
            }
        }
    }
    cases
}

/// Asserts that the cases cover every frame in the schema.
fn assert_all_frames_covered(world: &World) {
    let mut kinds: BTreeSet<String> =
        all_cases(world, "x").iter().map(|case| case.kind.to_owned()).collect();
    // This frame has no response to check. `tests/changes.rs` checks that it is not relayed for
    // non-members.
    kinds.insert("typing".to_owned());
    // The node answers this frame separately for each watched user. `tests/presence.rs` checks who
    // may see whose presence.
    kinds.insert("watch_presence".to_owned());
    // This frame has no response to check, and affects only the caller's own connection.
    kinds.insert("set_background".to_owned());
    kinds.insert("hello".to_owned());
    assert_eq!(kinds, oneof_fields(SCHEMA, "ClientFrame", "frame"), "every frame has a case");
    let name_set = |names: [&str; 3]| names.map(str::to_owned).into_iter().collect::<BTreeSet<_>>();
    assert_eq!(oneof_fields(SCHEMA, "Send", "to"), name_set(["receiver", "group", "conversation"]));
    assert_eq!(oneof_fields(SCHEMA, "ReadHistory", "of").len(), 2);
    assert_eq!(SCHEMA.matches("  CONSISTENCY_").count(), 3, "there are three consistency levels");
}

#[derive(Debug, Clone, Copy)]
enum BinaryTransport {
    Quic,
    WebSocket,
    WebTransport,
}

/// A connection that uses binary frames. It keeps every frame that it receives.
struct BinaryConnection {
    conn: FramedConnection,
    received: Vec<Bytes>,
}

impl BinaryConnection {
    async fn connect(world: &World, caller: CallerKind, transport_kind: BinaryTransport) -> Self {
        let tls =
            ClientTls::from_ca_pem(&world.cluster.ca_pem()).expect("the cluster's CA is valid");
        let address = world.cluster.client_address(world.node_for(caller));
        let conn = match transport_kind {
            BinaryTransport::Quic => transport::dial::quic(&tls, address).await,
            BinaryTransport::WebSocket => {
                transport::dial::websocket(&tls, address, Encoding::Binary, None).await
            }
            BinaryTransport::WebTransport => {
                let hashes = certificate_hashes(world, caller).await;
                transport::dial::web_transport(&tls, address, &hashes).await
            }
        };
        Self { conn: conn.expect("any caller can connect"), received: Vec::new() }
    }

    /// Connects and sends `frames`, and reconnects while the first response is a retryable error.
    async fn open(
        world: &World,
        caller: CallerKind,
        transport_kind: BinaryTransport,
        frames: impl IntoIterator<Item = client_frame::Frame> + Clone,
    ) -> (Self, Verdict) {
        let attempts = async {
            let mut received = Vec::new();
            loop {
                let mut conn = Self::connect(world, caller, transport_kind).await;
                conn.received = received;
                conn.send(frames.clone()).await;
                let verdict = conn.read_verdict().await;
                if !verdict.is_rate_limited() {
                    return (conn, verdict);
                }
                received = conn.received;
            }
        };
        with_timeout(Box::pin(attempts)).await
    }

    async fn send(&mut self, frames: impl IntoIterator<Item = client_frame::Frame>) {
        let bytes = |frame| ClientFrame { frame: Some(frame) }.encode_to_vec().into();
        let mut frames = frames.into_iter().map(bytes).collect();
        // The node may have closed the connection already.
        let _ = self.conn.writer.send(&mut frames).await;
    }

    /// Sends a frame and returns the verdict. If a rate limit refuses the frame, sends it again.
    async fn request(&mut self, frame: &client_frame::Frame) -> Verdict {
        let attempts = async {
            loop {
                self.send([frame.clone()]).await;
                let actual = self.read_verdict().await;
                if !actual.is_rate_limited() {
                    return actual;
                }
            }
        };
        with_timeout(attempts).await
    }

    /// Reads frames up to the next response, and returns that response's verdict. The other frames
    /// do not affect the verdict, but the connection still keeps them.
    async fn read_verdict(&mut self) -> Verdict {
        loop {
            let Ok(Some(bytes)) = with_timeout(self.conn.reader.next()).await else {
                return Verdict::refused("connection closed without a response");
            };
            self.received.push(bytes.clone());
            let frame = ServerFrame::decode(bytes).expect("the node sends valid frames").frame;
            let problem = match frame.expect("the frame is not empty") {
                server_frame::Frame::Welcome(_) | server_frame::Frame::Pong(_) => None,
                server_frame::Frame::Sent(sent) => match sent.result.expect("a result") {
                    frames::sent::Result::Stored(_) => None,
                    frames::sent::Result::Problem(problem) => Some(problem),
                },
                // A `Confirmed` frame with tag 0 is not a response. It reports that the user's
                // other device has confirmed something.
                server_frame::Frame::Confirmed(confirmed) if confirmed.tag == 0 => continue,
                server_frame::Frame::Confirmed(confirmed) => confirmed.problem,
                server_frame::Frame::HistoryPage(page) => page.problem,
                server_frame::Frame::Changed(changed) => changed.problem,
                server_frame::Frame::ChangesConfirmed(confirmed) => confirmed.problem,
                server_frame::Frame::Presence(presence) => presence.problem,
                server_frame::Frame::Problem(problem) => Some(problem),
                server_frame::Frame::Deliver(_)
                | server_frame::Frame::Status(_)
                | server_frame::Frame::GoAway(_)
                | server_frame::Frame::Left(_)
                | server_frame::Frame::NewGroup(_)
                | server_frame::Frame::ChannelHeads(_)
                | server_frame::Frame::Heads(_)
                | server_frame::Frame::ListChanged(_)
                | server_frame::Frame::EntryChanged(_)
                | server_frame::Frame::Nodes(_)
                | server_frame::Frame::Changes(_)
                | server_frame::Frame::Typing(_)
                | server_frame::Frame::Partial(_)
                | server_frame::Frame::Resume(_)
                | server_frame::Frame::CaughtUp(_) => continue,
            };
            return problem.map_or(Verdict::Allowed, |problem| Verdict::refused(problem.code));
        }
    }
}

/// Fetches the certificate hashes with which a browser verifies the caller's node.
async fn certificate_hashes(world: &World, caller: CallerKind) -> Vec<CertificateHash> {
    let (_, value) = world
        .request(CallerKind::Anonymous, world.node_for(caller), "GET", "/v1/web-transport", None)
        .await;
    let hashes = value["certificateHashes"].as_array().expect("a list").iter();
    let hash = |hash: &Value| STANDARD.decode(hash.as_str()?).ok()?.try_into().ok();
    hashes.map(|value| hash(value).expect("a hash")).collect()
}

fn hello(world: &World, caller: CallerKind) -> Option<client_frame::Frame> {
    let token = world.tokens.get(&caller)?.clone();
    Some(client_frame::Frame::Hello(frames::Hello { token, version: 1, ..Default::default() }))
}

pub(crate) async fn check(world: &World, matrix: &AuthzMatrix) {
    assert_all_frames_covered(world);
    for transport_kind in
        [BinaryTransport::Quic, BinaryTransport::WebSocket, BinaryTransport::WebTransport]
    {
        stream::iter(CallerKind::ALL)
            .for_each_concurrent(CONCURRENT_CALLERS, |caller| {
                check_binary_frames(world, matrix, caller, transport_kind)
            })
            .await;
    }
}

async fn check_binary_frames(
    world: &World,
    matrix: &AuthzMatrix,
    caller: CallerKind,
    transport_kind: BinaryTransport,
) {
    let cases = all_cases(world, &format!("{caller:?}-{transport_kind:?}"));
    let received = match caller.authentication_failure() {
        Some(expected) => {
            let mut received = Vec::new();
            let hello = hello(world, caller);
            // If the caller has no token, there is no `Hello`. Each frame is then sent as the first
            // frame of a separate connection.
            let batch_size = if hello.is_some() { FRAMES_PER_BAD_TOKEN } else { 1 };
            for cases in cases.chunks(batch_size) {
                // Send the frames right after the token, without waiting for a response, to catch a
                // node that handles frames before it has authenticated the client.
                let frames = hello.iter().chain(cases.iter().map(|case| &case.frame)).cloned();
                let (mut conn, actual) =
                    BinaryConnection::open(world, caller, transport_kind, frames).await;
                for case in cases {
                    let call = format!("{} {} over {transport_kind:?}", case.kind, case.label);
                    matrix.check_cell(&call, caller, &expected, &actual);
                }
                received.append(&mut conn.received);
            }
            received
        }
        None => {
            let (mut conn, actual) =
                BinaryConnection::open(world, caller, transport_kind, hello(world, caller)).await;
            matrix.check_cell(
                &format!("hello over {transport_kind:?}"),
                caller,
                &Verdict::Allowed,
                &actual,
            );
            // A connection authenticates once: a second `Hello` with the owner's token must not
            // change its user.
            conn.send(hello(world, CallerKind::Owner)).await;
            for case in cases {
                let actual = conn.request(&case.frame).await;
                let call = format!("{} {} over {transport_kind:?}", case.kind, case.label);
                matrix.check_cell(&call, caller, &case.rule.expected_for(caller), &actual);
            }
            conn.received
        }
    };
    let no_leak = received.iter().all(|frame| leaks_no_secret(caller, frame));
    matrix.check_invariant(no_leak, || {
        format!("a connection over {transport_kind:?} leaked a secret to {caller:?}")
    });
}
