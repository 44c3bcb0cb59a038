//! Checks that no message is lost, duplicated or invented.
//!
//! Each acknowledged message must be stored exactly once, at its acknowledged seq, on every
//! replica. A message that was never sent, or whose sends all definitely failed, must not be
//! stored.

use super::{Checker, IndexedHistory};
use crate::history::{
    ConversationRef, DeviceRef, ErrorCodeRef, History, MessageEntry, Op, OpKind, OpValue,
};
use crate::indexes::{SendAttempts, is_same_message, observations};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};
use std::borrow::Cow;

pub(super) struct ExactlyOnceChecker;

impl Checker for ExactlyOnceChecker {
    fn name(&self) -> &'static str {
        "exactly_once"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let conflict_codes = ConflictCodes::new(history);
        let attempts = &indexed.attempts;
        for op in history.ops.iter().filter(|op| op.kind != OpKind::Invoke) {
            check_retry_response(&mut findings, &conflict_codes, attempts, op);
        }
        let logs = &indexed.logs;
        let mut occurrences = FirstOccurrences::new(attempts);
        for conv in logs.conversations() {
            for observed in logs.entries(conv) {
                occurrences.check_entry(
                    &mut findings,
                    attempts,
                    conv,
                    &observed.entry,
                    observed.op,
                );
            }
        }
        for op in &history.ops {
            for (conv, entry) in observations(op) {
                let known = logs
                    .get(conv, entry.seq)
                    .is_some_and(|observed| is_same_message(&observed.entry, &entry));
                if !known {
                    occurrences.check_entry(&mut findings, attempts, conv, &entry, op.index as u32);
                }
            }
        }
        let without_final_read = check_durability(&mut findings, history);
        match findings.into_verdict() {
            Verdict::Valid { .. } if without_final_read > 0 => Verdict::Unknown {
                reason: format!(
                    "{without_final_read} conversations with acknowledged messages have no \
                     final read"
                ),
            },
            verdict => verdict,
        }
    }
}

/// Error codes that a retry of an already stored message must never get.
struct ConflictCodes {
    codes: Vec<ErrorCodeRef>,
}

impl ConflictCodes {
    fn new(history: &History) -> ConflictCodes {
        let mut names = history.names.clone();
        ConflictCodes {
            codes: ["conflict", "out_of_order"].iter().map(|name| names.code(name)).collect(),
        }
    }
}

/// Checks that the response to a retry does not contradict an earlier acknowledgement.
fn check_retry_response(
    findings: &mut Findings,
    conflict_codes: &ConflictCodes,
    attempts: &SendAttempts,
    op: &Op,
) {
    let OpValue::Send { conv, device, order, hash, seq, error, .. } = op.value else { return };
    let entry = MessageEntry { seq, from: device, order, hash, chain: 0, time_ms: 0 };
    let Some((_, attempt)) = attempts.for_entry(conv, &entry) else { return };
    let (acked, ack_op) = attempt.acked;
    let ops = [u64::from(ack_op), op.index];
    if acked == 0 || ops[0] >= op.index {
        return;
    }
    if op.kind == OpKind::Ok {
        findings.check(acked == seq, || {
            Violation::new("moved-ack: a retry was acknowledged with a different seq", ops)
                .in_conversation(conv, [acked, seq])
        });
    }
    if op.kind == OpKind::Fail && error.is_some_and(|code| conflict_codes.codes.contains(&code)) {
        findings.report(|| {
            Violation::new("refused-retry: a retry of an already stored message was refused", ops)
                .in_conversation(conv, [acked])
        });
    }
}

/// Records the seq and the op index at which each message was first observed. It also records where
/// each order number of each device was first observed.
struct FirstOccurrences {
    /// For each message, the `(seq, op index)` at which it was first observed. The vector is
    /// indexed by the message's send attempt. The seq is 0 until the message is observed.
    messages: Vec<(u64, u32)>,
    orders: IntMap<(u32, u32, u64), (u64, u32)>,
}

impl FirstOccurrences {
    fn new(attempts: &SendAttempts) -> FirstOccurrences {
        FirstOccurrences { messages: vec![(0, 0); attempts.len()], orders: IntMap::default() }
    }

    fn check_entry(
        &mut self,
        findings: &mut Findings,
        attempts: &SendAttempts,
        conv: ConversationRef,
        entry: &MessageEntry,
        op: u32,
    ) {
        match attempts.for_entry(conv, entry) {
            None => findings.check(false, || phantom_or_altered(attempts, conv, entry, op)),
            Some((index, attempt)) => {
                findings.check(attempt.tries_not_failed > 0, || {
                    let description = "resurrected: a message is stored although every send of it \
                         definitely failed";
                    Violation::new(description, [u64::from(attempt.op), u64::from(op)])
                        .in_conversation(conv, [entry.seq])
                });
                let occurrence = &mut self.messages[index as usize];
                if occurrence.0 == 0 {
                    *occurrence = (entry.seq, op);
                }
                let (seq, first) = *occurrence;
                findings.check(seq == entry.seq, || {
                    let description = "duplicate: one message is stored at two seqs";
                    Violation::new(description, [u64::from(first), u64::from(op)])
                        .in_conversation(conv, [seq, entry.seq])
                });
            }
        }
        if entry.order != 0 {
            let (seq, first) =
                *self.orders.entry((conv.0, entry.from.0, entry.order)).or_insert((entry.seq, op));
            findings.check(seq == entry.seq, || {
                let description =
                    "duplicate-order: one order number of a device is stored at two seqs";
                Violation::new(description, [u64::from(first), u64::from(op)])
                    .in_conversation(conv, [seq, entry.seq])
            });
        }
    }
}

fn phantom_or_altered(
    attempts: &SendAttempts,
    conv: ConversationRef,
    entry: &MessageEntry,
    op: u32,
) -> Violation {
    match attempts.with_order(conv, entry.from, entry.order) {
        Some(other) => {
            let description = "altered: a stored message differs from what its device sent";
            Violation::new(description, [u64::from(other.op), u64::from(op)])
                .in_conversation(conv, [entry.seq])
        }
        None => Violation::new("phantom: a stored message was never sent", [u64::from(op)])
            .in_conversation(conv, [entry.seq]),
    }
}

/// The final read of one conversation from one replica.
struct ReplicaLog<'h> {
    op: u64,
    replica: u8,
    /// Sorted by seq.
    entries: Cow<'h, [MessageEntry]>,
}

impl<'h> ReplicaLog<'h> {
    fn new(op: u64, replica: u8, entries: &'h [MessageEntry]) -> ReplicaLog<'h> {
        let mut entries = Cow::Borrowed(entries);
        if !entries.is_sorted_by_key(|entry| entry.seq) {
            entries.to_mut().sort_by_key(|entry| entry.seq);
        }
        ReplicaLog { op, replica, entries }
    }

    fn get(&self, seq: u64) -> Option<&MessageEntry> {
        let index = self.entries.binary_search_by_key(&seq, |entry| entry.seq).ok()?;
        self.entries.get(index)
    }

    fn loss_anomaly(&self, seq: u64) -> &'static str {
        match (self.get(seq), self.entries.first(), self.entries.last()) {
            (Some(_), ..) => "lost-replaced",
            (None, Some(first), _) if seq < first.seq => "lost-prefix",
            (None, _, Some(last)) if seq < last.seq => "lost-middle",
            _ => "lost-tail",
        }
    }
}

/// A run of consecutive acknowledged messages of one conversation that one replica has lost, all
/// with the same kind of anomaly.
struct LossRun {
    anomaly: &'static str,
    acks: Vec<u64>,
    seqs: Vec<u64>,
}

/// Checks every acknowledged message against every replica's final read. Returns the number of
/// conversations that have acknowledged messages but no final read.
fn check_durability(findings: &mut Findings, history: &History) -> u64 {
    let mut finals: Vec<Vec<ReplicaLog<'_>>> = Vec::new();
    finals.resize_with(history.names.conversations_len(), Vec::new);
    for op in &history.ops {
        if let OpValue::FinalRead { conv, replica, entries, .. } = &op.value {
            finals[conv.0 as usize].push(ReplicaLog::new(op.index, *replica, entries));
        }
    }
    let mut acks: Vec<Vec<(u64, u32, DeviceRef, u64)>> = vec![Vec::new(); finals.len()];
    for op in &history.ops {
        if let OpValue::Send { conv, device, hash, seq, .. } = op.value
            && op.kind == OpKind::Ok
        {
            acks[conv.0 as usize].push((seq, op.index as u32, device, hash));
        }
    }
    let mut without_final_read = 0;
    for (conv, (acks, replicas)) in acks.iter_mut().zip(&finals).enumerate() {
        acks.sort_unstable();
        without_final_read += u64::from(replicas.is_empty() && !acks.is_empty());
        for replica in replicas {
            check_replica(findings, ConversationRef(conv as u32), acks, replica);
        }
    }
    without_final_read
}

fn check_replica(
    findings: &mut Findings,
    conv: ConversationRef,
    acks: &[(u64, u32, DeviceRef, u64)],
    replica: &ReplicaLog<'_>,
) {
    let mut run: Option<LossRun> = None;
    for (seq, op, from, hash) in acks {
        let is_stored =
            replica.get(*seq).is_some_and(|entry| entry.from == *from && entry.hash == *hash);
        findings.count_check();
        if is_stored {
            report_loss(findings, conv, replica, run.take());
            continue;
        }
        let anomaly = replica.loss_anomaly(*seq);
        if run.as_ref().is_some_and(|loss| loss.anomaly != anomaly) {
            report_loss(findings, conv, replica, run.take());
        }
        let loss = run.get_or_insert(LossRun { anomaly, acks: Vec::new(), seqs: Vec::new() });
        loss.acks.push(u64::from(*op));
        loss.seqs.push(*seq);
    }
    report_loss(findings, conv, replica, run);
}

/// Maximum number of lost messages that one violation lists.
const REPORTED_OPS_MAX: usize = 20;

fn report_loss(
    findings: &mut Findings,
    conv: ConversationRef,
    replica: &ReplicaLog<'_>,
    loss: Option<LossRun>,
) {
    let Some(loss) = loss else { return };
    let first = loss.seqs[0];
    let last = loss.seqs[loss.seqs.len() - 1];
    findings.report(|| {
        let description = format!(
            "{}: {} acknowledged messages (seq {first} to {last}) are missing from their seqs \
             on n{}",
            loss.anomaly,
            loss.seqs.len(),
            replica.replica,
        );
        let ops = loss.acks.iter().take(REPORTED_OPS_MAX).copied().chain([replica.op]);
        Violation::new(description, ops)
            .in_conversation(conv, loss.seqs.iter().take(REPORTED_OPS_MAX).copied())
    });
}
