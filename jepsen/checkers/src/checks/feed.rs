//! Checks the event feed. One consumer starts before the first message and follows cursors across
//! nodes. It must see each conversation's messages exactly once and in order. When a node reports
//! no new events, the consumer must have seen every message acknowledged before its request.

use std::collections::VecDeque;

use super::{Checker, IndexedHistory};
use crate::history::{OpKind, OpValue};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct FeedChecker;

impl Checker for FeedChecker {
    fn name(&self) -> &'static str {
        "feed"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let mut findings = Findings::default();
        // For each conversation, the highest seq that the consumer has seen.
        let mut seen = IntMap::<u32, u64>::default();
        // `acknowledged` holds the acknowledged sends that have not been checked yet. `before_poll`
        // counts those that were acknowledged before the consumer's latest request.
        let mut acknowledged = VecDeque::new();
        let mut before_poll = 0;
        for op in &indexed.history.ops {
            match op.value {
                OpValue::Send { conv, seq, .. } if op.kind == OpKind::Ok => {
                    acknowledged.push_back((conv, seq, op.index));
                }
                OpValue::FeedPoll => before_poll = acknowledged.len(),
                OpValue::FeedMessage { conv, seq } => {
                    let last = seen.entry(conv.0).or_default();
                    findings.check(seq == *last + 1, || {
                        let description = if seq > *last {
                            "feed-skip: the feed has a message before the one that precedes it"
                        } else {
                            "feed-repeat: the feed has a message again, or after a later one"
                        };
                        Violation::new(description, [op.index]).in_conversation(conv, [*last, seq])
                    });
                    *last = seq.max(*last);
                }
                OpValue::FeedEnd => {
                    for (conv, seq, ack) in acknowledged.drain(..std::mem::take(&mut before_poll)) {
                        findings.check(seq <= seen.get(&conv.0).copied().unwrap_or(0), || {
                            let description =
                                "feed-missing: the feed ends without an acknowledged message";
                            Violation::new(description, [ack, op.index])
                                .in_conversation(conv, [seq])
                        });
                    }
                }
                _ => {}
            }
        }
        findings.into_verdict()
    }
}
