//! The binary codec: protobuf frames of the native `synod/1` protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chat::{Change, ChangeNumber, ConversationId, ConversationKind, Message, MessagePatch, Seq};
use delivery::presence::PresenceUpdate;
use proto::frame::{
    ChangeRequest, ClientFrame, HistoryRequest, HistoryTarget, RequestIds, SendRequest,
    ServerFrame, decode_client_frame, encode_changed_message, encode_deliver_frame, encode_message,
    encode_server_frame, unreadable_from_wire, unreadable_to_wire,
};
use proto::{DecodeError, Destination, Problem, ProblemCode, frames};
use runtime::clock::Clock;
use shard::read::history::{
    Consistency, HistoryPage, HistoryQuery, HistoryScope, MessageRef, PagePosition,
};

use super::{BATCH_BYTES_MAX, FrameBuffer, PAGE_BYTES_MAX, check_watch_limit};
use crate::RedirectAddresses;
use crate::protocol::{
    ChangeAck, ChannelStart, ClientRequest, Credentials, SendAck, SessionOutput, Watermarks,
};
use crate::send::SubmittedMessage;

/// Maximum total size of the node addresses in one frame, enough for about a dozen typical ones. It
/// is kept small, because every welcome frame carries the addresses.
const NODES_BYTES_MAX: usize = 400;

/// The tag of a frame that answers no request.
const UNSOLICITED_TAG: u64 = 0;

pub(crate) struct BinaryCodec {
    node: u64,
    clock: Arc<dyn Clock>,
    redirects: RedirectAddresses,
    /// The client asked for the other nodes' addresses.
    wants_nodes: bool,
    /// Whether the cluster forbade encryption when the connection opened. The welcome frame reports
    /// this.
    encryption_forbidden: bool,
}

impl BinaryCodec {
    pub(super) fn new(
        node: u64,
        clock: Arc<dyn Clock>,
        redirects: RedirectAddresses,
        encryption_forbidden: bool,
    ) -> Self {
        Self { node, clock, redirects, wants_nodes: false, encryption_forbidden }
    }

    /// Returns as many node addresses as fit in a frame, or none if the client did not ask for
    /// them.
    fn node_addresses(&self) -> Vec<String> {
        if !self.wants_nodes {
            return Vec::new();
        }
        let mut bytes = 0;
        let fits = |address: &String| {
            bytes += address.len();
            bytes <= NODES_BYTES_MAX
        };
        self.redirects.rotated().into_iter().take_while(fits).collect()
    }

    pub(super) fn decode(
        &mut self,
        frame: Bytes,
        requests: &mut Vec<ClientRequest>,
    ) -> Result<(), Problem> {
        let frame = match decode_client_frame(frame.clone()) {
            Ok(frame) => frame,
            Err(error) => {
                requests.push(refuse_malformed_request(frame, &error)?);
                return Ok(());
            }
        };
        requests.push(match frame {
            ClientFrame::Hello(hello) => {
                self.wants_nodes |= hello.nodes;
                let device = Some(hello.device).filter(|device| !device.is_empty());
                let credentials = Credentials { token: hello.token, device, resume: hello.resume };
                requests.push(ClientRequest::Hello(credentials));
                requests.extend(hello.heads.then_some(ClientRequest::PreferHeads));
                requests.extend(hello.background.then_some(ClientRequest::SetBackground(true)));
                return Ok(());
            }
            ClientFrame::SetBackground(set) => ClientRequest::SetBackground(set.background),
            ClientFrame::Send(send) => decode_send(send),
            ClientFrame::Confirm(confirm) => decode_confirm(&confirm),
            ClientFrame::Ping(ping) => ClientRequest::Ping { tag: ping.tag },
            ClientFrame::ReadHistory(history) => decode_history(history),
            ClientFrame::ChangeMessage(change) => decode_change(change),
            ClientFrame::ConfirmChanges(confirm) => decode_confirm_changes(&confirm),
            ClientFrame::WatchPresence(watch) => decode_watch(watch),
            ClientFrame::Typing(typing) => match decode_typing(&typing) {
                Some(request) => request,
                // Typing indicators have no response, so an invalid one is dropped.
                None => return Ok(()),
            },
        });
        Ok(())
    }

    pub(super) fn encode(&mut self, output: SessionOutput, out: &mut FrameBuffer) {
        let frame = match output {
            SessionOutput::Live(delivery) => return out.push(delivery.binary(live_frame)),
            SessionOutput::Messages { kind, messages, patches, catching_up, .. } => {
                return push_messages(&kind, &messages, &patches, catching_up, out);
            }
            SessionOutput::Status(update) if !update.watermarks_moved => return,
            SessionOutput::Status(update) => ServerFrame::Status(frames::Status {
                conversation: id_bytes(update.conversation),
                delivered: update.watermarks.delivered.0,
                read: update.watermarks.read.0,
                unreadable: unreadable_to_wire(&update.unreadable),
            }),
            SessionOutput::Welcome { connection_id, identity, resume, reset } => {
                ServerFrame::Welcome(frames::Welcome {
                    connection_id,
                    user: identity.user.as_str().to_owned(),
                    device: identity.device.0,
                    node: self.node,
                    at_ms: self.clock.now().0,
                    resume,
                    reset,
                    nodes: self.node_addresses(),
                    encryption_forbidden: self.encryption_forbidden,
                })
            }
            SessionOutput::Resume { token, reset } => {
                ServerFrame::Resume(frames::Resume { token, reset })
            }
            SessionOutput::SendResult { tag, conversation, message_id, result } => {
                ServerFrame::Sent(frames::Sent {
                    tag,
                    conversation: conversation.map(id_bytes).unwrap_or_default(),
                    message_id,
                    result: Some(send_result(result)),
                })
            }
            SessionOutput::Changes(changes) => return push_changes(&changes, out),
            SessionOutput::ChangeResult { tag, conversation, change_id, result } => {
                changed_frame(tag, conversation, change_id, result)
            }
            SessionOutput::ChangesConfirmed { tag, conversation, result } => {
                changes_confirmed_frame(tag, conversation, result)
            }
            SessionOutput::Typing(typing) => ServerFrame::Typing(frames::Typing {
                conversation: id_bytes(typing.conversation),
                user: typing.user.as_str().to_owned(),
                on: typing.is_typing,
            }),
            SessionOutput::Partial(partial) => ServerFrame::Partial(frames::Partial {
                conversation: id_bytes(partial.conversation),
                user: partial.user.as_str().to_owned(),
                message_id: partial.message_id.as_str().to_owned(),
                text: partial.text.clone(),
            }),
            SessionOutput::Presence(update) => presence_frame(update),
            SessionOutput::WatchRejected { tag, problem } => {
                let seen = Vec::new();
                let problem = Some(problem.into());
                ServerFrame::Presence(frames::Presence { users: seen, tag, problem })
            }
            SessionOutput::Left(id) => {
                ServerFrame::Left(frames::Left { conversation: id_bytes(id) })
            }
            SessionOutput::NewGroup(id) => {
                ServerFrame::NewGroup(frames::NewGroup { conversation: id_bytes(id) })
            }
            SessionOutput::ChannelHeads(heads) => channel_heads_frame(&heads),
            SessionOutput::Heads(heads) => heads_frame(&heads),
            SessionOutput::EntryChanged(conversation, change) => {
                ServerFrame::EntryChanged(frames::EntryChanged {
                    conversation: id_bytes(conversation),
                    marked_unread: change.marked_unread,
                    cleared_up_to: change.cleared.map(|seq| seq.0),
                })
            }
            SessionOutput::ListChanged(flags) => list_changed_frame(flags),
            SessionOutput::CaughtUp => ServerFrame::CaughtUp(frames::CaughtUp {}),
            SessionOutput::Confirmed { tag, conversation, result } => {
                confirmed_frame(tag, conversation, result)
            }
            SessionOutput::ReadElsewhere { conversation, seq } => {
                read_elsewhere_frame(conversation, seq)
            }
            SessionOutput::HistoryPage { tag, result } => {
                ServerFrame::HistoryPage(page_frame(tag, result))
            }
            SessionOutput::Failed(problem) => ServerFrame::Problem(problem.into()),
            SessionOutput::Pong { tag } => ServerFrame::Pong(frames::Pong { tag }),
            SessionOutput::GoAway { addresses, resume } => {
                let resume = resume.unwrap_or_default();
                ServerFrame::GoAway(frames::GoAway { addresses, after_ms: 0, resume })
            }
            SessionOutput::NodesChanged => match self.node_addresses() {
                empty if empty.is_empty() => return,
                addresses => ServerFrame::Nodes(frames::Nodes { addresses }),
            },
        };
        out.push(encode_server_frame(frame));
    }
}

fn id_bytes(id: chat::ConversationId) -> Bytes {
    // Use `from_owner`, because the value is cloned during encoding. If the `Bytes` were copied
    // from a slice, that clone would cost a second allocation.
    Bytes::from_owner(*id.as_bytes())
}

fn invalid_request(error: &DecodeError) -> Problem {
    Problem::new(ProblemCode::InvalidRequest, error.to_string()).with_field(error.field)
}

fn decode_send(send: frames::Send) -> ClientRequest {
    let tag = send.tag;
    let message_id = send.message_id.clone();
    match SendRequest::try_from(send) {
        Ok(request) => ClientRequest::Send(SubmittedMessage {
            sender: None,
            referenced: std::collections::BTreeSet::new(),
            request,
        }),
        Err(error) => refuse_send(tag, message_id, &error),
    }
}

fn refuse_send(tag: u64, message_id: String, error: &DecodeError) -> ClientRequest {
    let result = Err(invalid_request(error));
    let response = SessionOutput::SendResult { tag, conversation: None, message_id, result };
    ClientRequest::Invalid(Box::new(response))
}

fn refuse_change(tag: u64, change_id: String, error: &DecodeError) -> ClientRequest {
    let result = Err(invalid_request(error));
    let response = SessionOutput::ChangeResult { tag, conversation: None, change_id, result };
    ClientRequest::Invalid(Box::new(response))
}

/// Handles a frame that fails to decode, by refusing only the request in it. If the request cannot
/// be identified, fails with `bad_frame`, which closes the connection.
fn refuse_malformed_request(frame: Bytes, error: &DecodeError) -> Result<ClientRequest, Problem> {
    let ids = RequestIds::from_frame(frame);
    match (ids.send, ids.change) {
        (Some(send), None) => Ok(refuse_send(send.tag, send.message_id, error)),
        (None, Some(change)) => Ok(refuse_change(change.tag, change.change_id, error)),
        _ => Err(Problem::new(ProblemCode::BadFrame, error.to_string())),
    }
}

fn decode_confirm(confirm: &frames::Confirm) -> ClientRequest {
    let tag = confirm.tag;
    let seq = Seq(confirm.seq);
    let read = confirm.read;
    let invalid = |conversation: Option<ConversationId>, field: &'static str, reason: String| {
        let detail = format!("{field} {reason}");
        let result = Err(Problem::new(ProblemCode::InvalidRequest, detail).with_field(field));
        ClientRequest::Invalid(Box::new(SessionOutput::Confirmed { tag, conversation, result }))
    };
    let conversation = match ConversationId::from_bytes(&confirm.conversation) {
        Ok(conversation) => conversation,
        Err(error) => return invalid(None, "conversation", error.to_string()),
    };
    match unreadable_from_wire(&confirm.unreadable) {
        Ok(unreadable) => ClientRequest::Confirm { tag, conversation, seq, read, unreadable },
        Err(error) => invalid(Some(conversation), error.field, error.reason),
    }
}

fn decode_change(change: frames::ChangeMessage) -> ClientRequest {
    let tag = change.tag;
    let change_id = change.change_id.clone();
    match ChangeRequest::try_from(change) {
        Ok(request) => ClientRequest::Change(request),
        Err(error) => refuse_change(tag, change_id, &error),
    }
}

fn decode_confirm_changes(confirm: &frames::ConfirmChanges) -> ClientRequest {
    let tag = confirm.tag;
    let change = ChangeNumber(confirm.change);
    match chat::ConversationId::from_bytes(&confirm.conversation) {
        Ok(conversation) => ClientRequest::ConfirmChanges { tag, conversation, change },
        Err(error) => {
            let detail = format!("conversation {error}");
            let problem =
                Problem::new(ProblemCode::InvalidRequest, detail).with_field("conversation");
            let result = Err(problem);
            ClientRequest::Invalid(Box::new(SessionOutput::ChangesConfirmed {
                tag,
                conversation: None,
                result,
            }))
        }
    }
}

fn decode_typing(typing: &frames::Typing) -> Option<ClientRequest> {
    let conversation = chat::ConversationId::from_bytes(&typing.conversation).ok()?;
    Some(ClientRequest::Typing { conversation, on: typing.on })
}

fn decode_watch(watch: frames::WatchPresence) -> ClientRequest {
    let users = watch.users.iter().map(|name| {
        let invalid_user =
            |error| Problem::new(ProblemCode::InvalidRequest, format!("users {error}"));
        chat::UserId::parse(name).map_err(invalid_user)
    });
    match users.collect::<Result<_, _>>().and_then(check_watch_limit) {
        Ok(users) => ClientRequest::Watch(users),
        Err(problem) => {
            let problem = problem.with_field("users");
            ClientRequest::Invalid(Box::new(SessionOutput::WatchRejected {
                tag: watch.tag,
                problem,
            }))
        }
    }
}

fn presence_frame(updates: Vec<(chat::UserId, PresenceUpdate)>) -> ServerFrame {
    let seen = updates.into_iter().map(|(user, update)| {
        let user = user.as_str().to_owned();
        match update {
            PresenceUpdate::Status(seen) => frames::UserPresence {
                user,
                online: seen.online,
                last_seen_ms: seen.last_seen.unwrap_or_default().0,
                problem: String::new(),
            },
            PresenceUpdate::Refused(code) => frames::UserPresence {
                user,
                problem: code.as_str().to_owned(),
                ..Default::default()
            },
        }
    });
    ServerFrame::Presence(frames::Presence { users: seen.collect(), tag: 0, problem: None })
}

fn heads_frame(heads: &[(ConversationId, Seq)]) -> ServerFrame {
    let heads =
        heads.iter().map(|(id, seq)| frames::Head { conversation: id_bytes(*id), last_seq: seq.0 });
    ServerFrame::Heads(frames::Heads { heads: heads.collect() })
}

fn list_changed_frame(flags: Option<chat::EntryFlags>) -> ServerFrame {
    let frame =
        flags.map(|chat::EntryFlags { conversation, pinned, archived, muted, mentions_only }| {
            frames::ListChanged {
                conversation: id_bytes(conversation),
                pinned,
                archived,
                muted,
                mentions_only,
            }
        });
    ServerFrame::ListChanged(frame.unwrap_or_default())
}

fn channel_heads_frame(heads: &[ChannelStart]) -> ServerFrame {
    let heads = heads.iter().map(|head| frames::ChannelHead {
        conversation: id_bytes(head.conversation),
        group: head.group.as_str().to_owned(),
        last_seq: head.last_seq.0,
        last_change: head.last_change.0,
        read: head.read.0,
    });
    ServerFrame::ChannelHeads(frames::ChannelHeads { heads: heads.collect() })
}

fn changed_frame(
    tag: u64,
    conversation: Option<ConversationId>,
    change_id: String,
    result: Result<ChangeAck, Problem>,
) -> ServerFrame {
    let conversation = conversation.map(id_bytes).unwrap_or_default();
    let empty = frames::Changed { tag, conversation, change_id, ..Default::default() };
    ServerFrame::Changed(match result {
        Ok(ack) => frames::Changed {
            number: ack.number.0,
            at_ms: ack.at.0,
            duplicate: ack.duplicate,
            ..empty
        },
        Err(problem) => frames::Changed { problem: Some(problem.into()), ..empty },
    })
}

fn confirmed_frame(
    tag: u64,
    conversation: Option<ConversationId>,
    result: Result<Watermarks, Problem>,
) -> ServerFrame {
    let (marks, problem) = match result {
        Ok(marks) => (marks, None),
        Err(problem) => (Watermarks::default(), Some(problem.into())),
    };
    ServerFrame::Confirmed(frames::Confirmed {
        tag,
        conversation: conversation.map(id_bytes).unwrap_or_default(),
        delivered: marks.delivered.0,
        read: marks.read.0,
        problem,
    })
}

fn read_elsewhere_frame(conversation: ConversationId, seq: Seq) -> ServerFrame {
    confirmed_frame(
        UNSOLICITED_TAG,
        Some(conversation),
        Ok(Watermarks { delivered: seq, read: seq }),
    )
}

fn changes_confirmed_frame(
    tag: u64,
    conversation: Option<ConversationId>,
    result: Result<ChangeNumber, Problem>,
) -> ServerFrame {
    let conversation = conversation.map(id_bytes).unwrap_or_default();
    let empty = frames::ChangesConfirmed { tag, conversation, ..Default::default() };
    ServerFrame::ChangesConfirmed(match result {
        Ok(change) => frames::ChangesConfirmed { change: change.0, ..empty },
        Err(problem) => frames::ChangesConfirmed { problem: Some(problem.into()), ..empty },
    })
}

fn decode_history(history: frames::ReadHistory) -> ClientRequest {
    let tag = history.tag;
    match HistoryRequest::try_from(history) {
        Ok(request) => ClientRequest::ReadHistory { tag, query: history_query(request) },
        Err(error) => ClientRequest::Invalid(Box::new(SessionOutput::HistoryPage {
            tag,
            result: Err(invalid_request(&error)),
        })),
    }
}

fn history_query(request: HistoryRequest) -> HistoryQuery {
    HistoryQuery {
        target: match request.target {
            HistoryTarget::Peer(name) => HistoryScope::Name(name),
            HistoryTarget::Conversation(id) => HistoryScope::Conversation(id),
        },
        position: match (request.around, request.before) {
            (Some(seq), _) => PagePosition::Around(MessageRef::Seq(seq)),
            (None, Some(seq)) => PagePosition::Before(MessageRef::Seq(seq)),
            (None, None) => PagePosition::After(Some(MessageRef::Seq(request.after))),
        },
        limit: request.limit,
        consistency: match request.consistency {
            frames::Consistency::Linearizable => Consistency::Linearizable,
            frames::Consistency::AtLeast => Consistency::AtLeast(request.at_least),
            frames::Consistency::Local => Consistency::Local,
        },
        bytes_max: PAGE_BYTES_MAX,
    }
}

fn send_result(result: Result<SendAck, Problem>) -> frames::sent::Result {
    match result {
        Ok(ack) => frames::sent::Result::Stored(frames::Stored {
            seq: ack.seq.0,
            contiguous: ack.contiguous,
            at_ms: ack.at.0,
            duplicate: ack.duplicate,
            order: ack.order.0,
        }),
        Err(problem) => frames::sent::Result::Problem(problem.into()),
    }
}

/// Encodes a complete frame for one live message.
fn live_frame(message: &Message, kind: &ConversationKind) -> Bytes {
    let message = encode_message(message, Destination::for_sender(kind, &message.sender));
    encode_deliver_frame(&[message], false)
}

/// Encodes changes into frames of bounded size.
fn push_changes(all: &[Arc<Change>], out: &mut FrameBuffer) {
    let mut changes = Vec::new();
    let mut bytes = 0;
    let frame = |changes| encode_server_frame(ServerFrame::Changes(frames::Changes { changes }));
    for change in all.iter().map(|change| frames::Change::from(&**change)) {
        bytes += prost::Message::encoded_len(&change);
        changes.push(change);
        if bytes > BATCH_BYTES_MAX {
            out.push(frame(std::mem::take(&mut changes)));
            bytes = 0;
        }
    }
    if !changes.is_empty() {
        out.push(frame(changes));
    }
}

/// Encodes messages into frames of bounded size.
fn push_messages(
    kind: &ConversationKind,
    messages: &[Message],
    patches: &BTreeMap<Seq, MessagePatch>,
    catching_up: bool,
    out: &mut FrameBuffer,
) {
    let mut batch = Vec::new();
    let mut bytes = 0;
    for message in messages {
        let to = Destination::for_sender(kind, &message.sender);
        let message = match patches.get(&message.seq) {
            Some(patch) => encode_changed_message(message, to, patch),
            None => encode_message(message, to),
        };
        if bytes + message.len() > BATCH_BYTES_MAX && !batch.is_empty() {
            out.push(encode_deliver_frame(&batch, catching_up));
            batch.clear();
            bytes = 0;
        }
        bytes += message.len();
        batch.push(message);
    }
    if !batch.is_empty() {
        out.push(encode_deliver_frame(&batch, catching_up));
    }
}

fn page_frame(tag: u64, result: Result<HistoryPage, Problem>) -> frames::HistoryPage {
    let page = match result {
        Ok(page) => page,
        Err(problem) => {
            let problem = Some(problem.into());
            return frames::HistoryPage { tag, problem, ..Default::default() };
        }
    };
    let to_frame = |message: &Message| {
        let kind = page.kind.as_ref().expect("a conversation with messages has a kind");
        let patch = page.patches.get(&message.seq);
        frames::Message::from_message(
            message,
            Destination::for_sender(kind, &message.sender),
            patch,
        )
    };
    frames::HistoryPage {
        tag,
        conversation: id_bytes(page.conversation),
        messages: page.messages.iter().map(to_frame).collect(),
        last_seq: page.last_seq.0,
        problem: None,
        expired: page.expired.0,
    }
}

#[cfg(test)]
mod tests {
    use chat::{DeviceId, GroupId, UserId};

    use super::*;
    use auth::tokens::Identity;
    use runtime::clock::ManualClock;

    fn codec() -> BinaryCodec {
        let nodes = (0..99).map(|node| format!("node-{node}.example.org:7400")).collect();
        BinaryCodec::new(1, Arc::new(ManualClock::at(7)), RedirectAddresses::fixed(nodes), false)
    }

    #[test]
    fn welcome_lists_bounded_node_addresses_on_request() {
        let identity =
            || Identity { user: UserId::parse("alice").expect("valid"), device: DeviceId(1) };
        let welcome_nodes = |nodes| {
            let mut codec = codec();
            let mut out = FrameBuffer::default();
            let hello = ClientFrame::Hello(frames::Hello { nodes, ..Default::default() });
            let decoded = codec.decode(proto::frame::encode_client_frame(hello), &mut Vec::new());
            decoded.expect("a valid frame");
            let connection_id = String::new();
            let resume = String::new();
            codec.encode(
                SessionOutput::Welcome {
                    connection_id,
                    identity: identity(),
                    resume,
                    reset: false,
                },
                &mut out,
            );
            let frame = out.frames.pop_front().expect("a frame");
            match proto::frame::decode_server_frame(frame).expect("a valid frame") {
                Some(ServerFrame::Welcome(welcome)) => welcome.nodes,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(welcome_nodes(false), Vec::<String>::new());
        let nodes = welcome_nodes(true);
        assert_eq!(nodes[0], codec().redirects.rotated()[0]);
        assert!(nodes.iter().map(String::len).sum::<usize>() <= NODES_BYTES_MAX && nodes.len() > 9);
    }

    fn decode_one(frame: ClientFrame) -> ClientRequest {
        let mut codec = codec();
        let mut requests = Vec::new();
        let bytes = proto::frame::encode_client_frame(frame);
        codec.decode(bytes, &mut requests).expect("a valid frame");
        requests.pop().expect("a frame decodes to one request")
    }

    #[test]
    fn send_without_recipient_is_rejected_with_its_tag() {
        let send = frames::Send { tag: 9, message_id: "m".to_owned(), ..Default::default() };
        let ClientRequest::Invalid(output) = decode_one(ClientFrame::Send(send)) else {
            panic!("expected an invalid request")
        };
        let SessionOutput::SendResult { tag: 9, result: Err(problem), .. } = *output else {
            panic!("{output:?}")
        };
        assert_eq!(problem.code, ProblemCode::InvalidRequest);
        assert_eq!(problem.field.as_deref(), Some("to"));
    }

    #[test]
    fn malformed_frame_is_a_fatal_error() {
        let mut codec = codec();
        let problem = codec.decode(Bytes::from_static(b"\xff\xff\xff"), &mut Vec::new());
        assert_eq!(problem.expect_err("garbage").code, ProblemCode::BadFrame);
    }

    #[test]
    fn history_request_with_before_decodes_to_seq_query() {
        let history = frames::ReadHistory {
            of: Some(frames::read_history::Of::Peer("bob".to_owned())),
            before: 10,
            limit: 5,
            ..Default::default()
        };
        let ClientRequest::ReadHistory { query, .. } =
            decode_one(ClientFrame::ReadHistory(history))
        else {
            panic!("expected a history request")
        };
        assert_eq!(query.target, HistoryScope::Name(UserId::parse("bob").expect("valid")));
        assert_eq!(query.position, PagePosition::Before(MessageRef::Seq(Seq(10))));
        assert_eq!(query.consistency, Consistency::Linearizable);
    }

    #[test]
    fn status_is_encoded_only_if_watermarks_moved() {
        let group = GroupId::parse("team").expect("valid");
        let update = |watermarks_moved| crate::protocol::StatusUpdate {
            user: UserId::parse("alice").expect("valid"),
            conversation: chat::ConversationId::group(&group),
            kind: Arc::new(ConversationKind::Group {
                group: group.clone(),
                name: String::new(),
                history: chat::HistoryVisibility::All,
            }),
            watermarks: Watermarks::default(),
            unreadable: chat::UnreadableRanges::default(),
            watermarks_moved,
            is_current: true,
            affected: shard::read::history::SeqRanges::default(),
        };
        let mut codec = codec();
        let mut out = FrameBuffer::default();
        codec.encode(SessionOutput::Status(update(false)), &mut out);
        assert!(out.frames.is_empty());
        codec.encode(SessionOutput::Status(update(true)), &mut out);
        assert_eq!(out.frames.len(), 1);
    }
}
