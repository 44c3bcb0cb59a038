//! Applies imported messages: history from another system, with its own senders and times (decision
//! 0082).
//!
//! Imported messages form a prefix of the conversation, which ends at
//! [`ConversationHead::imported`](crate::ConversationHead). All messages up to that seq count as
//! read and delivered for every present and future member, so no cursor needs to be written. The
//! sender need not be a member, and no event is published.

use super::changes;
use super::changes::CheckedChange;
use super::result::{outcome_only, refused};
use super::send::{accept, add_to_list_ops, check_grants, new_direct};
use crate::change::MessageOp;
use crate::command::{PrefetchedRows, SendMessage};
use crate::event::ApplyResult;
use crate::id::UserId;
use crate::limits::REACTIONS_MAX;
use crate::number::{OrderNumber, Seq, Timestamp};
use crate::outcome::{Conflict, Outcome, Refusal};
use crate::slot::ConversationId;
use crate::state::{Conversation, ConversationHead};

impl ConversationHead {
    /// Returns whether messages may still be imported, which is the case until the first message is
    /// sent normally. The handshake that turns encryption on counts as such a message.
    pub fn accepts_import(&self) -> bool {
        self.imported == self.last_seq && !self.deleted
    }
}

pub(super) fn import(
    state: &mut Option<Conversation>,
    id: ConversationId,
    message: SendMessage,
    sent_at: Timestamp,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    if prefetched.prior_send.is_some() {
        return outcome_only(Outcome::Conflict(Conflict::MessageIdUsed));
    }
    let checked = check(state.as_ref(), id, &message, sent_at);
    if let Err(refusal) = checked.and_then(|()| check_grants(&message, prefetched)) {
        return refused(refusal);
    }
    let new_peer = message.receiver.clone().filter(|_| state.is_none());
    let outbox = new_peer.as_ref().map(|peer| add_to_list_ops(id, &message.sender, peer, None));
    let conversation = match &new_peer {
        Some(peer) => state.insert(new_direct(&message.sender, peer, sent_at)),
        None => state.as_mut().expect("checked above"),
    };
    let head = &mut conversation.head;
    head.last_at = sent_at;
    head.created_at = head.created_at.min(sent_at);
    head.imported = head.last_seq.next();
    let last = conversation.sender_states.get(&message.device).map(|state| state.last_order);
    let mut applied =
        accept(conversation, id, sent_at, message, last.unwrap_or(OrderNumber(0)).next());
    applied.event = None;
    if let Some(outbox) = outbox {
        applied.writes.members = conversation.members.keys().cloned().collect();
        applied.outbox = outbox;
    }
    applied
}

/// Records an imported reaction to the last message. The reaction gets the earliest timestamp that
/// the change log allows.
///
/// An imported reaction goes into the change log like any other reaction. Exporting or erasing a
/// user's data relies on that log to find the user's reactions.
pub(super) fn import_reaction(
    conversation: &mut Conversation,
    id: ConversationId,
    user: &UserId,
    reaction: String,
    prefetched: &PrefetchedRows,
) -> ApplyResult {
    let head = &conversation.head;
    match prefetched.patch() {
        _ if !head.accepts_import() => refused(Refusal::NotAllowed),
        None => refused(Refusal::NoSuchMessage),
        Some(patch) if patch.deleted.is_some() => refused(Refusal::MessageDeleted),
        Some(patch) if patch.reactions.len() >= REACTIONS_MAX => {
            refused(Refusal::TooManyReactions { limit: REACTIONS_MAX as u64 })
        }
        Some(_) => {
            let at = head.last_at;
            let op = MessageOp::React(reaction);
            let change = CheckedChange { by: user, seq: head.last_seq, op: &op, digest: None };
            ApplyResult { event: None, ..changes::accept(conversation, id, at, change, prefetched) }
        }
    }
}

fn check(
    conversation: Option<&Conversation>,
    id: ConversationId,
    message: &SendMessage,
    sent_at: Timestamp,
) -> Result<(), Refusal> {
    let SendMessage { sender, receiver, body, .. } = message;
    if receiver.as_ref().is_some_and(|peer| id != ConversationId::direct(sender, peer)) {
        return Err(Refusal::NotTheReceiver);
    }
    let last_seq = conversation.map_or(Seq(0), |it| it.head.last_seq);
    if body.reply_to.into_iter().chain(body.thread).any(|seq| seq > last_seq) {
        return Err(Refusal::NoSuchMessage);
    }
    if body.encrypted.is_some() {
        return Err(Refusal::NotAllowed);
    }
    match conversation {
        None if receiver.is_none() => Err(Refusal::NoSuchConversation),
        None => Ok(()),
        Some(Conversation { head, .. }) => {
            let is_in_order = last_seq == Seq(0) || head.last_at <= sent_at;
            (head.accepts_import() && is_in_order).then_some(()).ok_or(Refusal::NotAllowed)
        }
    }
}
