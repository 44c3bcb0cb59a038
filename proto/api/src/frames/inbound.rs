//! Parses the text frames that a client sends.

use std::collections::BTreeSet;

use chat::{ConversationId, GroupId, UserId};
use proto::json::{raw_field, raw_items};
use serde_json::{Map, Value};

use super::PAYLOAD_ITEMS_MAX;
use super::change::{self, ChangeItem, InvalidChange};
use super::item::{self, InvalidItem, JsonError, PayloadItem, Recipient};

/// A parsed text frame from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InboundFrame {
    /// `{"token":"…","resume":"…"}`: authenticates a client that cannot set headers.
    Token {
        /// The access token.
        token: String,
        /// The id by which the client identifies its device. It has not been validated yet.
        device: Option<String>,
        /// The resume token from an earlier connection. An empty string means that the client has
        /// no token yet, and wants the node to send it resume tokens.
        resume: Option<String>,
        /// Whether the client asks for only each conversation's latest seq (its head) instead of a
        /// long backlog of messages.
        heads: bool,
        /// The rest of the frame, if any. Some clients send their token in every frame, along with
        /// other content. A parse error here does not invalidate the token.
        content: Option<Result<Box<InboundFrame>, JsonError>>,
    },
    /// `{"connection_id":"…","payload":[…]}`.
    Payload {
        /// The connection id as the client sent it. The session decides whether it must match.
        connection_id: Option<String>,
        /// The items in payload order. An invalid item appears as an error at its position in the
        /// list.
        items: Vec<Result<PayloadItem, Box<InvalidItem>>>,
    },
    /// `{"connection_id","changes":[…]}`, with the items in list order.
    Changes(Vec<Result<ChangeItem, Box<InvalidChange>>>),
    /// `{"connection_id","typing":{…}}`.
    Typing(TypingRequest),
    /// `{"connection_id","watch":{"users":[…]}}`: replaces the set of users whose presence is
    /// watched.
    Watch(BTreeSet<UserId>),
}

/// A typing indicator from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypingRequest {
    /// The conversation that the user is typing in.
    pub to: TypingTarget,
    /// True if the user is typing, false if the user stopped.
    pub on: bool,
}

/// The conversation of a typing indicator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TypingTarget {
    /// Given by its id.
    Conversation(ConversationId),
    /// Given by the name of a user or group, in the same way as the recipient of a message.
    Recipient(Recipient),
}

/// Parses one text frame.
///
/// # Errors
/// [`JsonError`] if the frame as a whole is invalid. Invalid items are reported individually inside
/// the result.
pub fn parse(text: &str) -> Result<InboundFrame, JsonError> {
    let syntax_error = |error| JsonError::new("", format!("the frame is not JSON: {error}"));
    let value = proto::json::parse(text.as_bytes()).map_err(syntax_error)?;
    let Some(mut fields) = item::fields(value) else {
        return Err(JsonError::new("", "the frame must be a JSON object"));
    };
    keep_custom_text(text, &mut fields);
    let Some(token) = item::take_string(&mut fields, "token")? else {
        return parse_content(fields);
    };
    let device = item::take_string(&mut fields, "device")?;
    let resume = item::take_string(&mut fields, "resume")?;
    let heads = item::take_bool(&mut fields, "heads")?.unwrap_or(false);
    let content_keys = ["payload", "changes", "typing", "watch"];
    let has_content = content_keys.iter().any(|key| fields.contains_key(*key));
    let content = has_content.then(|| parse_content(fields).map(Box::new));
    Ok(InboundFrame::Token { token, device, resume, heads, content })
}

/// Replaces the `custom` field of each payload item with its original text in `frame`. The parsed
/// [`Value`] is not faithful to that text, because it sorts keys and rounds large numbers.
///
/// This parses the frame a second time, but only if it has such a field.
fn keep_custom_text(frame: &str, fields: &mut Map<String, Value>) {
    let Some(Value::Array(items)) = fields.get_mut("payload") else { return };
    if items.len() > PAYLOAD_ITEMS_MAX || items.iter().all(|item| item["custom"].is_null()) {
        return;
    }
    let payload = raw_field(frame.as_bytes(), "payload").unwrap_or_default();
    let texts = raw_items(&payload);
    for (index, item) in items.iter_mut().enumerate() {
        if let Some(custom) = item.get_mut("custom").filter(|custom| !custom.is_null()) {
            let text = texts.get(index).and_then(|item| raw_field(item.as_bytes(), "custom"));
            *custom = text.unwrap_or_default().into();
        }
    }
}

/// Parses the fields of a frame other than its token.
fn parse_content(mut fields: Map<String, Value>) -> Result<InboundFrame, JsonError> {
    let connection_id = item::take_string(&mut fields, "connection_id")?;
    // Ignore an empty `payload` if the frame has other content, such as `changes`. When a node
    // sends a frame with such content, it includes an empty `payload`, so a client may do the same.
    let has_items = match fields.get("payload") {
        Some(Value::Array(items)) => !items.is_empty(),
        payload => payload.is_some(),
    };
    if !has_items {
        if let Some(changes) = fields.remove("changes") {
            let items = parse_list("changes", changes)?.into_iter().enumerate();
            let items = items.map(|(index, value)| change::parse_item(index, value)).collect();
            return Ok(InboundFrame::Changes(items));
        }
        if let Some(typing) = fields.remove("typing") {
            return self::parse_typing(typing).map(InboundFrame::Typing);
        }
        if let Some(watch) = fields.remove("watch") {
            return parse_watch(watch).map(InboundFrame::Watch);
        }
    }
    match fields.remove("payload") {
        None => Err(JsonError::new("payload", "missing")),
        Some(payload) => {
            let items = parse_list("payload", payload)?.into_iter().enumerate();
            let items = items.map(|(index, value)| item::parse_item(index, value)).collect();
            Ok(InboundFrame::Payload { connection_id, items })
        }
    }
}

fn parse_list(field: &str, value: Value) -> Result<Vec<Value>, JsonError> {
    match value {
        Value::Array(items) if items.len() > PAYLOAD_ITEMS_MAX => {
            Err(JsonError::new(field, format!("at most {PAYLOAD_ITEMS_MAX} items")))
        }
        Value::Array(items) => Ok(items),
        _ => Err(JsonError::new(field, "must be a list")),
    }
}

fn parse_typing(value: Value) -> Result<TypingRequest, JsonError> {
    let Some(mut fields) = item::fields(value) else {
        return Err(JsonError::new("typing", "must be an object"));
    };
    let on = item::take_bool(&mut fields, "on")?;
    Ok(TypingRequest { to: parse_typing_target(&mut fields)?, on: item::required(on, "on")? })
}

/// Requires exactly one of `conversationId`, `receiverId` and `groupId`.
fn parse_typing_target(fields: &mut Map<String, Value>) -> Result<TypingTarget, JsonError> {
    let conversation = item::take_string(fields, "conversationId")?;
    let receiver = item::take_string(fields, "receiverId")?;
    match (conversation, receiver, item::take_string(fields, "groupId")?) {
        (Some(id), None, None) => {
            let id = item::valid_id("conversationId", id.parse::<ConversationId>())?;
            Ok(TypingTarget::Conversation(id))
        }
        (None, Some(user), None) => {
            let user = item::valid_id("receiverId", UserId::parse(&user))?;
            Ok(TypingTarget::Recipient(Recipient::Receiver(user)))
        }
        (None, None, Some(group)) => {
            let group = item::valid_id("groupId", GroupId::parse(&group))?;
            Ok(TypingTarget::Recipient(Recipient::Group(group)))
        }
        (None, None, None) => Err(JsonError::new("conversationId", "missing")),
        _ => Err(JsonError::new(
            "conversationId",
            "only one of conversationId, receiverId and groupId may be set",
        )),
    }
}

/// Parses the list of users to watch. Its length is not checked here.
fn parse_watch(value: Value) -> Result<BTreeSet<UserId>, JsonError> {
    let Some(mut fields) = item::fields(value) else {
        return Err(JsonError::new("watch", "must be an object"));
    };
    let Some(Value::Array(users)) = fields.remove("users") else {
        return Err(JsonError::new("users", "must be a list"));
    };
    let user = |value| match value {
        Value::String(name) => item::valid_id("users", UserId::parse(&name)),
        _ => Err(JsonError::new("users", "must be a list of strings")),
    };
    users.into_iter().map(user).collect()
}
