//! Turns a client's message into a command for its conversation.

use std::collections::BTreeSet;

use api_types::frames::{MessageItem, Recipient};
use assets::normalize_asset_uris;
use auth::tokens::Identity;
use chat::{Command, ConversationId, GrantEpoch, UserId};
use proto::frame::{SendRequest, SendTarget};
use proto::{Problem, ProblemCode};

/// A message as submitted by the client.
#[derive(Debug)]
pub struct SubmittedMessage {
    /// The sender that the client specified, if any. It must be the authenticated user.
    pub sender: Option<String>,
    /// The conversation of each message that this message refers to. Each of them must be the
    /// conversation that this message is sent to.
    pub(crate) referenced: BTreeSet<ConversationId>,
    /// What the client asked to send.
    pub request: SendRequest,
}

impl SubmittedMessage {
    /// Converts a payload item of the JSON protocol. `tag` identifies the request on its connection.
    pub fn from_item(tag: u64, item: MessageItem) -> Self {
        Self {
            sender: item.sender.map(|id| id.as_str().to_owned()),
            referenced: item.referenced_conversations,
            request: SendRequest {
                tag,
                to: match item.to {
                    Recipient::Receiver(user) => SendTarget::Receiver(user),
                    Recipient::Group(group) => SendTarget::Group(group),
                },
                order: item.order,
                predecessor: None,
                message_id: item.message_id,
                body: item.body,
            },
        }
    }

    /// Builds the command with which `identity` sends this message.
    ///
    /// # Errors
    /// `not_allowed` for another user's `senderId` or a user's system message, and `no_such_message`
    /// for a reference to another conversation.
    pub fn into_proposal(self, identity: &Identity) -> Result<Proposal, Problem> {
        let Self { sender, referenced, request } = self;
        if sender.is_some_and(|sender| sender != identity.user.as_str()) {
            let detail = "senderId is not the authenticated user";
            return Err(Problem::new(ProblemCode::NotAllowed, detail).with_field("senderId"));
        }
        if request.body.system && !identity.is_backend() {
            let detail = "only an API key may send a system message";
            return Err(Problem::new(ProblemCode::NotAllowed, detail).with_field("system"));
        }
        let (conversation, receiver) = match request.to {
            SendTarget::Receiver(user) => {
                (ConversationId::direct(&identity.user, &user), Some(user))
            }
            SendTarget::Group(group) => (ConversationId::group(&group), None),
            SendTarget::Conversation(id) => (id, None),
        };
        if referenced.iter().any(|id| *id != conversation) {
            let detail = "a message can only refer to messages of its own conversation";
            return Err(Problem::new(ProblemCode::NoSuchMessage, detail));
        }
        let new_direct_peer = receiver.clone();
        let mut message = chat::SendMessage {
            sender: identity.user.clone(),
            device: identity.device,
            receiver,
            order: request.order,
            predecessor: request.predecessor,
            message_id: request.message_id,
            body: normalize_asset_uris(request.body),
            // The real epoch is filled in later, once access to the attachments has been granted.
            grant_epoch: GrantEpoch::default(),
        };
        planted::bug!(DedupeSkipped => message.order = None);
        Ok(Proposal { conversation, command: Command::Send(message), new_direct_peer })
    }
}

/// A command for a conversation's shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The conversation that the command is for.
    pub conversation: ConversationId,
    /// What to propose.
    pub command: Command,
    /// The other user, if this message may start a direct conversation.
    ///
    /// The send pipeline uses it to check that the sender may start a conversation with that user,
    /// because the conversation's shard cannot decide that.
    pub(crate) new_direct_peer: Option<UserId>,
}

impl Proposal {
    /// Creates a proposal for a command that does not start a new direct conversation.
    pub fn new(conversation: ConversationId, command: Command) -> Self {
        Self { conversation, command, new_direct_peer: None }
    }
}
