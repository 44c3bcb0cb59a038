//! Checks the session guarantees of a device, whichever nodes it connects to.
//!
//! - Messages with an order number are stored in that order. A gap is allowed only for sends
//!   that were never acknowledged.
//! - Messages without one are stored in the order in which one connection sent them.
//! - An at-least read reaches the requested seq, and a linearizable read includes everything the
//!   device has observed.

use super::{Checker, IndexedHistory};
use crate::history::{
    ConversationRef, DeviceRef, History, MessageEntry, Op, OpKind, OpValue, ReadLevel,
};
use crate::indexes::{ObservedLogs, SendAttempts, StreamIndex, observations};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};
use std::ops::Range;

/// The longest gap in a device's stored order numbers that the checker accepts. A longer gap is
/// always a violation.
///
/// A gap arises when sends are refused, for example while the device's user is not in the group.
const REFUSED_GAP_MAX: u64 = 1 << 20;

pub(super) struct SessionChecker;

impl Checker for SessionChecker {
    fn name(&self) -> &'static str {
        "session"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        check_write_order(&mut findings, &indexed.logs, &indexed.attempts);
        check_unnumbered_order(&mut findings, history, &indexed.attempts);
        check_reads(&mut findings, history);
        findings.into_verdict()
    }
}

fn check_write_order(findings: &mut Findings, logs: &ObservedLogs, attempts: &SendAttempts) {
    for conv in logs.conversations() {
        let mut last = IntMap::<u32, (u64, u64, u32)>::default();
        for observed in logs.entries(conv).filter(|observed| observed.entry.order != 0) {
            let entry = &observed.entry;
            let (order, seq, op) = last
                .insert(entry.from.0, (entry.order, entry.seq, observed.op))
                .unwrap_or_default();
            let ops = [u64::from(op), u64::from(observed.op)];
            findings.check(entry.order > order, || {
                let description = "nonmonotonic-writes: a device's messages are not stored in the order of \
                     their order numbers";
                Violation::new(description, ops).in_conversation(conv, [seq, entry.seq])
            });
            // Look for a gap in the order numbers only if the device numbered this message itself.
            // For a message that was sent without an order number, the cluster assigns one, but not
            // every observation of the message includes that number.
            let is_numbered = || attempts.with_order(conv, entry.from, entry.order).is_some();
            if entry.order > order + 1
                && is_numbered()
                && all_observed_before(logs, conv, entry.seq)
            {
                findings.check(gap_is_unacknowledged(attempts, conv, entry.from, order + 1..entry.order), || {
                    let description =
                        "lost-write: a device's message is stored but the one with the \
                         previous order number is not";
                    Violation::new(description, ops).in_conversation(conv, [seq, entry.seq])
                });
            }
        }
    }
}

/// Checks that unnumbered messages are stored in the order in which one connection sent them.
fn check_unnumbered_order(findings: &mut Findings, history: &History, attempts: &SendAttempts) {
    let mut connections = IntMap::<u32, u32>::default();
    // Maps each pair of a device and a conversation to `(connection, seq, op index)`. The
    // connection is that of the latest send. The seq and the op index belong to the send that got
    // the highest seq on that connection.
    let mut highest = IntMap::<(u32, u32), (u32, u64, u64)>::default();
    for op in &history.ops {
        match op.value {
            OpValue::Connect { device, connection } => {
                connections.insert(device.0, connection);
            }
            OpValue::Send { conv, device, order: 0, hash, .. } if op.kind == OpKind::Invoke => {
                let Some(seq) = seq_of_single_try(attempts, conv, device, hash) else { continue };
                let connection = connections.get(&device.0).copied().unwrap_or_default();
                let last = highest.entry((device.0, conv.0)).or_default();
                let in_order = last.0 != connection || last.1 < seq;
                findings.check(in_order, || {
                    let description = "overtaken: messages sent on one connection are stored in a different \
                         order";
                    Violation::new(description, [last.2, op.index]).in_conversation(conv, [last.1, seq])
                });
                if in_order {
                    *last = (connection, seq, op.index);
                }
            }
            _ => {}
        }
    }
}

/// Returns the acknowledged seq of a message that was sent exactly once. Returns `None` if the
/// message was sent several times, because it is then unknown which try took effect.
fn seq_of_single_try(
    attempts: &SendAttempts,
    conv: ConversationRef,
    device: DeviceRef,
    hash: u64,
) -> Option<u64> {
    let sent = MessageEntry { seq: 0, from: device, order: 0, hash, chain: 0, time_ms: 0 };
    let (_, attempt) = attempts.for_entry(conv, &sent)?;
    (attempt.tries == 1 && attempt.acked.0 != 0).then_some(attempt.acked.0)
}

/// Returns whether a gap in a device's order numbers is legitimate: each missing number must belong
/// to a send that was never acknowledged. Refused or abandoned sends may use up order numbers.
fn gap_is_unacknowledged(
    attempts: &SendAttempts,
    conv: ConversationRef,
    from: DeviceRef,
    missing: Range<u64>,
) -> bool {
    missing.end - missing.start <= REFUSED_GAP_MAX
        && missing.clone().all(|order| {
            attempts.with_order(conv, from, order).is_some_and(|attempt| attempt.acked.0 == 0)
        })
}

/// Returns whether every seq before `seq` was observed. Takes linear time, so it is called only for
/// a suspected violation.
fn all_observed_before(logs: &ObservedLogs, conv: ConversationRef, seq: u64) -> bool {
    logs.entries(conv).take_while(|observed| observed.entry.seq < seq).count() as u64 == seq - 1
}

/// Checks each read against the highest seq that its device had observed when the read was invoked.
fn check_reads(findings: &mut Findings, history: &History) {
    let mut streams = StreamIndex::default();
    let mut known: Vec<(u64, u32)> = Vec::new();
    let mut pending_reads = IntMap::<u32, (u64, u32)>::default();
    for op in &history.ops {
        if let OpValue::Read { conv, device, level, .. } = &op.value {
            let stream = streams.intern(*conv, *device);
            known.resize(streams.len().max(known.len()), (0, 0));
            if op.kind == OpKind::Invoke {
                pending_reads.insert(op.process, known[stream]);
            } else {
                let known_seq = pending_reads.remove(&op.process);
                check_read(findings, op, *level, known_seq);
            }
        }
        observe(&mut streams, &mut known, op);
    }
}

fn check_read(findings: &mut Findings, op: &Op, level: ReadLevel, known_seq: Option<(u64, u32)>) {
    let OpValue::Read { conv, entries, head, .. } = &op.value else { return };
    if op.kind != OpKind::Ok {
        return;
    }
    let Some(end) = head.or_else(|| entries.last().map(|entry| entry.seq)) else { return };
    match level {
        ReadLevel::AtLeast(seq) if head.is_some() => findings.check(end >= seq, || {
            let description = "stale-session: an at-least read does not reach the requested seq";
            Violation::new(description, [op.index]).in_conversation(*conv, [seq, end])
        }),
        ReadLevel::Linearizable if head.is_some() => {
            let (seq, witness) = known_seq.unwrap_or_default();
            findings.check(end >= seq, || {
                let description = "stale-session: a linearizable read misses a seq that its own device had \
                     observed";
                Violation::new(description, [u64::from(witness), op.index]).in_conversation(*conv, [seq, end])
            });
        }
        _ => {}
    }
}

/// Adds what `op` observed to `known`, which holds the highest observed seq and its op index for
/// each conversation and device.
fn observe(streams: &mut StreamIndex, known: &mut Vec<(u64, u32)>, op: &Op) {
    let device = match &op.value {
        OpValue::Send { device, .. }
        | OpValue::Deliver { device, .. }
        | OpValue::Read { device, .. } => *device,
        _ => return,
    };
    for (conv, entry) in observations(op) {
        let stream = streams.intern(conv, device);
        known.resize(streams.len().max(known.len()), (0, 0));
        if entry.seq > known[stream].0 {
            known[stream] = (entry.seq, op.index as u32);
        }
    }
}
