//! The metadata that identifies a run and makes it repeatable: the commit, the binary's hash, the
//! machine and the fully expanded scenario.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::RunConfig;
use crate::cluster::now_ns;
use crate::scenario::Scenario;

/// The number of hex digits of the SHA-256 that identify a binary.
const HASH_DIGITS: usize = 16;

/// The build and machine that a run used.
#[derive(Debug, Clone, Serialize)]
pub(super) struct BuildInfo {
    pub(super) commit: String,
    pub(super) binary: String,
    kernel: String,
    cores: usize,
    /// The offset from the monotonic clock to the wall clock. A string, because TOML integers are
    /// too small.
    wall_offset_ns: String,
}

#[derive(Serialize)]
struct OptionsFile<'a> {
    seed: u64,
    facts: &'a BuildInfo,
    scenario: &'a Scenario,
}

pub(super) fn collect(config: &RunConfig) -> BuildInfo {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    BuildInfo {
        commit: git_commit(&config.project),
        binary: hash_file(&config.synod).unwrap_or_default(),
        kernel: read("/proc/sys/kernel/osrelease"),
        cores: std::thread::available_parallelism().map_or(0, usize::from),
        wall_offset_ns: (unix_time().as_nanos() - u128::from(now_ns())).to_string(),
    }
}

pub(super) fn format_options(config: &RunConfig, info: &BuildInfo) -> String {
    let options = OptionsFile { seed: config.seed, facts: info, scenario: &config.scenario };
    toml::to_string(&options).expect("plain data is always serializable")
}

/// Reads the scenario and seed from a run's `options.toml`.
pub(super) fn read_options(path: &Path) -> Result<(Scenario, u64), String> {
    #[derive(Deserialize)]
    struct SavedOptions {
        seed: u64,
        scenario: Scenario,
    }
    let describe = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let text = std::fs::read_to_string(path).map_err(|error| describe(&error))?;
    let saved: SavedOptions = toml::from_str(&text).map_err(|error| describe(&error))?;
    Ok((saved.scenario, saved.seed))
}

pub(super) fn unix_seconds() -> u64 {
    unix_time().as_secs()
}

#[expect(clippy::disallowed_methods, reason = "the ledger records the wall-clock time of a run")]
fn unix_time() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

fn git_commit(project: &Path) -> String {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("-C").arg(project).args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(commit) = git(&["rev-parse", "--short=10", "HEAD"]) else {
        return "unknown".to_owned();
    };
    // Look for uncommitted changes, but ignore `docs/evidence`. Earlier runs append their results
    // to the ledger there, which does not change the source.
    let changes = git(&["status", "--porcelain", "--untracked-files=no", "--", ":!docs/evidence"]);
    if changes.is_none_or(|changes| changes.is_empty()) { commit } else { format!("{commit}+") }
}

fn hash_file(path: &Path) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        match file.read(&mut buffer).ok()? {
            0 => break,
            read => hasher.update(&buffer[..read]),
        }
    }
    let digits = hex::encode(hasher.finalize());
    Some(digits[..HASH_DIGITS].to_owned())
}
