//! Records the source commit in `SYNOD_COMMIT`, for `synod --version` and the startup log line.
//!
//! A build without a Git checkout, such as a container build, passes the commit in the environment
//! variable of the same name. Without either, the commit is `unknown`.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=SYNOD_COMMIT");
    let from_env = std::env::var("SYNOD_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = from_env.or_else(checked_out_commit).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo:rustc-env=SYNOD_COMMIT={commit}");
}

fn checked_out_commit() -> Option<String> {
    // If these sources have no `.git` of their own, they may be unpacked inside another project's
    // checkout. Do not ask Git then, because it would report that project's commit.
    if !Path::new("../.git").exists() {
        return None;
    }
    // Rerun this script when the checked-out commit changes. `logs/HEAD`, the reflog, changes with
    // every commit, checkout and reset. Watch only files that exist, because Cargo treats a missing
    // file as changed on every build.
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=10", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
