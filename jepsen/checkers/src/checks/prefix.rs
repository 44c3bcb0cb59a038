//! Checks that all observers see prefixes of one log per conversation: seqs have no gaps, any two
//! observations of a seq agree on the message and the hash chain, and all replicas end at the same
//! seq.

use super::{Checker, IndexedHistory};
use crate::history::{ConversationRef, History, MessageEntry, Op, OpKind, OpValue};
use crate::indexes::{ObservedLogs, is_same_message, observations};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct PrefixChecker;

impl Checker for PrefixChecker {
    fn name(&self) -> &'static str {
        "prefix"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let logs = &indexed.logs;
        let mut findings = Findings::default();
        for (conv, seq, op) in &logs.out_of_range {
            findings.check(false, || {
                Violation::new(
                    "hole: an observed seq is 0 or far beyond all stored messages",
                    [u64::from(*op)],
                )
                .in_conversation(*conv, [*seq])
            });
        }
        let late = late_joiners(history);
        let mut ends = IntMap::<u32, (u64, u64, u32)>::default();
        for op in &history.ops {
            for (conv, entry) in observations(op) {
                check_agreement(&mut findings, logs, op, conv, &entry);
            }
            match &op.value {
                OpValue::Read { conv, device, after, entries, .. } if op.kind == OpKind::Ok => {
                    let user = history.names.user_of(*device);
                    let exact = !late.contains(&(conv.0, user.0));
                    check_contiguous(&mut findings, op, *conv, *after, entries, exact);
                }
                OpValue::FinalRead { conv, entries, chain, .. } => {
                    check_contiguous(&mut findings, op, *conv, 0, entries, true);
                    check_same_end(
                        &mut findings,
                        &mut ends,
                        op,
                        *conv,
                        entries.len() as u64,
                        *chain,
                    );
                }
                _ => {}
            }
        }
        for conv in logs.conversations() {
            check_none_vanished(&mut findings, logs, &ends, conv);
        }
        findings.into_verdict()
    }
}

/// Returns a `(conversation, user)` pair for each user who was added after the conversation was
/// created. Such a user might not be able to see its first messages.
fn late_joiners(history: &History) -> crate::int_map::IntSet<(u32, u32)> {
    let mut late = crate::int_map::IntSet::default();
    for op in &history.ops {
        if let OpValue::ChangeMembers { conv, add, .. } = &op.value {
            late.extend(add.iter().map(|user| (conv.0, user.0)));
        }
    }
    late
}

fn check_agreement(
    findings: &mut Findings,
    logs: &ObservedLogs,
    op: &Op,
    conv: ConversationRef,
    entry: &MessageEntry,
) {
    let Some(observed) = logs.get(conv, entry.seq) else { return };
    let ops = [u64::from(observed.op), op.index];
    findings.check(is_same_message(&observed.entry, entry), || {
        Violation::new("divergence: two observers saw different messages at the same seq", ops)
            .in_conversation(conv, [entry.seq])
    });
    let chains = (observed.entry.chain, entry.chain);
    if chains.0 != 0
        && chains.1 != 0
        && chains.0 != chains.1
        && is_same_message(&observed.entry, entry)
    {
        findings.report(|| {
            Violation::new(
                "chain-divergence: the same seq was observed with two different chain hashes",
                ops,
            )
            .in_conversation(conv, [entry.seq])
        });
    }
}

fn check_contiguous(
    findings: &mut Findings,
    op: &Op,
    conv: ConversationRef,
    after: u64,
    entries: &[MessageEntry],
    exact: bool,
) {
    let Some(first) = entries.first() else { return };
    let starts_correctly = if exact { first.seq == after + 1 } else { first.seq > after };
    findings.check(starts_correctly, || {
        let description = "hole: a page does not start right after the requested seq";
        Violation::new(description, [op.index]).in_conversation(conv, [after, first.seq])
    });
    for pair in entries.windows(2) {
        let previous = pair[0].seq;
        let next = pair[1].seq;
        findings.check(next == previous + 1, || {
            let description = if next > previous {
                "hole: a page skips a seq"
            } else {
                "reorder: the seqs of a page are not ascending"
            };
            Violation::new(description, [op.index]).in_conversation(conv, [previous, next])
        });
        let chain_unchanged = pair[0].chain != 0 && pair[0].chain == pair[1].chain;
        findings.check(!chain_unchanged, || {
            let description = "chain-unchanged: two consecutive messages have the same chain hash";
            Violation::new(description, [op.index]).in_conversation(conv, [previous, next])
        });
    }
}

fn check_same_end(
    findings: &mut Findings,
    ends: &mut IntMap<u32, (u64, u64, u32)>,
    op: &Op,
    conv: ConversationRef,
    last: u64,
    chain: u64,
) {
    let (first_last, first_chain, first) =
        *ends.entry(conv.0).or_insert((last, chain, op.index as u32));
    let ops = [u64::from(first), op.index];
    findings.check(first_last == last, || {
        Violation::new("replicas-differ: two replicas end at different seqs", ops)
            .in_conversation(conv, [first_last, last])
    });
    let comparable = first_chain != 0 && chain != 0 && first_last == last;
    findings.check(!comparable || first_chain == chain, || {
        Violation::new("chain-divergence: two replicas end with different chain hashes", ops)
            .in_conversation(conv, [last])
    });
}

/// Checks that no observed message lies beyond the end of the conversation's final read.
fn check_none_vanished(
    findings: &mut Findings,
    logs: &ObservedLogs,
    ends: &IntMap<u32, (u64, u64, u32)>,
    conv: ConversationRef,
) {
    let Some((last, _, op)) = ends.get(&conv.0) else { return };
    for observed in logs.entries(conv).skip_while(|observed| observed.entry.seq <= *last) {
        let ops = [u64::from(observed.op), u64::from(*op)];
        findings.check(false, || {
            Violation::new("vanished: an observed message is missing from the final read", ops)
                .in_conversation(conv, [observed.entry.seq])
        });
    }
}
