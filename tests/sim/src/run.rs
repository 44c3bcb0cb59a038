//! Executes one run on its own thread, checks its history, and builds the report.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::mpsc;
use std::time::Duration;

use checkers::{Analysis, Expectations, ExpectedFaults, Outcome, Verdict, analyze};

use crate::panics;
use crate::settings::{Plan, Settings};
use crate::world::World;

/// If a run takes longer than this in real time, one of its tasks is assumed to be stuck in a busy
/// loop.
const REAL_TIME_TIMEOUT: Duration = Duration::from_secs(180);
/// The time within which a user who has left must be shown as offline: 5 s after their last frame,
/// plus 1 s, plus that frame's network delay.
const OFFLINE_WITHIN_NS: u64 = 7_000_000_000;
/// Stack size of a run's thread, which hosts the runtimes of up to seven nodes.
const STACK_BYTES: usize = 16 << 20;

/// The result of one run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The plan that was run.
    pub plan: Plan,
    /// A one-line summary of the settings drawn from the seed.
    pub settings_summary: String,
    /// The hash of the trace. The same plan always gives the same hash.
    pub trace_hash: u64,
    /// The length of the run in virtual milliseconds.
    pub virtual_ms: u64,
    /// The number of messages on the simulated network.
    pub messages: u64,
    /// The number of operations that the checkers analysed.
    pub operations: u64,
    /// The number of acknowledged sends.
    pub acknowledged: u64,
    /// The number of encrypted messages whose epoch was checked, summed over replicas.
    pub epochs_checked: u64,
    /// The number of faults that took effect.
    pub faults: u64,
    /// The violations that the simulator and the checkers found.
    pub violations: Vec<String>,
    /// Why the run is inconclusive; empty if it is not.
    pub inconclusive_reasons: Vec<String>,
    /// Noteworthy events that are not violations.
    pub notes: Vec<String>,
}

impl Report {
    /// Returns whether the run found any violation.
    #[must_use]
    pub fn has_violations(&self) -> bool {
        !self.violations.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match (self.has_violations(), self.inconclusive_reasons.is_empty()) {
            (true, _) => "VIOLATED",
            (false, true) => "valid",
            (false, false) => "unknown",
        };
        writeln!(
            f,
            "seed {}: {verdict}; {} ms, {} messages, {} operations, {} acknowledged, {} faults, trace {:016x}",
            self.plan.seed,
            self.virtual_ms,
            self.messages,
            self.operations,
            self.acknowledged,
            self.faults,
            self.trace_hash
        )?;
        writeln!(f, "  {}", self.settings_summary)?;
        for (label, lines) in [
            ("violation", &self.violations),
            ("inconclusive", &self.inconclusive_reasons),
            ("note", &self.notes),
        ] {
            for line in lines.iter().take(12) {
                writeln!(f, "  {label}: {line}")?;
            }
        }
        Ok(())
    }
}

/// Runs a plan and checks its history. Prints every event if `traced` is set.
#[must_use]
pub fn run(plan: &Plan, traced: bool) -> Report {
    run_world(plan, Settings::from_plan(plan), traced, World::run)
}

/// Creates a simulated world with these settings, calls `drive` to run it, and checks the resulting
/// history.
#[allow(clippy::disallowed_methods, reason = "each run needs a fresh thread: see os_random.rs")]
pub(crate) fn run_world(
    plan: &Plan,
    settings: Settings,
    traced: bool,
    drive: impl FnOnce(&mut World) + Send + 'static,
) -> Report {
    let summary = summarize_settings(&settings);
    let (result_tx, result_rx) = mpsc::channel();
    let thread_plan = plan.clone();
    let thread =
        std::thread::Builder::new().name(format!("seed-{}", plan.seed)).stack_size(STACK_BYTES);
    let spawned = thread.spawn(move || {
        panics::start_capturing();
        let result = std::panic::catch_unwind(AssertUnwindSafe(|| {
            let mut world = World::new(settings, traced);
            drive(&mut world);
            build_report(&thread_plan, world)
        }));
        let _ = result_tx.send(result.map_err(|_| panics::take_captured()));
    });
    spawned.expect("the run's thread starts");
    let failed = |violation: String| Report {
        plan: plan.clone(),
        settings_summary: summary.clone(),
        trace_hash: 0,
        virtual_ms: 0,
        messages: 0,
        operations: 0,
        acknowledged: 0,
        epochs_checked: 0,
        faults: 0,
        violations: vec![violation],
        inconclusive_reasons: Vec::new(),
        notes: Vec::new(),
    };
    match result_rx.recv_timeout(REAL_TIME_TIMEOUT) {
        Ok(Ok(report)) => report,
        Ok(Err(panics)) => failed(format!("the simulator panicked: {panics:?}")),
        Err(_) => failed(format!(
            "the run did not finish within {} s of real time",
            REAL_TIME_TIMEOUT.as_secs()
        )),
    }
}

fn build_report(plan: &Plan, world: World) -> Report {
    let World { network, run_log, settings, mut notes, faults_applied, servers, .. } = world;
    drop(servers);
    let (trace_hash, messages, virtual_ms) = {
        let state = network.0.lock();
        (state.trace.hash(), state.messages, state.now / 1000)
    };
    let mut violations = run_log.violations.clone();
    let acknowledged = run_log.acknowledged;
    let epochs_checked = run_log.epochs_checked;
    if run_log.status_regressions > 0 {
        notes.push(format!(
            "a sender's delivery status went backwards {} times",
            run_log.status_regressions
        ));
    }
    if run_log.duplicates > 0 {
        notes.push(format!("{} sends were acknowledged as duplicates", run_log.duplicates));
    }
    let history = run_log.finish();
    if let Ok(path) = std::env::var("SIM_HISTORY") {
        write_history(&path, &history);
    }
    let mut required = vec!["exactly_once", "order", "prefix"];
    required.extend(settings.encrypts.then_some("epoch"));
    required.extend(settings.changes_messages.then_some("changes"));
    let expectations = Expectations {
        ok_min: 1,
        faults: if settings.faults.is_empty() {
            ExpectedFaults::None
        } else {
            ExpectedFaults::AtLeast(1)
        },
        required,
        recovery_ns: 0,
        presence_ns: OFFLINE_WITHIN_NS,
    };
    let analysis = analyze(&history, &expectations);
    for (name, verdict) in &analysis.checks {
        for violation in verdict.violations().iter().take(4) {
            violations.push(format!(
                "{name}: {} ops {:?} seqs {:?}",
                violation.description, violation.ops, violation.seqs
            ));
        }
    }
    let inconclusive_reasons = if analysis.outcome == Outcome::Unknown {
        explain_inconclusive(&analysis)
    } else {
        Vec::new()
    };
    Report {
        plan: plan.clone(),
        settings_summary: summarize_settings(&settings),
        trace_hash,
        virtual_ms,
        messages,
        operations: analysis.ops,
        acknowledged,
        epochs_checked,
        faults: faults_applied,
        violations,
        inconclusive_reasons,
        notes,
    }
}

/// Returns the reasons why a run is inconclusive, meaning that the checkers found it neither valid
/// nor in violation.
fn explain_inconclusive(analysis: &Analysis) -> Vec<String> {
    let unknown = analysis.checks.iter().filter_map(|(name, verdict)| match verdict {
        Verdict::Unknown { reason } => Some(format!("{name}: {reason}")),
        _ => None,
    });
    analysis.unmet_expectations.iter().cloned().chain(unknown).collect()
}

fn write_history(path: &str, history: &checkers::History) {
    let write = || -> Result<(), String> {
        let file = std::fs::File::create(path).map_err(|error| error.to_string())?;
        history.write(&mut std::io::BufWriter::new(file)).map_err(|error| error.to_string())
    };
    if let Err(error) = write() {
        eprintln!("cannot write the history to {path}: {error}");
    }
}

fn summarize_settings(settings: &Settings) -> String {
    let mut kinds: BTreeMap<&str, u32> = BTreeMap::new();
    for planned in &settings.faults {
        *kinds.entry(planned.fault.name()).or_default() += 1;
    }
    format!(
        "{} nodes, {} shards, {} replicas, {:?}, {} users, {} devices, {} groups{}{}{}{}{}{}{}{}, \
         faults {kinds:?}",
        settings.nodes,
        settings.shards,
        settings.replication,
        settings.fault_mode,
        settings.users,
        settings.devices,
        settings.groups,
        if settings.engine.is_some() { ", the table engine" } else { "" },
        if settings.forms_by_joins { ", formed by joins" } else { "" },
        if settings.encrypts { ", encrypted" } else { "" },
        if settings.restarts { ", client restarts" } else { "" },
        if settings.resumes { ", resume tokens" } else { "" },
        if settings.splits_by_size { ", splits by size" } else { "" },
        if settings.has_channel { ", a channel" } else { "" },
        if settings.remote_events_retention.is_some() {
            ", a short remote event buffer"
        } else {
            ""
        }
    )
}

/// Returns one numbered line for each fault of the plan's seed, including the faults that the plan
/// leaves out.
#[must_use]
pub fn describe_faults(plan: &Plan) -> Vec<String> {
    let full_plan = Plan { skipped_faults: Default::default(), ..plan.clone() };
    let all = Settings::from_plan(&full_plan).faults;
    all.iter().enumerate().map(|(number, planned)| format!("{number}: {planned}")).collect()
}
