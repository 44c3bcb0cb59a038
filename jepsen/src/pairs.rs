//! Tracks which pairs of faults have been tested together.
//!
//! Two faults form a pair if they were installed at the same time and both took effect. A pair is
//! covered once it occurs in a valid run.

use std::collections::BTreeSet;

use checkers::{FaultPhase, History, OpValue};

use crate::ledger::LedgerEntry;
use crate::nemesis::Schedule;

/// The span of history indexes during which a fault was installed.
struct FaultInterval<'h> {
    name: &'h str,
    start: u64,
    end: u64,
    took_effect: bool,
}

/// Returns the pairs of faults that both took effect and were active at the same time. Each pair is
/// named as in the ledger.
#[must_use]
pub fn from_history(history: &History) -> Vec<String> {
    let mut intervals: Vec<FaultInterval<'_>> = Vec::new();
    for op in &history.ops {
        let OpValue::Fault { name, phase, .. } = &op.value else { continue };
        if *phase == FaultPhase::Install {
            intervals.push(FaultInterval {
                name,
                start: op.index,
                end: u64::MAX,
                took_effect: false,
            });
        }
        let Some(interval) = intervals.iter_mut().rfind(|interval| interval.name == name) else {
            continue;
        };
        match phase {
            FaultPhase::Installed => interval.took_effect = true,
            FaultPhase::Heal => interval.end = op.index,
            FaultPhase::Install | FaultPhase::Skipped | FaultPhase::Healed => {}
        }
    }
    intervals.retain(|interval| interval.took_effect);
    let mut pairs = BTreeSet::new();
    for (position, one) in intervals.iter().enumerate() {
        let later = intervals[position + 1..].iter().filter(|other| other.name != one.name);
        let overlapping = later.filter(|other| other.start < one.end && one.start < other.end);
        pairs.extend(overlapping.map(|other| pair_name(one.name, other.name)));
    }
    pairs.into_iter().collect()
}

fn pair_name(one: &str, other: &str) -> String {
    let (first, second) = if one < other { (one, other) } else { (other, one) };
    format!("{first} + {second}")
}

/// Renders the section of the ledger summary that shows which pairs of `faults` valid runs have
/// covered.
#[must_use]
pub fn coverage_section(entries: &[LedgerEntry], faults: &[String]) -> String {
    let valid: Vec<&LedgerEntry> =
        entries.iter().filter(|entry| entry.verdict == "valid").collect();
    let together: BTreeSet<&str> =
        valid.iter().flat_map(|entry| &entry.pairs).map(String::as_str).collect();
    let took_effect = |entry: &LedgerEntry, fault: &String| {
        entry.faults.get(fault).is_some_and(|times| *times > 0)
    };
    let mut concurrent = 0;
    let mut in_one_run = 0;
    let mut missing = Vec::new();
    for (position, one) in faults.iter().enumerate() {
        for other in &faults[position + 1..] {
            let pair = pair_name(one, other);
            in_one_run += usize::from(
                valid.iter().any(|entry| took_effect(entry, one) && took_effect(entry, other)),
            );
            if together.contains(pair.as_str()) {
                concurrent += 1;
            } else {
                missing.push(pair);
            }
        }
    }
    let all = Schedule::pair_count(faults.len());
    let mut page = format!(
        "\n## Pairs of the {} most dangerous faults\n\nOf {all} pairs, {concurrent} were in \
         effect at the same moment of a valid run, and {in_one_run} at any time in the same \
         valid run. Runs from before pairs were recorded count only for the second number.\n",
        faults.len()
    );
    if !missing.is_empty() {
        page.push_str(&format!("\nNever at the same moment: {}.\n", missing.join(", ")));
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use checkers::Recorder;

    #[test]
    fn pair_needs_two_effective_overlapping_faults() {
        let recorder = Recorder::new();
        let record = |time, name, phase| {
            recorder.record_fault(time, name, "", phase, true);
        };
        record(1, "ring", FaultPhase::Install);
        record(2, "kill", FaultPhase::Install);
        record(3, "kill", FaultPhase::Installed);
        record(4, "delay", FaultPhase::Install);
        record(5, "delay", FaultPhase::Skipped);
        record(6, "kill", FaultPhase::Heal);
        // The effect of the `ring` fault is observed only just before that fault is healed.
        record(7, "ring", FaultPhase::Installed);
        record(8, "pause", FaultPhase::Install);
        record(9, "ring", FaultPhase::Heal);
        record(10, "pause", FaultPhase::Installed);
        record(11, "kill", FaultPhase::Install);
        record(12, "pause", FaultPhase::Heal);
        record(13, "kill", FaultPhase::Skipped);
        record(14, "kill", FaultPhase::Heal);
        assert_eq!(from_history(&recorder.finish()), ["kill + ring", "pause + ring"]);
    }

    #[test]
    fn summary_lists_pairs_not_covered_by_a_valid_run() {
        let entry = |verdict: &str, pairs: &[&str]| {
            let text = format!(
                r#"{{"at":1,"commit":"","binary":"","scenario":"","seed":1,"faults":{{"kill":1,"ring":1}},"fault_seconds":1,
                "seconds":1,"operations":1,"acknowledged":1,"acknowledged_per_second":1,"verdict":"{verdict}","pairs":{}}}"#,
                serde_json::to_string(pairs).expect("words")
            );
            serde_json::from_str::<LedgerEntry>(&text).expect("the ledger entry should parse")
        };
        let faults = ["kill", "ring", "delay"].map(str::to_owned);
        let entries = [entry("valid", &["kill + ring"]), entry("violated", &["delay + ring"])];
        let page = coverage_section(&entries, &faults);
        assert!(page.contains("Of 3 pairs, 1 were in effect at the same moment"), "{page}");
        assert!(page.contains("Never at the same moment: delay + kill, delay + ring."), "{page}");
    }
}
