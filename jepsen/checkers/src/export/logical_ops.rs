//! Converts a history into logical ops for export: one per message, with its retries merged, and
//! one per read that reached the end of its conversation.

use crate::history::{ConversationRef, History, MessageEntry, Op, OpKind, OpValue, ReadLevel};
use crate::indexes::{ObservedLogs, SendAttempts};
use crate::int_map::IntMap;

/// One message or one read, from invocation to completion.
pub(super) struct LogicalOp<'h> {
    pub(super) conv: ConversationRef,
    pub(super) invoked_at: u64,
    /// `None` if the outcome is unknown.
    pub(super) completed_at: Option<u64>,
    pub(super) kind: OpKind,
    /// The message's number, or `None` for a read.
    pub(super) message: Option<u64>,
    /// The acknowledged seq of a message, or 0.
    pub(super) seq: u64,
    /// The seq after which a read starts.
    pub(super) after: u64,
    /// The numbers of the messages that a read returned.
    pub(super) observed_messages: Vec<u64>,
    pub(super) op: &'h Op,
}

/// Assigns each message a number that is the same in every observation of it.
pub(super) struct MessageNumbers {
    attempts: SendAttempts,
    /// Numbers of messages that were observed but never sent.
    phantoms: IntMap<(u32, u32, u64, u64), u64>,
}

impl MessageNumbers {
    pub(super) fn from_history(history: &History) -> MessageNumbers {
        MessageNumbers {
            attempts: SendAttempts::from_history(history),
            phantoms: IntMap::default(),
        }
    }

    pub(super) fn attempts(&self) -> &SendAttempts {
        &self.attempts
    }

    pub(super) fn number(&mut self, conv: ConversationRef, entry: &MessageEntry) -> u64 {
        if let Some((index, _)) = self.attempts.for_entry(conv, entry) {
            return u64::from(index);
        }
        let next = (self.attempts.len() + self.phantoms.len()) as u64;
        *self.phantoms.entry((conv.0, entry.from.0, entry.order, entry.hash)).or_insert(next)
    }

    fn number_all(&mut self, conv: ConversationRef, entries: &[MessageEntry]) -> Vec<u64> {
        entries.iter().map(|entry| self.number(conv, entry)).collect()
    }
}

/// Returns one op per message, from its first invocation to its first acknowledgement.
pub(super) fn send_ops<'h>(history: &'h History, numbers: &MessageNumbers) -> Vec<LogicalOp<'h>> {
    let attempts = &numbers.attempts;
    attempts.enumerate().filter_map(|(index, _)| send_op(history, attempts, index)).collect()
}

fn send_op<'h>(history: &'h History, attempts: &SendAttempts, index: u32) -> Option<LogicalOp<'h>> {
    let attempt = attempts.get(index);
    let op = &history.ops[attempt.op as usize];
    let OpValue::Send { conv, .. } = op.value else { return None };
    let (seq, ack_op) = attempt.acked;
    let (kind, completed_at) = match (seq, attempt.tries_not_failed) {
        (0, 0) => (
            OpKind::Fail,
            Some(history.paired_op(op).map_or(op.time, |completion| completion.time)),
        ),
        (0, _) => (OpKind::Info, None),
        _ => (OpKind::Ok, Some(history.ops[ack_op as usize].time)),
    };
    let message = Some(u64::from(index));
    Some(LogicalOp {
        conv,
        invoked_at: op.time,
        completed_at,
        kind,
        message,
        seq,
        after: 0,
        observed_messages: Vec::new(),
        op,
    })
}

/// Returns the linearizable reads that reached the end of a conversation, and the final reads of
/// all replicas.
pub(super) fn read_ops<'h>(
    history: &'h History,
    numbers: &mut MessageNumbers,
) -> Vec<LogicalOp<'h>> {
    let mut first_final_read_at = IntMap::<u32, u64>::default();
    let mut logical_ops = Vec::new();
    for op in &history.ops {
        let (conv, invoked_at, after, entries) = match &op.value {
            OpValue::Read {
                conv,
                level: ReadLevel::Linearizable,
                after,
                entries,
                head: Some(head),
                ..
            } if op.kind == OpKind::Ok && reached_head(*after, entries, *head) => {
                let after = if entries.is_empty() { *head } else { *after };
                (*conv, history.invoked_at(op), after, entries)
            }
            // All final reads of a conversation get the same invocation time, so that a checker
            // treats them as concurrent.
            OpValue::FinalRead { conv, entries, .. } => {
                (*conv, *first_final_read_at.entry(conv.0).or_insert(op.time), 0, entries)
            }
            _ => continue,
        };
        let observed_messages = numbers.number_all(conv, entries);
        let completed_at = Some(op.time);
        let kind = OpKind::Ok;
        logical_ops.push(LogicalOp {
            conv,
            invoked_at,
            completed_at,
            kind,
            message: None,
            seq: 0,
            after,
            observed_messages,
            op,
        });
    }
    logical_ops
}

/// Returns whether a page contains every message after seq `after`, up to the conversation's last
/// seq `head`.
///
/// The page's first seq is checked as well as its last, because a user who joined late can get a
/// page that starts later than requested.
fn reached_head(after: u64, entries: &[MessageEntry], head: u64) -> bool {
    entries.first().is_none_or(|first| first.seq == after + 1)
        && entries.last().is_none_or(|last| last.seq == head)
}

/// Extends a read to the start of the conversation, by prepending the messages that were observed
/// at the seqs up to `after`. Returns `false` if one of those seqs was never observed.
pub(super) fn fill_prefix(
    logical_op: &mut LogicalOp<'_>,
    logs: &ObservedLogs,
    numbers: &mut MessageNumbers,
) -> bool {
    let prefix = (1..=logical_op.after)
        .map(|seq| {
            logs.get(logical_op.conv, seq)
                .map(|observed| numbers.number(logical_op.conv, &observed.entry))
        })
        .collect::<Option<Vec<u64>>>();
    let Some(mut full_list) = prefix else { return false };
    full_list.append(&mut logical_op.observed_messages);
    logical_op.after = 0;
    logical_op.observed_messages = full_list;
    true
}

/// Returns all invocations and completions in time order, as
/// `(time, is invocation, index into logical_ops)`.
pub(super) fn timeline(logical_ops: &[LogicalOp<'_>]) -> Vec<(u64, bool, usize)> {
    let last = logical_ops
        .iter()
        .map(|logical_op| logical_op.completed_at.unwrap_or(logical_op.invoked_at))
        .max()
        .unwrap_or(0);
    let endpoints = |(index, logical_op): (usize, &LogicalOp<'_>)| {
        [
            (logical_op.invoked_at, true, index),
            (logical_op.completed_at.unwrap_or(last + 1).max(logical_op.invoked_at), false, index),
        ]
    };
    let mut events: Vec<_> = logical_ops.iter().enumerate().flat_map(endpoints).collect();
    // If an invocation and a completion have the same timestamp, the invocation is sorted first.
    // The two ops then count as concurrent, which is also how this crate's checkers treat them.
    events.sort_by_key(|(time, is_invocation, index)| (*time, !is_invocation, *index));
    events
}
