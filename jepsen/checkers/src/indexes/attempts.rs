//! Index of every message that a device tried to send, with the combined outcome of its tries.
//!
//! A message is identified by its conversation, device, order number and hash. An unnumbered
//! message is identified by the other three. If a device sends two payloads with the same order
//! number, they count as two messages, and at most one of them may be stored.

use super::{KnownSeq, KnownSeqs, StreamIndex};
use crate::history::{ConversationRef, DeviceRef, History, MessageEntry, Op, OpKind, OpValue};
use crate::int_map::IntMap;

/// The attempt id that stands for no attempt. It also ends a linked list of attempts.
const NO_ATTEMPT: u32 = u32::MAX;

/// One message and the outcome of all its tries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendAttempt {
    /// The payload hash.
    pub(crate) hash: u64,
    /// Index of the first invocation.
    pub(crate) op: u32,
    /// Number of invocations.
    pub(crate) tries: u32,
    /// Number of tries that did not definitely fail, including unfinished ones.
    pub(crate) tries_not_failed: u32,
    /// Seq and op index of the first acknowledgement. The seq is 0 if there is none.
    pub(crate) acked: (u64, u32),
    /// Time of the first invocation.
    pub(crate) invoked_at: u64,
    /// The highest seq observed before the first invocation, and the index of the op that observed
    /// it.
    pub(crate) known_before: KnownSeq,
    /// The next attempt in the list of those with the same order number.
    next: u32,
}

/// All send attempts of a history.
#[derive(Debug, Default)]
pub(crate) struct SendAttempts {
    pub(crate) streams: StreamIndex,
    arena: Vec<SendAttempt>,
    by_order: Vec<Vec<u32>>,
    by_hash: IntMap<(u32, u64), u32>,
    by_large_order: IntMap<(u32, u64), u32>,
}

/// Order numbers up to this one are indexed in a vector, larger ones in a map.
const DENSE_ORDER_MAX: u64 = 1 << 22;

impl SendAttempts {
    pub(crate) fn from_history(history: &History) -> SendAttempts {
        let mut attempts = SendAttempts::default();
        let mut known_seqs = KnownSeqs::new(history);
        for op in &history.ops {
            if let OpValue::Send { conv, device, order, hash, seq, .. } = op.value {
                let stream = attempts.streams.intern(conv, device);
                if op.kind == OpKind::Invoke {
                    let known_before = known_seqs.before(conv, op.time);
                    attempts.record_invocation(stream, order, hash, op, known_before);
                } else if let Some(id) = attempts.find(stream, order, hash) {
                    let attempt = &mut attempts.arena[id as usize];
                    match op.kind {
                        OpKind::Ok if attempt.acked.0 == 0 => {
                            attempt.acked = (seq, op.index as u32)
                        }
                        OpKind::Fail => {
                            attempt.tries_not_failed = attempt.tries_not_failed.saturating_sub(1)
                        }
                        _ => {}
                    }
                }
            }
            known_seqs.observe(op);
        }
        attempts
    }

    fn record_invocation(
        &mut self,
        stream: usize,
        order: u64,
        hash: u64,
        op: &Op,
        known_before: KnownSeq,
    ) {
        if let Some(id) = self.find(stream, order, hash) {
            let attempt = &mut self.arena[id as usize];
            attempt.tries += 1;
            attempt.tries_not_failed += 1;
            return;
        }
        let id = self.arena.len() as u32;
        let next = self.insert(stream, order, hash, id);
        let attempt = SendAttempt {
            hash,
            op: op.index as u32,
            tries: 1,
            tries_not_failed: 1,
            acked: (0, 0),
            invoked_at: op.time,
            known_before,
            next,
        };
        self.arena.push(attempt);
    }

    /// Attempts with the same order number form a linked list. Inserts attempt `id` at the head of
    /// its list, and returns the previous head.
    fn insert(&mut self, stream: usize, order: u64, hash: u64, id: u32) -> u32 {
        if order == 0 {
            self.by_hash.insert((stream as u32, hash), id);
            return NO_ATTEMPT;
        }
        if order > DENSE_ORDER_MAX {
            return self.by_large_order.insert((stream as u32, order), id).unwrap_or(NO_ATTEMPT);
        }
        if self.by_order.len() <= stream {
            self.by_order.resize(stream + 1, Vec::new());
        }
        let row = &mut self.by_order[stream];
        let position = (order - 1) as usize;
        if row.len() <= position {
            row.resize(position + 1, NO_ATTEMPT);
        }
        std::mem::replace(&mut row[position], id)
    }

    fn list_head(&self, stream: usize, order: u64) -> u32 {
        if order > DENSE_ORDER_MAX {
            return self.by_large_order.get(&(stream as u32, order)).copied().unwrap_or(NO_ATTEMPT);
        }
        let row = self.by_order.get(stream);
        row.and_then(|row| row.get((order.wrapping_sub(1)) as usize)).copied().unwrap_or(NO_ATTEMPT)
    }

    fn find(&self, stream: usize, order: u64, hash: u64) -> Option<u32> {
        let mut id = self.list_head(stream, order);
        while id != NO_ATTEMPT {
            let attempt = &self.arena[id as usize];
            if attempt.hash == hash {
                return Some(id);
            }
            id = attempt.next;
        }
        self.by_hash.get(&(stream as u32, hash)).copied()
    }

    /// Returns the id and the attempt of the send that produced `entry`.
    pub(crate) fn for_entry(
        &self,
        conv: ConversationRef,
        entry: &MessageEntry,
    ) -> Option<(u32, &SendAttempt)> {
        let id = self.find(self.streams.find(conv, entry.from)?, entry.order, entry.hash)?;
        Some((id, &self.arena[id as usize]))
    }

    /// Returns the latest attempt that the device made with this order number, whatever its
    /// payload.
    pub(crate) fn with_order(
        &self,
        conv: ConversationRef,
        from: DeviceRef,
        order: u64,
    ) -> Option<&SendAttempt> {
        let id = self.list_head(self.streams.find(conv, from)?, order);
        self.arena.get(id as usize)
    }

    pub(crate) fn get(&self, id: u32) -> &SendAttempt {
        &self.arena[id as usize]
    }

    /// Returns all attempts with their ids.
    pub(crate) fn enumerate(&self) -> impl Iterator<Item = (u32, &SendAttempt)> {
        (0..).zip(&self.arena)
    }

    pub(crate) fn len(&self) -> usize {
        self.arena.len()
    }
}
