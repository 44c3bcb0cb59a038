//! A search-based linearizability checker (Wing and Gong's algorithm with Lowe's memoization),
//! which cross-checks the `order` checker.
//!
//! It does not assume that seqs give a valid order. For each conversation, it searches for an order
//! of the ops that respects real time and is a legal execution of an append-only log. A send with
//! an unknown outcome may take effect at any later time, or never.
//!
//! The search is exponential in the worst case, so it covers only a sample of small conversations
//! and has a step limit. A conversation that hits the limit counts as not checked.

use crate::analysis::{Checker, IndexedHistory};
use crate::history::{ConversationRef, History, OpKind, OpValue, ReadLevel};
use crate::indexes::SendAttempts;
use crate::int_map::{IntMap, IntSet};
use crate::verdict::{Findings, Verdict, Violation};

/// Conversations with more ops than this are not searched.
pub const SEARCH_OPS_MAX: usize = 256;
/// Maximum number of conversations searched.
const SAMPLE_MAX: usize = 200;
/// Maximum number of search steps per conversation.
const STEPS_MAX: u64 = 200_000;

/// Checks a sample of conversations for linearizability by exhaustive search.
pub struct SearchChecker;

/// An op on the log model, with its result.
enum LogAction {
    /// Appends a message. `seq` is the acknowledged seq, or 0 if unknown.
    Append { message: u32, seq: u64 },
    /// Reads the messages that follow the seq `after`. `head` is the log's length, if the response
    /// reported it.
    Read { after: usize, messages: Vec<u32>, head: Option<usize> },
}

struct TimedOp {
    invoked_at: u64,
    /// `u64::MAX` if the outcome is unknown.
    completed_at: u64,
    action: LogAction,
    op: u64,
}

impl Checker for SearchChecker {
    fn name(&self) -> &'static str {
        "search"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let mut findings = Findings::default();
        for (conv, ops) in sample(indexed.history, &indexed.attempts) {
            let mut state =
                SearchState { ops: &ops, log: Vec::new(), visited: IntSet::default(), steps: 0 };
            match state.search(&mut vec![false; ops.len()]) {
                Some(found) => findings.check(found, || {
                    let description = "not-linearizable: no order of these ops is a legal execution of a \
                         single log";
                    Violation::new(description, ops.iter().map(|timed_op| timed_op.op)).in_conversation(ConversationRef(conv), [])
                }),
                None => continue,
            }
        }
        findings.into_verdict()
    }
}

/// Returns the ops of up to `SAMPLE_MAX` conversations that are small enough, chosen in a fixed
/// pseudo-random order.
fn sample(history: &History, attempts: &SendAttempts) -> Vec<(u32, Vec<TimedOp>)> {
    let mut by_conversation = IntMap::<u32, Vec<TimedOp>>::default();
    for (message, attempt) in
        attempts.enumerate().filter(|(_, attempt)| attempt.tries_not_failed > 0)
    {
        let OpValue::Send { conv, .. } = history.ops[attempt.op as usize].value else { continue };
        let (seq, ack_op) = attempt.acked;
        let completed_at = if seq == 0 { u64::MAX } else { history.ops[ack_op as usize].time };
        let action = LogAction::Append { message, seq };
        let op = u64::from(attempt.op);
        by_conversation.entry(conv.0).or_default().push(TimedOp {
            invoked_at: attempt.invoked_at,
            completed_at,
            action,
            op,
        });
    }
    for op in history.ops.iter().filter(|op| op.kind == OpKind::Ok) {
        let OpValue::Read { conv, level: ReadLevel::Linearizable, after, entries, head, .. } =
            &op.value
        else {
            continue;
        };
        let number = |entry| attempts.for_entry(*conv, entry).map_or(u32::MAX, |(index, _)| index);
        let messages = entries.iter().map(number).collect();
        let first = entries.first().map_or(*after, |entry| entry.seq.saturating_sub(1));
        let invoked_at = history.invoked_at(op);
        let Ok(after) = usize::try_from(first) else {
            continue;
        };
        let action = LogAction::Read {
            after,
            messages,
            head: head.and_then(|head| usize::try_from(head).ok()),
        };
        by_conversation.entry(conv.0).or_default().push(TimedOp {
            invoked_at,
            completed_at: op.time,
            action,
            op: op.index,
        });
    }
    let mut sample: Vec<_> =
        by_conversation.into_iter().filter(|(_, ops)| ops.len() <= SEARCH_OPS_MAX).collect();
    sample.sort_by_key(|(conv, _)| (conv.wrapping_mul(0x9e37_79b9), *conv));
    sample.truncate(SAMPLE_MAX);
    sample
        .iter_mut()
        .for_each(|(_, ops)| ops.sort_by_key(|timed_op| (timed_op.invoked_at, timed_op.op)));
    sample
}

struct SearchState<'d> {
    ops: &'d [TimedOp],
    log: Vec<u32>,
    /// Hashes of the search states that were already explored. A state consists of the set of ops
    /// linearized so far and the resulting log.
    visited: IntSet<(u64, u64)>,
    steps: u64,
}

impl SearchState<'_> {
    /// Returns whether the remaining ops can be linearized, or `None` if the step limit is reached.
    fn search(&mut self, linearized: &mut Vec<bool>) -> Option<bool> {
        let pending = |linearized: &[bool]| -> Vec<usize> {
            (0..linearized.len()).filter(|index| !linearized[*index]).collect()
        };
        let remaining = pending(linearized);
        let earliest_completion =
            remaining.iter().map(|index| self.ops[*index].completed_at).min().unwrap_or(u64::MAX);
        if earliest_completion == u64::MAX {
            return Some(true); // The remaining ops have unknown outcomes and may never take effect.
        }
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return None;
        }
        if !self.visited.insert(self.state_hash(linearized)) {
            return Some(false);
        }
        for index in
            remaining.into_iter().filter(|index| self.ops[*index].invoked_at <= earliest_completion)
        {
            let Some(appended) = self.try_apply(index) else { continue };
            linearized[index] = true;
            self.log.extend(appended);
            let found = self.search(linearized)?;
            if appended.is_some() {
                self.log.pop();
            }
            linearized[index] = false;
            if found {
                return Some(true);
            }
        }
        Some(false)
    }

    /// Checks whether the op can be linearized next. Returns `None` if it cannot,
    /// `Some(Some(message))` for a legal append, and `Some(None)` for a legal read.
    fn try_apply(&self, index: usize) -> Option<Option<u32>> {
        match &self.ops[index].action {
            LogAction::Append { message, seq } => {
                (*seq == 0 || *seq == self.log.len() as u64 + 1).then_some(Some(*message))
            }
            LogAction::Read { after, messages, head } => {
                let tail = self.log.get(*after..).unwrap_or_default();
                let end_matches = head.is_none_or(|head| head == self.log.len());
                (end_matches && tail.starts_with(messages)).then_some(None)
            }
        }
    }

    /// Returns two independent hashes of the linearized ops and the log.
    fn state_hash(&self, linearized: &[bool]) -> (u64, u64) {
        let mix = |hash: u64, word: u64, multiplier: u64| {
            (hash.rotate_left(23) ^ word).wrapping_mul(multiplier)
        };
        let words = linearized
            .iter()
            .map(|flag| u64::from(*flag))
            .chain(self.log.iter().map(|m| u64::from(*m) + 2));
        words.fold((1, 2), |(one, two), word| {
            (mix(one, word, 0x9e37_79b9_7f4a_7c15), mix(two, word, 0xc2b2_ae3d_27d4_eb4f))
        })
    }
}
