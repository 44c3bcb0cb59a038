//! Defines `Peer`, by which an application names a conversation, and validates ids and custom data.

use chat::{CanonicalId, ConversationId, CustomData, GroupId, Seq, UserId};
use proto::frame::SendTarget;
use proto::frames;
use serde::{Deserialize, Serialize};

use super::{Result, SynodError};
use crate::Recipient;

/// The other side of a conversation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Peer {
    /// The direct conversation with a user. The conversation is created by its first message.
    User {
        /// The user's id.
        id: String,
    },
    /// A group or a channel.
    Group {
        /// The group's id, which is not its display name.
        id: String,
    },
}

impl Peer {
    /// Names the direct conversation with a user.
    pub fn user(id: impl Into<String>) -> Peer {
        Peer::User { id: id.into() }
    }

    /// Names a group or a channel.
    pub fn group(id: impl Into<String>) -> Peer {
        Peer::Group { id: id.into() }
    }

    /// Returns the id of the user or of the group.
    pub fn id(&self) -> &str {
        let (Peer::User { id } | Peer::Group { id }) = self;
        id
    }
}

/// A [`Peer`] that has been checked, with the id of its conversation.
#[derive(Debug, Clone)]
pub(super) struct Address {
    pub(super) peer: Peer,
    pub(super) to: Recipient,
    pub(super) id: ConversationId,
}

impl Address {
    pub(super) fn new(me: &UserId, peer: &Peer) -> Result<Address> {
        let to = match peer {
            Peer::User { id } => Recipient::User(parse_user("peer", id)?),
            Peer::Group { id } => Recipient::Group(parse_group(id)?),
        };
        Ok(Address { peer: peer.clone(), id: to.conversation(me), to })
    }

    /// Returns the conversation of `group` if that is given, and otherwise the direct conversation
    /// with `user`.
    pub(super) fn of_names(
        me: &UserId,
        user: Option<&str>,
        group: Option<&str>,
    ) -> Option<Address> {
        let peer = group.map(Peer::group).or(user.map(Peer::user))?;
        Address::new(me, &peer).ok()
    }

    /// Returns the address of a message's conversation, derived from the message's group, or else
    /// from its sender and receiver. Returns `None` if the result does not match the conversation
    /// id in the message.
    pub(super) fn of_message(me: &UserId, message: &frames::Message) -> Option<Address> {
        let other = if message.sender == me.as_str() { &message.receiver } else { &message.sender };
        let group = Some(message.group.as_str()).filter(|group| !group.is_empty());
        Address::of_names(me, Some(other), group)
            .filter(|address| message.conversation == address.id.as_bytes()[..])
    }

    pub(super) fn of_target(me: &UserId, target: &SendTarget) -> Option<Address> {
        match target {
            SendTarget::Receiver(user) => Address::of_names(me, Some(user.as_str()), None),
            SendTarget::Group(group) => Address::of_names(me, None, Some(group.as_str())),
            SendTarget::Conversation(_) => None,
        }
    }

    /// Returns the id of the conversation's message `seq`.
    pub(super) fn message(&self, seq: u64) -> Result<CanonicalId> {
        Ok(CanonicalId { conversation: self.id, seq: parse_seq("seq", seq)? })
    }
}

pub(super) fn parse_user(field: &str, id: &str) -> Result<UserId> {
    UserId::parse(id).map_err(|error| SynodError::invalid(field, format!("is no user id: {error}")))
}

pub(super) fn parse_users<C: FromIterator<UserId>>(field: &str, ids: &[String]) -> Result<C> {
    ids.iter().map(|id| parse_user(field, id)).collect()
}

pub(super) fn parse_group(id: &str) -> Result<GroupId> {
    GroupId::parse(id)
        .map_err(|error| SynodError::invalid("group", format!("is no group id: {error}")))
}

pub(super) fn parse_conversation(id: &str) -> Result<ConversationId> {
    id.parse().map_err(|_| SynodError::invalid("conversation_id", "must be 32 hexadecimal digits"))
}

pub(super) fn parse_seq(field: &str, seq: u64) -> Result<Seq> {
    // The seq must fit in an `i64`, because the store's integers are signed.
    let is_valid = seq > 0 && i64::try_from(seq.saturating_add(1)).is_ok();
    is_valid
        .then_some(Seq(seq))
        .ok_or_else(|| SynodError::invalid(field, "must be the seq of a message, from 1"))
}

pub(super) fn parse_custom(json: Option<&str>) -> Result<Option<CustomData>> {
    json.map(CustomData::parse).transpose().map_err(|error| SynodError::invalid("custom", error))
}
