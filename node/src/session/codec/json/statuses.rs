//! Sends JSON status updates: one item for each of the user's messages whose delivery status
//! changed.
//!
//! One cursor move can cover a whole history, so the queue holds seq ranges instead of messages.
//! Each loop iteration reads a few messages from them, and the connection handles its other input
//! and output in between. Updates to a message that is still queued are merged and sent once.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use chat::{ConversationId, Seq};
use proto::Destination;
use proto::spec_json::{MessageEcho, PayloadBuilder};
use store::StoreError;

use super::{JsonCodec, push_payload};
use crate::session::codec::FrameBuffer;
use crate::session::protocol::StatusUpdate;
use crate::shard::history::{DeliveryStatuses, Direction, MessageRange, SendCounters, SeqRanges};

/// Messages, from any sender, read per iteration. Bounds both memory use and the time for which the
/// connection does nothing else.
pub(super) const READS_PER_ITERATION: usize = 64;
/// The cost of reading a conversation and its members, counted in messages.
const CONVERSATION_READ_COST: usize = 8;

/// Status updates that have not been sent yet. Bounded by the number of the user's conversations.
#[derive(Debug, Default)]
pub(super) struct StatusQueue {
    pending: BTreeMap<ConversationId, StatusUpdate>,
    /// The keys of `pending`, in round-robin order.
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
                queued.floors.raise(update.floors);
            }
        }
    }

    fn pop(&mut self) -> Option<StatusUpdate> {
        let first = self.order.pop_front()?;
        Some(self.pending.remove(&first).expect("a queued conversation has a pending update"))
    }
}

impl JsonCodec {
    /// Queues a status update, and records it for the responses that are still pending.
    pub(super) fn queue_status(&mut self, update: StatusUpdate) {
        if let Some((_, up_to)) = update.affected.newest() {
            self.responses.record_progress(update.conversation, up_to);
        }
        self.status_queue.push(update);
    }

    pub(in crate::session::codec) fn has_statuses(&self) -> bool {
        !self.status_queue.order.is_empty()
    }

    /// Encodes as many status items as one iteration's budget allows.
    pub(in crate::session::codec) fn encode_statuses(&mut self, out: &mut FrameBuffer) {
        let mut budget = READS_PER_ITERATION;
        while budget > 0
            && let Some(mut update) = self.status_queue.pop()
        {
            match self.encode_newest(&mut update, budget, out) {
                Ok(read) => budget = budget.saturating_sub(read.max(CONVERSATION_READ_COST)),
                Err(error) => {
                    return tracing::error!(%error, "cannot read delivery status from the local replica");
                }
            }
            self.status_queue.push(update);
        }
    }

    /// Reads at most `limit` of the newest affected messages, removes them from `update`, and
    /// encodes an item for each that the user sent. Returns the number of messages read.
    fn encode_newest(
        &self,
        update: &mut StatusUpdate,
        limit: usize,
        out: &mut FrameBuffer,
    ) -> Result<usize, StoreError> {
        let Some((from, to)) = update.affected.newest() else { return Ok(0) };
        let (before, direction) = (Some(to.next()), Direction::NewestFirst);
        let span = MessageRange { after: from, before, limit, direction };
        let messages = self.replica.messages(update.conversation, span)?;
        // A page that is not full ends its range.
        let oldest = messages.last().filter(|_| messages.len() == limit);
        update.affected.truncate(oldest.map_or(from, |oldest| Seq(oldest.seq.0 - 1)));
        let own = messages.iter().rev().filter(|message| message.sender == update.user);
        let (id, user) = (update.conversation, &update.user);
        let view = match own.clone().next() {
            Some(_) => self.replica.view(id, &[user])?,
            // The common case, true for every member but the sender.
            None if oldest.is_none() || update.affected.is_empty() => return Ok(messages.len()),
            // The rest of a long range is skipped for a user who never sent a message.
            None => SendCounters::read_with_view(&*self.replica, id, user)?
                .filter(|(_, counters)| counters.total() > 0)
                .map(|(view, _)| view),
        };
        let visible_from = view.as_ref().and_then(|view| view.visible_from(user));
        let visible = |seq: Seq| visible_from.is_some_and(|first| first <= seq);
        if !update.affected.newest().is_some_and(|(_, to)| visible(to)) {
            update.affected = SeqRanges::default();
        }
        let statuses = DeliveryStatuses::new(view);
        let mut payload = PayloadBuilder::new(&self.connection_id);
        for message in own.filter(|message| visible(message.seq)) {
            let mut status = statuses.status_of(message);
            status.delivered |= message.seq <= update.floors.delivered;
            status.read |= message.seq <= update.floors.read;
            let reached = status.delivered || status.counts.is_some_and(|counts| counts.0 > 0);
            if reached {
                let echo = MessageEcho::from_message(
                    message,
                    Destination::for_sender(&update.kind, &message.sender),
                );
                let id = message.canonical_id();
                payload.add_stored(echo, id, message.order, message.at, status);
            }
        }
        push_payload(payload, out);
        Ok(messages.len())
    }
}
