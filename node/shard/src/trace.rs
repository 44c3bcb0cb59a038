//! Per-message latency tracing: records when each message passed each stage on this node.
//!
//! The records hold only times and counts, never content. They are a diagnostic for operators, and
//! delivery does not depend on them.
//!
//! Every recent message is recorded under its canonical id, in ring buffers striped by slot.
//! Recording takes the lock of one stripe briefly, and other shards' threads rarely contend for it.
//! It also costs one small allocation per applied batch. Records do not survive a restart. Late
//! deliveries, such as catching up after days, are not recorded.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chat::{CanonicalId, ConversationId, SLOTS};
use parking_lot::Mutex;
use raft::GroupId;
use runtime::clock::Clock;

use crate::state::{EventBatch, ShardEvent, ShardListener};

/// Number of independently locked ring buffers; each covers a range of slots.
const STRIPES: usize = 16;
/// Capacity of one stripe. At 48 bytes per record a busy node uses 12 MiB in total, which covers
/// more than five minutes at 100 messages per second.
const STRIPE_RECORDS_MAX: usize = 16_384;
/// How many of the newest records are searched for an earlier delivery of the same message.
///
/// A group message is delivered to its members one after another. If the search finds an earlier
/// delivery, the new one is merged into that record instead of getting its own.
const MERGE_WINDOW: usize = 32;
const _: () = assert!((SLOTS as usize).is_multiple_of(STRIPES));

/// A stage on the path of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// This node read the frame from the sender's connection.
    Arrived,
    /// The leader timestamped and proposed the message.
    Proposed,
    /// The entry became durable in this node's log. Not stored here: [`raft::Group::persisted_at`]
    /// provides it for all entries.
    Persisted,
    /// The entry was committed and applied to this node's tables.
    Applied,
    /// The local sessions were notified.
    FannedOut,
    /// The message was handed to a recipient's connection on this node.
    Delivered,
    /// The sender's session on this node received the outcome.
    Acknowledged,
}

impl Stage {
    /// Returns the stable name used in the cluster API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Arrived => "arrived",
            Self::Proposed => "proposed",
            Self::Persisted => "persisted",
            Self::Applied => "applied",
            Self::FannedOut => "fannedOut",
            Self::Delivered => "delivered",
            Self::Acknowledged => "acknowledged",
        }
    }
}

/// Records that a message passed a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StageRecord {
    /// The traced message.
    pub message: CanonicalId,
    /// The stage that it has passed.
    pub stage: Stage,
    /// Time of the first occurrence, in microseconds since the Unix epoch by this node's clock.
    pub first_us: u64,
    /// Microseconds from the first time that the message passed this stage to the last time.
    pub duration_us: u32,
    /// Number of occurrences.
    pub count: u32,
}

/// The stage records of recent messages on this node. Clones are cheap and share the records.
#[derive(Clone, Default)]
pub struct MessageTracer(Arc<[Mutex<VecDeque<StageRecord>>; STRIPES]>);

impl MessageTracer {
    fn stripe(&self, conversation: ConversationId) -> &Mutex<VecDeque<StageRecord>> {
        &self.0[usize::from(conversation.slot()) / (usize::from(SLOTS) / STRIPES)]
    }

    /// Records that `message` passed `stage` at `now_us`.
    pub fn record(&self, message: CanonicalId, stage: Stage, now_us: u64) {
        push_record(&mut self.stripe(message.conversation).lock(), message, stage, now_us);
    }

    /// Records two stages of a message: its outcome reached the sender's session at `now_us`, and
    /// the message had arrived from the sender `latency` earlier.
    pub fn record_response(&self, message: CanonicalId, latency: Duration, now_us: u64) {
        let arrived_us =
            now_us.saturating_sub(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
        let mut stripe = self.stripe(message.conversation).lock();
        push_record(&mut stripe, message, Stage::Arrived, arrived_us);
        push_record(&mut stripe, message, Stage::Acknowledged, now_us);
    }

    /// Records when a message was proposed, applied and fanned out.
    fn record_published(&self, message: CanonicalId, proposed: u64, applied: u64, fanned_out: u64) {
        let mut stripe = self.stripe(message.conversation).lock();
        push_record(&mut stripe, message, Stage::Proposed, proposed);
        push_record(&mut stripe, message, Stage::Applied, applied);
        push_record(&mut stripe, message, Stage::FannedOut, fanned_out);
    }

    /// Returns the retained records of a message, in insertion order.
    pub fn records_for(&self, message: CanonicalId) -> Vec<StageRecord> {
        let stripe = self.stripe(message.conversation).lock();
        stripe.iter().filter(|record| record.message == message).copied().collect()
    }

    /// Returns the records of each message that reached this node within `window_us` and satisfies
    /// `is_wanted`.
    ///
    /// A message counts as reaching this node when the node applies it. If the node has no replica
    /// of the message's shard, the first acknowledgement or delivery on this node counts instead.
    ///
    /// This scans all records, so it is meant to be called about once a second.
    pub fn reached_between(
        &self,
        window_us: Range<u64>,
        is_wanted: impl Fn(CanonicalId) -> bool,
    ) -> Vec<Vec<StageRecord>> {
        let mut all = Vec::new();
        for stripe in self.0.iter() {
            let stripe = stripe.lock();
            let is_match = |record: &&StageRecord| {
                marks_arrival(record)
                    && window_us.contains(&record.first_us)
                    && is_wanted(record.message)
            };
            let mut by_message: BTreeMap<CanonicalId, Vec<StageRecord>> =
                stripe.iter().filter(is_match).map(|record| (record.message, Vec::new())).collect();
            if !by_message.is_empty() {
                for record in stripe.iter() {
                    by_message.entry(record.message).and_modify(|records| records.push(*record));
                }
            }
            all.extend(by_message.into_values().filter(|records| {
                let applied = records.iter().find(|record| record.stage == Stage::Applied);
                let first = applied.or_else(|| records.iter().find(|record| marks_arrival(record)));
                first.is_some_and(|record| window_us.contains(&record.first_us))
            }));
        }
        all
    }
}

/// Returns whether the stage of `record` can mark the time at which a message reached this node.
fn marks_arrival(record: &StageRecord) -> bool {
    matches!(record.stage, Stage::Applied | Stage::Acknowledged | Stage::Delivered)
}

fn push_record(
    stripe: &mut VecDeque<StageRecord>,
    message: CanonicalId,
    stage: Stage,
    now_us: u64,
) {
    if stage == Stage::Delivered {
        let is_same =
            |record: &&mut StageRecord| record.stage == stage && record.message == message;
        if let Some(record) = stripe.iter_mut().rev().take(MERGE_WINDOW).find(is_same) {
            record.count = record.count.saturating_add(1);
            let elapsed_us = now_us.saturating_sub(record.first_us);
            record.duration_us = u32::try_from(elapsed_us).unwrap_or(u32::MAX);
            return;
        }
    }
    if stripe.len() == STRIPE_RECORDS_MAX {
        stripe.pop_front();
    }
    stripe.push_back(StageRecord { message, stage, first_us: now_us, duration_us: 0, count: 1 });
}

/// Wraps a shard listener and records the time before and after it handles each batch of messages.
pub struct TracingListener<P> {
    listener: P,
    tracer: MessageTracer,
    clock: Arc<dyn Clock>,
}

impl<P: ShardListener> TracingListener<P> {
    /// Wraps `listener`, which still gets every event.
    pub fn new(listener: P, tracer: MessageTracer, clock: Arc<dyn Clock>) -> Self {
        Self { listener, tracer, clock }
    }

    /// Calls `publish`, and records when it started and ended for each message among `events`.
    fn trace(&self, events: &[ShardEvent], publish: impl FnOnce()) {
        let messages = |event: &ShardEvent| match event {
            ShardEvent::Message { message, .. } => Some((message.canonical_id(), message.at.0)),
            _ => None,
        };
        let mut messages = events.iter().filter_map(messages).peekable();
        if messages.peek().is_none() {
            return publish();
        }
        let applied = self.clock.now_us();
        publish();
        let fanned_out = self.clock.now_us();
        for (message, at_ms) in messages {
            self.tracer.record_published(message, at_ms.saturating_mul(1000), applied, fanned_out);
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "it must pass on every call")]
impl<P: ShardListener> ShardListener for TracingListener<P> {
    fn on_events(&self, events: &[ShardEvent]) {
        self.trace(events, || self.listener.on_events(events));
    }

    fn on_batch(&self, batch: &EventBatch<'_>) {
        self.trace(batch.events, || self.listener.on_batch(batch));
    }

    fn on_no_ops(&self, group: GroupId, ranges: &[crate::state::NoOpRange]) {
        self.listener.on_no_ops(group, ranges);
    }

    fn on_resized(&self, group: GroupId, bytes: i64) {
        self.listener.on_resized(group, bytes);
    }

    fn on_private_changes(
        &self,
        group: GroupId,
        index: u64,
        changes: &BTreeSet<(ConversationId, chat::UserHash)>,
    ) {
        self.listener.on_private_changes(group, index, changes);
    }

    fn on_applied(&self, group: GroupId, index: u64, conversations: &BTreeSet<ConversationId>) {
        self.listener.on_applied(group, index, conversations);
    }

    fn on_started(&self, group: GroupId, slots: Range<u16>, index: u64) {
        self.listener.on_started(group, slots, index);
    }

    fn on_slots_reduced(&self, group: GroupId, slots: Range<u16>) {
        self.listener.on_slots_reduced(group, slots);
    }

    fn on_state_replaced(&self, slots: Range<u16>) {
        self.listener.on_state_replaced(slots);
    }

    fn on_removed(&self, group: GroupId, slots: Range<u16>) {
        self.listener.on_removed(group, slots);
    }
}

#[cfg(test)]
mod tests {
    use chat::{Seq, UserId};

    use super::*;

    fn message(seq: usize) -> CanonicalId {
        let [a, b] = ["anna", "ben"].map(|name| UserId::parse(name).expect("a valid user id"));
        CanonicalId { conversation: ConversationId::direct(&a, &b), seq: Seq(seq as u64) }
    }

    #[test]
    fn oldest_records_are_evicted_at_capacity() {
        let tracer = MessageTracer::default();
        for seq in 1..=STRIPE_RECORDS_MAX + 10 {
            tracer.record(message(seq), Stage::Applied, 5);
        }
        assert_eq!(tracer.stripe(message(1).conversation).lock().len(), STRIPE_RECORDS_MAX);
        assert_eq!(tracer.records_for(message(10)), []);
        assert_eq!(tracer.records_for(message(11)).len(), 1);
    }

    #[test]
    fn deliveries_of_one_message_are_merged_and_counted() {
        let tracer = MessageTracer::default();
        for now in 0..5 {
            tracer.record(message(1), Stage::Delivered, 100 + now);
            tracer.record(message(2), Stage::Delivered, 200 + now);
        }
        let first_us = 100;
        let duration_us = 4;
        let count = 5;
        let message = message(1);
        let stage = Stage::Delivered;
        assert_eq!(
            tracer.records_for(message),
            [StageRecord { message, stage, first_us, duration_us, count }]
        );
    }

    #[test]
    fn messages_are_selected_by_apply_time_and_filter() {
        let tracer = MessageTracer::default();
        for (seq, now) in [(1, 10), (2, 20), (3, 30)] {
            tracer.record(message(seq), Stage::Applied, now);
            tracer.record(message(seq), Stage::FannedOut, now + 15);
        }
        let found = tracer.reached_between(20..40, |found| found != message(3));
        assert_eq!(found, [tracer.records_for(message(2))]);
        assert_eq!(found[0].len(), 2);
    }

    #[test]
    fn message_of_a_remote_shard_is_selected_once() {
        let tracer = MessageTracer::default();
        tracer.record(message(1), Stage::Acknowledged, 10);
        tracer.record(message(1), Stage::Delivered, 30);
        assert_eq!(tracer.reached_between(0..20, |_| true), [tracer.records_for(message(1))]);
        assert!(tracer.reached_between(20..40, |_| true).is_empty());
    }

    #[test]
    fn response_also_records_the_arrival_time() {
        let tracer = MessageTracer::default();
        tracer.record_response(message(7), Duration::from_millis(3), 1_000_000);
        let records = tracer.records_for(message(7));
        let stages: Vec<_> = records.iter().map(|record| (record.stage, record.first_us)).collect();
        assert_eq!(stages, [(Stage::Arrived, 997_000), (Stage::Acknowledged, 1_000_000)]);
    }
}
