//! Tracks the highest seq of each conversation that any op observed before a given time.
//!
//! That seq is a lower bound for an op that is invoked at the given time: the op must be ordered
//! after the message with that seq.

use super::observations;
use crate::history::{ConversationRef, History, Op, OpKind, OpValue};

/// The highest observed seq of each conversation.
///
/// Pass every op to `observe` in time order. An observation at the same nanosecond as a query
/// counts as concurrent and is excluded.
#[derive(Debug)]
pub(crate) struct KnownSeqs {
    marks: Vec<HighestSeq>,
}

/// A seq that some client has observed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KnownSeq {
    pub(crate) seq: u64,
    /// Index of the op that observed `seq`.
    pub(crate) op: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct HighestSeq {
    seq: u64,
    /// Index of the op that observed `seq`.
    op: u32,
    /// A seq that was observed exactly at `time`, and the index of the op that observed it. It is
    /// kept apart from `seq` because a query at the same time is concurrent with that op. Only
    /// later queries may see it.
    pending: (u64, u32),
    time: u64,
}

impl KnownSeqs {
    pub(crate) fn new(history: &History) -> KnownSeqs {
        KnownSeqs { marks: vec![HighestSeq::default(); history.names.conversations_len()] }
    }

    /// Returns the highest seq observed strictly before `time`, and the index of the op that
    /// observed it.
    pub(crate) fn before(&mut self, conv: ConversationRef, time: u64) -> KnownSeq {
        let Some(mark) = self.marks.get_mut(conv.0 as usize) else { return KnownSeq::default() };
        mark.advance_to(time);
        KnownSeq { seq: mark.seq, op: mark.op }
    }

    /// Records the seqs that an op observed.
    pub(crate) fn observe(&mut self, op: &Op) {
        let mut highest: Option<(ConversationRef, u64)> = None;
        for (conv, entry) in observations(op) {
            highest = Some((conv, entry.seq.max(highest.map_or(0, |(_, seq)| seq))));
        }
        if let OpValue::Read { conv, head: Some(head), .. } = &op.value
            && op.kind == OpKind::Ok
        {
            highest = Some((*conv, (*head).max(highest.map_or(0, |(_, seq)| seq))));
        }
        let Some((conv, seq)) = highest else { return };
        let Some(mark) = self.marks.get_mut(conv.0 as usize) else { return };
        mark.advance_to(op.time);
        if seq > mark.pending.0 {
            mark.pending = (seq, op.index as u32);
            mark.time = op.time;
        }
    }
}

impl HighestSeq {
    fn advance_to(&mut self, now: u64) {
        if self.time < now {
            if self.pending.0 > self.seq {
                (self.seq, self.op) = self.pending;
            }
            self.pending = (0, 0);
            self.time = now;
        }
    }
}
