//! Coalesces a connection's delivery and read confirmations.
//!
//! While a conversation has a confirmation in flight, further ones are queued and then merged. A
//! cursor only moves forward, so the highest one implies the others. A device that confirms every
//! message therefore does not cost one log entry per message. Confirmations that the cursor already
//! covers are answered locally.

use std::collections::BTreeMap;

use chat::{ConversationId, Seq, UnreadableRanges};

use super::protocol::{Ticket, Watermarks};

/// Limit on a session's queued confirmations plus batches in flight. At the limit, no further
/// frames are read.
const PENDING_MAX: usize = 1024;

/// A client's confirmation that messages up to `seq` were delivered or read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Confirmation {
    pub(crate) tag: u64,
    pub(crate) seq: Seq,
    pub(crate) read: bool,
    /// With `read`: the messages that the device could not decrypt.
    pub(crate) unreadable: UnreadableRanges,
}

/// A proposal that answers one or more confirmations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConfirmBatch {
    pub(crate) conversation: ConversationId,
    pub(crate) seq: Seq,
    pub(crate) read: bool,
    pub(crate) unreadable: UnreadableRanges,
    pub(crate) tags: Vec<u64>,
}

impl ConfirmBatch {
    fn single(conversation: ConversationId, confirmation: Confirmation) -> Self {
        let Confirmation { tag, seq, read, unreadable } = confirmation;
        Self { conversation, seq, read, unreadable, tags: vec![tag] }
    }
}

#[derive(Debug, Default)]
struct ConversationQueue {
    in_flight: usize,
    queued: Vec<Confirmation>,
}

/// The pending confirmations of one connection.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    queues: BTreeMap<ConversationId, ConversationQueue>,
    in_flight: BTreeMap<Ticket, ConfirmBatch>,
    queued: usize,
}

impl Confirmations {
    pub(crate) fn has_capacity(&self) -> bool {
        self.queued + self.in_flight.len() < PENDING_MAX
    }

    /// Adds a confirmation. Returns the batch to propose now, or `None` if it was queued behind one
    /// in flight.
    pub(crate) fn offer(
        &mut self,
        conversation: ConversationId,
        confirmation: Confirmation,
    ) -> Option<ConfirmBatch> {
        let queue = self.queues.entry(conversation).or_default();
        if queue.in_flight > 0 {
            queue.queued.push(confirmation);
            self.queued += 1;
            return None;
        }
        Some(ConfirmBatch::single(conversation, confirmation))
    }

    /// Records that `batch` was proposed under `ticket`.
    pub(crate) fn start(&mut self, ticket: Ticket, batch: ConfirmBatch) {
        self.queues.entry(batch.conversation).or_default().in_flight += 1;
        let before = self.in_flight.insert(ticket, batch);
        assert!(before.is_none(), "tickets are unique within a session");
    }

    /// Removes and returns the batch whose outcome has arrived.
    pub(crate) fn complete(&mut self, ticket: Ticket) -> Option<ConfirmBatch> {
        let batch = self.in_flight.remove(&ticket)?;
        let queue =
            self.queues.get_mut(&batch.conversation).expect("a batch in flight has a queue");
        queue.in_flight -= 1;
        if queue.in_flight == 0 && queue.queued.is_empty() {
            self.queues.remove(&batch.conversation);
        }
        Some(batch)
    }

    /// Takes a conversation's queued confirmations once nothing is in flight for it. Returns the
    /// tags that `cursor` now covers and the batches to propose.
    ///
    /// Confirmations beyond `known`, the highest seq known to exist, are proposed one at a time:
    /// one that is past the end of the conversation is refused, and must not fail others with it.
    pub(crate) fn take_queued(
        &mut self,
        conversation: ConversationId,
        cursor: Watermarks,
        known: Seq,
    ) -> (Vec<u64>, Vec<ConfirmBatch>) {
        let Some(queue) = self.queues.get_mut(&conversation) else { return Default::default() };
        if queue.in_flight > 0 {
            return Default::default();
        }
        self.queued -= queue.queued.len();
        let (covered, uncovered): (Vec<_>, Vec<_>) =
            queue.queued.drain(..).partition(|entry| covers(cursor, entry));
        let (safe, mut beyond_known): (Vec<_>, Vec<_>) =
            uncovered.into_iter().partition(|entry| entry.seq <= known);
        let mut batches = merge(conversation, safe);
        if batches.is_empty() && !beyond_known.is_empty() {
            batches.push(ConfirmBatch::single(conversation, beyond_known.remove(0)));
        }
        self.queued += beyond_known.len();
        queue.queued = beyond_known;
        if batches.is_empty() {
            self.queues.remove(&conversation);
        }
        (covered.into_iter().map(|entry| entry.tag).collect(), batches)
    }
}

/// Whether `cursor` already implies `confirmation`.
pub(crate) fn covers(cursor: Watermarks, confirmation: &Confirmation) -> bool {
    confirmation.seq <= if confirmation.read { cursor.read } else { cursor.delivered }
}

/// Merges confirmations into at most two batches: the highest read, which implies delivery, and the
/// highest delivery if it is higher.
fn merge(conversation: ConversationId, all: Vec<Confirmation>) -> Vec<ConfirmBatch> {
    let (mut reads, mut deliveries): (Vec<Confirmation>, Vec<Confirmation>) =
        all.into_iter().partition(|one| one.read);
    let highest = |all: &[Confirmation]| all.iter().map(|one| one.seq).max();
    if highest(&deliveries) <= highest(&reads) {
        reads.append(&mut deliveries);
    }
    let batch = |(all, read): (Vec<Confirmation>, bool)| {
        let seq = highest(&all)?;
        Some(ConfirmBatch {
            conversation,
            seq,
            read,
            unreadable: merge_unreadable(&all),
            tags: all.iter().map(|one| one.tag).collect(),
        })
    };
    [(reads, true), (deliveries, false)].into_iter().filter_map(batch).collect()
}

/// Returns the messages that would become unreadable if `all` were applied one by one.
fn merge_unreadable(all: &[Confirmation]) -> UnreadableRanges {
    let (mut merged, mut read) = (UnreadableRanges::default(), Seq(0));
    for one in all.iter().filter(|one| one.read) {
        merged = merged.union(&one.unreadable.between(read, one.seq));
        read = read.max(one.seq);
    }
    merged
}

#[cfg(test)]
mod tests {
    use chat::GroupId;

    use super::*;

    fn conversation() -> ConversationId {
        ConversationId::group(&GroupId::parse("team").expect("valid"))
    }

    fn confirm(tag: u64, seq: u64, read: bool) -> Confirmation {
        Confirmation { tag, seq: Seq(seq), read, unreadable: UnreadableRanges::default() }
    }

    fn marks(delivered: u64, read: u64) -> Watermarks {
        Watermarks { delivered: Seq(delivered), read: Seq(read) }
    }

    /// Returns a state with one batch in flight and `rest` queued behind it.
    fn with_queued(rest: &[Confirmation]) -> Confirmations {
        let mut confirmations = Confirmations::default();
        let first = confirmations
            .offer(conversation(), confirm(0, 1, false))
            .expect("nothing is in flight yet");
        confirmations.start(100, first);
        for confirmation in rest {
            assert_eq!(confirmations.offer(conversation(), confirmation.clone()), None);
        }
        confirmations
    }

    #[test]
    fn queued_confirmations_merge_into_one_batch() {
        let mut confirmations =
            with_queued(&[confirm(1, 2, false), confirm(2, 5, false), confirm(3, 4, false)]);
        confirmations.complete(100).expect("in flight");
        let (covered, batches) = confirmations.take_queued(conversation(), marks(1, 0), Seq(9));
        assert!(covered.is_empty());
        let all = ConfirmBatch {
            conversation: conversation(),
            seq: Seq(5),
            read: false,
            unreadable: UnreadableRanges::default(),
            tags: vec![1, 2, 3],
        };
        assert_eq!(batches, [all]);
    }

    #[test]
    fn merging_keeps_unreadable_ranges_except_for_messages_read_earlier() {
        let read = |tag, seq, first, last| Confirmation {
            unreadable: UnreadableRanges::covering([(Seq(first), Seq(last))]),
            ..confirm(tag, seq, true)
        };
        let mut confirmations =
            with_queued(&[read(1, 4, 2, 2), read(2, 7, 1, 6), confirm(3, 9, true)]);
        confirmations.complete(100).expect("in flight");
        let (_, batches) = confirmations.take_queued(conversation(), marks(1, 0), Seq(9));
        let ranges: Vec<_> = batches[0].unreadable.iter().collect();
        assert_eq!((batches[0].seq, ranges), (Seq(9), vec![(Seq(2), Seq(2)), (Seq(5), Seq(6))]));
    }

    #[test]
    fn read_and_delivery_confirmations_are_each_answered_once() {
        for rest in [
            vec![confirm(1, 5, true), confirm(2, 7, false)],
            vec![confirm(1, 7, true), confirm(2, 5, false)],
            vec![confirm(1, 7, true), confirm(2, 7, false), confirm(3, 2, true)],
            vec![confirm(1, 3, true)],
        ] {
            let mut confirmations = with_queued(&rest);
            confirmations.complete(100).expect("in flight");
            let (_, batches) = confirmations.take_queued(conversation(), marks(1, 0), Seq(9));
            let mut tags: Vec<u64> = batches.iter().flat_map(|batch| batch.tags.clone()).collect();
            tags.sort_unstable();
            let expected: Vec<u64> = rest.iter().map(|one| one.tag).collect();
            assert_eq!(tags, expected, "{rest:?} became {batches:?}");
            for confirmation in &rest {
                let answered_by = |batch: &&ConfirmBatch| batch.tags.contains(&confirmation.tag);
                let batch = batches.iter().find(answered_by).expect("each is answered");
                assert!(batch.seq >= confirmation.seq && (batch.read || !confirmation.read));
            }
        }
    }

    #[test]
    fn confirmation_beyond_known_end_is_proposed_alone() {
        let mut confirmations =
            with_queued(&[confirm(1, 4, false), confirm(2, 99, false), confirm(3, 98, false)]);
        confirmations.complete(100).expect("in flight");
        let (_, batches) = confirmations.take_queued(conversation(), marks(1, 0), Seq(9));
        assert_eq!(batches.len(), 1);
        assert_eq!((batches[0].seq, &batches[0].tags), (Seq(4), &vec![1]));
        confirmations.start(101, batches[0].clone());
        assert_eq!(
            confirmations.take_queued(conversation(), marks(1, 0), Seq(9)),
            Default::default()
        );
        confirmations.complete(101).expect("in flight");
        let (_, batches) = confirmations.take_queued(conversation(), marks(4, 0), Seq(9));
        assert_eq!((batches[0].seq, &batches[0].tags), (Seq(99), &vec![2]));
        confirmations.start(102, batches[0].clone());
        confirmations.complete(102).expect("in flight");
        let (_, batches) = confirmations.take_queued(conversation(), marks(4, 0), Seq(9));
        assert_eq!(batches[0].tags, [3]);
    }

    #[test]
    fn confirmations_covered_by_cursor_need_no_proposal() {
        let mut confirmations = with_queued(&[confirm(1, 3, false), confirm(2, 3, true)]);
        confirmations.complete(100).expect("in flight");
        let (covered, batches) = confirmations.take_queued(conversation(), marks(5, 3), Seq(9));
        assert_eq!((covered, batches), (vec![1, 2], vec![]));
        assert!(
            confirmations.offer(conversation(), confirm(4, 6, false)).is_some(),
            "the queue is empty again"
        );
    }
}
