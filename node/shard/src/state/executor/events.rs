//! Derives the events that a shard publishes from the result of a conversation's command.

use std::sync::Arc;

use chat::{ApplyResult, ChangeKind, ConversationId, Event, Outcome, Seq};

use super::CachedConversation;
use crate::state::event::ShardEvent;
use crate::state::pending_batch::PendingBatch;

/// Adds the events of a command to the batch, and returns the command's outcome. `expired_before`
/// is the last seq that had expired before the command.
pub(super) fn record(
    id: ConversationId,
    cached: &mut CachedConversation,
    expired_before: Seq,
    applied: ApplyResult,
    pending: &mut PendingBatch,
) -> Outcome {
    record_end_of_passivity(&applied, pending);
    record_blocks(cached, &applied, pending);
    if let Some(event) = applied.event {
        push_shard_events(id, cached, event, &mut pending.events);
    }
    if let Some((user, change)) = applied.writes.private {
        let event = chat::UserEvent::PrivateChange(id, change);
        pending.events.push(ShardEvent::User { user, event });
    }
    let head = cached.state.as_ref().map(|state| &state.head);
    if let Some(up_to) = head.map(|head| head.expired).filter(|seq| *seq > expired_before) {
        pending.events.push(ShardEvent::Expired { conversation: id, up_to });
    }
    if applied.writes.message.is_some() && head.is_some_and(is_first_unexpired) {
        pending.events.push(ShardEvent::FirstUnexpiredMessage(id));
    }
    applied.outcome
}

/// Triggers a new check of who may watch the sender's presence, if a message has ended the sender's
/// passive membership.
///
/// A passive member was added by another user and has not written since. Such a membership does not
/// reveal their presence.
fn record_end_of_passivity(applied: &ApplyResult, pending: &mut PendingBatch) {
    if let Some(message) = &applied.writes.message
        && !applied.writes.members.is_empty()
        && !applied.outbox.iter().any(|op| matches!(op, chat::OutboxOp::AddToList { .. }))
    {
        let user = message.sender.clone();
        let event = chat::UserEvent::VisibilityChanged;
        pending.events.push(ShardEvent::User { user, event });
    }
}

/// Returns whether the conversation's newest message is its only unexpired message, or the first
/// message that was sent under the current retention period (the open retention span).
fn is_first_unexpired(head: &chat::ConversationHead) -> bool {
    let open_span = head.retention_spans.last().filter(|span| span.up_to.is_none());
    head.expired.next() == head.last_seq
        || open_span.is_some_and(|span| span.after.next() == head.last_seq)
}

/// If the command has changed the conversation's blocks, updates the cached blocks. It also
/// publishes `VisibilityChanged` for the user who changed them, which triggers a new check of who
/// may watch that user's presence.
fn record_blocks(
    cached: &mut CachedConversation,
    applied: &ApplyResult,
    pending: &mut PendingBatch,
) {
    let Some(blocks) = applied.writes.blocks else { return };
    cached.blocks = blocks;
    for op in &applied.outbox {
        if let chat::OutboxOp::ListBlock { user, .. } = op {
            let user = user.clone();
            let event = chat::UserEvent::VisibilityChanged;
            pending.events.push(ShardEvent::User { user, event });
        }
    }
}

/// Converts a conversation event into shard events. A cursor move that does not advance the user's
/// furthest cursor produces none.
fn push_shard_events(
    id: ConversationId,
    cached: &mut CachedConversation,
    event: Event,
    events: &mut Vec<ShardEvent>,
) {
    let audience = cached.audience();
    let members = |added, removed| ShardEvent::Members { conversation: id, added, removed };
    match event {
        Event::MessageSent(message) => events.push(ShardEvent::Message { message, audience }),
        Event::Changed(change) => {
            if let ChangeKind::Added { members: added } = &change.kind {
                events.push(members(added.iter().cloned().collect(), Vec::new()));
            }
            events.push(ShardEvent::Change { change, audience });
        }
        Event::MemberLeft(left) => {
            let receipts = ShardEvent::receipts_after_departure(id, &left, &audience);
            events.push(members(Vec::new(), vec![left.user.clone()]));
            events.push(ShardEvent::Change { change: left.change, audience });
            events.extend(receipts);
        }
        Event::CursorMoved { progress_before: best_before, progress_after: best_after, .. }
            if best_before == best_after => {}
        Event::CursorMoved {
            user,
            device,
            progress_before: best_before,
            progress_after: best_after,
            watermarks,
            ..
        } => {
            let imported = cached.state.as_ref().map_or(Seq(0), |state| state.head.imported);
            let [best_before, best_after] =
                [best_before, best_after].map(|it| it.at_least(imported));
            let has_read = best_before.read < best_after.read;
            events.push(ShardEvent::Cursors {
                conversation: id,
                user,
                delivered: (best_before.delivered, best_after.delivered),
                read: (best_before.public_read, best_after.public_read),
                read_on: has_read.then_some((device, best_after.read)),
                audience,
                watermarks: Arc::new(watermarks),
            });
        }
        Event::GroupDeleted { members: former } => {
            events.push(members(Vec::new(), former.into_iter().collect()));
            events.push(ShardEvent::GroupDeleted(id));
        }
        Event::ChannelMembers { added, removed, promotion } => {
            events.push(members(added, removed));
            events.extend(promotion.map(|change| ShardEvent::Change { change, audience }));
        }
        Event::ChannelRead { user, device, read } => {
            events.push(ShardEvent::ChannelRead { conversation: id, user, device, read });
        }
        Event::GroupCreated => {
            events.push(members(audience.members.keys().cloned().collect(), Vec::new()));
        }
    }
}
