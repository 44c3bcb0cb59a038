//! Parses one line of an import, with every check that needs no stored state.

use api_types::groups::GroupKind;
use api_types::import::{ImportedGroup, ImportedMessage, ImportedUser};
use api_types::scalars::Name;
use chat::limits::TEXT_BYTES_MAX;
use chat::{AccountUpdate, ConversationId, CustomData, GroupId, MessageId, Timestamp, UserId};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};

use super::LINE_BYTES_MAX;
use crate::backend::users::parse_name;
use crate::extract::{JsonObject, invalid_field, parse_group_id, parse_user_id};
use crate::user::groups::parse_custom;

pub(super) enum Line {
    User(UserId, AccountUpdate),
    Group(GroupLine),
    Message(MessageLine),
}

pub(super) struct GroupLine {
    pub(super) group: GroupId,
    pub(super) name: String,
    pub(super) owner: UserId,
    /// Includes the owner.
    pub(super) members: Vec<Name>,
    pub(super) custom: Option<CustomData>,
    pub(super) channel: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MessageLine {
    pub(super) conversation: ConversationId,
    pub(super) sender: UserId,
    /// `None` in a group.
    pub(super) receiver: Option<UserId>,
    pub(super) id: MessageId,
    pub(super) sent_at: Timestamp,
    pub(super) text: String,
    pub(super) reply_to: Option<MessageId>,
    pub(super) custom: Option<CustomData>,
}

impl Line {
    pub(super) fn parse(text: &[u8], now: Timestamp) -> Result<Self, Problem> {
        if text.len() > LINE_BYTES_MAX {
            let detail = format!("a line must be at most {LINE_BYTES_MAX} bytes");
            return Err(Problem::new(ProblemCode::TooLarge, detail));
        }
        // Some editors begin a file with a byte order mark.
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        let object = JsonObject::from_slice("the line", text)?;
        match object.text("type") {
            Some("user") => parse_user(object.into_type()?),
            Some("group") => parse_group(object.into_type()?),
            Some("message") => parse_message(object.into_type()?, now),
            _ => Err(invalid_field("type", "must be user, group or message")),
        }
    }
}

fn parse_user(line: ImportedUser) -> Result<Line, Problem> {
    let fields = AccountUpdate {
        display_name: line.display_name.map(|name| parse_name("displayName", &name)).transpose()?,
        custom: parse_custom(line.custom.as_ref())?.map(Some),
        password_hash: None,
    };
    Ok(Line::User(parse_user_id("userId", &line.user_id)?, fields))
}

fn parse_group(line: ImportedGroup) -> Result<Line, Problem> {
    let owner =
        line.members.first().ok_or_else(|| invalid_field("members", "must not be empty"))?;
    Ok(Line::Group(GroupLine {
        group: parse_group_id("groupId", &line.group_id)?,
        name: parse_name("name", &line.name)?,
        owner: parse_user_id("members", owner)?,
        custom: parse_custom(line.custom.as_ref())?,
        channel: line.kind == Some(GroupKind::Channel),
        members: line.members,
    }))
}

fn parse_message(line: ImportedMessage, now: Timestamp) -> Result<Line, Problem> {
    let sender = parse_user_id("senderId", &line.sender_id)?;
    let receiver = line.receiver_id.map(|id| parse_user_id("receiverId", &id)).transpose()?;
    let conversation = match (&receiver, &line.group_id) {
        (Some(receiver), None) => ConversationId::direct(&sender, receiver),
        (None, Some(group)) => ConversationId::group(&parse_group_id("groupId", group)?),
        _ => return Err(invalid_field("receiverId", "or groupId is required, but not both")),
    };
    let sent_at = proto::time::parse_rfc3339(&line.timestamp)
        .ok_or_else(|| invalid_field("timestamp", "must be an RFC 3339 time, from 1970 on"))?;
    if sent_at > now {
        return Err(invalid_field("timestamp", "must not be in the future"));
    }
    if line.message_text.len() > TEXT_BYTES_MAX {
        return Err(invalid_field(
            "messageText",
            format!("must be at most {TEXT_BYTES_MAX} bytes"),
        ));
    }
    proto::text::check_graphemes("messageText", &line.message_text)?;
    let parse_id = |field, id: &str| MessageId::parse(id).map_err(|it| invalid_field(field, it));
    Ok(Line::Message(MessageLine {
        conversation,
        sender,
        receiver,
        id: parse_id("messageId", &line.message_id)?,
        sent_at,
        text: line.message_text,
        reply_to: line.reply_to.map(|id| parse_id("replyTo", &id)).transpose()?,
        custom: parse_custom(line.custom.as_ref())?,
    }))
}
