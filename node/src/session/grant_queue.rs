//! Per-conversation queues of messages that wait for their attachments to be granted to the
//! conversation.
//!
//! Later messages to the same conversation queue behind them, which preserves send order. Other
//! conversations are not affected. Queued messages are unanswered, so the session's in-flight limit
//! bounds the queues.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chat::limits::ATTACHMENTS_MAX;
use chat::{AssetId, Command, ConversationId, MessageId};

use super::protocol::{Proposal, Ticket};
use crate::assets::referenced_assets;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct QueuedProposal {
    pub(super) ticket: Ticket,
    pub(super) proposal: Proposal,
}

/// The assets that a message refers to. `None` if one of the references is invalid.
type RequiredAssets = Option<BTreeSet<AssetId>>;

/// The grant queues of one connection.
#[derive(Debug, Default)]
pub(super) struct GrantQueues {
    /// No queue is empty. The assets of its first message are being granted.
    queues: BTreeMap<ConversationId, VecDeque<QueuedProposal>>,
    /// Conversations for whose first message the grant has yet to be started.
    due: VecDeque<ConversationId>,
}

impl GrantQueues {
    /// Queues a proposal, or returns it if it can be submitted at once.
    pub(super) fn enqueue(&mut self, ticket: Ticket, proposal: Proposal) -> Option<QueuedProposal> {
        let id = proposal.conversation;
        let queued = QueuedProposal { ticket, proposal };
        if !matches!(queued.proposal.command, Command::Send(_)) {
            return Some(queued);
        }
        if let Some(queue) = self.queues.get_mut(&id) {
            queue.push_back(queued);
            return None;
        }
        if required_assets(&queued).is_some_and(|assets| assets.is_empty()) {
            return Some(queued);
        }
        self.queues.insert(id, VecDeque::from([queued]));
        self.due.push_back(id);
        None
    }

    /// Returns the next conversation for which to start a grant, with the assets of its first
    /// message.
    pub(super) fn poll_grant(&mut self) -> Option<(ConversationId, RequiredAssets)> {
        let id = self.due.pop_front()?;
        let first = self.queues.get(&id).and_then(VecDeque::front);
        Some((id, required_assets(first.expect("a due queue is not empty"))))
    }

    /// Returns the client's id of the message whose assets are being granted.
    pub(super) fn first_message_id(&self, id: ConversationId) -> MessageId {
        let first = self.queues.get(&id).and_then(VecDeque::front);
        match &first.expect("a due queue is not empty").proposal.command {
            Command::Send(message) => message.message_id.clone(),
            _ => unreachable!("only messages are queued"),
        }
    }

    /// Removes and returns the conversation's first message, and those behind it up to the next one
    /// with assets.
    pub(super) fn complete_grant(
        &mut self,
        id: ConversationId,
    ) -> (QueuedProposal, Vec<QueuedProposal>) {
        let queue = self.queues.get_mut(&id).expect("a queue exists until its grant completes");
        let first = queue.pop_front().expect("a queue is never empty");
        let mut unblocked = Vec::new();
        while let Some(next) = queue.pop_front() {
            if required_assets(&next).is_some_and(|assets| assets.is_empty()) {
                unblocked.push(next);
                continue;
            }
            queue.push_front(next);
            self.due.push_back(id);
            return (first, unblocked);
        }
        self.queues.remove(&id);
        (first, unblocked)
    }
}

/// Returns the assets to grant for a proposal. A message with too many attachments gets none: the
/// conversation refuses it anyway, and each grant would cost a log entry.
fn required_assets(queued: &QueuedProposal) -> RequiredAssets {
    match &queued.proposal.command {
        Command::Send(message) if message.body.attachment_uris.len() <= ATTACHMENTS_MAX => {
            referenced_assets(&message.body)
        }
        _ => Some(BTreeSet::new()),
    }
}

#[cfg(test)]
mod tests {
    use chat::{Body, DeviceId, Fence, SendMessage, UserId};

    use super::*;

    fn proposal(to: &str, uris: &[&str]) -> Proposal {
        let user = |name: &str| UserId::parse(name).expect("valid");
        let attachment_uris = uris.iter().map(|uri| (*uri).to_owned()).collect();
        let message = SendMessage {
            sender: user("alice"),
            device: DeviceId(1),
            receiver: Some(user(to)),
            order: None,
            predecessor: None,
            message_id: MessageId::parse("m").expect("valid"),
            body: Body { attachment_uris, ..Body::default() },
            fence: Fence::default(),
        };
        let conversation = ConversationId::direct(&user("alice"), &user(to));
        Proposal { conversation, command: Command::Send(message), new_direct_peer: None }
    }

    #[test]
    fn attachment_blocks_later_messages_of_its_conversation_only() {
        const ASSET_URI: &str = "/asset/30313233343536373839616263646566";
        let mut queues = GrantQueues::default();
        assert!(queues.enqueue(1, proposal("bob", &["https://elsewhere.example/x"])).is_some());
        assert!(queues.enqueue(2, proposal("bob", &[ASSET_URI])).is_none());
        assert!(queues.enqueue(3, proposal("bob", &[])).is_none(), "it must not overtake");
        assert!(queues.enqueue(4, proposal("bob", &["/asset/no-id"])).is_none());
        assert!(queues.enqueue(5, proposal("bob", &[])).is_none());
        assert!(queues.enqueue(6, proposal("carol", &[])).is_some());
        let (id, assets) = queues.poll_grant().expect("a grant is due");
        assert_eq!(queues.first_message_id(id).as_str(), "m");
        assert_eq!(assets.expect("a valid reference").len(), 1);
        assert!(queues.poll_grant().is_none(), "one at a time");
        let tickets = |(first, unblocked): (QueuedProposal, Vec<QueuedProposal>)| {
            let unblocked: Vec<Ticket> = unblocked.iter().map(|one| one.ticket).collect();
            (first.ticket, unblocked)
        };
        assert_eq!(tickets(queues.complete_grant(id)), (2, vec![3]));
        assert_eq!(queues.poll_grant(), Some((id, None)), "an invalid reference is due too");
        assert_eq!(tickets(queues.complete_grant(id)), (4, vec![5]));
        assert!(queues.poll_grant().is_none() && queues.queues.is_empty());
        assert!(queues.enqueue(7, proposal("bob", &[])).is_some());
    }

    #[test]
    fn too_many_attachments_are_not_granted() {
        let mut queues = GrantQueues::default();
        let uris: Vec<String> =
            (0..=ATTACHMENTS_MAX).map(|number| format!("/asset/{number:032x}")).collect();
        let uris: Vec<&str> = uris.iter().map(String::as_str).collect();
        assert!(
            queues.enqueue(1, proposal("bob", &uris)).is_some(),
            "submitted without grants, to be refused"
        );
        assert!(queues.enqueue(2, proposal("bob", &uris[1..])).is_none(), "exactly at the limit");
        let (_, assets) = queues.poll_grant().expect("a grant is due");
        assert_eq!(assets.map(|assets| assets.len()), Some(ATTACHMENTS_MAX));
    }
}
