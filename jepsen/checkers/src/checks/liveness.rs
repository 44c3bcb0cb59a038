//! Checks liveness: while a shard has a quorum that clients can reach and the set of faults does
//! not change, some pending send completes within the recovery time.

use super::{Checker, IndexedHistory};
use crate::history::{ConversationRef, ErrorCodeRef, FaultPhase, History, Op, OpKind, OpValue};
use crate::int_map::IntMap;
use crate::verdict::{Findings, Verdict, Violation};

pub(super) struct LivenessChecker {
    /// Longest allowed stall in nanoseconds. 0 disables the checker.
    pub(super) recovery_ns: u64,
}

/// Error codes that mean that the shard made no decision about a send, so the response does not
/// count as progress. The last three come from the client library, not from a node.
const UNDECIDED_CODES: [&str; 9] = [
    "unavailable",
    "overloaded",
    "rate_limited",
    "unknown_outcome",
    "internal",
    "unauthenticated",
    "unreachable",
    "outbox_full",
    "stopped",
];

impl Checker for LivenessChecker {
    fn name(&self) -> &'static str {
        "live"
    }

    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict {
        let history = indexed.history;
        if self.recovery_ns == 0 {
            return Verdict::Valid { checked: 0 };
        }
        let mut names = history.names.clone();
        let mut detector = StallDetector {
            recovery_ns: self.recovery_ns,
            undecided_codes: UNDECIDED_CODES.iter().map(|code| names.code(code)).collect(),
            shards: shards_by_conversation(history),
            waits: IntMap::default(),
            quorum_faults: 0,
            findings: Findings::default(),
        };
        history.ops.iter().for_each(|op| detector.observe(op));
        detector.finish();
        detector.findings.into_verdict()
    }
}

/// Returns the shard of each conversation for which the history records one.
fn shards_by_conversation(history: &History) -> IntMap<u32, u32> {
    let mut shards = IntMap::default();
    for op in &history.ops {
        if let OpValue::Owner { conv, shard, .. } = op.value {
            shards.insert(conv.0, shard);
        }
    }
    shards
}

/// How long the senders on one shard have been waiting for progress.
#[derive(Clone, Copy, Debug, Default)]
struct ShardWait {
    /// Time and op index at which the current wait started.
    since: Option<(u64, u64)>,
    in_flight: u64,
    /// Time of the latest invocation or completion of a send.
    last_activity: u64,
}

struct StallDetector {
    recovery_ns: u64,
    undecided_codes: Vec<ErrorCodeRef>,
    shards: IntMap<u32, u32>,
    waits: IntMap<u32, ShardWait>,
    /// Number of active faults that leave some shard without a quorum.
    quorum_faults: u64,
    findings: Findings,
}

impl StallDetector {
    fn observe(&mut self, op: &Op) {
        match &op.value {
            OpValue::Send { conv, error, .. } => self.on_send(op, *conv, *error),
            OpValue::Fault { phase, keeps_quorum, .. } => self.on_fault(op, *phase, *keeps_quorum),
            _ => {}
        }
    }

    fn on_send(&mut self, op: &Op, conv: ConversationRef, error: Option<ErrorCodeRef>) {
        let shard = self.shards.get(&conv.0).copied().unwrap_or(u32::MAX);
        let wait = self.waits.entry(shard).or_default();
        wait.last_activity = op.time;
        if op.kind == OpKind::Invoke {
            wait.in_flight += 1;
            wait.since = wait.since.or(Some((op.time, op.index)));
            return;
        }
        wait.in_flight = wait.in_flight.saturating_sub(1);
        let decided = match op.kind {
            OpKind::Ok => true,
            OpKind::Fail => !error.is_some_and(|code| self.undecided_codes.contains(&code)),
            _ => false,
        };
        if !decided {
            return;
        }
        let since = wait.since;
        wait.since = (wait.in_flight > 0).then_some((op.time, op.index));
        self.check_wait(since, op.time, Some(op.index));
    }

    fn check_wait(&mut self, since: Option<(u64, u64)>, now: u64, end_op: Option<u64>) {
        let Some((since, start_op)) = since else { return };
        if self.quorum_faults > 0 {
            return;
        }
        let waited = now.saturating_sub(since);
        self.findings.check(waited <= self.recovery_ns, || {
            let description = format!(
                "stall: no send was decided for {} ms although a quorum was available",
                waited / 1_000_000
            );
            Violation::new(description, [start_op].into_iter().chain(end_op))
        });
    }

    /// Handles a phase of a fault. Each phase restarts the timers that measure how long senders
    /// have been waiting for a shard to recover.
    fn on_fault(&mut self, op: &Op, phase: FaultPhase, keeps_quorum: bool) {
        let waiting: Vec<(u64, u64)> = self.waits.values().filter_map(|wait| wait.since).collect();
        waiting.into_iter().for_each(|since| self.check_wait(Some(since), op.time, None));
        match phase {
            FaultPhase::Install if !keeps_quorum => self.quorum_faults += 1,
            FaultPhase::Healed | FaultPhase::Skipped if !keeps_quorum => {
                self.quorum_faults = self.quorum_faults.saturating_sub(1)
            }
            _ => {}
        }
        for wait in self.waits.values_mut().filter(|wait| wait.since.is_some()) {
            wait.since = Some((op.time, op.index));
        }
    }

    fn finish(&mut self) {
        let waits: Vec<ShardWait> = self.waits.values().copied().collect();
        waits.into_iter().for_each(|wait| self.check_wait(wait.since, wait.last_activity, None));
    }
}
