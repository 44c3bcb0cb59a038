//! Validates send and history requests, and parses the ids in them into typed ids. Size limits on
//! text are not checked here; the state machine enforces them.

use chat::{Body, ConversationId, Fingerprint, GroupId, MessageId, OrderNumber, Seq, UserId};

use crate::{DecodeError, convert, frames};

/// The destination of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SendTarget {
    /// The direct conversation with this user.
    Receiver(UserId),
    /// This group.
    Group(GroupId),
    /// The conversation with this id.
    Conversation(ConversationId),
}

/// A validated [`frames::Send`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendRequest {
    /// The client's request tag, echoed in the response.
    pub tag: u64,
    /// The destination.
    pub to: SendTarget,
    /// The device's order number, or `None` if the client does not number its messages.
    pub order: Option<OrderNumber>,
    /// If set, the message is stored only if the device's last stored message has this fingerprint.
    pub predecessor: Option<Fingerprint>,
    /// The client-chosen message id.
    pub message_id: MessageId,
    /// The message content.
    pub body: Body,
}

impl TryFrom<frames::Send> for SendRequest {
    type Error = DecodeError;

    fn try_from(send: frames::Send) -> Result<SendRequest, DecodeError> {
        use frames::send::To;
        let to = match send.to.ok_or_else(|| DecodeError::missing("to"))? {
            To::Receiver(receiver) => SendTarget::Receiver(convert::user("receiver", &receiver)?),
            To::Group(group) => SendTarget::Group(convert::group("group", &group)?),
            To::Conversation(id) => {
                SendTarget::Conversation(convert::conversation("conversation", &id)?)
            }
        };
        if send.body.as_ref().is_some_and(|body| body.relation.is_some()) {
            return Err(DecodeError::new(
                "body.relation",
                "is valid only inside a ciphertext; change a plaintext message with ChangeMessage",
            ));
        }
        Ok(SendRequest {
            tag: send.tag,
            to,
            order: convert::order(send.order),
            predecessor: send.predecessor.map(Fingerprint),
            message_id: convert::message_id("message_id", &send.message_id)?,
            body: convert::body("body", send.body)?,
        })
    }
}

impl From<SendRequest> for frames::Send {
    fn from(send: SendRequest) -> frames::Send {
        use frames::send::To;
        let to = match &send.to {
            SendTarget::Receiver(receiver) => To::Receiver(receiver.as_str().to_owned()),
            SendTarget::Group(group) => To::Group(group.as_str().to_owned()),
            SendTarget::Conversation(id) => To::Conversation(convert::conversation_bytes(*id)),
        };
        frames::Send {
            tag: send.tag,
            to: Some(to),
            order: send.order.map_or(0, |order| order.0),
            predecessor: send.predecessor.map(|fingerprint| fingerprint.0),
            message_id: send.message_id.as_str().to_owned(),
            body: Some(send.body.into()),
        }
    }
}

/// The conversation whose history is requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryTarget {
    /// The direct conversation with this user, or the group of this name. Users and groups share
    /// one namespace.
    Peer(UserId),
    /// The conversation with this id.
    Conversation(ConversationId),
}

/// A validated [`frames::ReadHistory`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryRequest {
    /// The client's request tag, echoed in the response.
    pub tag: u64,
    /// The conversation to read.
    pub target: HistoryTarget,
    /// Selects the messages after this seq; 0 starts at the beginning.
    pub after: Seq,
    /// Selects the newest messages before this seq. Cannot be combined with `after`.
    pub before: Option<Seq>,
    /// Selects this seq and the messages on both sides of it. Cannot be combined with `after` or
    /// `before`.
    pub around: Option<Seq>,
    /// The maximum number of messages. Not yet checked against the page size limit.
    pub limit: u32,
    /// The consistency level of the read.
    pub consistency: frames::Consistency,
    /// For [`frames::Consistency::AtLeast`], the seq that must be visible.
    pub at_least: Seq,
}

impl TryFrom<frames::ReadHistory> for HistoryRequest {
    type Error = DecodeError;

    fn try_from(history: frames::ReadHistory) -> Result<HistoryRequest, DecodeError> {
        use frames::read_history::Of;
        let target = match history.of.ok_or_else(|| DecodeError::missing("of"))? {
            Of::Peer(peer) => HistoryTarget::Peer(convert::user("peer", &peer)?),
            Of::Conversation(id) => {
                HistoryTarget::Conversation(convert::conversation("conversation", &id)?)
            }
        };
        if history.after != 0 && history.before != 0 {
            return Err(DecodeError::new("before", "cannot be combined with after"));
        }
        if history.around != 0 && (history.after != 0 || history.before != 0) {
            return Err(DecodeError::new("around", "cannot be combined with after or before"));
        }
        let consistency = frames::Consistency::try_from(history.consistency)
            .map_err(|_| DecodeError::new("consistency", "unknown"))?;
        Ok(HistoryRequest {
            tag: history.tag,
            target,
            after: Seq(history.after),
            before: (history.before != 0).then_some(Seq(history.before)),
            around: (history.around != 0).then_some(Seq(history.around)),
            limit: history.limit,
            consistency,
            at_least: Seq(history.at_least),
        })
    }
}

impl From<HistoryRequest> for frames::ReadHistory {
    fn from(history: HistoryRequest) -> frames::ReadHistory {
        use frames::read_history::Of;
        let target = match &history.target {
            HistoryTarget::Peer(peer) => Of::Peer(peer.as_str().to_owned()),
            HistoryTarget::Conversation(id) => Of::Conversation(convert::conversation_bytes(*id)),
        };
        frames::ReadHistory {
            tag: history.tag,
            of: Some(target),
            after: history.after.0,
            before: history.before.map_or(0, |seq| seq.0),
            limit: history.limit,
            consistency: history.consistency.into(),
            at_least: history.at_least.0,
            around: history.around.map_or(0, |seq| seq.0),
        }
    }
}
