//! Authorisation of `/chat`: every client frame by every caller, in binary over QUIC, WebSocket and
//! WebTransport, and in the specification's JSON.

use std::collections::BTreeSet;
use std::time::Duration;

use api_types::frames::{InboundFrame, PayloadItem};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chat::ConversationId;
use futures::future::join_all;
use prost::Message as _;
use proto::frames::{
    self, ClientFrame, ServerFrame, client_frame, read_history, send, server_frame,
};
use serde_json::{Value, json};
use tests::{ChatConnection, payload_items, with_timeout};
use tokio::time::timeout;
use transport::web_transport_cert::CertificateHash;
use transport::{ClientTls, Encoding, FramedConnection};

use super::callers::{AccessRule, CallerKind};
use super::matrix::{AuthzMatrix, Verdict};
use super::rest::leaks_no_secret;
use super::world::{EPOCH, GROUP, GROUP_SECRET, World};
use crate::encryption::{ciphertext_body, key_change_body};

/// The schema of the binary client frames.
const SCHEMA: &str = include_str!("../../../../proto/schema/frames.proto");
/// How long to wait for a response that must not come, when no later response can prove its
/// absence.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of frames pipelined after an invalid token; the first response must refuse the token.
/// One connection per frame would need a thousand more connections.
const FRAMES_PER_BAD_TOKEN: usize = 8;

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
    // It has no response. `tests/changes.rs` checks that it is not relayed for non-members.
    kinds.insert("typing".to_owned());
    // It is answered per user. `tests/presence.rs` checks who may see whose presence.
    kinds.insert("watch_presence".to_owned());
    // It has no response, and affects only the caller's own connection.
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

/// A connection with binary frames that keeps every frame it receives.
struct BinaryConnection {
    conn: FramedConnection,
    received: Vec<Bytes>,
}

impl BinaryConnection {
    async fn connect(world: &World, caller: CallerKind, transport_kind: BinaryTransport) -> Self {
        let tls =
            ClientTls::from_ca_pem(&world.cluster.ca_pem()).expect("the cluster's CA is valid");
        let address = world.client_address_for(caller);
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
                if !verdict.is_retryable() {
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

    /// Sends a frame, retries while the refusal is retryable, and returns the verdict.
    async fn request(&mut self, frame: &client_frame::Frame) -> Verdict {
        let attempts = async {
            loop {
                self.send([frame.clone()]).await;
                let actual = self.read_verdict().await;
                if !actual.is_retryable() {
                    return actual;
                }
            }
        };
        with_timeout(attempts).await
    }

    /// Reads frames up to the next response, and returns its verdict. Other frames are skipped but
    /// kept.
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
                // Not a response: the user's other device has confirmed something.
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

pub(crate) async fn check(world: &mut World, matrix: &AuthzMatrix) {
    assert_all_frames_covered(world);
    let callers = || CallerKind::ALL.into_iter();
    for transport_kind in
        [BinaryTransport::Quic, BinaryTransport::WebSocket, BinaryTransport::WebTransport]
    {
        join_all(
            callers().map(|caller| check_binary_frames(world, matrix, caller, transport_kind)),
        )
        .await;
    }
    join_all(callers().map(|caller| check_json_frames(world, matrix, caller))).await;
    check_connection_of_removed_member(world, matrix).await;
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
            // Without a token, each frame is the first of its own connection.
            let batch_size = if hello.is_some() { FRAMES_PER_BAD_TOKEN } else { 1 };
            for cases in cases.chunks(batch_size) {
                // Pipelined right after the token, to catch a node that authenticates too late.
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

/// Stops compiling when a kind of JSON frame is added, as a reminder to add a case below.
fn exhaustive_json_kinds(inbound: &InboundFrame) {
    match inbound {
        // Handled by the same session core as the binary frames of these names.
        InboundFrame::Token { .. }
        | InboundFrame::Changes(_)
        | InboundFrame::Typing(_)
        | InboundFrame::Watch(_) => {}
        InboundFrame::Payload { items, .. } => {
            for item in items.iter().flatten() {
                match item {
                    PayloadItem::Message(_)
                    | PayloadItem::Confirm(_)
                    | PayloadItem::ConfirmChanges(..) => {}
                }
            }
        }
    }
}

async fn check_json_frames(world: &World, matrix: &AuthzMatrix, caller: CallerKind) {
    let _: fn(&InboundFrame) = exhaustive_json_kinds;
    for token_in_header in [true, false] {
        let token = world.tokens.get(&caller).map(String::as_str);
        let label =
            if token_in_header { "a token in the header" } else { "a token in the first frame" };
        let attempts = async {
            loop {
                match open_json_chat(world, caller, token, token_in_header).await {
                    Ok(chat) => return (Verdict::Allowed, Some(chat)),
                    Err(code) if Verdict::refused(&code).is_retryable() => {}
                    Err(code) => return (Verdict::refused(code), None),
                }
            }
        };
        let (actual, chat) = with_timeout(Box::pin(attempts)).await;
        let expected = AccessRule::Authenticated.expected_for(caller);
        matrix.check_cell(label, caller, &expected, &actual);
        if let Some(mut chat) = chat {
            check_json_sends(matrix, &mut chat, caller, &format!("{caller:?}-{token_in_header}"))
                .await;
            check_json_confirms(world, matrix, &mut chat, caller, token_in_header).await;
        }
    }
}

/// Opens `/chat` in JSON mode. Returns the error code if the node refuses.
async fn open_json_chat(
    world: &World,
    caller: CallerKind,
    token: Option<&str>,
    token_in_header: bool,
) -> Result<ChatConnection, String> {
    let client = world.unrelated_user.via(world.cluster.plain_address(world.node_for(caller)));
    let mut chat = match token_in_header {
        true => client.open_chat_as(caller.user().unwrap_or("az-owner"), token).await,
        false => client.open_chat_as(caller.user().unwrap_or("az-owner"), None).await,
    };
    match token {
        Some(token) if !token_in_header => {
            chat.send_raw(&json!({ "token": token }).to_string()).await
        }
        Some(_) => {}
        None => chat.send_raw("{\"payload\":[]}").await,
    }
    let first = chat.try_next_frame().await.ok_or("connection closed without a response")?;
    match first["error"]["code"].as_str() {
        Some(code) => Err(code.to_owned()),
        None => Ok(chat),
    }
}

async fn check_json_sends(
    matrix: &AuthzMatrix,
    chat: &mut ChatConnection,
    caller: CallerKind,
    id: &str,
) {
    let user = caller.user().expect("a session has a user");
    let message = |sender: &str, to: &str, name: &str, n: u8| json!({ "senderId": sender, to: name, "messageId": format!("{id}-{n}"), "messageText": "hello" });
    for (label, rule, item) in [
        ("to a user", AccessRule::Authenticated, message(user, "receiverId", "az-owner", 1)),
        (
            "to an unknown user",
            AccessRule::RefusedAfterAuth("no_such_user"),
            message(user, "receiverId", "az-nobody", 2),
        ),
        ("to the group", AccessRule::GroupMembers, message(user, "groupId", GROUP, 3)),
        (
            "to an unknown group",
            AccessRule::RefusedAfterAuth("no_such_conversation"),
            message(user, "groupId", "az-nothing", 4),
        ),
        (
            "as the owner",
            AccessRule::OwnerAccount("not_allowed"),
            message("az-owner", "receiverId", "az-owner", 5),
        ),
        (
            "as the owner, to the group",
            AccessRule::OwnerAccount("not_allowed"),
            message("az-owner", "groupId", GROUP, 6),
        ),
    ] {
        let actual = send_with_retry(chat, item).await;
        matrix.check_cell(
            &format!("a message {label} in JSON"),
            caller,
            &rule.expected_for(caller),
            &actual,
        );
    }
}

/// Sends a message, retries while the refusal is retryable, and returns the verdict.
async fn send_with_retry(chat: &mut ChatConnection, item: Value) -> Verdict {
    let attempts = async {
        loop {
            let response = chat.request(item.clone()).await;
            let actual = match response["receivedServer"] == json!(true) {
                true => Verdict::Allowed,
                false => refusal_from(&response),
            };
            if !actual.is_retryable() {
                return actual;
            }
        }
    };
    with_timeout(attempts).await
}

async fn check_json_confirms(
    world: &World,
    matrix: &AuthzMatrix,
    chat: &mut ChatConnection,
    caller: CallerKind,
    token_in_header: bool,
) {
    let [group, direct] = world.conversations;
    let not_found = "no_such_conversation";
    let name = |n: u8| format!("{caller:?}-{token_in_header}-after-{n}");
    for (n, target, rule, to) in [
        (1, group, AccessRule::GroupMembers, ("groupId", GROUP)),
        (2, direct, AccessRule::DirectParties(not_found), ("receiverId", direct_peer(caller))),
    ] {
        let confirm = json!({ "conversationId": target.to_string(), "sequence": 1, "read": true });
        let expected = rule.expected_for(caller);
        let is_refusal = |item: &Value| {
            item["conversationId"] == target.to_string() && item["error"].is_object()
        };
        let actual = if expected == Verdict::Allowed {
            // A confirmation gets a response only if it is refused. The acknowledgement of a later
            // message in the same conversation proves that it was not.
            let message = json!({ to.0: to.1, "messageId": name(n), "messageText": "hello" });
            chat.send_items(&[confirm, message]).await;
            let is_ack =
                |item: &Value| item["messageId"] == name(n) && item.get("messageText").is_none();
            let first = chat.wait_for_item(|item| is_refusal(item) || is_ack(item)).await;
            if is_refusal(&first) { refusal_from(&first) } else { Verdict::Allowed }
        } else {
            chat.send_item(confirm).await;
            match timeout(ABSENCE_TIMEOUT, chat.wait_for_item(is_refusal)).await {
                Ok(item) => refusal_from(&item),
                Err(_) => Verdict::Allowed,
            }
        };
        matrix.check_cell(
            &format!("a confirmation in {target} in JSON"),
            caller,
            &expected,
            &actual,
        );
    }
}

/// Returns the other user of the direct conversation.
fn direct_peer(caller: CallerKind) -> &'static str {
    if caller == CallerKind::OtherParty { "az-owner" } else { "az-party" }
}

fn refusal_from(item: &Value) -> Verdict {
    Verdict::refused(item["error"]["code"].as_str().unwrap_or("no code"))
}

/// Checks that a connection opened before its user's removal gives no access to the group.
async fn check_connection_of_removed_member(world: &mut World, matrix: &AuthzMatrix) {
    let mut chat = world.ex_member_conn.take().expect("the connection is used only once");
    let expected = Verdict::refused("not_a_member");
    let item = chat.group_message(GROUP, "after all", "let me in");
    let actual = send_with_retry(&mut chat, item).await;
    matrix.check_cell(
        "a message to the group on a connection from before the removal",
        CallerKind::ExMember,
        &expected,
        &actual,
    );
    let [group, _] = world.conversations;
    chat.send_item(json!({ "conversationId": group.to_string(), "sequence": 1, "read": true }))
        .await;
    let actual = chat.wait_for_item(|item| item["error"].is_object()).await;
    matrix.check_cell(
        "a confirmation on a connection from before the removal",
        CallerKind::ExMember,
        &expected,
        &refusal_from(&actual),
    );
    // Group messages must not arrive either: the owner's first message here must be the direct one,
    // which is sent second.
    let mut owner_chat = world.owner.open_chat().await;
    let item = owner_chat.group_message(GROUP, "not for all", "not for you");
    assert_eq!(send_with_retry(&mut owner_chat, item).await, Verdict::Allowed);
    let item = owner_chat.message("az-ex", "for you", "goodbye");
    assert_eq!(send_with_retry(&mut owner_chat, item).await, Verdict::Allowed);
    let next = with_timeout(async {
        loop {
            let frame = chat.next_frame().await;
            let mut messages =
                payload_items(&frame).into_iter().filter(|item| item.get("messageText").is_some());
            if let Some(first) = messages.find(|item| item["senderId"] == "az-owner") {
                break first;
            }
        }
    });
    let next = next.await;
    matrix.check_invariant(next["messageId"] == "for you", || {
        format!("a removed member's connection received {next}")
    });
}
