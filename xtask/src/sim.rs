//! `cargo xtask sim`: builds the simulator with all assertions on, and runs it.
//!
//! Arguments are passed to the `sim` binary unchanged, except for `--release`, which selects an
//! optimised build, `--planted`, which enables a planted bug, and `planted-bugs`, which checks that
//! the planted bugs are caught.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::{paths, subprocess};

/// A planted bug must be caught within this many seeds.
const SEEDS_MAX: u64 = 200;

/// The value of `--planted` that enables no bug.
const NO_PLANTED_BUG: &str = "none";

/// Turns on openraft's validation of its own state, which the tests leave off.
const DEBUG_CONFIG: [&str; 1] = ["profile.dev.package.validit.debug-assertions=true"];

/// Cargo's arguments for the optimised simulator.
///
/// They also name the packages of the ordinary release build, so that cargo resolves the same
/// features for both builds. It can then reuse the dependencies that do not use tokio.
const RELEASE_ARGUMENTS: [&str; 8] = [
    "--release",
    "--no-default-features",
    "--package",
    "synod",
    "--package",
    "synod-jepsen",
    "--package",
    "synod-sim",
];

/// Keeps the assertions of the workspace and of openraft in the optimised build.
const RELEASE_CONFIG: [&str; 4] = [
    "profile.release.debug-assertions=true",
    "profile.release.package.'*'.debug-assertions=false",
    "profile.release.package.openraft.debug-assertions=true",
    "profile.release.package.validit.debug-assertions=true",
];

/// Builds the simulator and runs it with `arguments`. Returns whether it passed.
pub(crate) fn run(arguments: &[String]) -> bool {
    let is_release = arguments.iter().any(|argument| argument == "--release");
    let mut arguments = arguments.to_vec();
    arguments.retain(|argument| argument != "--release");
    if arguments.first().is_some_and(|first| first == "planted-bugs") {
        return build(is_release, true)
            .is_some_and(|path| run_planted_bugs(&path, &arguments[1..]));
    }
    let mut planted = None;
    let planted_at = arguments.iter().position(|argument| argument == "--planted");
    if let Some(at) = planted_at {
        // `--planted none` builds with the feature for planted bugs, but enables no bug. The code
        // then behaves like the product, so one build can serve both the ordinary seed sweeps and
        // the runs with planted bugs.
        planted = arguments.get(at + 1).filter(|name| *name != NO_PLANTED_BUG).cloned();
        arguments.drain(at..(at + 2).min(arguments.len()));
    }
    build(is_release, planted_at.is_some())
        .is_some_and(|path| run_simulator(&path, &arguments, planted.as_deref()))
}

/// Enables the planted bugs one at a time, and runs a sweep for each. Returns whether all were
/// caught.
///
/// `--rotate N` limits this to N bugs, starting at index `--from`.
fn run_planted_bugs(simulator: &Path, arguments: &[String]) -> bool {
    let value = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1)?.parse::<usize>().ok()
    };
    let count = value("--rotate").unwrap_or(usize::MAX);
    let from = value("--from").unwrap_or(0);
    let listed = Command::new(simulator).arg("planted").output();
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
        // Always use the same seeds, because this sweep tests the checkers and not the product.
        let mut sweep =
            ["sweep", "--from", "1", "--count", &seeds, "--fail-fast"].map(str::to_owned).to_vec();
        sweep.extend(
            signatures
                .iter()
                .flat_map(|signature| ["--signature".to_owned(), (*signature).to_owned()]),
        );
        let caught = run_simulator(simulator, &sweep, Some(name));
        println!("{}: {name}", if caught { "caught" } else { "NOT CAUGHT" });
        all_caught &= caught;
    }
    all_caught
}

/// Builds the simulator and returns the path of its binary, or `None` if the build failed.
fn build(is_release: bool, with_planted_bugs: bool) -> Option<PathBuf> {
    let (arguments, config, dir): (&[&str], &[&str], _) = if is_release {
        (&RELEASE_ARGUMENTS, &RELEASE_CONFIG, "release")
    } else {
        // With `--workspace`, cargo resolves the same dependency features as for the tests, so the
        // dependencies are built only once.
        (&["--workspace"], &DEBUG_CONFIG, "debug")
    };
    let mut command = subprocess::cargo();
    command.args(["build", "--quiet", "--bin", "sim"]).args(arguments);
    command.args(config.iter().flat_map(|value| ["--config", value]));
    if with_planted_bugs {
        command.args(["--features", "synod-sim/planted"]);
    }
    command.current_dir(paths::workspace_root()).stdin(Stdio::null());
    subprocess::succeeds(&mut command).then(|| paths::target_dir().join(dir).join("sim"))
}

fn run_simulator(simulator: &Path, arguments: &[String], planted: Option<&str>) -> bool {
    let mut command = Command::new(simulator);
    command.args(arguments).stdin(Stdio::null());
    if let Some(name) = planted {
        command.env("SYNOD_PLANTED", name);
    }
    subprocess::succeeds(&mut command)
}
