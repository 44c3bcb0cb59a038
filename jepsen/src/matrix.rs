//! Runs a set of scenarios (a tier) one after another with consecutive seeds, and records each run
//! in the ledger of results. The worst result determines the exit code.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use checkers::Outcome;

use crate::cluster::install_interrupt_flag;
use crate::ledger::{self, LedgerEntry};
use crate::planted_bugs;
use crate::run::{self, RunConfig, RunError, RunResult};
use crate::scenario::Scenario;

/// The settings that all runs of a matrix share.
#[derive(Debug, Clone)]
pub struct MatrixConfig {
    /// The binary under test.
    pub synod: PathBuf,
    /// The binary of the next release. If `None`, a test build simulates it for scenarios that need
    /// one.
    pub next_release: Option<PathBuf>,
    /// The directory in which run directories are created.
    pub runs_dir: PathBuf,
    /// The project root.
    pub project: PathBuf,
    /// Whether to retain the histories of valid runs too.
    pub keep_history: bool,
    /// Whether to record runs in the ledger.
    pub write_ledger: bool,
}

/// Selects a subset of a tier's runs. Consecutive values of `turn` select different subsets, which
/// together cover the whole tier.
#[derive(Debug, Clone, Copy)]
pub struct Rotation {
    /// Runs per turn.
    pub count: NonZeroUsize,
    /// The tier's runs are divided into groups of `count`, and this is the index of the group to
    /// select. It wraps around after the last group.
    pub turn: usize,
}

impl Rotation {
    fn select<T>(self, runs: &mut Vec<T>) {
        let count = self.count.get();
        let all = runs.len();
        if count < all {
            runs.rotate_left(self.turn % all * count % all);
            runs.truncate(count);
        }
    }
}

/// Runs scenarios with shared settings.
#[derive(Debug)]
pub struct Matrix {
    config: MatrixConfig,
    stop: Arc<AtomicBool>,
}

/// The exit code when the harness is not root or the machine lacks namespaces. Automake uses this
/// code for a skipped test.
pub const EXIT_SKIPPED: u8 = 77;

/// Exit codes from best to worst: valid, skipped, unknown, harness failure, violation.
const EXIT_CODES_BY_SEVERITY: [u8; 5] = [0, EXIT_SKIPPED, 2, 3, 1];

impl Matrix {
    /// Creates a matrix and installs a Ctrl-C handler, so that an interrupted run is torn down
    /// cleanly.
    ///
    /// # Errors
    /// If the signal handlers cannot be installed.
    pub fn new(config: MatrixConfig) -> Result<Self, RunError> {
        let stop =
            install_interrupt_flag().map_err(|error| RunError::Harness(error.to_string()))?;
        Ok(Self { config, stop })
    }

    /// Returns a copy that tests another binary.
    #[must_use]
    pub fn with_binary(&self, synod: PathBuf, write_ledger: bool) -> Self {
        let config = MatrixConfig { synod, write_ledger, ..self.config.clone() };
        Self { config, stop: Arc::clone(&self.stop) }
    }

    /// Runs one scenario, prints the result and returns the exit code.
    ///
    /// The code is 0 if the verdict is the expected one. Otherwise it is 1 for an unexpected valid
    /// or violated verdict, 2 for unknown, 3 for no verdict, or [`EXIT_SKIPPED`].
    ///
    /// # Errors
    /// If the ledger cannot be written.
    pub fn run_one(&self, scenario: Scenario, seed: u64) -> Result<u8, String> {
        let expected = scenario.expect.clone();
        let code = match self.run(scenario, seed) {
            Ok(finished) => {
                print!("{}", finished.text);
                println!("{}", finished.dir.display());
                self.record(&finished.ledger_entry)?;
                exit_code(finished.outcome, &expected)
            }
            Err(failure) => report_failure(&failure),
        };
        Ok(code)
    }

    /// Returns the binary of the next release, building one if the scenario needs it.
    fn next_release(&self, scenario: &Scenario) -> Option<PathBuf> {
        if self.config.next_release.is_some() || !needs_next_release(scenario) {
            return self.config.next_release.clone();
        }
        // A build with planted bugs can also simulate the next release, so use that build with no
        // bug active.
        let built = planted_bugs::build(&self.config.project);
        built.inspect_err(|error| println!("cannot build the next release: {error}")).ok()
    }

    fn run(&self, scenario: Scenario, seed: u64) -> Result<RunResult, RunError> {
        let run_config = RunConfig {
            next_release: self.next_release(&scenario),
            scenario,
            seed,
            synod: self.config.synod.clone(),
            runs_dir: self.config.runs_dir.clone(),
            project: self.config.project.clone(),
            keep_history: self.config.keep_history,
        };
        run::run(&run_config, &self.stop, &mut |line| println!("{line}"))
    }

    /// Runs one scenario, prints the result and returns its ledger entry without recording it.
    ///
    /// # Errors
    /// If the run produced no verdict.
    pub fn run_for_entry(&self, scenario: Scenario, seed: u64) -> Result<LedgerEntry, RunError> {
        let finished = self.run(scenario, seed)?;
        print!("{}", finished.text);
        Ok(finished.ledger_entry)
    }

    /// Runs each scenario of a tier as many times as the scenario specifies, with consecutive seeds
    /// starting at `seed`. Returns the worst exit code.
    ///
    /// With a `rotation`, only some of these runs are performed. Each keeps the seed that it would
    /// have if the whole tier were run.
    ///
    /// # Errors
    /// If the tier has no scenarios, or the ledger cannot be written.
    pub fn run_tier(
        &self,
        all: &[Scenario],
        tier: &str,
        seed: u64,
        rotation: Option<Rotation>,
    ) -> Result<u8, String> {
        let in_tier = all.iter().filter(|scenario| scenario.tiers.iter().any(|name| name == tier));
        let repeated = in_tier.flat_map(|scenario| (0..scenario.repeat).map(move |_| scenario));
        let mut runs: Vec<(&Scenario, u64)> = repeated.zip(seed..).collect();
        if runs.is_empty() {
            return Err(format!("no scenario belongs to tier {tier:?}"));
        }
        if let Some(rotation) = rotation {
            rotation.select(&mut runs);
        }
        let mut table = Vec::new();
        let mut worst = 0;
        for (scenario, seed) in runs {
            if self.stop.load(Ordering::Relaxed) {
                worst = worse_exit_code(worst, 3);
                break;
            }
            let (line, code) = self.run_and_summarize(scenario, seed)?;
            worst = worse_exit_code(worst, code);
            table.push(line);
        }
        println!("\n{}", table.join("\n"));
        Ok(worst)
    }

    fn run_and_summarize(&self, scenario: &Scenario, seed: u64) -> Result<(String, u8), String> {
        match self.run(scenario.clone(), seed) {
            Ok(finished) => {
                self.record(&finished.ledger_entry)?;
                let code = exit_code(finished.outcome, &scenario.expect);
                if code != 0 {
                    print!("{}", finished.text);
                    println!("{}", finished.dir.display());
                }
                let entry = &finished.ledger_entry;
                let effective: u64 = entry.faults.values().sum();
                let text = format!(
                    "{:<28} seed {seed:<6} {:<9} {} acknowledged ({}/s), {effective} faults \
                     took effect {}",
                    scenario.name,
                    entry.verdict,
                    entry.acknowledged,
                    entry.acknowledged_per_second,
                    entry.notes.join("; "),
                );
                println!("{text}");
                Ok((text, code))
            }
            Err(failure) => {
                let code = report_failure(&failure);
                self.record(&failure_entry(scenario, seed, &failure))?;
                Ok((format!("{:<28} seed {seed:<6} no verdict: {failure}", scenario.name), code))
            }
        }
    }

    fn record(&self, entry: &LedgerEntry) -> Result<(), String> {
        if !self.config.write_ledger {
            return Ok(());
        }
        ledger::append(&self.config.project, entry).map_err(|error| error.to_string())
    }
}

/// Returns whether the scenario has an upgrade fault.
fn needs_next_release(scenario: &Scenario) -> bool {
    let names = ["rolling-upgrade", "upgrade-partition"];
    scenario.nemesis.faults.iter().any(|fault| names.contains(&fault.as_str()))
}

fn failure_entry(scenario: &Scenario, seed: u64, failure: &RunError) -> LedgerEntry {
    let verdict = match failure {
        RunError::Unsupported(_) => "skipped",
        RunError::Harness(_) => "failed",
    };
    LedgerEntry {
        at: 0,
        commit: String::new(),
        binary: String::new(),
        scenario: scenario.name.clone(),
        seed,
        faults: Default::default(),
        fault_seconds: 0,
        seconds: 0,
        operations: 0,
        acknowledged: 0,
        acknowledged_per_second: 0,
        verdict: verdict.to_owned(),
        notes: vec![failure.to_string()],
        pairs: Vec::new(),
    }
}

fn report_failure(failure: &RunError) -> u8 {
    println!("{failure}");
    match failure {
        RunError::Unsupported(_) => EXIT_SKIPPED,
        RunError::Harness(_) => 3,
    }
}

/// Returns 0 if the outcome is the expected one, even if the expected outcome is a violation.
/// Otherwise returns 2 if the outcome is unknown, and 1 if it is valid or violated.
fn exit_code(outcome: Outcome, expected: &str) -> u8 {
    match outcome {
        _ if outcome.name() == expected => 0,
        Outcome::Valid | Outcome::Violated => 1,
        Outcome::Unknown => 2,
    }
}

fn worse_exit_code(one: u8, other: u8) -> u8 {
    let severity = |code: u8| EXIT_CODES_BY_SEVERITY.iter().position(|known| *known == code);
    if severity(one) >= severity(other) { one } else { other }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_faults_need_a_next_release() {
        let needs_it = |fault: &str| {
            let text = format!("[nemesis]\nfaults = [\"kill-one\", \"{fault}\"]\n");
            let scenario: Scenario = toml::from_str(&text).expect("the scenario should parse");
            needs_next_release(&scenario)
        };
        assert!(
            needs_it("rolling-upgrade")
                && needs_it("upgrade-partition")
                && !needs_it("rolling-restart")
        );
    }

    #[test]
    fn consecutive_turns_rotate_through_every_scenario() {
        let turn = |turn, count| {
            let mut runs: Vec<u8> = (0..7).collect();
            Rotation { count: NonZeroUsize::new(count).expect("the count is not 0"), turn }
                .select(&mut runs);
            runs
        };
        assert_eq!([0, 1, 2, 3].map(|day| turn(day, 2)), [[0, 1], [2, 3], [4, 5], [6, 0]]);
        assert_eq!(turn(5, 9).len(), 7);
    }

    #[test]
    fn violation_is_worst_and_unknown_never_passes() {
        assert_eq!([0, 2, 0].into_iter().fold(0, worse_exit_code), 2);
        assert_eq!([0, 2, 3, 0].into_iter().fold(0, worse_exit_code), 3);
        assert_eq!([3, 1, 2].into_iter().fold(0, worse_exit_code), 1);
        assert_eq!([0, EXIT_SKIPPED].into_iter().fold(0, worse_exit_code), EXIT_SKIPPED);
        for failed in [1, 2, 3] {
            assert_eq!(
                [EXIT_SKIPPED, failed, EXIT_SKIPPED].into_iter().fold(0, worse_exit_code),
                failed
            );
        }
        assert_eq!(exit_code(Outcome::Valid, "valid"), 0);
        assert_eq!(exit_code(Outcome::Unknown, "valid"), 2);
        assert_eq!(exit_code(Outcome::Violated, "violated"), 0);
        assert_eq!(exit_code(Outcome::Valid, "violated"), 1);
    }
}
