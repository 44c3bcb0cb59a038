//! Checks that sends and linearizable reads are linearizable.
//!
//! Seqs give the linearization order, so the checker need not search for one. Once any client has
//! observed a seq, every send that is invoked later must get a higher seq. Every linearizable read
//! that is invoked later must include the observed seq.

use super::{Checker, IndexedHistory};
use crate::history::{ConversationRef, MessageEntry, Op, OpKind, OpValue, ReadLevel};
use crate::indexes::{KnownSeq, KnownSeqs, SendAttempts};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct OrderChecker;

impl Checker for OrderChecker {
    fn name(&self) -> &'static str {
        "order"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let mut findings = Findings::default();
        let attempts = &indexed.attempts;
        let logs = &indexed.logs;
        for conv in logs.conversations() {
            for observed in logs.entries(conv) {
                check_send_order(&mut findings, attempts, conv, &observed.entry, observed.op);
            }
        }
        check_reads(&mut findings, indexed);
        findings.into_verdict()
    }
}

fn check_send_order(
    findings: &mut Findings,
    attempts: &SendAttempts,
    conv: ConversationRef,
    entry: &MessageEntry,
    op: u32,
) {
    let Some((_, attempt)) = attempts.for_entry(conv, entry) else { return };
    let KnownSeq { seq: known_seq, op: witness } = attempt.known_before;
    findings.check(entry.seq > known_seq, || {
        let description =
            "reorder: a message precedes a seq that was observed before the message was sent";
        Violation::new(description, [u64::from(witness), u64::from(attempt.op), u64::from(op)])
            .in_conversation(conv, [known_seq, entry.seq])
    });
}

fn check_reads(findings: &mut Findings, indexed: &IndexedHistory<'_>) {
    let history = indexed.history;
    let mut known_seqs = KnownSeqs::new(history);
    let mut pending_reads = IntMap::<u32, KnownSeq>::default();
    for op in &history.ops {
        if let OpValue::Read { conv, level: ReadLevel::Linearizable, .. } = &op.value {
            match op.kind {
                OpKind::Invoke => {
                    pending_reads.insert(op.process, known_seqs.before(*conv, op.time));
                }
                _ => {
                    let known_seq = pending_reads.remove(&op.process);
                    check_read(findings, indexed, op, known_seq.filter(|_| op.kind == OpKind::Ok));
                }
            }
        }
        known_seqs.observe(op);
    }
}

fn check_read(
    findings: &mut Findings,
    indexed: &IndexedHistory<'_>,
    op: &Op,
    known_seq: Option<KnownSeq>,
) {
    let OpValue::Read { conv, device, after, entries, head, .. } = &op.value else { return };
    if op.kind != OpKind::Ok {
        return;
    }
    if let (Some(KnownSeq { seq: known_seq, op: witness }), Some(head)) = (known_seq, head) {
        findings.check(*head >= known_seq, || {
            let description = "stale-read: a linearizable read misses a seq that was observed before it was \
                 invoked";
            Violation::new(description, [u64::from(witness), op.index]).in_conversation(*conv, [known_seq, *head])
        });
    }
    // A user who joined late or rejoined does not see earlier messages, so an empty read counts as
    // stale only if the user's membership never changed.
    let user = indexed.history.names.user_of(*device);
    let sees_full_history = indexed.memberships.get(*conv).changes_of(user).is_empty();
    if let (Some(KnownSeq { seq: known_seq, op: witness }), true) =
        (known_seq, entries.is_empty() && sees_full_history)
    {
        findings.check(*after >= known_seq, || {
            let description = "stale-read: a linearizable read is empty although later messages had been \
                 observed";
            Violation::new(description, [u64::from(witness), op.index]).in_conversation(*conv, [*after, known_seq])
        });
    }
    for entry in entries {
        let Some((_, attempt)) = indexed.attempts.for_entry(*conv, entry) else { continue };
        findings.check(attempt.invoked_at <= op.time, || {
            let description =
                "future-read: a read returned a message that was sent after the read completed";
            Violation::new(description, [op.index, u64::from(attempt.op)])
                .in_conversation(*conv, [entry.seq])
        });
    }
}
