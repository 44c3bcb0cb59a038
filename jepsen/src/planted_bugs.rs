//! Mutation testing of the checkers: runs a binary with one planted bug through the
//! scenario that should detect it. A bug that survives shows a gap in the tests.
//!
//! The bugs are in the `planted` crate, behind a Cargo feature that no other build enables. An
//! environment variable of the nodes selects the active bug.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::matrix::Matrix;
use crate::scenario::Scenario;

/// The list of bugs that the black-box tests can detect, relative to the project root.
const BUGS_FILE: &str = "jepsen/planted-bugs.toml";
/// A separate directory for the planted binary, so that it is not mistaken for the real one.
const PLANTED_DIR: &str = "target/planted";
/// The environment variable that selects the active planted bug in a node.
pub const ACTIVE_BUG_ENV: &str = "SYNOD_PLANTED";

/// Total fault time allowed for detecting one bug, divided among its tries.
const FAULT_SECONDS_MAX: u64 = 300;

/// A planted bug and the scenario that should detect it.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlantedBug {
    /// The bug's name in the `planted` crate.
    pub name: String,
    /// The scenario that should detect the bug.
    pub scenario: String,
    /// The checker that should report a violation. If omitted, any violation counts.
    #[serde(default)]
    pub check: Option<String>,
    /// The number of seeds to try before the bug counts as surviving.
    #[serde(default = "default_tries")]
    pub tries: u64,
}

#[derive(Debug, Deserialize)]
struct BugsFile {
    #[serde(default)]
    bug: Vec<PlantedBug>,
}

fn default_tries() -> u64 {
    3
}

/// Runs all bugs, or the one named by `only`, using the binary from [`build`]. Returns the exit
/// code: 0 if all were caught, 1 if one survived, 2 if there is none to run.
///
/// # Errors
/// If the bug list cannot be read or a run fails.
pub fn run(
    project: &Path,
    scenarios: &[Scenario],
    matrix: &Matrix,
    planted: &Path,
    only: Option<&str>,
) -> Result<u8, String> {
    let selected: Vec<PlantedBug> = load_bugs(project)?
        .into_iter()
        .filter(|bug| only.is_none_or(|name| name == bug.name))
        .collect();
    if selected.is_empty() {
        println!("no matching bug in {BUGS_FILE}");
        return Ok(2);
    }
    let mut survivors = Vec::new();
    for bug in &selected {
        let scenario = scenarios.iter().find(|scenario| scenario.name == bug.scenario);
        let scenario = scenario
            .ok_or_else(|| format!("bug {}: unknown scenario {:?}", bug.name, bug.scenario))?;
        let matrix = matrix.with_binary(write_wrapper_script(project, planted, &bug.name)?, false);
        if !is_caught(bug, scenario, &matrix)? {
            survivors.push(bug.name.as_str());
        }
    }
    println!("{} of {} bugs caught", selected.len() - survivors.len(), selected.len());
    for survivor in &survivors {
        println!("survived: {survivor}");
    }
    Ok(u8::from(!survivors.is_empty()))
}

fn is_caught(bug: &PlantedBug, scenario: &Scenario, matrix: &Matrix) -> Result<bool, String> {
    let mut scenario = scenario.clone();
    scenario.fault_seconds = scenario.fault_seconds.min(FAULT_SECONDS_MAX / bug.tries.max(1));
    for seed in 1..=bug.tries {
        let result =
            matrix.run_for_entry(scenario.clone(), seed).map_err(|failure| failure.to_string())?;
        let fired =
            |check: &String| result.notes.iter().any(|note| note.starts_with(check.as_str()));
        if result.verdict == "violated" && bug.check.as_ref().is_none_or(fired) {
            println!("{} caught at seed {seed}: {}", bug.name, result.notes.join("; "));
            return Ok(true);
        }
        println!("{} not caught at seed {seed}: {}", bug.name, result.verdict);
    }
    Ok(false)
}

/// Writes a shell script that runs the planted binary with the named bug active, and returns its
/// path.
fn write_wrapper_script(project: &Path, planted: &Path, name: &str) -> Result<PathBuf, String> {
    let path = project.join(PLANTED_DIR).join(format!("synod-{name}"));
    let script =
        format!("#!/bin/sh\n{ACTIVE_BUG_ENV}={name} exec '{}' \"$@\"\n", planted.display());
    let describe_error = |error: std::io::Error| format!("{}: {error}", path.display());
    std::fs::create_dir_all(project.join(PLANTED_DIR)).map_err(describe_error)?;
    std::fs::write(&path, script).map_err(describe_error)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))
        .map_err(describe_error)?;
    Ok(path)
}

fn load_bugs(project: &Path) -> Result<Vec<PlantedBug>, String> {
    let path = project.join(BUGS_FILE);
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{BUGS_FILE}: {error}"))?;
    let file: BugsFile = toml::from_str(&text).map_err(|error| format!("{BUGS_FILE}: {error}"))?;
    Ok(file.bug)
}

/// Builds the binary that contains all planted bugs, none of them active by default, and returns
/// its path.
///
/// # Errors
/// If the build or copying the binary fails.
pub fn build(project: &Path) -> Result<PathBuf, String> {
    let cargo = |features: &[&str]| {
        let status = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .args([
                "build",
                "--release",
                "--no-default-features",
                "--package",
                "synod",
                "--package",
                "synod-jepsen",
            ])
            .args(features)
            .current_dir(project)
            .status()
            .map_err(|error| format!("cannot run cargo: {error}"))?;
        status
            .success()
            .then_some(())
            .ok_or_else(|| "cannot build the planted binary: cargo build failed".to_owned())
    };
    let dir = project.join(PLANTED_DIR);
    let built = project.join("target/release/synod");
    let planted = dir.join("synod");
    let copied = cargo(&["--features", "synod/planted"]).and_then(|()| {
        let describe_error = |error| format!("{}: {error}", planted.display());
        std::fs::create_dir_all(&dir).map_err(describe_error)?;
        std::fs::copy(&built, &planted).map_err(describe_error)
    });
    // The build above overwrote the regular binary in `target/release`. Build again without the
    // feature to restore it. Cargo reuses its cached artifacts for this.
    cargo(&[])?;
    copied.map(|_| planted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_names_an_existing_scenario() {
        let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let project = crate_dir.parent().expect("the crate should be inside the project");
        let scenarios =
            Scenario::load_all(&crate_dir.join("scenarios")).expect("the scenarios should load");
        for bug in load_bugs(project).expect("the bug list should load") {
            let known = scenarios.iter().any(|scenario| scenario.name == bug.scenario);
            assert!(known, "{}: {}", bug.name, bug.scenario);
        }
    }
}
