//! Checks server timestamps: within a conversation they never decrease as the seq increases, and a
//! message's timestamp never changes.

use super::{Checker, IndexedHistory};
use crate::indexes::observations;
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct ClockChecker;

impl Checker for ClockChecker {
    fn name(&self) -> &'static str {
        "clock"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        let mut findings = Findings::default();
        let mut times = IntMap::<(u32, u64), (u64, u32)>::default();
        for op in &history.ops {
            let mut last: Option<(u64, u64)> = None;
            for (conv, entry) in observations(op).filter(|(_, entry)| entry.time_ms != 0) {
                let (first_time, first_op) =
                    *times.entry((conv.0, entry.seq)).or_insert((entry.time_ms, op.index as u32));
                findings.check(first_time == entry.time_ms, || {
                    let description =
                        "time-changed: a message was observed with two different timestamps";
                    Violation::new(description, [u64::from(first_op), op.index])
                        .in_conversation(conv, [entry.seq])
                });
                let (previous_time, seq) = last.unwrap_or_default();
                findings.check(entry.time_ms >= previous_time || entry.seq < seq, || {
                    let description = "time-back: a later message has an earlier timestamp";
                    Violation::new(description, [op.index]).in_conversation(conv, [seq, entry.seq])
                });
                last = Some((entry.time_ms, entry.seq));
            }
        }
        findings.into_verdict()
    }
}
