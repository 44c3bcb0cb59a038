//! Indexes that the checkers share, built from a history.
//!
//! [`ObservedLogs`] reconstructs each conversation's log from the first observation of every seq.
//! The `prefix` checker reports observations that disagree with it; the other checkers use it to
//! look up the message at a seq. The submodules index sends, memberships and the highest seq known
//! at a given time.

use crate::history::{ConversationRef, DeviceRef, History, MessageEntry, Op, OpKind, OpValue};
use crate::int_map::IntMap;

mod attempts;
mod known_seqs;
mod membership;

pub(crate) use attempts::SendAttempts;
pub(crate) use known_seqs::{KnownSeq, KnownSeqs};
pub(crate) use membership::{MembershipChange, Memberships};

/// The first observation of the message at a seq.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedEntry {
    pub(crate) entry: MessageEntry,
    /// Index of the op that first observed the message.
    pub(crate) op: u32,
}

/// The observed messages of all conversations, by conversation and seq.
#[derive(Debug)]
pub(crate) struct ObservedLogs {
    logs: Vec<Vec<Option<ObservedEntry>>>,
    observation_count: u64,
    /// Observations with an impossible seq, as `(conversation, seq, op index)`.
    pub(crate) out_of_range: Vec<(ConversationRef, u64, u32)>,
}

impl ObservedLogs {
    pub(crate) fn from_history(history: &History) -> ObservedLogs {
        let count: usize = history.ops.iter().map(|op| observations(op).count()).sum();
        let mut observed_logs = ObservedLogs {
            logs: vec![Vec::new(); history.names.conversations_len()],
            observation_count: count as u64,
            out_of_range: Vec::new(),
        };
        for op in &history.ops {
            for (conv, entry) in observations(op) {
                observed_logs.insert(conv, entry, op.index as u32);
            }
        }
        observed_logs
    }

    fn insert(&mut self, conv: ConversationRef, entry: MessageEntry, op: u32) {
        // Reject a seq that is implausibly high. The log is a vector indexed by seq, so a corrupt,
        // huge seq could exhaust memory.
        //
        // In a complete history, every seq up to the highest is observed at least once, so no valid
        // seq exceeds the number of observations. The factor of four allows for histories whose
        // recording started late.
        if entry.seq == 0
            || entry.seq > self.observation_count.saturating_mul(4).saturating_add(1024)
        {
            self.out_of_range.push((conv, entry.seq, op));
            return;
        }
        let Some(log) = self.logs.get_mut(conv.0 as usize) else { return };
        let index = (entry.seq - 1) as usize;
        if log.len() <= index {
            log.resize(index + 1, None);
        }
        match &mut log[index] {
            Some(observed)
                if observed.entry.chain == 0 && is_same_message(&observed.entry, &entry) =>
            {
                observed.entry.chain = entry.chain
            }
            Some(_) => {}
            empty @ None => *empty = Some(ObservedEntry { entry, op }),
        }
    }

    /// Returns the message at `seq`, if it was observed.
    pub(crate) fn get(&self, conv: ConversationRef, seq: u64) -> Option<&ObservedEntry> {
        let log = self.logs.get(conv.0 as usize)?;
        log.get(usize::try_from(seq.checked_sub(1)?).ok()?)?.as_ref()
    }

    /// Returns the highest observed seq, or 0 if there is none.
    pub(crate) fn last_seq(&self, conv: ConversationRef) -> u64 {
        self.logs.get(conv.0 as usize).map_or(0, |log| log.len() as u64)
    }

    /// Returns the observed messages of a conversation in seq order.
    pub(crate) fn entries(&self, conv: ConversationRef) -> impl Iterator<Item = &ObservedEntry> {
        self.logs.get(conv.0 as usize).into_iter().flatten().flatten()
    }

    pub(crate) fn conversations(&self) -> impl Iterator<Item = ConversationRef> + use<> {
        (0..self.logs.len() as u32).map(ConversationRef)
    }
}

/// Returns whether two observations are of the same message. The chain hash is never compared, and
/// the order numbers are compared only if both observations have one.
pub(crate) fn is_same_message(one: &MessageEntry, other: &MessageEntry) -> bool {
    one.from == other.from
        && one.hash == other.hash
        && (one.order == other.order || one.order == 0 || other.order == 0)
}

/// Returns the messages that an op observed, each with its conversation.
pub(crate) fn observations(op: &Op) -> impl Iterator<Item = (ConversationRef, MessageEntry)> + '_ {
    let (conv, one, many): (ConversationRef, Option<MessageEntry>, &[MessageEntry]) =
        match &op.value {
            OpValue::Send { conv, device, order, hash, seq, .. }
                if op.kind == OpKind::Ok && *seq != 0 =>
            {
                (
                    *conv,
                    Some(MessageEntry {
                        seq: *seq,
                        from: *device,
                        order: *order,
                        hash: *hash,
                        chain: 0,
                        time_ms: 0,
                    }),
                    &[],
                )
            }
            // A delivery that the device could not decrypt says nothing about the content.
            OpValue::Deliver { hash: 0, .. } => (ConversationRef(0), None, &[]),
            OpValue::Deliver { conv, seq, from, order, hash, chain, .. } => (
                *conv,
                Some(MessageEntry {
                    seq: *seq,
                    from: *from,
                    order: *order,
                    hash: *hash,
                    chain: *chain,
                    time_ms: 0,
                }),
                &[],
            ),
            OpValue::Read { conv, entries, .. } if op.kind == OpKind::Ok => (*conv, None, entries),
            OpValue::FinalRead { conv, entries, .. } => (*conv, None, entries),
            _ => (ConversationRef(0), None, &[]),
        };
    one.into_iter().chain(many.iter().copied()).map(move |entry| (conv, entry))
}

/// Assigns dense numbers to streams, which are `(conversation, device)` pairs.
#[derive(Debug, Default)]
pub(crate) struct StreamIndex {
    numbers: IntMap<(u32, u32), u32>,
    pairs: Vec<(ConversationRef, DeviceRef)>,
}

impl StreamIndex {
    /// Returns the stream's number, assigning one if necessary.
    pub(crate) fn intern(&mut self, conv: ConversationRef, device: DeviceRef) -> usize {
        let next = self.pairs.len() as u32;
        let number = *self.numbers.entry((conv.0, device.0)).or_insert(next);
        if number == next {
            self.pairs.push((conv, device));
        }
        number as usize
    }

    /// Returns the number of the stream of `device` in `conv`, or `None` if that pair has no
    /// number.
    pub(crate) fn find(&self, conv: ConversationRef, device: DeviceRef) -> Option<usize> {
        self.numbers.get(&(conv.0, device.0)).map(|number| *number as usize)
    }

    /// Returns the conversation and device of a stream.
    pub(crate) fn pair(&self, number: usize) -> (ConversationRef, DeviceRef) {
        self.pairs[number]
    }

    pub(crate) fn len(&self) -> usize {
        self.pairs.len()
    }
}
