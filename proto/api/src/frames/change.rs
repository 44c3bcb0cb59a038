//! Parses one item of an inbound `changes` list: an edit, a deletion, a reaction or a pin.

use chat::{CanonicalId, ConversationId, MessageId, MessageOp, Seq};
use serde_json::{Map, Value};

use super::item::{self, JsonError};
use crate::changes::EditMessageRequest;

/// A request to edit, delete or react to a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeItem {
    /// The client-chosen id of the change.
    pub change_id: MessageId,
    /// The message to change.
    pub message: CanonicalId,
    /// The requested operation.
    pub op: MessageOp,
}

/// A change request that could not be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidChange {
    /// The change id to echo in the response, if it was a string of valid length.
    pub change_id: Option<String>,
    /// The parse error.
    pub error: JsonError,
}

/// Maximum length of a change id that is echoed in an error response.
const ECHO_BYTES_MAX: usize = chat::limits::MESSAGE_ID_BYTES_MAX;

/// Parses the item at `index` of the `changes` list.
pub(super) fn parse_item(index: usize, value: Value) -> Result<ChangeItem, Box<InvalidChange>> {
    let Some(mut fields) = item::fields(value) else {
        let error = JsonError::new(&format!("changes[{index}]"), "must be an object");
        return Err(Box::new(InvalidChange { change_id: None, error }));
    };
    let change_id = match fields.get("changeId") {
        Some(Value::String(text)) if text.len() <= ECHO_BYTES_MAX => Some(text.clone()),
        _ => None,
    };
    parse_change(&mut fields).map_err(|error| Box::new(InvalidChange { change_id, error }))
}

fn parse_change(fields: &mut Map<String, Value>) -> Result<ChangeItem, JsonError> {
    let change_id = item::required(item::take_string(fields, "changeId")?, "changeId")?;
    let change_id = item::valid_id("changeId", MessageId::parse(&change_id))?;
    let message = parse_target(fields)?;
    let text = item::take_string(fields, "messageText")?;
    let reaction = item::take_string(fields, "reaction")?;
    let op = match item::required(item::take_string(fields, "kind")?, "kind")?.as_str() {
        "edit" => parse_edit(text, fields)?,
        "delete" => MessageOp::Delete,
        "react" => MessageOp::React(item::required(reaction, "reaction")?),
        "pin" => MessageOp::Pin(true),
        "unpin" => MessageOp::Pin(false),
        _ => return Err(JsonError::new("kind", "must be edit, delete, react, pin or unpin")),
    };
    Ok(ChangeItem { change_id, message, op })
}

fn parse_edit(text: Option<String>, fields: &Map<String, Value>) -> Result<MessageOp, JsonError> {
    let is_set = |field: &&str| fields.get(*field).is_some_and(|value| !value.is_null());
    if let Some(field) = ["custom", "mentions"].into_iter().find(is_set) {
        return Err(JsonError::new(field, "can be changed only with PATCH /v1/messages/{id}"));
    }
    match EditMessageRequest::FIXED_FIELDS.into_iter().find(is_set) {
        Some(field) => Err(JsonError::new(field, "cannot be changed")),
        None => Ok(MessageOp::edit(item::required(text, "messageText")?)),
    }
}

/// Parses the target message, given by `canonicalId` or by `conversationId` and `sequence`.
fn parse_target(fields: &mut Map<String, Value>) -> Result<CanonicalId, JsonError> {
    if let Some(id) = item::take_string(fields, "canonicalId")? {
        return item::valid_id("canonicalId", id.parse());
    }
    let conversation =
        item::required(item::take_string(fields, "conversationId")?, "conversationId")?;
    let seq = item::required(item::take_u64(fields, "sequence")?, "sequence")?;
    let conversation = item::valid_id("conversationId", conversation.parse::<ConversationId>())?;
    Ok(CanonicalId { conversation, seq: Seq(seq) })
}
