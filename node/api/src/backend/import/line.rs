//! Parses one line of an import, with every check that needs no stored state.

use std::collections::{BTreeMap, BTreeSet};

use api_types::admin_users::UserState;
use api_types::import::{ImportedGroup, ImportedMembers, ImportedMessage, ImportedUser};
use api_types::messages::Reaction;
use api_types::scalars::Name;
use chat::limits::{
    ATTACHMENTS_MAX, CHANNEL_BATCH_MAX, MEMBERS_MAX, MENTIONS_MAX, REACTION_BYTES_MAX,
    REACTIONS_MAX, TEXT_BYTES_MAX, URI_BYTES_MAX,
};
use chat::{
    AccountUpdate, Body, ConversationId, CustomData, GroupId, MessageId, Posting, Timestamp, UserId,
};
use proto::text::check_graphemes;
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};

use super::LINE_BYTES_MAX;
use crate::backend::users::parse_name;
use crate::extract::{JsonObject, invalid_field, parse_group_id, parse_user_id};
use crate::user::groups::{parse_channel, parse_custom};

/// The fields that a message sent through the normal API can have, but that an import cannot
/// preserve. A line with such a field is refused, so that no data is dropped silently.
const REFUSED_FIELDS: [&str; 21] = [
    "attachments",
    "canonicalId",
    "conversationId",
    "deleted",
    "delivered",
    "deliveredCount",
    "deliveredTo",
    "edited",
    "editedAt",
    "linkPreview",
    "mentionAll",
    "orderNumber",
    "read",
    "readBy",
    "readCount",
    "receivedServer",
    "replyCount",
    "sealed",
    "sequence",
    "serverTimestamp",
    "trail",
];

pub(super) enum Line {
    User(UserLine),
    Group(GroupLine),
    Members(MembersLine),
    Message(Box<MessageLine>),
}

pub(super) struct UserLine {
    pub(super) user: UserId,
    pub(super) fields: AccountUpdate,
    pub(super) is_suspended: bool,
}

pub(super) struct GroupLine {
    pub(super) group: GroupId,
    pub(super) name: String,
    /// The members, in the order in which the line lists them. Never empty.
    pub(super) members: Vec<UserId>,
    pub(super) custom: Option<CustomData>,
    pub(super) channel: Option<Posting>,
}

pub(super) struct MembersLine {
    pub(super) group: GroupId,
    pub(super) add: BTreeSet<UserId>,
    pub(super) remove: BTreeSet<UserId>,
    pub(super) protect: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MessageLine {
    pub(super) conversation: ConversationId,
    pub(super) sender: UserId,
    /// The receiver of a direct message, or `None` for a message to a group.
    pub(super) receiver: Option<UserId>,
    pub(super) id: MessageId,
    pub(super) sent_at: Timestamp,
    /// The body, without the seqs of the messages that `reply_to` and `thread` refer to. Only the
    /// conversation's shard knows those seqs.
    pub(super) body: Body,
    pub(super) reply_to: Option<MessageId>,
    pub(super) thread: Option<MessageId>,
    pub(super) reactions: BTreeMap<UserId, String>,
}

impl MessageLine {
    /// Returns the message's sender and the users who reacted to it.
    pub(super) fn authors(&self) -> impl Iterator<Item = &UserId> {
        self.reactions.keys().chain([&self.sender])
    }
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
            Some("members") => parse_members(object.into_type()?),
            Some("message") => match REFUSED_FIELDS.iter().find(|field| object.has(field)) {
                Some(field) => {
                    Err(invalid_field(field, "cannot be imported; remove it, or put it in custom"))
                }
                None => parse_message(object.into_type()?, now),
            },
            _ => Err(invalid_field("type", "must be user, group, members or message")),
        }
    }
}

fn parse_user(line: ImportedUser) -> Result<Line, Problem> {
    let fields = AccountUpdate {
        display_name: line.display_name.map(|name| parse_name("displayName", &name)).transpose()?,
        custom: parse_custom(line.custom.as_ref())?.map(Some),
        password_hash: None,
    };
    if line.state == Some(UserState::Deleted) {
        return Err(invalid_field("state", "must be active or suspended"));
    }
    let is_suspended = line.state == Some(UserState::Suspended);
    Ok(Line::User(UserLine { user: parse_user_id("userId", &line.user_id)?, fields, is_suspended }))
}

fn parse_group(line: ImportedGroup) -> Result<Line, Problem> {
    let channel = parse_channel(line.kind, line.posting)?;
    let (limit, advice) = match channel {
        Some(_) => (CHANNEL_BATCH_MAX, "add further ones in `members` lines"),
        None => (MEMBERS_MAX, "a channel can have more"),
    };
    if !(1..=limit).contains(&line.members.len()) {
        return Err(invalid_field("members", format!("must have 1 to {limit} users; {advice}")));
    }
    Ok(Line::Group(GroupLine {
        group: parse_group_id("groupId", &line.group_id)?,
        name: parse_name("name", &line.name)?,
        members: parse_users("members", &line.members)?,
        custom: parse_custom(line.custom.as_ref())?,
        channel,
    }))
}

fn parse_members(line: ImportedMembers) -> Result<Line, Problem> {
    if line.add.is_none() && line.remove.is_none() {
        return Err(invalid_field("add", "or remove is required"));
    }
    let add: BTreeSet<_> = parse_users("add", &line.add.unwrap_or_default())?;
    let remove: BTreeSet<_> = parse_users("remove", &line.remove.unwrap_or_default())?;
    if add.len() + remove.len() > CHANNEL_BATCH_MAX {
        let field = if add.len() < remove.len() { "remove" } else { "add" };
        let reason = format!("takes the line above {CHANNEL_BATCH_MAX} users; use several lines");
        return Err(invalid_field(field, reason));
    }
    if let Some(user) = add.intersection(&remove).next() {
        return Err(invalid_field("remove", format!("names {user}, whom the line also adds")));
    }
    let group = parse_group_id("groupId", &line.group_id)?;
    Ok(Line::Members(MembersLine { group, add, remove, protect: line.protect == Some(true) }))
}

fn parse_users<T: FromIterator<UserId>>(field: &str, names: &[Name]) -> Result<T, Problem> {
    names.iter().map(|name| parse_user_id(field, name)).collect()
}

fn parse_message(line: ImportedMessage, now: Timestamp) -> Result<Line, Problem> {
    let sender = parse_user_id("senderId", &line.sender_id)?;
    let receiver =
        line.receiver_id.as_ref().map(|id| parse_user_id("receiverId", id)).transpose()?;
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
    let reactions = parse_reactions(line.reactions.as_deref().unwrap_or_default())?;
    if let Some(receiver) = &receiver
        && let Some(user) = reactions.keys().find(|user| ![&sender, receiver].contains(user))
    {
        return Err(invalid_field(
            "reactions",
            format!("include one of {user}, who is not in this direct conversation"),
        ));
    }
    let parse_id = |field, id: &str| MessageId::parse(id).map_err(|it| invalid_field(field, it));
    Ok(Line::Message(Box::new(MessageLine {
        conversation,
        sender,
        receiver,
        id: parse_id("messageId", &line.message_id)?,
        sent_at,
        reply_to: line.reply_to.as_ref().map(|id| parse_id("replyTo", id)).transpose()?,
        thread: line.thread_id.as_ref().map(|id| parse_id("threadId", id)).transpose()?,
        reactions,
        body: parse_body(line)?,
    })))
}

fn parse_body(line: ImportedMessage) -> Result<Body, Problem> {
    let attachment_uris = line.attachment_uri.unwrap_or_default();
    check_limit("attachmentURI", attachment_uris.len(), ATTACHMENTS_MAX, "entries")?;
    for uri in &attachment_uris {
        check_limit("attachmentURI", uri.len(), URI_BYTES_MAX, "bytes in an entry")?;
        check_graphemes("attachmentURI", uri)?;
    }
    if line.message_text.is_none() && attachment_uris.is_empty() {
        return Err(invalid_field("messageText", "is required"));
    }
    let text = line.message_text.unwrap_or_default();
    check_limit("messageText", text.len(), TEXT_BYTES_MAX, "bytes")?;
    check_graphemes("messageText", &text)?;
    let mentions: BTreeSet<_> = parse_users("mentions", &line.mentions.unwrap_or_default())?;
    check_limit("mentions", mentions.len(), MENTIONS_MAX, "users")?;
    Ok(assets::normalize_asset_uris(Body {
        text,
        attachment: line.attachment.unwrap_or(!attachment_uris.is_empty()),
        attachment_uris,
        mentions,
        custom: parse_custom(line.custom.as_ref())?,
        system: line.system == Some(true),
        ..Body::default()
    }))
}

fn parse_reactions(listed: &[Reaction]) -> Result<BTreeMap<UserId, String>, Problem> {
    const FIELD: &str = "reactions";
    check_limit(FIELD, listed.len(), REACTIONS_MAX, "entries")?;
    let mut reactions = BTreeMap::new();
    for Reaction { user_id, reaction } in listed {
        if !(1..=REACTION_BYTES_MAX).contains(&reaction.len()) {
            return Err(invalid_field(
                FIELD,
                format!("must each have 1 to {REACTION_BYTES_MAX} bytes"),
            ));
        }
        let user = parse_user_id(FIELD, user_id)?;
        if reactions.insert(user.clone(), reaction.clone()).is_some() {
            return Err(invalid_field(FIELD, format!("include two of {user}; join them into one")));
        }
    }
    Ok(reactions)
}

fn check_limit(field: &str, amount: usize, limit: usize, unit: &str) -> Result<(), Problem> {
    if amount <= limit {
        Ok(())
    } else {
        Err(invalid_field(field, format!("must have at most {limit} {unit}")))
    }
}

#[cfg(test)]
mod tests {
    use utoipa::PartialSchema;

    use super::*;

    fn fields<T: PartialSchema>() -> BTreeSet<String> {
        let schema = serde_json::json!(T::schema());
        schema["properties"].as_object().expect("an object").keys().cloned().collect()
    }

    #[test]
    fn every_field_of_a_live_message_is_kept_or_refused() {
        let not_kept = &fields::<api_types::messages::Message>() - &fields::<ImportedMessage>();
        assert_eq!(Vec::from_iter(not_kept), REFUSED_FIELDS);
    }
}
