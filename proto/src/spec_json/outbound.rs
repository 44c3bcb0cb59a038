//! Builds the JSON that a node sends to clients: responses, status updates, messages and history
//! pages.

use chat::{
    CanonicalId, Change, ChangeNumber, ConversationId, Message, MessageId, MessagePatch,
    OrderNumber, Seq, Timestamp, UserId,
};

use super::change::{write_change, write_state};
use super::encrypted::write_sealed;
use super::item::InvalidItem;
use super::writer::JsonWriter;
use crate::{Destination, Problem};

/// Estimated size of an item without its text, used to presize buffers.
const ITEM_BYTES: usize = 512;

/// The identifying fields that every response about a message repeats.
#[derive(Debug, Clone, Copy)]
pub struct MessageEcho<'a> {
    /// The sender's user id.
    pub sender: &'a str,
    /// The destination.
    pub to: Destination<'a>,
    /// The client-chosen message id.
    pub message_id: &'a str,
}

impl<'a> MessageEcho<'a> {
    /// Returns the identifying fields of a stored message.
    pub fn from_message(message: &'a Message, to: Destination<'a>) -> MessageEcho<'a> {
        let sender = message.sender.as_str();
        MessageEcho { sender, to, message_id: message.message_id.as_str() }
    }
}

/// The delivery status of a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DeliveryStatus {
    /// Whether the message was delivered to a device of every other member.
    pub delivered: bool,
    /// Whether every other member has read the message.
    pub read: bool,
    /// In a group, how many other members have received it and how many have read it.
    pub counts: Option<(u64, u64)>,
}

/// Builds a `{"connection_id","payload":[…]}` frame item by item. [`PayloadBuilder::catching_up`]
/// wraps the same items as `{"connection_id","messages":[{"payload":[…]}]}`.
#[derive(Debug)]
pub struct PayloadBuilder {
    out: JsonWriter,
    items: usize,
    catching_up: bool,
}

/// Returns `{"connection_id":"…","resume":"…"}`, the first frame after authentication.
///
/// `resume` is the token for the client's next connection and is omitted if empty. `reset` signals
/// that the token the client presented is no longer valid.
pub fn connected_frame(connection_id: &str, resume: &str, reset: bool) -> String {
    let mut out = JsonWriter::with_capacity(connection_id.len() + resume.len() + 48);
    out.open(b'{');
    out.key("connection_id");
    out.string(connection_id);
    if !resume.is_empty() {
        out.key("resume");
        out.string(resume);
    }
    if reset {
        out.key("reset");
        out.boolean(true);
    }
    out.close(b'}');
    out.finish()
}

impl PayloadBuilder {
    /// Starts a frame for the given connection.
    pub fn new(connection_id: &str) -> PayloadBuilder {
        let out = PayloadBuilder::open_frame(connection_id);
        PayloadBuilder::open_payload(out, false)
    }

    /// Starts a frame that delivers messages stored before the connection was opened.
    pub fn catching_up(connection_id: &str) -> PayloadBuilder {
        let mut out = PayloadBuilder::open_frame(connection_id);
        out.key("messages");
        out.open(b'[');
        out.open(b'{');
        PayloadBuilder::open_payload(out, true)
    }

    fn open_frame(connection_id: &str) -> JsonWriter {
        let mut out = JsonWriter::with_capacity(ITEM_BYTES + connection_id.len());
        out.open(b'{');
        out.key("connection_id");
        out.string(connection_id);
        out
    }

    fn open_payload(mut out: JsonWriter, catching_up: bool) -> PayloadBuilder {
        out.key("payload");
        out.open(b'[');
        PayloadBuilder { out, items: 0, catching_up }
    }

    /// Returns the number of items added.
    pub fn len(&self) -> usize {
        self.items
    }

    /// Returns whether no item has been added. An empty frame need not be sent.
    pub fn is_empty(&self) -> bool {
        self.items == 0
    }

    /// Returns the size of the frame so far, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.out.len()
    }

    /// Adds the acknowledgement of a stored message. The same item is sent again whenever `status`
    /// changes.
    pub fn add_stored(
        &mut self,
        echo: MessageEcho<'_>,
        canonical_id: CanonicalId,
        order: OrderNumber,
        at: Timestamp,
        status: DeliveryStatus,
    ) {
        self.items += 1;
        write_stored(&mut self.out, echo, canonical_id, order, at, status);
    }

    /// Adds the response to a send that failed or whose outcome is unknown.
    pub fn add_failed(&mut self, echo: MessageEcho<'_>, problem: &Problem) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        write_echo(out, echo);
        write_failure(out, problem);
        out.close(b'}');
    }

    /// Adds the response to an item that could not be parsed, echoing its valid identifying fields.
    pub fn add_invalid(&mut self, invalid: &InvalidItem) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        for &(name, ref value) in &invalid.id_fields {
            out.key(name);
            out.json(value);
        }
        let problem = Problem::from(&invalid.error);
        match invalid.is_confirm {
            true => write_error(out, &problem),
            false => write_failure(out, &problem),
        }
        out.close(b'}');
    }

    /// Adds a complete message for a recipient, with its patch applied.
    pub fn add_message(
        &mut self,
        message: &Message,
        patch: Option<&MessagePatch>,
        to: Destination<'_>,
        status: DeliveryStatus,
    ) {
        self.items += 1;
        write_message(&mut self.out, MessageView { message, patch, to, status });
    }

    /// Adds the response to an accepted confirmation: the device's current cursors.
    pub fn add_confirmed(&mut self, conversation: ConversationId, delivered: Seq, read: Seq) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        out.key("conversationId");
        out.unescaped_string(conversation);
        out.key("deliveredUpTo");
        out.number(delivered.0);
        out.key("readUpTo");
        out.number(read.0);
        out.close(b'}');
    }

    /// Adds the response to a failed confirmation.
    pub fn add_confirm_failed(
        &mut self,
        conversation: ConversationId,
        seq: Seq,
        problem: &Problem,
    ) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        out.key("conversationId");
        out.unescaped_string(conversation);
        out.key("sequence");
        out.number(seq.0);
        write_error(out, problem);
        out.close(b'}');
    }

    /// Adds the response to a failed confirmation of changes.
    pub fn add_confirm_changes_failed(
        &mut self,
        conversation: ConversationId,
        change: ChangeNumber,
        problem: &Problem,
    ) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        out.key("conversationId");
        out.unescaped_string(conversation);
        out.key("change");
        out.number(change.0);
        write_error(out, problem);
        out.close(b'}');
    }

    /// Closes the frame and returns its JSON.
    pub fn finish(mut self) -> String {
        self.out.close(b']');
        if self.catching_up {
            self.out.close(b'}');
            self.out.close(b']');
        }
        self.out.close(b'}');
        self.out.finish()
    }
}

/// Returns the body of `POST /v1/messages`: the item that [`PayloadBuilder::add_stored`] adds.
pub fn stored_item(
    echo: MessageEcho<'_>,
    canonical_id: CanonicalId,
    order: OrderNumber,
    at: Timestamp,
    status: DeliveryStatus,
) -> String {
    let mut out = JsonWriter::with_capacity(ITEM_BYTES);
    write_stored(&mut out, echo, canonical_id, order, at, status);
    out.finish()
}

fn write_stored(
    out: &mut JsonWriter,
    echo: MessageEcho<'_>,
    canonical_id: CanonicalId,
    order: OrderNumber,
    at: Timestamp,
    status: DeliveryStatus,
) {
    out.open(b'{');
    write_echo(out, echo);
    out.key("timestamp");
    out.timestamp(at);
    write_status(out, status);
    write_position(out, canonical_id, order);
    out.close(b'}');
}

/// Returns the frame with the text so far of an unfinished message,
/// `{"connection_id","payload":[],"partial":{…}}`.
pub fn partial_frame(
    connection_id: &str,
    conversation: ConversationId,
    sender: &UserId,
    message_id: &MessageId,
    text: &str,
) -> String {
    let mut out = JsonWriter::with_capacity(ITEM_BYTES + text.len());
    out.open(b'{');
    out.key("connection_id");
    out.string(connection_id);
    out.empty_payload();
    out.key("partial");
    out.open(b'{');
    out.key("conversationId");
    out.unescaped_string(conversation);
    out.key("senderId");
    out.string(sender.as_str());
    out.key("messageId");
    out.string(message_id.as_str());
    out.key("messageText");
    out.string(text);
    out.close(b'}');
    out.close(b'}');
    out.finish()
}

/// A message with everything needed to render it for a client.
#[derive(Debug, Clone, Copy)]
pub struct MessageView<'a> {
    /// The stored message.
    pub message: &'a Message,
    /// Its edits, deletion and reactions.
    pub patch: Option<&'a MessagePatch>,
    /// Its destination.
    pub to: Destination<'a>,
    /// Its delivery status.
    pub status: DeliveryStatus,
}

/// The pagination cursors of a history page. `None` means that there is no further page in that
/// direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextPage {
    /// The page was requested with `after_id`, or from the beginning.
    After(Option<CanonicalId>),
    /// The page was requested with `before_id`.
    Before(Option<CanonicalId>),
    /// The page was requested with `around_id`. Holds the cursors before and after the page.
    Around(Option<CanonicalId>, Option<CanonicalId>),
}

/// Returns the body of `GET /messages/…`:
/// `{"messages":[{"payload":[…]}],"next_after_id":…}`, in ascending seq order. If `expired` is not
/// 0, it is added as `expiredUpTo`.
pub fn history_page<'a>(
    messages: impl IntoIterator<Item = MessageView<'a>>,
    paging: NextPage,
    expired: Seq,
) -> String {
    let mut messages = messages.into_iter().peekable();
    let mut out = JsonWriter::with_capacity(ITEM_BYTES);
    out.open(b'{');
    out.key("messages");
    out.open(b'[');
    if messages.peek().is_some() {
        out.open(b'{');
        out.key("payload");
        out.open(b'[');
        messages.for_each(|view| write_message(&mut out, view));
        out.close(b']');
        out.close(b'}');
    }
    out.close(b']');
    let cursors = match paging {
        NextPage::After(next) => [Some(("next_after_id", next)), None],
        NextPage::Before(next) => [Some(("next_before_id", next)), None],
        NextPage::Around(before, after) => {
            [Some(("next_before_id", before)), Some(("next_after_id", after))]
        }
    };
    for (name, next) in cursors.into_iter().flatten() {
        out.key(name);
        match next {
            Some(id) => out.unescaped_string(id),
            None => out.null(),
        }
    }
    if expired > Seq(0) {
        out.key("expiredUpTo");
        out.number(expired.0);
    }
    out.close(b'}');
    out.finish()
}

/// The content of a `GET /v1/messages/{canonicalId}` response.
#[derive(Debug)]
pub struct MessageDetail<'a> {
    /// The message in its current state.
    pub view: MessageView<'a>,
    /// The changes to the message in order, or `None` if they were not requested.
    pub trail: Option<&'a [Change]>,
    /// In a group, the members who have received the message and those who have read it.
    pub receipts: Option<(Vec<&'a UserId>, Vec<&'a UserId>)>,
}

/// Returns the body of `GET /v1/messages/{canonicalId}`: the message with its `trail` and, in
/// groups, `deliveredTo` and `readBy`.
pub fn message_detail(detail: &MessageDetail<'_>) -> String {
    let mut out = JsonWriter::with_capacity(ITEM_BYTES + detail.view.message.body.text.len());
    out.open(b'{');
    write_message_fields(&mut out, detail.view);
    if let Some(trail) = detail.trail {
        out.key("trail");
        out.open(b'[');
        trail.iter().for_each(|change| write_change(&mut out, change));
        out.close(b']');
    }
    if let Some((delivered_to, read_by)) = &detail.receipts {
        for (name, users) in [("deliveredTo", delivered_to), ("readBy", read_by)] {
            out.key(name);
            out.open(b'[');
            for user in users {
                out.string(user.as_str());
            }
            out.close(b']');
        }
    }
    out.close(b'}');
    out.finish()
}

fn write_message(out: &mut JsonWriter, view: MessageView<'_>) {
    out.open(b'{');
    write_message_fields(out, view);
    out.close(b'}');
}

fn write_message_fields(out: &mut JsonWriter, view: MessageView<'_>) {
    let MessageView { message, patch, to, status } = view;
    let body = &message.body;
    write_echo(out, MessageEcho::from_message(message, to));
    // `timestamp` is the client's own string if it sent one; `serverTimestamp` is always the
    // server's time.
    out.key("timestamp");
    match body.client_timestamp.as_str() {
        "" => out.timestamp(message.at),
        client_timestamp => out.string(client_timestamp),
    }
    out.key("serverTimestamp");
    out.timestamp(message.at);
    out.key("attachment");
    out.boolean(body.attachment);
    out.key("attachmentURI");
    out.open(b'[');
    for uri in &body.attachment_uris {
        out.string(uri);
    }
    out.close(b']');
    if !body.attachments.is_empty() {
        write_attachments(out, &body.attachments);
    }
    out.key("messageText");
    out.string(patch.and_then(|patch| patch.text.as_ref()).unwrap_or(&body.text));
    if let Some(custom) = &body.custom {
        out.key("custom");
        out.raw(custom.as_str());
    }
    if body.system {
        out.key("system");
        out.boolean(true);
    }
    if let Some(sealed) = &body.encrypted {
        write_sealed(out, sealed);
    }
    write_state(out, message, patch);
    write_status(out, status);
    write_position(out, message.canonical_id(), message.order);
}

fn write_attachments(out: &mut JsonWriter, files: &[chat::Attachment]) {
    out.key("attachments");
    out.open(b'[');
    for file in files {
        out.open(b'{');
        out.key("uri");
        out.unescaped_string(format_args!("/v1.0/asset/{}", file.asset));
        out.key("name");
        out.string(&file.name);
        out.key("type");
        out.string(&file.media_type);
        out.key("size");
        out.number(file.size);
        out.close(b'}');
    }
    out.close(b']');
}

fn write_echo(out: &mut JsonWriter, echo: MessageEcho<'_>) {
    out.key("senderId");
    out.string(echo.sender);
    let (name, to) = match echo.to {
        Destination::Receiver(receiver) => ("receiverId", receiver),
        Destination::Group(group) => ("groupId", group),
    };
    out.key(name);
    out.string(to);
    out.key("messageId");
    out.string(echo.message_id);
}

fn write_status(out: &mut JsonWriter, status: DeliveryStatus) {
    out.key("receivedServer");
    out.boolean(true);
    out.key("delivered");
    out.boolean(status.delivered);
    out.key("read");
    out.boolean(status.read);
    if let Some((delivered, read)) = status.counts {
        out.key("deliveredCount");
        out.number(delivered);
        out.key("readCount");
        out.number(read);
    }
}

fn write_position(out: &mut JsonWriter, canonical_id: CanonicalId, order: OrderNumber) {
    out.key("conversationId");
    out.unescaped_string(canonical_id.conversation);
    out.key("sequence");
    out.number(canonical_id.seq.0);
    out.key("canonicalId");
    out.unescaped_string(canonical_id);
    out.key("orderNumber");
    out.number(order.0);
}

fn write_failure(out: &mut JsonWriter, problem: &Problem) {
    out.key("receivedServer");
    out.boolean(false);
    out.key("delivered");
    out.boolean(false);
    out.key("read");
    out.boolean(false);
    write_error(out, problem);
}

fn write_error(out: &mut JsonWriter, problem: &Problem) {
    out.key("error");
    out.json(&problem.to_error_object());
}
