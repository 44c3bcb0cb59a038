//! Shrinks a failing plan for as long as it keeps showing the same kind of violation. It first
//! removes faults, then removes devices, and then shortens the run.

use crate::run::{Report, describe_faults, run};
use crate::settings::Plan;

/// The maximum number of runs spent on shrinking one plan.
const RUNS_MAX: usize = 200;

/// Shrinks a failing plan, and calls `on_progress` for each smaller one that still fails.
///
/// Returns the report of the smallest plan found, or `None` if `plan` does not fail.
pub fn shrink(plan: &Plan, on_progress: &mut dyn FnMut(&Report)) -> Option<Report> {
    let first = run(plan, false);
    if !first.has_violations() {
        return None;
    }
    let mut best = first;
    let mut runs = 0;
    let mut attempt = |best: &mut Report, smaller: Plan| {
        runs += 1;
        if runs > RUNS_MAX || smaller == best.plan {
            return false;
        }
        let report = run(&smaller, false);
        let same = report.has_violations() && violation_kind(&report) == violation_kind(best);
        if same {
            on_progress(&report);
            *best = report;
        }
        same
    };
    // Try removing faults in chunks. The chunk size starts at half of the faults and goes down to a
    // single fault.
    let all: Vec<usize> = (0..describe_faults(plan).len())
        .filter(|fault| !plan.skipped_faults.contains(fault))
        .collect();
    let mut size = all.len().div_ceil(2);
    while size > 0 {
        for chunk in all.chunks(size) {
            let mut smaller = best.plan.clone();
            smaller.skipped_faults.extend(chunk);
            attempt(&mut best, smaller);
        }
        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }
    for devices in 2..6 {
        let smaller = Plan { devices, ..best.plan.clone() };
        if attempt(&mut best, smaller) {
            break;
        }
    }
    for fault_phase_ms in [500, 1000, 2000, 4000, 8000] {
        let smaller = Plan { fault_phase_ms, ..best.plan.clone() };
        if attempt(&mut best, smaller) {
            break;
        }
    }
    Some(best)
}

/// Returns the first four words of the first violation, without times and numbers.
fn violation_kind(report: &Report) -> String {
    let first = report.violations.first().map_or("", String::as_str);
    let words = first.split(|c: char| !c.is_alphabetic()).filter(|word| word.len() > 2);
    words.take(4).collect::<Vec<_>>().join(" ")
}
