//! Parses one item of an inbound payload: a message or a confirmation.

use std::collections::BTreeSet;

use chat::{
    Body, CanonicalId, ChangeNumber, ConversationId, GroupId, MessageId, OrderNumber, Seq,
    UnreadableRanges, UserId,
};
use proto::{Destination, Problem, ProblemCode};
use serde_json::{Map, Value};

/// A JSON frame or field is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct JsonError {
    /// The invalid field. Empty if the frame itself is not a JSON object.
    pub field: String,
    /// Why it is invalid.
    pub reason: String,
}

impl JsonError {
    pub(super) fn new(field: &str, reason: impl Into<String>) -> JsonError {
        JsonError { field: field.to_owned(), reason: reason.into() }
    }
}

impl From<&JsonError> for Problem {
    fn from(error: &JsonError) -> Problem {
        let problem = |detail| Problem::new(ProblemCode::InvalidRequest, detail);
        if error.field.is_empty() {
            problem(error.reason.clone())
        } else {
            problem(error.to_string()).with_field(error.field.clone())
        }
    }
}

/// A payload item that could not be parsed, with the fields to echo in the response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidItem {
    /// Whether the item was meant as a confirmation. The response then has no message status
    /// fields.
    pub is_confirm: bool,
    /// The item's identifying fields as the client sent them, omitting those with a wrong type or
    /// length.
    pub id_fields: Vec<(&'static str, Value)>,
    /// The parse error.
    pub error: JsonError,
}

/// A parsed payload item.
#[expect(
    clippy::large_enum_variant,
    reason = "an item is moved only once, and boxing would add an allocation per message"
)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PayloadItem {
    /// A message to send.
    Message(MessageItem),
    /// A delivery or read confirmation.
    Confirm(ConfirmItem),
    /// Confirms that the device has all changes up to this number.
    ConfirmChanges(ConversationId, ChangeNumber),
}

/// The user or group that a client sends to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipient {
    /// `receiverId`.
    Receiver(UserId),
    /// `groupId`.
    Group(GroupId),
}

impl Recipient {
    /// Returns the recipient in the form in which a response echoes it.
    pub fn destination(&self) -> Destination<'_> {
        match self {
            Self::Receiver(user) => Destination::Receiver(user.as_str()),
            Self::Group(group) => Destination::Group(group.as_str()),
        }
    }
}

/// A message that a client wants to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageItem {
    /// The optional `senderId`. The session checks that it is the authenticated user.
    pub sender: Option<UserId>,
    /// The recipient.
    pub to: Recipient,
    /// The client-chosen message id.
    pub message_id: MessageId,
    /// The `orderNumber`, if the client numbers its messages.
    pub order: Option<OrderNumber>,
    /// The message content.
    pub body: Body,
    /// The conversations that `replyTo` and `threadId` refer to, if they were given as canonical
    /// ids. Each must be the message's own conversation.
    pub referenced_conversations: BTreeSet<ConversationId>,
}

/// A confirmation of all messages up to and including `seq`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmItem {
    /// The conversation.
    pub conversation: ConversationId,
    /// The highest confirmed seq.
    pub seq: Seq,
    /// True for read, which implies delivered; false for delivered only.
    pub read: bool,
    /// With `read`: the messages that the device could not decrypt.
    pub unreadable: UnreadableRanges,
}

/// The fields that are copied from an invalid message into the error response, so that the client
/// can tell which of its messages was rejected.
const MESSAGE_ID_FIELDS: [&str; 4] = ["senderId", "receiverId", "groupId", "messageId"];
/// The fields that identify a confirmation.
const CONFIRM_ID_FIELDS: [&str; 3] = ["conversationId", "sequence", "change"];
/// The identifying fields that are numbers. The others are strings.
const NUMERIC_ID_FIELDS: [&str; 2] = ["sequence", "change"];
/// Maximum length of a string that is echoed in an error response. It is the length limit of the
/// longest kind of id.
const ECHO_BYTES_MAX: usize = chat::limits::ID_BYTES_MAX;
/// The error for an encrypted message in a JSON frame. If such a message were accepted, the node
/// would store an empty text and drop the ciphertext.
const SEALED_UNSUPPORTED: &str =
    "encrypted messages require binary frames: use /chat?encoding=binary, QUIC or WebTransport";

/// Returns the fields of a JSON object, dropping those that are `null`. Returns `None` for other
/// values.
pub(super) fn fields(value: Value) -> Option<Map<String, Value>> {
    let Value::Object(mut fields) = value else { return None };
    fields.retain(|_, value| !value.is_null());
    Some(fields)
}

/// Parses the item at `index` of the payload.
pub(super) fn parse_item(index: usize, value: Value) -> Result<PayloadItem, Box<InvalidItem>> {
    let Some(mut fields) = fields(value) else {
        let error = JsonError::new(&format!("payload[{index}]"), "must be an object");
        return Err(Box::new(InvalidItem { is_confirm: false, id_fields: Vec::new(), error }));
    };
    let is_confirm = is_confirmation(&fields);
    let names = if is_confirm { &CONFIRM_ID_FIELDS[..] } else { &MESSAGE_ID_FIELDS[..] };
    let echo = |name: &&'static str| {
        let value = fields.get(*name).filter(|value| can_echo(name, value))?;
        Some((*name, value.clone()))
    };
    let id_fields: Vec<_> = names.iter().filter_map(echo).collect();
    let result = if !is_confirm {
        parse_message(&mut fields).map(PayloadItem::Message)
    } else if fields.contains_key("change") {
        parse_confirm_changes(&mut fields)
    } else {
        parse_confirm(&mut fields)
    };
    result.map_err(|error| Box::new(InvalidItem { is_confirm, id_fields, error }))
}

/// Returns whether an identifying field has the right type and is short enough to echo.
fn can_echo(name: &str, value: &Value) -> bool {
    match value {
        Value::String(text) => !NUMERIC_ID_FIELDS.contains(&name) && text.len() <= ECHO_BYTES_MAX,
        value => NUMERIC_ID_FIELDS.contains(&name) && whole_number(value).is_some(),
    }
}

/// Returns whether an item is a confirmation.
///
/// An item is a confirmation if it has a position (`conversationId` with `sequence` or `change`),
/// and `delivered` or `read` is true. That holds even if it also repeats the message's fields. An
/// item that has any position field but no message content also counts as a confirmation, so that
/// the error can say which confirmation field is missing.
fn is_confirmation(fields: &Map<String, Value>) -> bool {
    let has = |field: &str| fields.contains_key(field);
    let is_true = |field: &str| fields.get(field) == Some(&Value::Bool(true));
    let has_position = has("conversationId") && (has("sequence") || has("change"));
    if has_position && (is_true("delivered") || is_true("read")) {
        return true;
    }
    let has_position_field = has("sequence") || has("conversationId") || has("change");
    has_position_field && !has("messageText") && !has("attachmentURI") && !has("custom")
}

/// Parses the fields of a payload item that must be a message, as in `POST /v1/messages`. `custom`
/// must hold its JSON text as a string, from [`raw_field`](proto::json::raw_field).
///
/// # Errors
/// [`JsonError`] naming the invalid field.
pub fn parse_message_item(mut fields: Map<String, Value>) -> Result<MessageItem, JsonError> {
    fields.retain(|_, value| !value.is_null());
    parse_message(&mut fields)
}

fn parse_message(fields: &mut Map<String, Value>) -> Result<MessageItem, JsonError> {
    if fields.contains_key("sealed") {
        return Err(JsonError::new("sealed", SEALED_UNSUPPORTED));
    }
    let sender = take_string(fields, "senderId")?.filter(|id| !id.is_empty());
    let receiver = take_string(fields, "receiverId")?.filter(|id| !id.is_empty());
    let group = take_string(fields, "groupId")?.filter(|id| !id.is_empty());
    let message_id = required(take_string(fields, "messageId")?, "messageId")?;
    let order = take_u64(fields, "orderNumber")?;
    let uris = take_attachment_uris(fields)?;
    let attachment = take_bool(fields, "attachment")?.unwrap_or(!uris.is_empty());
    let mut referenced_conversations = BTreeSet::new();
    let reply_to = take_reference(fields, "replyTo", &mut referenced_conversations)?;
    let thread = take_reference(fields, "threadId", &mut referenced_conversations)?;
    let mentions = take_mentions(fields)?;
    let message_text = take_string(fields, "messageText")?;
    let custom = take_custom(fields)?;
    if message_text.is_none() && uris.is_empty() && custom.is_none() {
        return Err(JsonError::new("messageText", "missing"));
    }
    let to = match (receiver, group) {
        (Some(receiver), None) => {
            Recipient::Receiver(valid_id("receiverId", UserId::parse(&receiver))?)
        }
        (None, Some(group)) => Recipient::Group(valid_id("groupId", GroupId::parse(&group))?),
        (None, None) => {
            return Err(JsonError::new("receiverId", "either receiverId or groupId is required"));
        }
        (Some(_), Some(_)) => {
            return Err(JsonError::new("groupId", "cannot be combined with receiverId"));
        }
    };
    if order == Some(0) {
        return Err(JsonError::new("orderNumber", "must be 1 or more"));
    }
    Ok(MessageItem {
        sender: sender.map(|id| valid_id("senderId", UserId::parse(&id))).transpose()?,
        to,
        message_id: valid_id("messageId", MessageId::parse(&message_id))?,
        order: order.map(OrderNumber),
        body: Body {
            text: message_text.unwrap_or_default(),
            client_timestamp: take_string(fields, "timestamp")?.unwrap_or_default(),
            attachment,
            attachment_uris: uris,
            attachments: Vec::new(),
            salt: chat::Salt::default(),
            reply_to,
            thread,
            mentions,
            mention_all: take_bool(fields, "mentionAll")?.unwrap_or(false),
            link_preview: take_link_preview(fields)?,
            custom,
            system: take_bool(fields, "system")?.unwrap_or(false),
            encrypted: None,
        },
        referenced_conversations,
    })
}

/// Removes `field` from `fields`, and parses it as a reference to a message: a seq or a canonical
/// id. For a canonical id, also adds its conversation to `referenced_conversations`.
fn take_reference(
    fields: &mut Map<String, Value>,
    field: &str,
    referenced_conversations: &mut BTreeSet<ConversationId>,
) -> Result<Option<Seq>, JsonError> {
    let invalid = || JsonError::new(field, "must be a sequence or a canonicalId");
    match fields.remove(field) {
        None => Ok(None),
        Some(number @ Value::Number(_)) => match whole_number(&number) {
            Some(seq) if seq > 0 => Ok(Some(Seq(seq))),
            _ => Err(invalid()),
        },
        Some(Value::String(text)) if text.is_empty() => Ok(None),
        Some(Value::String(text)) => {
            let id: CanonicalId = valid_id(field, text.parse())?;
            referenced_conversations.insert(id.conversation);
            Ok(Some(id.seq))
        }
        Some(_) => Err(invalid()),
    }
}

/// Removes the field `custom` from `fields` and parses it.
///
/// The value here is a string. When the frame or request was parsed, the field's value was replaced
/// by its original JSON text.
fn take_custom(fields: &mut Map<String, Value>) -> Result<Option<chat::CustomData>, JsonError> {
    let custom = take_string(fields, "custom")?.map(|text| chat::CustomData::parse(&text));
    custom.transpose().map_err(|error| JsonError::new("custom", error.to_string()))
}

fn take_link_preview(
    fields: &mut Map<String, Value>,
) -> Result<Option<Box<chat::LinkPreview>>, JsonError> {
    let Some(value) = fields.remove("linkPreview") else { return Ok(None) };
    let invalid = || {
        let reason = "must be an object with the string url, and optionally the strings title, description and image";
        JsonError::new("linkPreview", reason)
    };
    let mut fields = self::fields(value).ok_or_else(invalid)?;
    let mut take = |name| take_string(&mut fields, name).map_err(|_| invalid());
    let preview = crate::link_previews::LinkPreview {
        url: take("url")?.ok_or_else(invalid)?,
        title: take("title")?,
        description: take("description")?,
        image: take("image")?,
    };
    let not_data = || JsonError::new("linkPreview", "its image must be a data: URL in base64");
    Ok(Some(Box::new(preview.into_stored().ok_or_else(not_data)?)))
}

fn take_mentions(fields: &mut Map<String, Value>) -> Result<BTreeSet<UserId>, JsonError> {
    let invalid = || JsonError::new("mentions", "must be a list of users");
    match fields.remove("mentions") {
        None => Ok(BTreeSet::new()),
        Some(Value::Array(list)) => {
            let user = |value| match value {
                Value::String(user) => valid_id("mentions", UserId::parse(&user)),
                _ => Err(invalid()),
            };
            list.into_iter().map(user).collect()
        }
        Some(_) => Err(invalid()),
    }
}

fn parse_confirm_changes(fields: &mut Map<String, Value>) -> Result<PayloadItem, JsonError> {
    let conversation = required(take_string(fields, "conversationId")?, "conversationId")?;
    let change = required(take_u64(fields, "change")?, "change")?;
    let conversation = valid_id("conversationId", conversation.parse::<ConversationId>())?;
    if take_bool(fields, "delivered")? != Some(true) {
        return Err(JsonError::new("delivered", "must be true"));
    }
    Ok(PayloadItem::ConfirmChanges(conversation, ChangeNumber(change)))
}

fn parse_confirm(fields: &mut Map<String, Value>) -> Result<PayloadItem, JsonError> {
    let conversation = required(take_string(fields, "conversationId")?, "conversationId")?;
    let seq = required(take_u64(fields, "sequence")?, "sequence")?;
    let delivered = take_bool(fields, "delivered")?.unwrap_or(false);
    let read = take_bool(fields, "read")?.unwrap_or(false);
    if !delivered && !read {
        return Err(JsonError::new("delivered", "one of delivered and read must be true"));
    }
    Ok(PayloadItem::Confirm(ConfirmItem {
        conversation: valid_id("conversationId", conversation.parse::<ConversationId>())?,
        seq: Seq(seq),
        read,
        unreadable: take_unreadable(fields)?,
    }))
}

/// Takes the optional list of `{"first","last"}` ranges of a confirmation.
fn take_unreadable(fields: &mut Map<String, Value>) -> Result<UnreadableRanges, JsonError> {
    let Some(value) = fields.remove("unreadable") else { return Ok(UnreadableRanges::default()) };
    let seq = |range: &Value, name: &str| range.get(name).and_then(whole_number).map(Seq);
    let range = |range: &Value| seq(range, "first").zip(seq(range, "last"));
    let ranges = value.as_array().and_then(|all| all.iter().map(range).collect::<Option<Vec<_>>>());
    let ranges = ranges.ok_or_else(|| {
        JsonError::new("unreadable", "must be an array of objects with the numbers first and last")
    })?;
    UnreadableRanges::parse(ranges).map_err(|error| JsonError::new("unreadable", error.to_string()))
}

pub(super) fn take_string(
    fields: &mut Map<String, Value>,
    field: &str,
) -> Result<Option<String>, JsonError> {
    match fields.remove(field) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(JsonError::new(field, "must be a string")),
    }
}

pub(super) fn take_bool(
    fields: &mut Map<String, Value>,
    field: &str,
) -> Result<Option<bool>, JsonError> {
    match fields.remove(field) {
        None => Ok(None),
        Some(Value::Bool(value)) => Ok(Some(value)),
        Some(_) => Err(JsonError::new(field, "must be true or false")),
    }
}

pub(super) fn take_u64(
    fields: &mut Map<String, Value>,
    field: &str,
) -> Result<Option<u64>, JsonError> {
    let Some(value) = fields.remove(field) else { return Ok(None) };
    let invalid = || JsonError::new(field, "must be a whole number, 0 or more");
    whole_number(&value).map(Some).ok_or_else(invalid)
}

/// Returns the value as a non-negative integer. `5.0` is accepted too, as in JSON Schema, because
/// some languages write integers that way.
pub fn whole_number(value: &Value) -> Option<u64> {
    // Convert a float by formatting it and parsing the text as an integer. A float without a
    // fraction is formatted without a decimal point, so it parses. Any other float fails to parse.
    value.as_u64().or_else(|| value.as_f64()?.to_string().parse().ok())
}

/// Takes `attachmentURI`, a string or a list of strings. Empty strings are dropped.
fn take_attachment_uris(fields: &mut Map<String, Value>) -> Result<Vec<String>, JsonError> {
    let invalid = || JsonError::new("attachmentURI", "must be a string or a list of strings");
    let listed = match fields.remove("attachmentURI") {
        None => Vec::new(),
        Some(Value::String(uri)) => vec![uri],
        Some(Value::Array(list)) => {
            let uri = |value| match value {
                Value::String(uri) => Ok(uri),
                _ => Err(invalid()),
            };
            list.into_iter().map(uri).collect::<Result<_, _>>()?
        }
        Some(_) => return Err(invalid()),
    };
    Ok(listed.into_iter().filter(|uri| !uri.is_empty()).collect())
}

pub(super) fn required<T>(value: Option<T>, field: &str) -> Result<T, JsonError> {
    value.ok_or_else(|| JsonError::new(field, "missing"))
}

pub(super) fn valid_id<T>(field: &str, value: Result<T, chat::IdError>) -> Result<T, JsonError> {
    value.map_err(|error| JsonError::new(field, error.to_string()))
}
