//! `cargo xtask sim`: builds the simulator with its own optimization settings and runs it.
//!
//! Arguments are passed to the `sim` binary unchanged, except for `--planted`, which enables a
//! planted bug, and `planted-bugs`, which checks that the planted bugs are caught.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::{paths, subprocess};

/// Seeds within which a planted bug must be caught.
const SEEDS_MAX: u64 = 200;

/// The value of `--planted` that enables no bug.
const NO_PLANTED_BUG: &str = "none";

/// Builds the simulator and runs it with `arguments`. Returns whether it passed.
pub(crate) fn run(arguments: &[String]) -> bool {
    if arguments.first().is_some_and(|first| first == "planted-bugs") {
        return run_planted_bugs(&arguments[1..]);
    }
    let mut arguments = arguments.to_vec();
    let mut features = Vec::new();
    let mut planted = None;
    if let Some(at) = arguments.iter().position(|argument| argument == "--planted") {
        features = vec!["--features", "sim/planted"];
        // With the feature on but no bug enabled, the code behaves like the product, so one build
        // serves both seed sweeps and planted bugs.
        planted = arguments.get(at + 1).filter(|name| *name != NO_PLANTED_BUG).cloned();
        arguments.drain(at..(at + 2).min(arguments.len()));
    }
    build(&features) && run_simulator(&arguments, planted.as_deref())
}

/// Runs `--rotate N` planted bugs, starting at index `--from`. Returns whether all were caught.
fn run_planted_bugs(arguments: &[String]) -> bool {
    let value = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1)?.parse::<usize>().ok()
    };
    let (count, from) = (value("--rotate").unwrap_or(usize::MAX), value("--from").unwrap_or(0));
    if !build(&["--features", "sim/planted"]) {
        return false;
    }
    let listed = Command::new(simulator_path()).arg("planted").output();
    let Ok(listed) = listed else { return false };
    let listed = String::from_utf8_lossy(&listed.stdout);
    // Each line holds a bug's name and the failure signatures that count as catching it.
    let bugs: Vec<Vec<&str>> = listed.lines().map(|line| line.split('\t').collect()).collect();
    let mut all_caught = true;
    for at in 0..count.min(bugs.len()) {
        let Some((name, signatures)) = bugs[(from + at) % bugs.len()].split_first() else {
            continue;
        };
        let seeds = SEEDS_MAX.to_string();
        let mut sweep = ["sweep", "--count", &seeds, "--fail-fast"].map(str::to_owned).to_vec();
        sweep.extend(
            signatures
                .iter()
                .flat_map(|signature| ["--signature".to_owned(), (*signature).to_owned()]),
        );
        let caught = run_simulator(&sweep, Some(name));
        println!("{}: {name}", if caught { "caught" } else { "NOT CAUGHT" });
        all_caught &= caught;
    }
    all_caught
}

fn simulator_path() -> PathBuf {
    paths::target_dir().join("debug/sim")
}

/// Optimizes the workspace crates enough for hundreds of seeds, with all assertions on.
/// Dependencies use the same settings as in tests.
const PROFILE: [&str; 3] = [
    "profile.dev.opt-level=1",
    "profile.dev.package.'*'.opt-level=0",
    "profile.dev.package.validit.debug-assertions=true",
];

fn build(features: &[&str]) -> bool {
    let built = subprocess::cargo()
        // `--workspace` resolves the same dependency features as the tests, so they are built once.
        .args(["build", "--quiet", "--workspace", "--bin", "sim"])
        .args(PROFILE.iter().flat_map(|value| ["--config", value]))
        .args(features)
        .current_dir(paths::workspace_root())
        .stdin(Stdio::null())
        .status();
    built.is_ok_and(|status| status.success())
}

fn run_simulator(arguments: &[String], planted: Option<&str>) -> bool {
    let mut command = Command::new(simulator_path());
    command.args(arguments).stdin(Stdio::null());
    if let Some(name) = planted {
        command.env("SYNOD_PLANTED", name);
    }
    subprocess::succeeds(&mut command)
}
