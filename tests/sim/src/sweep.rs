//! Runs a range of seeds in parallel and summarises the results.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::planted_bugs::has_signature;
use crate::run::{Report, run};
use crate::settings::Plan;

/// Seeds that are multiples of this run twice, to check that both runs give the same trace.
const REPEAT_EVERY: u64 = 20;

/// Which seeds a sweep runs, and what it looks for.
#[derive(Clone, Debug)]
pub struct SweepOptions {
    /// The first seed.
    pub from: u64,
    /// The number of seeds.
    pub count: u64,
    /// The number of runs in parallel.
    pub jobs: usize,
    /// Whether to stop at the first run with a matching violation.
    pub fail_fast: bool,
    /// A violation matches if it contains one of these substrings. If the list is empty, any
    /// violation matches.
    pub signatures: Vec<String>,
}

impl SweepOptions {
    /// Returns whether the run has a violation that the sweep looks for.
    #[must_use]
    pub fn matches(&self, report: &Report) -> bool {
        report.has_violations()
            && (self.signatures.is_empty() || has_signature(report, &self.signatures))
    }
}

/// The totals of a sweep.
#[derive(Debug, Default)]
pub struct SweepSummary {
    /// The number of runs, not counting repetitions.
    pub seeds: u64,
    /// The number of runs in which a fault took effect.
    pub runs_with_faults: u64,
    /// The number of faults that took effect.
    pub faults: u64,
    /// The number of operations that the checkers analysed.
    pub operations: u64,
    /// The number of acknowledged sends.
    pub acknowledged: u64,
    /// The number of encrypted messages whose epoch was checked, summed over replicas.
    pub epochs_checked: u64,
    /// The total virtual time in seconds.
    pub virtual_s: u64,
    /// The number of runs that were repeated and gave the same trace.
    pub repeated: u64,
    /// The number of inconclusive runs.
    pub inconclusive: u64,
    /// The reports of runs with violations, by seed.
    pub failures: BTreeMap<u64, Report>,
}

impl SweepSummary {
    fn record(&mut self, report: Report) {
        self.seeds += 1;
        self.runs_with_faults += u64::from(report.faults > 0);
        self.faults += report.faults;
        self.operations += report.operations;
        self.acknowledged += report.acknowledged;
        self.epochs_checked += report.epochs_checked;
        self.virtual_s += report.virtual_ms / 1000;
        self.inconclusive += u64::from(!report.inconclusive_reasons.is_empty());
        if report.has_violations() {
            self.failures.insert(report.plan.seed, report);
        }
    }

    /// Formats the totals as a row of the table in `docs/evidence/simulation.md`.
    #[must_use]
    pub fn table_row(&self, commit: &str, from: u64) -> String {
        let verdict = if self.failures.is_empty() {
            "no violation".to_owned()
        } else {
            format!("violations: {:?}", self.failures.keys().collect::<Vec<_>>())
        };
        format!(
            "| {commit} | {from}+{} | {} | {} | {} | {} | {} | {} | {} | {} | {verdict} |",
            self.seeds,
            self.runs_with_faults,
            self.faults,
            self.operations,
            self.acknowledged,
            self.epochs_checked,
            self.virtual_s,
            self.repeated,
            self.inconclusive
        )
    }
}

/// Runs a sweep, and calls `on_report` as each run ends.
pub fn sweep(options: &SweepOptions, on_report: &(dyn Fn(&Report) + Sync)) -> SweepSummary {
    let summary = Mutex::new(SweepSummary::default());
    let next = AtomicU64::new(0);
    let total = options.count;
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= total {
                        return;
                    }
                    let plan = Plan { seed: options.from + number, ..Plan::default() };
                    let report = run_with_determinism_check(&plan, &summary);
                    on_report(&report);
                    let stop = options.fail_fast && options.matches(&report);
                    lock(&summary).record(report);
                    if stop {
                        next.store(total, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    summary.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn lock(summary: &Mutex<SweepSummary>) -> std::sync::MutexGuard<'_, SweepSummary> {
    summary.lock().unwrap_or_else(PoisonError::into_inner)
}

fn run_with_determinism_check(plan: &Plan, summary: &Mutex<SweepSummary>) -> Report {
    let mut report = run(plan, false);
    if plan.seed.is_multiple_of(REPEAT_EVERY) {
        let rerun = run(plan, false);
        if rerun.trace_hash == report.trace_hash {
            lock(summary).repeated += 1;
        } else {
            let violation = format!(
                "not deterministic: traces {:016x} and {:016x}",
                report.trace_hash, rerun.trace_hash
            );
            report.violations.push(violation);
        }
    }
    report
}
