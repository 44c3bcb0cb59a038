//! The JSON codec, for the text protocol of `docs/design/specification.md`.
//!
//! A response echoes fields of its request, so these are retained until the outcome arrives. The
//! responses to one frame are sent in one frame, as the specification shows, unless some of them
//! take too long.
//!
//! The codec reads no shard. Output that needs a current delivery status waits until the driver has
//! read it.

mod changes;
mod recent;
mod responses;
mod statuses;

use std::collections::BTreeMap;

use api_types::frames::server::{
    self, Batch, ChannelHead, ChannelsFrame, ConnectedFrame, EntryChangedFrame, ErrorFrame,
    GoAwayFrame, HeadsFrame, ItemsFrame, ListChangedFrame, MissedFrame, PartialFrame,
    PresenceFrame, ReadFrame, ResumeFrame, ServerItem, TypingFrame,
};
use api_types::frames::{self, InboundFrame, InvalidItem, JsonError, PayloadItem, Recipient};
use api_types::sends::{MessageEcho, SentMessage};
use bytes::Bytes;
use chat::{
    CanonicalId, ChangeNumber, ConversationId, ConversationKind, Message, MessagePatch, Seq,
};
use delivery::fanout::{PartialMessage, SharedMessage};
use proto::{DeliveryStatus, Destination, Problem};
use serde::Serialize;
use shard::read::history::DeliveryStatuses;
use shard::state::Audience;
use tokio::time::Instant;

use self::recent::{OwnMessage, RecentMessages};
use self::responses::{PendingItem, ReadyResponse, ResponseBatcher};
pub(crate) use self::statuses::READS_PER_ITERATION;
use self::statuses::StatusQueue;
use super::{BATCH_BYTES_MAX, FrameBuffer, check_watch_limit};
use crate::protocol::{ChannelStart, ClientRequest, Credentials, SendAck, SessionOutput};
use crate::send::SubmittedMessage;

/// The current status of acknowledged messages, or why it could not be read.
pub(crate) type AckStatuses = BTreeMap<(ConversationId, Seq), Result<DeliveryStatus, Problem>>;

/// Stored messages with their patches and statuses.
#[derive(Clone, Copy)]
struct Page<'a> {
    messages: &'a [Message],
    patches: &'a BTreeMap<Seq, MessagePatch>,
    statuses: &'a DeliveryStatuses,
}

#[derive(Default)]
pub(crate) struct JsonCodec {
    connection_id: String,
    /// The authenticated user, who is the default sender of a message.
    user: String,
    /// The unfinished frame of live messages.
    live: Option<Batch<ServerItem>>,
    /// The unfinished frame of catch-up messages.
    backlog: Option<Batch<ServerItem>>,
    responses: ResponseBatcher,
    /// Frames of responses that wait for [`JsonCodec::encode_acks`].
    awaiting_status: Vec<Vec<ReadyResponse>>,
    status_queue: StatusQueue,
    recent: RecentMessages,
    /// Message operations that await their outcome, by tag.
    pending_changes: BTreeMap<u64, changes::PendingOp>,
    /// Change confirmations that await their outcome, by tag.
    pending_change_confirms: BTreeMap<u64, (ConversationId, ChangeNumber)>,
}

impl JsonCodec {
    pub(super) fn decode(&mut self, frame: &[u8], requests: &mut Vec<ClientRequest>) {
        let inbound = std::str::from_utf8(frame)
            .map_err(|_| Problem::new(proto::ProblemCode::InvalidRequest, "not UTF-8"))
            .and_then(|text| frames::parse(text).map_err(|invalid| json_problem(&invalid)));
        match inbound {
            Ok(inbound) => self.decode_inbound(inbound, requests),
            Err(problem) => {
                requests.push(ClientRequest::Invalid(Box::new(SessionOutput::Failed(problem))))
            }
        }
    }

    fn decode_inbound(&mut self, inbound: InboundFrame, requests: &mut Vec<ClientRequest>) {
        match inbound {
            InboundFrame::Token { token, device, resume, heads, content: rest } => {
                requests.push(ClientRequest::Hello(Credentials { token, device, resume }));
                requests.extend(heads.then_some(ClientRequest::PreferHeads));
                match rest {
                    Some(Ok(rest)) => self.decode_inbound(*rest, requests),
                    Some(Err(invalid)) => {
                        requests.push(ClientRequest::Invalid(Box::new(SessionOutput::Failed(
                            json_problem(&invalid),
                        ))));
                    }
                    None => {}
                }
            }
            InboundFrame::Payload { items, .. } => self.decode_items(items, requests),
            InboundFrame::Changes(items) => self.decode_changes(items, requests),
            InboundFrame::Typing(typing) => requests.push(changes::typing_request(typing)),
            InboundFrame::Watch(users) => requests.push(match check_watch_limit(users) {
                Ok(users) => ClientRequest::Watch(users),
                Err(problem) => ClientRequest::Invalid(Box::new(SessionOutput::Failed(problem))),
            }),
        }
    }

    fn decode_items(
        &mut self,
        items: Vec<Result<PayloadItem, Box<InvalidItem>>>,
        requests: &mut Vec<ClientRequest>,
    ) {
        let mut frame = self.responses.start_frame();
        for item in items {
            requests.push(match item {
                Ok(PayloadItem::Message(item)) => {
                    let tag = frame.add_item(PendingItem::Message {
                        sender: item.sender.as_ref().map(|id| id.as_str().to_owned()),
                        to: item.to.clone(),
                        message_id: item.message_id.clone(),
                    });
                    ClientRequest::Send(SubmittedMessage::from_item(tag, item))
                }
                Ok(PayloadItem::Confirm(item)) => {
                    // A confirmation is answered only if it fails, and then in its own frame.
                    let tag = frame.add_confirmation(item.conversation, item.seq);
                    let conversation = item.conversation;
                    let seq = item.seq;
                    let read = item.read;
                    ClientRequest::Confirm {
                        tag,
                        conversation,
                        seq,
                        read,
                        unreadable: item.unreadable,
                    }
                }
                Ok(PayloadItem::ConfirmChanges(conversation, change)) => {
                    let tag = frame.allocate_tag();
                    self.pending_change_confirms.insert(tag, (conversation, change));
                    ClientRequest::ConfirmChanges { tag, conversation, change }
                }
                Err(invalid) => {
                    let result = Err(json_problem(&invalid.error));
                    // `conversation` and `message_id` can stay empty, because the response does not
                    // use them. The response instead echoes the fields of the item that could be
                    // parsed, which it takes from the `PendingItem` stored here.
                    let conversation = None;
                    let message_id = String::new();
                    let tag = frame.add_item(PendingItem::Invalid(invalid));
                    ClientRequest::Invalid(Box::new(SessionOutput::SendResult {
                        tag,
                        conversation,
                        message_id,
                        result,
                    }))
                }
            });
        }
    }

    pub(super) fn encode(&mut self, output: SessionOutput, now: Instant, out: &mut FrameBuffer) {
        self.record_recent(&output);
        match output {
            SessionOutput::Live(delivery) => return self.encode_live(&delivery, out),
            SessionOutput::Messages { kind, messages, patches, statuses, catching_up: true } => {
                let page = Page { messages: &messages, patches: &patches, statuses: &statuses };
                return self.encode_backlog(&kind, page, out);
            }
            SessionOutput::Status(updates) => return self.queue_status(updates),
            _ => self.flush_messages(out),
        }
        let id = &self.connection_id;
        match output {
            SessionOutput::Welcome { connection_id, identity, resume, reset } => {
                push_frame(&ConnectedFrame::new(&connection_id, &resume, reset), out);
                self.connection_id = connection_id;
                identity.user.as_str().clone_into(&mut self.user);
            }
            SessionOutput::Messages { kind, messages, patches, statuses, .. } => {
                let page = Page { messages: &messages, patches: &patches, statuses: &statuses };
                self.encode_stored(&kind, page, out);
            }
            SessionOutput::ChangeResult { tag, result, .. } => {
                self.encode_change_result(tag, result, out)
            }
            SessionOutput::Changes(changes) => self.encode_changes(&changes, out),
            SessionOutput::ChangesConfirmed { tag, result, .. } => {
                self.encode_changes_confirmed(tag, result.err(), out);
            }
            SessionOutput::Typing(typing) => {
                let frame =
                    TypingFrame::new(id, typing.conversation, &typing.user, typing.is_typing);
                push_frame(&frame, out);
            }
            SessionOutput::Partial(partial) => {
                let PartialMessage { conversation, user, message_id, text } = &*partial;
                push_frame(&PartialFrame::new(id, *conversation, user, message_id, text), out);
            }
            SessionOutput::SendResult { tag, conversation, result, .. } => {
                let id = result.map(|ack| {
                    let conversation = conversation.expect("a stored message has a conversation");
                    (CanonicalId { conversation, seq: ack.seq }, ack)
                });
                self.responses.complete(now, tag, id);
            }
            SessionOutput::Presence(updates) => {
                let items =
                    updates.iter().map(|(user, update)| changes::presence_item(user, update));
                push_frame(&PresenceFrame::new(id, items.collect()), out);
            }
            SessionOutput::Confirmed { tag, result, .. } => {
                self.encode_confirmed(tag, result.err(), out)
            }
            SessionOutput::ReadElsewhere { conversation, seq } => {
                push_frame(&ReadFrame::new(id, conversation, seq), out);
            }
            SessionOutput::ChannelHeads(heads) => {
                push_frame(&ChannelsFrame::new(id, heads.iter().map(channel_head).collect()), out);
            }
            SessionOutput::Heads(heads) => push_frame(&HeadsFrame::new(id, &heads), out),
            SessionOutput::EntryChanged(conversation, change) => {
                push_frame(&EntryChangedFrame::new(id, conversation, change), out)
            }
            SessionOutput::ListChanged(flags) => push_frame(&ListChangedFrame::new(id, flags), out),
            SessionOutput::Failed(problem) => push_frame(&ErrorFrame::new(id, &problem), out),
            SessionOutput::Resume { token, reset } => {
                push_frame(&ResumeFrame(ConnectedFrame::new(id, &token, reset)), out);
            }
            SessionOutput::GoAway { addresses, resume } => {
                push_frame(&GoAwayFrame::new(id, addresses, resume), out);
            }
            // The JSON protocol has no frames for these outputs. In particular, it does not mark
            // the end of a catch-up.
            SessionOutput::CaughtUp
            | SessionOutput::Left(_)
            | SessionOutput::NewGroup(_)
            | SessionOutput::HistoryPage { .. }
            | SessionOutput::Pong { .. }
            | SessionOutput::WatchRejected { .. }
            | SessionOutput::NodesChanged => {}
            SessionOutput::Live(_) | SessionOutput::Status(_) => unreachable!("handled above"),
        }
    }

    pub(super) fn flush(&mut self, now: Instant, out: &mut FrameBuffer) {
        self.flush_messages(out);
        for ready in self.responses.drain(now) {
            let is_current = ready.iter().all(|response| outdated_status(response).is_none());
            if is_current && self.awaiting_status.is_empty() {
                self.encode_responses(&ready, &AckStatuses::new(), out)
            } else {
                self.awaiting_status.push(ready)
            }
        }
    }

    /// Returns the messages whose acknowledgements are held back until the driver has read their
    /// current delivery status. Each comes with the status that the session already knows.
    pub(crate) fn outdated_acks(&self) -> Vec<(CanonicalId, DeliveryStatus)> {
        self.awaiting_status.iter().flatten().filter_map(outdated_status).collect()
    }

    /// Encodes the responses that were waiting for the delivery statuses of the messages in
    /// [`JsonCodec::outdated_acks`].
    ///
    /// The statuses were read at different moments, and can be newer than what the session knows.
    /// So a later message could appear to be delivered or read while an earlier one does not. That
    /// cannot be true: if a message was delivered or read, so were all earlier messages of its
    /// conversation. Each status is therefore also applied to the acknowledgements of earlier
    /// messages.
    pub(crate) fn encode_acks(&mut self, mut statuses: AckStatuses, out: &mut FrameBuffer) {
        for (id, known) in self.awaiting_status.iter().flatten().filter_map(acked_status) {
            statuses.entry((id.conversation, id.seq)).or_insert(Ok(known));
        }
        let mut later: Option<(ConversationId, DeliveryStatus)> = None;
        for (&(conversation, seq), status) in statuses.iter_mut().rev() {
            let Ok(status) = status else { continue };
            if let Some((_, later)) = later.filter(|(other, _)| *other == conversation) {
                status.delivered |= later.delivered;
                status.read |= later.read;
            }
            later = Some((conversation, *status));
            if status.delivered {
                self.responses.record_progress(conversation, seq);
            }
        }
        for ready in std::mem::take(&mut self.awaiting_status) {
            self.encode_responses(&ready, &statuses, out);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.responses.poll_timeout()
    }

    fn record_recent(&mut self, output: &SessionOutput) {
        let messages = match output {
            SessionOutput::Live(delivery) => std::slice::from_ref(&**delivery.message()),
            SessionOutput::Messages { messages, .. } => messages,
            SessionOutput::Left(conversation) => return self.recent.remove(*conversation),
            _ => return,
        };
        for Message { conversation, seq, sender, .. } in messages {
            // If this connection's user is the sender, the message came from another of their
            // connections. That is rare, so `recent` does not record such a message, and forgets
            // the whole conversation instead. The conversation's messages are then read from the
            // shard when they are needed.
            if sender.as_str() == self.user {
                self.recent.remove(*conversation)
            } else {
                self.recent.add(*conversation, *seq, None)
            }
        }
    }

    fn encode_live(&mut self, delivery: &SharedMessage, out: &mut FrameBuffer) {
        let item = delivery.text(encode_live_item);
        if self.live.as_ref().is_some_and(|live| live.size_bytes() + item.len() > BATCH_BYTES_MAX) {
            self.flush_messages(out);
        }
        self.live.get_or_insert_with(|| ItemsFrame::batch(&self.connection_id)).push_encoded(item);
    }

    fn encode_backlog(&mut self, kind: &ConversationKind, page: Page<'_>, out: &mut FrameBuffer) {
        let Page { messages, patches, statuses } = page;
        for message in messages {
            let payload = || MissedFrame::batch(&self.connection_id);
            let payload = self.backlog.get_or_insert_with(payload);
            let patch = patches.get(&message.seq);
            let status = statuses.status_of(message);
            payload.push(&message_item(message, patch, kind, status));
            // Check the encoded size instead of the stored size. The message may have been edited,
            // and escaping can turn one byte into six.
            if payload.size_bytes() > BATCH_BYTES_MAX {
                self.flush_messages(out);
            }
        }
    }

    fn encode_stored(&self, kind: &ConversationKind, page: Page<'_>, out: &mut FrameBuffer) {
        let Page { messages, patches, statuses } = page;
        let mut payload = ItemsFrame::batch(&self.connection_id);
        for message in messages {
            let patch = patches.get(&message.seq);
            let status = statuses.status_of(message);
            payload.push(&message_item(message, patch, kind, status));
            if payload.size_bytes() > BATCH_BYTES_MAX {
                let full = std::mem::replace(&mut payload, ItemsFrame::batch(&self.connection_id));
                push_batch(full, out);
            }
        }
        push_batch(payload, out);
    }

    fn flush_messages(&mut self, out: &mut FrameBuffer) {
        for payload in [self.backlog.take(), self.live.take()].into_iter().flatten() {
            push_batch(payload, out);
        }
    }

    fn encode_confirmed(&mut self, tag: u64, problem: Option<Problem>, out: &mut FrameBuffer) {
        let Some((conversation, seq)) = self.responses.take_confirmation(tag) else { return };
        let Some(problem) = problem else { return };
        let mut payload = ItemsFrame::batch(&self.connection_id);
        payload.push(&ServerItem::rejected_confirmation(conversation, Some(seq), None, &problem));
        push_batch(payload, out);
    }

    fn encode_responses(
        &mut self,
        ready: &[ReadyResponse],
        statuses: &AckStatuses,
        out: &mut FrameBuffer,
    ) {
        let mut payload = ItemsFrame::batch(&self.connection_id);
        for ReadyResponse { request, result, .. } in ready {
            payload.push(&match request {
                PendingItem::Invalid(invalid) => ServerItem::invalid(invalid),
                PendingItem::Message { sender, to, message_id } => {
                    let echo = MessageEcho {
                        sender: sender.as_deref().unwrap_or(&self.user),
                        to: to.destination(),
                        message_id: message_id.as_str(),
                    };
                    let sent = result.as_ref().and_then(|(id, ack)| {
                        let status = match statuses.get(&(id.conversation, id.seq)) {
                            Some(current) => *current.as_ref()?,
                            None => known_status(to, ack),
                        };
                        let seq = id.seq;
                        let message_id = message_id.clone();
                        let own =
                            OwnMessage { seq, message_id, order: ack.order, at: ack.at, status };
                        self.recent.add(id.conversation, seq, Some(own));
                        Ok(SentMessage::new(echo, *id, ack.order, ack.at, status))
                    });
                    sent.map_or_else(
                        |problem| ServerItem::rejected_message(echo, problem),
                        ServerItem::Ack,
                    )
                }
            });
        }
        push_batch(payload, out);
    }
}

/// Returns the delivery status that the session knew when it acknowledged a message.
fn known_status(to: &Recipient, ack: &SendAck) -> DeliveryStatus {
    let counts = matches!(to, Recipient::Group(_)).then_some((0, 0));
    DeliveryStatus { delivered: ack.delivered, read: ack.read, counts }
}

/// Checks whether the delivery status in the acknowledgement `response` may be outdated. If so,
/// returns the acknowledged message and its known status.
///
/// The status may be outdated if the message is a duplicate, or if other members may already have
/// received the message.
fn outdated_status(response: &ReadyResponse) -> Option<(CanonicalId, DeliveryStatus)> {
    let (_, ack) = response.result.as_ref().ok()?;
    acked_status(response).filter(|_| ack.duplicate || ack.delivered || response.status_changed)
}

/// Returns the message that `response` acknowledges, if any, and its known status.
fn acked_status(response: &ReadyResponse) -> Option<(CanonicalId, DeliveryStatus)> {
    let (PendingItem::Message { to, .. }, Ok((id, ack))) = (&response.request, &response.result)
    else {
        return None;
    };
    Some((*id, known_status(to, ack)))
}

fn json_problem(invalid: &JsonError) -> Problem {
    Problem::from(invalid)
}

fn push_frame(frame: &impl Serialize, out: &mut FrameBuffer) {
    out.push(server::encode(frame).into());
}

fn push_batch<T: Serialize>(batch: Batch<T>, out: &mut FrameBuffer) {
    if !batch.is_empty() {
        out.push(batch.finish().into());
    }
}

fn channel_head(head: &ChannelStart) -> ChannelHead {
    ChannelHead {
        conversation_id: head.conversation.into(),
        group_id: (&head.group).into(),
        last_sequence: head.last_seq.0,
        last_change: head.last_change.0,
        read_sequence: head.read.0,
    }
}

fn message_item(
    message: &Message,
    patch: Option<&MessagePatch>,
    kind: &ConversationKind,
    status: DeliveryStatus,
) -> ServerItem {
    let to = Destination::for_sender(kind, &message.sender);
    ServerItem::Message(api_types::messages::Message::new(message, patch, to, status))
}

/// Encodes a live message as a bare payload item, which all recipients share.
fn encode_live_item(message: &Message, Audience { kind, .. }: &Audience) -> Bytes {
    let counts = matches!(kind, ConversationKind::Group { .. }).then_some((0, 0));
    // The message has only just been stored, so no member has received it yet.
    let status = DeliveryStatus { delivered: false, read: false, counts };
    server::encode(&message_item(message, None, kind, status)).into()
}

#[cfg(test)]
mod tests;
