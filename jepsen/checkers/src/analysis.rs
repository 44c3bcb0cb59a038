//! Runs all checkers over a history and combines their verdicts.
//!
//! A run without violations passes only if it also meets its [`Expectations`]: enough ops
//! succeeded, the faults took effect, and the required checkers had something to check. Otherwise
//! its outcome is unknown.

use crate::History;
use crate::checks;
use crate::history::{FaultPhase, OpKind, OpValue};
use crate::indexes::{Memberships, ObservedLogs, SendAttempts};
use crate::verdict::{Outcome, Verdict};
use std::collections::BTreeMap;

/// A history with the indexes that most checkers need, built once.
pub struct IndexedHistory<'h> {
    pub(crate) history: &'h History,
    pub(crate) logs: ObservedLogs,
    pub(crate) attempts: SendAttempts,
    pub(crate) memberships: Memberships,
}

impl<'h> IndexedHistory<'h> {
    /// Builds the indexes for `history`.
    pub fn new(history: &'h History) -> IndexedHistory<'h> {
        let logs = ObservedLogs::from_history(history);
        let attempts = SendAttempts::from_history(history);
        let memberships = Memberships::from_history(history, &logs, &attempts);
        IndexedHistory { history, logs, attempts, memberships }
    }
}

/// Checks one property of a history.
pub trait Checker {
    /// Returns the name used in verdicts, planted bug lists and reports.
    fn name(&self) -> &'static str;
    /// Checks a history whose indexes are already built.
    fn check_indexed(&self, indexed: &IndexedHistory<'_>) -> Verdict;
    /// Indexes and checks a history.
    fn check(&self, history: &History) -> Verdict {
        self.check_indexed(&IndexedHistory::new(history))
    }
}

/// Which faults must have taken effect for a run to pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedFaults {
    /// No fault is required.
    None,
    /// At least this many faults took effect. Others may have been skipped.
    AtLeast(u64),
    /// At least one fault was attempted, and every attempted fault took effect at least once.
    Every,
}

/// What a run must have exercised to pass, and the time bounds for the checkers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectations {
    /// The minimum number of successful requests.
    pub ok_min: u64,
    /// The faults that must have taken effect.
    pub faults: ExpectedFaults,
    /// The names of the checkers that must have had something to check.
    pub required: Vec<&'static str>,
    /// The longest time, in nanoseconds, that a shard with a quorum may stall. 0 disables the
    /// liveness checker.
    pub recovery_ns: u64,
    /// The time, in nanoseconds, within which presence changes and receipts must reach all devices.
    pub presence_ns: u64,
}

/// Default time for presence and receipts to converge: ten seconds.
const CONVERGENCE_NS: u64 = 10_000_000_000;

impl Default for Expectations {
    fn default() -> Expectations {
        Expectations {
            ok_min: 1,
            faults: ExpectedFaults::None,
            required: vec!["exactly_once", "order", "prefix"],
            recovery_ns: 0,
            presence_ns: CONVERGENCE_NS,
        }
    }
}

/// The result of running all checkers over a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Analysis {
    /// The worst outcome of any checker. If an expectation is unmet, the outcome is never better
    /// than unknown.
    pub outcome: Outcome,
    /// The verdict of each checker, by name.
    pub checks: BTreeMap<&'static str, Verdict>,
    /// Reasons why the run cannot pass even without a violation.
    pub unmet_expectations: Vec<String>,
    /// The number of ops in the history.
    pub ops: u64,
    /// The number of successful requests.
    pub ok: u64,
    /// The number of acknowledged sends.
    pub acknowledged: u64,
    /// For each fault, how often it took effect and how often it was skipped.
    pub faults: BTreeMap<String, (u64, u64)>,
}

impl Analysis {
    /// Returns the process exit code: 0 for valid, 1 for violated, 2 for unknown.
    pub fn exit_code(&self) -> u8 {
        match self.outcome {
            Outcome::Valid => 0,
            Outcome::Violated => 1,
            Outcome::Unknown => 2,
        }
    }

    /// Returns the total number of violations.
    pub fn violations(&self) -> u64 {
        let count = |verdict: &Verdict| match verdict {
            Verdict::Violated { count, .. } => *count,
            _ => 0,
        };
        self.checks.values().map(count).sum()
    }
}

/// Runs every checker over `history` and compares the run with `expectations`.
pub fn analyze(history: &History, expectations: &Expectations) -> Analysis {
    let mut analysis = count_ops(history);
    let indexed = IndexedHistory::new(history);
    for checker in checks::all(expectations) {
        analysis.checks.insert(checker.name(), checker.check_indexed(&indexed));
    }
    analysis.unmet_expectations = unmet_expectations(&analysis, expectations);
    let worst = analysis.checks.values().map(Verdict::outcome).max().unwrap_or(Outcome::Unknown);
    let best_possible =
        if analysis.unmet_expectations.is_empty() { Outcome::Valid } else { Outcome::Unknown };
    analysis.outcome = worst.max(best_possible);
    analysis
}

fn count_ops(history: &History) -> Analysis {
    let mut analysis = Analysis {
        outcome: Outcome::Unknown,
        checks: BTreeMap::new(),
        unmet_expectations: Vec::new(),
        ops: history.ops.len() as u64,
        ok: 0,
        acknowledged: 0,
        faults: BTreeMap::new(),
    };
    for op in &history.ops {
        if op.kind == OpKind::Ok && op.value.is_request() {
            analysis.ok += 1;
            analysis.acknowledged += u64::from(matches!(op.value, OpValue::Send { .. }));
        }
        if let OpValue::Fault { name, phase, .. } = &op.value {
            let (installed, skipped) = analysis.faults.entry(name.clone()).or_default();
            *installed += u64::from(*phase == FaultPhase::Installed);
            *skipped += u64::from(*phase == FaultPhase::Skipped);
        }
    }
    analysis
}

fn unmet_expectations(analysis: &Analysis, expectations: &Expectations) -> Vec<String> {
    let mut unmet = Vec::new();
    if analysis.ok < expectations.ok_min {
        unmet.push(format!(
            "only {} ops succeeded, expected at least {}",
            analysis.ok, expectations.ok_min
        ));
    }
    let installed: u64 = analysis.faults.values().map(|(installed, _)| installed).sum();
    match expectations.faults {
        ExpectedFaults::None => {}
        ExpectedFaults::AtLeast(min) if installed >= min => {}
        ExpectedFaults::AtLeast(min) => {
            unmet.push(format!("only {installed} faults took effect, expected at least {min}"))
        }
        ExpectedFaults::Every => {
            let missing = analysis.faults.iter().filter(|(_, (installed, _))| *installed == 0);
            unmet.extend(missing.map(|(name, _)| format!("fault {name} never took effect")));
            if installed == 0 {
                unmet.push("no fault took effect".to_owned());
            }
        }
    }
    for name in &expectations.required {
        match analysis.checks.get(name) {
            None => unmet.push(format!("required checker {name} does not exist")),
            Some(Verdict::Valid { checked: 0 }) => {
                unmet.push(format!("required checker {name} had nothing to check"))
            }
            Some(_) => {}
        }
    }
    unmet
}
