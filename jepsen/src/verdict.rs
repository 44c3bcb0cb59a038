//! Sets the checkers' expectations for a run, loads and stores histories, and formats the analysis
//! as text or JSON.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use checkers::{
    Analysis, Expectations, ExpectedFaults, FaultPhase, History, Op, OpKind, OpValue, Outcome,
    Verdict, export,
};
use serde_json::{Value, json};

use crate::latency::PhaseLatencies;
use crate::scenario::Workload;

/// A shard with a quorum must acknowledge sends again within this time. The limit is generous
/// because the nodes share a small machine.
///
/// It is higher in debug builds, because a debug build of the harness runs the debug build of the
/// node. After a kill, that build needs 20 s just to replay 10,000 messages from its log.
const RECOVERY_NS: u64 = if cfg!(debug_assertions) { 60 } else { 20 } * 1_000_000_000;
/// Maximum number of violations per checker in the JSON output.
const SHOWN_VIOLATIONS_MAX: usize = 20;

/// Returns what a run must achieve for its verdict to count: at least `ok_min` successful ops and,
/// if `faults` is not 0, at least one fault that took effect.
#[must_use]
pub fn expectations(faults: usize, ok_min: u64) -> Expectations {
    Expectations {
        ok_min,
        faults: if faults == 0 { ExpectedFaults::None } else { ExpectedFaults::AtLeast(1) },
        recovery_ns: RECOVERY_NS,
        ..Expectations::default()
    }
}

/// Returns the checkers that must check at least one condition in a run of this workload.
#[must_use]
pub fn required_checkers(workload: &Workload) -> Vec<&'static str> {
    let always = [
        "delivery",
        "exactly_once",
        "feed",
        "inbox",
        "live",
        "order",
        "prefix",
        "receipts",
        "session",
    ];
    let sometimes = [
        (workload.membership_changes > 0, "authz"),
        (workload.reactions > 0, "changes"),
        (workload.uploads > 0, "media"),
        (workload.final_disconnect, "presence"),
    ];
    let enabled =
        sometimes.into_iter().filter_map(|(is_enabled, check)| is_enabled.then_some(check));
    always.into_iter().chain(enabled).collect()
}

/// Analyzes a history without its scenario. If it contains fault attempts, at least one must have
/// taken effect.
#[must_use]
pub fn analyze_standalone(history: &History) -> Analysis {
    let is_attempt = |op: &&Op| {
        matches!(&op.value, OpValue::Fault { phase: FaultPhase::Install | FaultPhase::Skipped, .. })
    };
    let faults = history.ops.iter().filter(is_attempt).count();
    let mut analysis = checkers::analyze(history, &expectations(faults, 1));
    // If the run used encryption, require that it changed keys at least once. The scenario is not
    // available here, so detect encryption by looking for a key commit, which only encrypted
    // conversations have.
    if history.ops.iter().any(|op| matches!(op.value, OpValue::KeyCommit { .. })) {
        require_key_change(history, &mut analysis);
    }
    analysis
}

/// Downgrades the outcome to unknown unless keys changed at least once after encryption was
/// enabled.
pub fn require_key_change(history: &History, analysis: &mut Analysis) {
    let is_key_change = |op: &Op| {
        op.kind == OpKind::Ok && matches!(op.value, OpValue::KeyCommit { epoch: 1.., .. })
    };
    if !history.ops.iter().any(is_key_change) {
        analysis.unmet_expectations.push("no keys changed".to_owned());
        analysis.outcome = analysis.outcome.max(Outcome::Unknown);
    }
}

/// Reads a history from a JSON lines file.
///
/// # Errors
/// If the file cannot be read or parsed.
pub fn load_history(path: &Path) -> Result<History, String> {
    let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    History::read(BufReader::with_capacity(1 << 20, file)).map_err(|error| error.to_string())
}

/// Writes a history to a JSON lines file.
///
/// # Errors
/// If the file cannot be written.
pub fn store_history(history: &History, path: &Path) -> Result<(), String> {
    let file = File::create(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let mut out = std::io::BufWriter::with_capacity(1 << 20, file);
    history.write(&mut out).map_err(|error| error.to_string())
}

/// Formats the analysis as JSON.
#[must_use]
pub fn to_json(history: &History, analysis: &Analysis) -> Value {
    let checks: serde_json::Map<String, Value> = analysis
        .checks
        .iter()
        .map(|(name, verdict)| ((*name).to_owned(), check_to_json(history, verdict)))
        .collect();
    let faults: serde_json::Map<String, Value> = analysis
        .faults
        .iter()
        .map(|(name, (effective, skipped))| {
            (name.clone(), json!({"effective": effective, "skipped": skipped}))
        })
        .collect();
    json!({
        "schema": "synod/jepsen-verdict/v1",
        "outcome": analysis.outcome,
        "unmet_expectations": analysis.unmet_expectations,
        "operations": analysis.ops,
        "ok": analysis.ok,
        "acknowledged": analysis.acknowledged,
        "violations": analysis.violations(),
        "latencies": PhaseLatencies::from_history(history),
        "faults": faults,
        "checks": checks,
    })
}

fn check_to_json(history: &History, verdict: &Verdict) -> Value {
    match verdict {
        Verdict::Valid { checked } => json!({"outcome": "valid", "checked": checked}),
        Verdict::Unknown { reason } => json!({"outcome": "unknown", "reason": reason}),
        Verdict::Violated { violations, count } => {
            let shown = violations.iter().take(SHOWN_VIOLATIONS_MAX).map(|violation| {
                let conversation = violation.conversation;
                json!({
                    "what": violation.description,
                    "operations": violation.ops,
                    "conversation": conversation.map(|conv| history.names.conversation_name(conv)),
                    "sequences": violation.seqs,
                })
            });
            json!({"outcome": "violated", "count": count, "violations": shown.collect::<Vec<_>>()})
        }
    }
}

/// Formats the analysis as human-readable text.
#[must_use]
pub fn to_text(history: &History, analysis: &Analysis) -> String {
    let mut text = format!(
        "{}: {} operations, {} messages acknowledged\n  {}\n",
        analysis.outcome.name(),
        analysis.ops,
        analysis.acknowledged,
        PhaseLatencies::from_history(history)
    );
    for (check, verdict) in &analysis.checks {
        match verdict {
            Verdict::Valid { checked: 0 } => {
                text.push_str(&format!("  {check}: nothing to check\n"))
            }
            Verdict::Valid { checked } => {
                text.push_str(&format!("  {check}: valid, {checked} checked\n"))
            }
            Verdict::Unknown { reason } => {
                text.push_str(&format!("  {check}: unknown, {reason}\n"))
            }
            Verdict::Violated { violations, count } => {
                text.push_str(&format!("  {check}: VIOLATED {count} times\n"));
                for violation in violations.iter().take(5) {
                    text.push_str(&format!(
                        "    {} (operations {:?})\n",
                        violation.description, violation.ops
                    ));
                }
            }
        }
    }
    for (fault, (effective, skipped)) in &analysis.faults {
        text.push_str(&format!(
            "  fault {fault}: took effect {effective} times, skipped {skipped} times\n"
        ));
    }
    for unmet in &analysis.unmet_expectations {
        text.push_str(&format!("  unmet expectation: {unmet}\n"));
    }
    text
}

/// Writes a history in a format for external checkers: `jsonl`, `edn`, `kafka`, `append` or
/// `porcupine`.
///
/// # Errors
/// If the format is unknown or writing fails.
pub fn export(
    history: &History,
    format: &str,
    out: &mut impl std::io::Write,
) -> Result<(), String> {
    let result = match format {
        "jsonl" => history.write(out),
        "edn" => export::edn(history, out),
        "kafka" => export::kafka(history, out),
        "append" => export::append(history, out),
        "porcupine" => export::porcupine(history, out),
        other => return Err(format!("unknown export format {other:?}")),
    };
    result.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use checkers::{OpTransport, Recorder};

    use super::*;

    #[test]
    fn every_required_checker_exists() {
        let workload = Workload { final_disconnect: true, uploads: 1, ..Workload::default() };
        let all: Vec<&str> = checkers::all_checks(&Expectations::default())
            .iter()
            .map(|check| check.name())
            .collect();
        let required = required_checkers(&workload);
        assert!(required.iter().all(|name| all.contains(name)), "{required:?}");
        assert_eq!(required.len(), 13);
    }

    #[test]
    fn encrypted_run_without_key_change_is_unknown() {
        for (epochs, outcome) in [(1, Outcome::Unknown), (2, Outcome::Valid)] {
            let recorder = Recorder::new();
            let conv = recorder.conversation("c");
            let device = recorder.device("anna", "1");
            for epoch in 0..epochs {
                let commit = OpValue::KeyCommit {
                    conv,
                    device,
                    epoch,
                    hash: epoch + 1,
                    at_seq: Some(epoch),
                    stale: false,
                };
                recorder.record(epoch, 1, OpKind::Ok, 1, OpTransport::None, commit);
            }
            let history = recorder.finish();
            let lenient = Expectations { ok_min: 0, required: Vec::new(), ..expectations(0, 0) };
            let mut analysis = checkers::analyze(&history, &lenient);
            assert_eq!(analysis.outcome, Outcome::Valid);
            require_key_change(&history, &mut analysis);
            assert_eq!(analysis.outcome, outcome, "{epochs} epochs");
        }
    }
}
