//! Sends JSON status updates: one item for each of the user's messages whose delivery status
//! changed.
//!
//! When another member advances their delivered or read cursor, that one move can change the status
//! of a conversation's whole history. So the queue holds seq ranges instead of messages. Each
//! iteration of the driver's loop reads a few messages from those ranges, and the connection
//! handles its other input and output in between. If a message gets several updates while it is
//! still queued, they are merged and sent once.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use api_types::frames::server::{ItemsFrame, ServerItem};
use api_types::sends::{MessageEcho, SentMessage};
use chat::{CanonicalId, ConversationId, ConversationKind, Seq};
use proto::{DeliveryStatus, Destination};
use shard::read::history::{DeliveryStatuses, SeqRanges};

use super::{JsonCodec, push_batch};
use crate::codec::FrameBuffer;
use crate::protocol::StatusUpdate;
use crate::reads::OwnMessages;

/// Maximum number of messages that are read per loop iteration, including those of other senders.
/// It bounds both the memory use and the time for which the connection does nothing else.
pub(crate) const READS_PER_ITERATION: usize = 64;

/// Status updates that have not been sent yet. Bounded by the number of the user's conversations.
#[derive(Debug, Default)]
pub(super) struct StatusQueue {
    pending: BTreeMap<ConversationId, StatusUpdate>,
    /// The conversations in `pending`, in the round-robin order in which they are served.
    /// Conversations whose shard is unavailable are left out.
    order: VecDeque<ConversationId>,
}

impl StatusQueue {
    fn push(&mut self, update: StatusUpdate) {
        if update.affected.is_empty() {
            return;
        }
        match self.pending.entry(update.conversation) {
            Entry::Vacant(entry) => {
                self.order.push_back(update.conversation);
                entry.insert(update);
            }
            Entry::Occupied(mut queued) => {
                let queued = queued.get_mut();
                queued.affected.insert_all(&update.affected);
                if update.watermarks.read > queued.watermarks.read {
                    queued.unreadable = update.unreadable;
                }
                queued.watermarks.raise(update.watermarks);
                queued.is_current &= update.is_current;
            }
        }
    }

    fn pop(&mut self) -> Option<StatusUpdate> {
        let first = self.order.pop_front()?;
        Some(self.pending.remove(&first).expect("a queued conversation has a pending update"))
    }
}

impl JsonCodec {
    /// Queues a status update. Also records the update in the pending responses to the client's
    /// sends, so that those responses do not later report an older status.
    pub(super) fn queue_status(&mut self, update: StatusUpdate) {
        if let Some((_, up_to)) = update.affected.newest() {
            self.responses.record_progress(update.conversation, up_to);
        }
        self.status_queue.push(update);
    }

    pub(in crate::codec) fn has_statuses(&self) -> bool {
        !self.status_queue.order.is_empty() || !self.awaiting_status.is_empty()
    }

    /// Removes and returns the next status update. An update changes the status of some messages,
    /// and the driver then reads the newest of those messages.
    pub(crate) fn pop_status(&mut self) -> Option<StatusUpdate> {
        self.status_queue.pop()
    }

    /// Tries to encode all of `update` from the connection's [recent](super::recent) messages,
    /// without reading the shard.
    ///
    /// Returns `false`, and encodes nothing, if those messages are not enough to cover the update.
    pub(crate) fn encode_recent_status(
        &mut self,
        update: &StatusUpdate,
        out: &mut FrameBuffer,
    ) -> bool {
        let StatusUpdate { conversation, user, kind, .. } = update;
        let Some(own) = self.recent.own_among(*conversation, &update.affected) else {
            return false;
        };
        if own.is_empty() {
            return true;
        }
        if !update.is_current || !matches!(**kind, ConversationKind::Direct { .. }) {
            return false;
        }
        let mut payload = ItemsFrame::batch(&self.connection_id);
        for message in own {
            raise_status(&mut message.status, message.seq, update);
            if message.status.delivered {
                let sender = user.as_str();
                let to = Destination::for_sender(kind, user);
                let echo = MessageEcho { sender, to, message_id: message.message_id.as_str() };
                let id = CanonicalId { conversation: *conversation, seq: message.seq };
                let sent = SentMessage::new(echo, id, message.order, message.at, message.status);
                payload.push(&ServerItem::Ack(sent));
            }
        }
        push_batch(payload, out);
        true
    }

    /// Sets aside an update whose shard is unavailable. It is queued again by
    /// [`JsonCodec::retry_statuses`].
    pub(crate) fn postpone_status(&mut self, update: StatusUpdate) {
        self.status_queue.pending.insert(update.conversation, update);
    }

    pub(crate) fn retry_statuses(&mut self) {
        self.status_queue.order = self.status_queue.pending.keys().copied().collect();
    }

    /// Encodes a status item for each of `messages`, which are messages that the user has sent.
    /// Then queues `update` again, for the affected messages that have not been read from the shard
    /// yet.
    pub(crate) fn encode_status(
        &mut self,
        mut update: StatusUpdate,
        OwnMessages { messages, view, .. }: OwnMessages,
        out: &mut FrameBuffer,
    ) {
        if messages.is_empty() && view.is_none() {
            return self.status_queue.push(update);
        }
        let visible_from = view.as_ref().and_then(|view| view.visible_from(&update.user));
        let visible = |seq: Seq| visible_from.is_some_and(|first| first <= seq);
        if !update.affected.newest().is_some_and(|(_, to)| visible(to)) {
            update.affected = SeqRanges::default();
        }
        let statuses = DeliveryStatuses::new(view);
        let mut payload = ItemsFrame::batch(&self.connection_id);
        for message in messages.iter().filter(|message| visible(message.seq)) {
            let mut status = statuses.status_of(message);
            raise_status(&mut status, message.seq, &update);
            self.recent.set_status(update.conversation, message.seq, status);
            let reached = status.delivered || status.counts.is_some_and(|counts| counts.0 > 0);
            if reached {
                let echo = MessageEcho {
                    sender: message.sender.as_str(),
                    to: Destination::for_sender(&update.kind, &message.sender),
                    message_id: message.message_id.as_str(),
                };
                let id = message.canonical_id();
                payload.push(&ServerItem::Ack(SentMessage::new(
                    echo,
                    id,
                    message.order,
                    message.at,
                    status,
                )));
            }
        }
        push_batch(payload, out);
        self.status_queue.push(update);
    }
}

/// Advances `status`, the status of message `seq`, to delivered or read if `update` shows that the
/// message has got that far.
fn raise_status(status: &mut DeliveryStatus, seq: Seq, update: &StatusUpdate) {
    status.delivered |= seq <= update.watermarks.delivered;
    status.read |= seq <= update.watermarks.read && !update.unreadable.contains(seq);
}
