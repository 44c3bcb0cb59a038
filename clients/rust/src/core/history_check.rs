//! Checks that the locally stored history still matches the cluster's.
//!
//! A node sets the `reset` flag in its `Welcome` if it cannot resume the device's previous
//! connection. That happens if the resume token is too old, or if a new history epoch has started.
//! The cluster may then have been restored from a backup or recovered from a single node, so the
//! latest messages may be lost and their seqs reused.
//!
//! For each conversation, the client compares its last stored chain hash with the cluster's. That
//! hash covers all earlier messages. A conversation that differs is discarded and refetched, newest
//! page first. Two histories are never mixed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use chat::{ConversationId, Seq};
use proto::frames::{self, Consistency, read_history};

use super::limits::{BACKOFF_MAX, HISTORY_CHECKS_MAX, PAGE_MESSAGES, REFILL_PAGES};
use crate::store::ChainHead;

#[derive(Debug, Default)]
pub(super) struct HistoryCheck {
    /// Whether the core is waiting for the store to return the heads, which are the last stored
    /// chain hashes of the conversations.
    awaiting_heads: bool,
    /// The last message that was received in each conversation. Only a client without a store uses
    /// this, since it cannot read the heads from the store.
    received: BTreeMap<ConversationId, ChainHead>,
    queue: VecDeque<(ConversationId, CheckStep)>,
    in_flight: BTreeMap<u64, (ConversationId, CheckStep)>,
    /// Identifies requests, so that the response to a cancelled one is ignored.
    last_request_id: u64,
    /// Set after a retryable error. No request is sent before this time.
    retry_at: Option<Duration>,
}

#[derive(Debug, Clone)]
enum CheckStep {
    CompareHead(ChainHead),
    Refill { below: Seq, pages_left: u32 },
}

impl HistoryCheck {
    /// Starts a new check. Returns true if the caller must request the heads from the store.
    pub(super) fn start(&mut self) -> bool {
        self.queue.retain(|(_, step)| matches!(step, CheckStep::Refill { .. }));
        !std::mem::replace(&mut self.awaiting_heads, true)
    }

    /// Remembers the newest message that a client without a store has received.
    pub(super) fn observe(&mut self, message: &frames::Message) {
        let Ok(conversation) = ConversationId::from_bytes(&message.conversation) else { return };
        if self.received.get(&conversation).is_none_or(|head| head.seq.0 < message.seq) {
            // Copy the chain hash, so that it does not keep the whole frame in memory.
            let seq = Seq(message.seq);
            let chain = Bytes::copy_from_slice(&message.chain);
            self.received.insert(conversation, ChainHead { conversation, seq, chain });
        }
    }

    /// Queues a comparison with the cluster's history for each conversation, using the newest
    /// message that was [observed](Self::observe) in it.
    pub(super) fn compare_received(&mut self) {
        self.on_heads(self.received.values().cloned().collect());
    }

    /// Queues a comparison for each head that the store returned.
    pub(super) fn on_heads(&mut self, heads: Vec<ChainHead>) {
        self.awaiting_heads = false;
        let comparisons =
            heads.into_iter().map(|head| (head.conversation, CheckStep::CompareHead(head)));
        self.queue.extend(comparisons);
    }

    /// Starts refetching a discarded conversation, newest page first.
    pub(super) fn refill(&mut self, conversation: ConversationId) {
        self.received.remove(&conversation);
        self.queue.retain(|(queued, _)| *queued != conversation);
        self.in_flight.retain(|_, (requested, _)| *requested != conversation);
        // Start from the end of the conversation.
        let step = CheckStep::Refill { below: Seq(u64::MAX), pages_left: REFILL_PAGES };
        self.queue.push_back((conversation, step));
    }

    /// Fetches the page that ends at `seq` again, which updates the stored messages.
    pub(super) fn refetch(&mut self, conversation: ConversationId, seq: Seq) {
        let step = CheckStep::Refill { below: Seq(seq.0.saturating_add(1)), pages_left: 1 };
        self.queue.push_back((conversation, step));
    }

    /// Whether all comparisons have finished. Until then the client sends no confirmations, because
    /// the seqs that it would confirm may refer to a history that the cluster no longer has.
    pub(super) fn is_verified(&self) -> bool {
        let is_comparison = |step: &CheckStep| matches!(step, CheckStep::CompareHead(_));
        let steps = self.queue.iter().chain(self.in_flight.values());
        !self.awaiting_heads && !steps.map(|(_, step)| step).any(is_comparison)
    }

    /// Returns the next history request to send, with its id.
    pub(super) fn poll_request(&mut self, now: Duration) -> Option<(u64, frames::ReadHistory)> {
        if self.retry_at.is_some_and(|at| now < at) || self.in_flight.len() >= HISTORY_CHECKS_MAX {
            return None;
        }
        self.retry_at = None;
        let (conversation, step) = self.queue.pop_front()?;
        let (below, limit) = match &step {
            CheckStep::CompareHead(head) => (head.seq.0.saturating_add(1), 1),
            CheckStep::Refill { below, .. } => (below.0, PAGE_MESSAGES),
        };
        let id = Bytes::copy_from_slice(conversation.as_bytes());
        self.last_request_id += 1;
        self.in_flight.insert(self.last_request_id, (conversation, step));
        let request = frames::ReadHistory {
            tag: 0,
            of: Some(read_history::Of::Conversation(id)),
            after: 0,
            before: below,
            limit,
            consistency: Consistency::Linearizable.into(),
            at_least: 0,
            around: 0,
        };
        Some((self.last_request_id, request))
    }

    /// Handles a history page, which the driver has already passed to the store. Returns the
    /// conversation if its history has diverged.
    pub(super) fn on_response(
        &mut self,
        now: Duration,
        request_id: u64,
        page: &frames::HistoryPage,
    ) -> Option<ConversationId> {
        let (conversation, step) = self.in_flight.remove(&request_id)?;
        if page.problem.as_ref().is_some_and(|problem| problem.retryable || problem.unknown) {
            self.retry_at = Some(now + BACKOFF_MAX);
            self.queue.push_back((conversation, step));
            return None;
        }
        match step {
            // The user can no longer read the conversation, so it cannot be compared.
            _ if page.problem.is_some() => None,
            CheckStep::CompareHead(head) => has_diverged(&head, page).then_some(conversation),
            CheckStep::Refill { pages_left, .. } => {
                let first = page.messages.first().map_or(0, |message| message.seq);
                if pages_left > 1 && first > 1 {
                    let below = Seq(first);
                    let pages_left = pages_left - 1;
                    let step = CheckStep::Refill { below, pages_left };
                    self.queue.push_back((conversation, step));
                }
                None
            }
        }
    }

    /// Returns the conversation that a request in flight reads.
    pub(super) fn conversation_of(&self, request_id: u64) -> Option<ConversationId> {
        self.in_flight.get(&request_id).map(|(conversation, _)| *conversation)
    }

    pub(super) fn requeue_in_flight(&mut self) {
        self.queue.extend(std::mem::take(&mut self.in_flight).into_values());
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        self.retry_at
    }
}

/// Whether the cluster's history ends before `head` or has a different chain hash there.
fn has_diverged(head: &ChainHead, page: &frames::HistoryPage) -> bool {
    if page.last_seq < head.seq.0 {
        return true;
    }
    let same_seq = page.messages.iter().find(|message| message.seq == head.seq.0);
    same_seq.is_some_and(|message| message.chain != head.chain)
}
