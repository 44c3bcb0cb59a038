//! Holds back a conversation's messages and changes (such as edits) while an earlier proposal in
//! that conversation waits for an approval.
//!
//! A proposal needs an approval if the before-send hook must be called for it, or if the
//! conversation must be granted access to its attachments.
//!
//! There is one queue per conversation, which preserves the send order within a conversation
//! without delaying other conversations. Queued proposals have not been answered yet, so the
//! session's in-flight limits bound their number. The driver bounds their total size.

use std::collections::{BTreeMap, VecDeque};

use chat::{ChangeMessage, Command, ConversationId, MessageOp};

use super::protocol::Ticket;
use crate::send::Proposal;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QueuedProposal {
    pub(crate) ticket: Ticket,
    pub(crate) proposal: Proposal,
    /// The size of the proposal's content when it arrived.
    pub(crate) bytes: usize,
}

impl QueuedProposal {
    pub(crate) fn new(ticket: Ticket, proposal: Proposal) -> Self {
        let bytes = match &proposal.command {
            Command::Send(message) => {
                message.body.byte_len() + message.body.mentions.len() * chat::limits::ID_BYTES_MAX
            }
            Command::Change(ChangeMessage { op: MessageOp::Edit(edit), .. }) => edit.byte_len(),
            _ => 0,
        };
        Self { ticket, proposal, bytes }
    }
}

/// The queues of one connection. A conversation has a queue, possibly an empty one, for as long as
/// an approval is pending in it.
#[derive(Debug, Default)]
pub(crate) struct ApprovalQueues(BTreeMap<ConversationId, VecDeque<QueuedProposal>>);

impl ApprovalQueues {
    /// Returns the proposal if it may proceed, and otherwise queues it. Only messages and changes
    /// wait; delivery and read confirmations do not.
    pub(crate) fn admit(&mut self, queued: QueuedProposal) -> Option<QueuedProposal> {
        let is_ordered = matches!(queued.proposal.command, Command::Send(_) | Command::Change(_));
        match self.0.get_mut(&queued.proposal.conversation).filter(|_| is_ordered) {
            Some(queue) => {
                queue.push_back(queued);
                None
            }
            None => Some(queued),
        }
    }

    /// Makes the conversation's further proposals wait in its queue.
    pub(crate) fn block(&mut self, id: ConversationId) {
        self.0.entry(id).or_default();
    }

    /// Takes the conversation's oldest waiting proposal. If there is none, unblocks the
    /// conversation, so that new proposals no longer wait.
    pub(crate) fn next_or_unblock(&mut self, id: ConversationId) -> Option<QueuedProposal> {
        let next = self.0.get_mut(&id)?.pop_front();
        if next.is_none() {
            self.0.remove(&id);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use chat::{DeviceId, MessageId, Seq};

    use super::*;
    use shard::testing::user;

    fn with(peer: &str) -> ConversationId {
        ConversationId::direct(&user("alice"), &user(peer))
    }

    fn deletion(ticket: Ticket, peer: &str) -> QueuedProposal {
        let change = ChangeMessage {
            by: user("alice"),
            device: DeviceId(1),
            change_id: MessageId::parse("c").expect("valid"),
            seq: Seq(1),
            op: MessageOp::Delete,
        };
        QueuedProposal::new(ticket, Proposal::new(with(peer), Command::Change(change)))
    }

    #[test]
    fn pending_approval_holds_back_only_its_conversation() {
        let mut queues = ApprovalQueues::default();
        queues.block(with("bob"));
        assert!(queues.admit(deletion(1, "bob")).is_none(), "it must not overtake");
        assert!(queues.admit(deletion(2, "bob")).is_none());
        assert!(queues.admit(deletion(3, "carol")).is_some());
        let released = std::iter::from_fn(|| queues.next_or_unblock(with("bob")));
        assert_eq!(released.map(|queued| queued.ticket).collect::<Vec<_>>(), [1, 2]);
        assert!(queues.admit(deletion(4, "bob")).is_some());
    }
}
