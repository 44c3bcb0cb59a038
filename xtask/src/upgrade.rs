//! `cargo xtask upgrade`: runs the fault suite's scenario `upgrade` between two different builds.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::subprocess::{self, check, program};
use crate::{jepsen, paths};

/// Names the binary of the previous version.
pub(crate) const PREVIOUS_RELEASE_VARIABLE: &str = "SYNOD_PREVIOUS_RELEASE";
/// The archives of frozen formats, one for each version.
const FROZEN_FORMATS: &str = "cli/tests/frozen_formats/*.tar.gz";

/// Upgrades from `previous_release` to the release build, or else between the stand-ins. Returns
/// the exit code of the fault suite.
pub(crate) fn run(previous_release: Option<PathBuf>) -> ExitCode {
    let binaries = match previous_release {
        Some(previous) => Ok([previous, paths::target_dir().join("release/synod")]),
        None => build_stand_ins(),
    };
    match binaries {
        Ok(binaries) => {
            let [previous, next] = binaries.map(|path| path.display().to_string());
            println!("upgrading from {previous} to {next}");
            let arguments = ["run", "upgrade", "--synod", &previous, "--next", &next];
            jepsen::run(&arguments.map(str::to_owned))
        }
        Err(error) => {
            eprintln!("upgrade: {error}");
            ExitCode::from(jepsen::EXIT_HARNESS_FAILURE)
        }
    }
}

/// Builds the commit that last froze the formats, and the working tree. These are debug builds, in
/// which the fault suite can turn on one more feature level.
fn build_stand_ins() -> Result<[PathBuf; 2], Box<dyn Error>> {
    let root = paths::workspace_root();
    let dir = paths::target_dir().join("upgrade");
    let log = ["log", "-1", "--format=%h", "--abbrev=10", "--", FROZEN_FORMATS];
    let commit = subprocess::output(program("git").args(log).current_dir(root))?;
    let commit = commit.trim();
    let dir = std::path::absolute(dir)?;
    let source = dir.join(commit);
    if !source.exists() {
        check(program("git").args(["clone", "--quiet", "--no-checkout"]).args([root, &source]))?;
    }
    check(program("git").args(["checkout", "--quiet", commit]).current_dir(&source))?;
    // A directory of its own: cargo would take the same crates of another tree for up to date.
    let previous = build(&source, &dir.join("target"))?;
    Ok([previous, build(root, &std::path::absolute(paths::target_dir())?)?])
}

/// Builds the `synod` of the tree at `source`, and returns its path.
fn build(source: &Path, target: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let mut cargo = subprocess::cargo();
    check(cargo.args(["build", "--locked", "--target-dir"]).arg(target).current_dir(source))?;
    Ok(target.join("debug/synod"))
}
