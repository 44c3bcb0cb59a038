//! Changes in the JSON protocol: `{"connection_id","changes":[{…}]}` in both directions.
//!
//! Changes have their own key, next to an empty `payload`, so a client that does not support them
//! never mistakes one for a message.

use chat::{
    CanonicalId, Change, ChangeKind, ChangeNumber, ConversationId, Message, MessageId, MessageOp,
    MessagePatch, Retention, Role, Seq, Timestamp, UserId,
};
use serde_json::{Map, Value, json};

use super::item::{self, JsonError};
use super::writer::JsonWriter;
use crate::Problem;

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

/// The number of seconds in a day.
pub const DAY_SECONDS: u64 = 24 * 3600;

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
        "edit" => MessageOp::Edit(item::required(text, "messageText")?),
        "delete" => MessageOp::Delete,
        "react" => MessageOp::React(item::required(reaction, "reaction")?),
        _ => return Err(JsonError::new("kind", "must be edit, delete or react")),
    };
    Ok(ChangeItem { change_id, message, op })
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

/// Builds a `{"connection_id","payload":[],"changes":[…]}` frame item by item.
#[derive(Debug)]
pub struct ChangesBuilder {
    out: JsonWriter,
    items: usize,
}

impl ChangesBuilder {
    /// Starts a frame for the given connection.
    pub fn new(connection_id: &str) -> ChangesBuilder {
        let mut out = JsonWriter::with_capacity(256);
        out.open(b'{');
        out.key("connection_id");
        out.string(connection_id);
        out.empty_payload();
        out.key("changes");
        out.open(b'[');
        ChangesBuilder { out, items: 0 }
    }

    /// Returns whether no item has been added. An empty frame need not be sent.
    pub fn is_empty(&self) -> bool {
        self.items == 0
    }

    /// Returns the size of the frame so far, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.out.len()
    }

    /// Adds a change that was applied to a conversation.
    pub fn add_change(&mut self, change: &Change) {
        self.items += 1;
        write_change(&mut self.out, change);
    }

    /// Adds the response to a change request that was applied, now or by an earlier attempt.
    pub fn add_stored(&mut self, item: &ChangeItem, number: ChangeNumber, at: Timestamp) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        write_request_echo(out, item);
        out.key("change");
        out.number(number.0);
        out.key("timestamp");
        out.timestamp(at);
        out.close(b'}');
    }

    /// Adds the response to a change request that failed or whose outcome is unknown.
    pub fn add_failed(&mut self, item: &ChangeItem, problem: &Problem) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        write_request_echo(out, item);
        out.key("error");
        out.json(&problem.to_error_object());
        out.close(b'}');
    }

    /// Adds the response to a change request that could not be parsed.
    pub fn add_invalid(&mut self, invalid: &InvalidChange) {
        self.items += 1;
        let out = &mut self.out;
        out.open(b'{');
        if let Some(change_id) = &invalid.change_id {
            out.key("changeId");
            out.string(change_id);
        }
        out.key("error");
        out.json(&Problem::from(&invalid.error).to_error_object());
        out.close(b'}');
    }

    /// Closes the frame and returns its JSON.
    pub fn finish(mut self) -> String {
        self.out.close(b']');
        self.out.close(b'}');
        self.out.finish()
    }
}

/// Returns the body of `GET /v1/conversations/{id}/changes`: the changes in ascending order and the
/// start of the next page.
pub fn changes_page<'a>(
    changes: impl IntoIterator<Item = &'a Change>,
    next_after: Option<ChangeNumber>,
) -> String {
    let mut out = JsonWriter::with_capacity(256);
    out.open(b'{');
    out.key("changes");
    out.open(b'[');
    changes.into_iter().for_each(|change| write_change(&mut out, change));
    out.close(b']');
    out.key("next_after");
    match next_after {
        Some(number) => out.number(number.0),
        None => out.null(),
    }
    out.close(b'}');
    out.finish()
}

fn write_request_echo(out: &mut JsonWriter, item: &ChangeItem) {
    out.key("changeId");
    out.string(item.change_id.as_str());
    write_message_ids(out, item.message);
    out.key("kind");
    out.string(match item.op {
        MessageOp::Edit(_) => "edit",
        MessageOp::Delete => "delete",
        MessageOp::React(_) => "react",
    });
}

fn write_message_ids(out: &mut JsonWriter, message: CanonicalId) {
    out.key("conversationId");
    out.unescaped_string(message.conversation);
    out.key("sequence");
    out.number(message.seq.0);
    out.key("canonicalId");
    out.unescaped_string(message);
}

pub(super) fn write_change(out: &mut JsonWriter, change: &Change) {
    out.open(b'{');
    match change.kind.seq() {
        Some(seq) => write_message_ids(out, CanonicalId { conversation: change.conversation, seq }),
        None => {
            out.key("conversationId");
            out.unescaped_string(change.conversation);
        }
    }
    out.key("change");
    out.number(change.number.0);
    out.key("by");
    out.string(change.by.as_str());
    out.key("timestamp");
    out.timestamp(change.at);
    write_change_kind(out, &change.kind);
    out.close(b'}');
}

fn write_change_kind(out: &mut JsonWriter, change_kind: &ChangeKind) {
    let kind = |out: &mut JsonWriter, kind: &str| {
        out.key("kind");
        out.string(kind);
    };
    match change_kind {
        ChangeKind::Edited { text, .. } => {
            kind(out, "edited");
            if let Some(text) = text {
                out.key("messageText");
                out.string(text);
            }
        }
        ChangeKind::Deleted { .. } => kind(out, "deleted"),
        ChangeKind::Reacted { reaction, .. } => {
            kind(out, "reacted");
            out.key("reaction");
            out.string(reaction);
        }
        ChangeKind::Renamed { name } => {
            kind(out, "renamed");
            out.key("name");
            out.string(name);
        }
        ChangeKind::RoleSet { member, role } => {
            kind(out, "role");
            out.key("userId");
            out.string(member.as_str());
            out.key("role");
            out.string(role_name(*role));
        }
        ChangeKind::Added { members } => {
            kind(out, "added");
            out.key("members");
            out.open(b'[');
            members.iter().for_each(|member| out.string(member.as_str()));
            out.close(b']');
        }
        ChangeKind::RetentionSet { retention } => {
            kind(out, "retention");
            out.key("retention");
            out.json(&retention_json(*retention));
        }
        ChangeKind::Removed { member, promoted } => {
            kind(out, "removed");
            out.key("userId");
            out.string(member.as_str());
            if let Some(promoted) = promoted {
                out.key("promoted");
                out.string(promoted.as_str());
            }
        }
    }
}

/// Returns a retention period as JSON: `{"days":n}` for whole days, otherwise `{"seconds":n}`, or
/// `null` if messages never expire.
pub fn retention_json(retention: Option<Retention>) -> Value {
    match retention {
        None => Value::Null,
        Some(Retention(seconds)) if seconds.is_multiple_of(DAY_SECONDS) => {
            json!({ "days": seconds / DAY_SECONDS })
        }
        Some(Retention(seconds)) => json!({ "seconds": seconds }),
    }
}

/// Returns the JSON name of a role.
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Owner => "owner",
        Role::Admin => "admin",
        Role::Member => "member",
    }
}

/// Parses the JSON name of a role.
pub fn parse_role(name: &str) -> Option<Role> {
    [Role::Owner, Role::Admin, Role::Member].into_iter().find(|role| role_name(*role) == name)
}

/// Writes the reply, thread, mention, deletion, edit and reaction fields of a message, omitting
/// those that do not apply.
pub(super) fn write_state(out: &mut JsonWriter, message: &Message, patch: Option<&MessagePatch>) {
    write_references(out, message);
    let Some(patch) = patch else { return };
    if patch.deleted.is_some() {
        out.key("deleted");
        out.boolean(true);
    }
    if !patch.edits.is_empty() {
        out.key("edited");
        out.boolean(true);
        out.key("editedAt");
        out.timestamp(patch.edited_at);
    }
    if !patch.reactions.is_empty() {
        out.key("reactions");
        out.open(b'[');
        for (user, reaction) in &patch.reactions {
            out.open(b'{');
            out.key("userId");
            out.string(user.as_str());
            out.key("reaction");
            out.string(&reaction.text);
            out.close(b'}');
        }
        out.close(b']');
    }
}

fn write_references(out: &mut JsonWriter, message: &Message) {
    let body = &message.body;
    for (name, seq) in [("replyTo", body.reply_to), ("threadId", body.thread)] {
        if let Some(seq) = seq {
            out.key(name);
            out.unescaped_string(CanonicalId { conversation: message.conversation, seq });
        }
    }
    if !body.mentions.is_empty() {
        out.key("mentions");
        out.open(b'[');
        body.mentions.iter().for_each(|user| out.string(user.as_str()));
        out.close(b']');
    }
}

/// Returns the typing indicator frame, `{"connection_id","payload":[],"typing":{…}}`.
pub fn typing_frame(
    connection_id: &str,
    conversation: ConversationId,
    user: &UserId,
    on: bool,
) -> String {
    let mut out = JsonWriter::with_capacity(192);
    out.open(b'{');
    out.key("connection_id");
    out.string(connection_id);
    out.empty_payload();
    out.key("typing");
    out.open(b'{');
    out.key("conversationId");
    out.unescaped_string(conversation);
    out.key("userId");
    out.string(user.as_str());
    out.key("on");
    out.boolean(on);
    out.close(b'}');
    out.close(b'}');
    out.finish()
}
