//! Tests unmodified third-party clients against a real cluster, as the documentation says they can
//! be used.
//!
//! The scripts are in `tests/external-clients`. `cargo test` must need only Rust, so run this
//! manually when the public API changes.

mod cluster;
mod packages;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::{paths, subprocess};
use cluster::DemoCluster;
use packages::{CHROMIUM, InstalledPackages};

/// A script that runs longer counts as hung.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(900);
/// Lines shown from the end of a failed script's output.
const LOG_TAIL_LINES: usize = 60;

/// A third-party client and the script that drives it.
struct ExternalClient {
    name: &'static str,
    script: &'static str,
    /// A program that must already be installed.
    program: Option<&'static str>,
    /// Whether the script runs again after a node is killed.
    rerun_degraded: bool,
}

/// The clients in the order in which they run. The last script kills a node while it is connected.
const CLIENTS: [ExternalClient; 7] = [
    ExternalClient {
        name: "curl",
        script: "with_curl.py",
        program: Some("curl"),
        rerun_degraded: true,
    },
    ExternalClient { name: "httpx", script: "with_httpx.py", program: None, rerun_degraded: true },
    ExternalClient {
        name: "tus-js-client",
        script: "with_tus.mjs",
        program: None,
        rerun_degraded: true,
    },
    ExternalClient {
        name: "Chromium",
        script: "with_browser.mjs",
        program: Some(CHROMIUM),
        rerun_degraded: true,
    },
    ExternalClient {
        name: "websocat",
        script: "with_websocat.py",
        program: Some("websocat"),
        rerun_degraded: true,
    },
    ExternalClient {
        name: "schemathesis",
        script: "with_schemathesis.py",
        program: None,
        rerun_degraded: false,
    },
    ExternalClient {
        name: "websockets",
        script: "with_websockets.py",
        program: None,
        rerun_degraded: true,
    },
];

/// Starts a cluster and runs every client, then kills a node and runs them again. `built` is the
/// directory of an existing `synod` binary, if any.
pub(crate) fn run(built: Option<PathBuf>) -> bool {
    let Some(built) = built.or_else(build) else { return false };
    let packages = InstalledPackages::install(paths::target_dir().join("external-clients"));
    let mut cluster = match DemoCluster::start(&built.join("synod"), &packages.dir) {
        Ok(cluster) => cluster,
        Err(reason) => {
            eprintln!("failed: cannot start the cluster: {reason}");
            return false;
        }
    };
    let mut passed = true;
    for client in &CLIENTS {
        passed &= run_client(client, &packages, &cluster);
    }
    cluster.kill_last_node();
    for client in CLIENTS.iter().filter(|client| client.rerun_degraded) {
        passed &= run_client(client, &packages, &cluster);
    }
    passed
}

fn build() -> Option<PathBuf> {
    let arguments = ["build", "--package", "synod", "--bin", "synod"];
    let built = subprocess::succeeds(subprocess::cargo().args(arguments));
    built.then(|| paths::target_dir().join("debug"))
}

/// Runs one client's script and prints the result. A skipped script counts as passed.
fn run_client(
    client: &ExternalClient,
    packages: &InstalledPackages,
    cluster: &DemoCluster,
) -> bool {
    let name = format!("{} with {} nodes", client.name, cluster.nodes().len());
    let mut command = match packages.command(client.script, client.program) {
        Ok(command) => command,
        Err(reason) => {
            println!("skipped: {name}: {reason}");
            return true;
        }
    };
    let log = packages.dir.join(client.script).with_extension("log");
    cluster.export_env(&mut command);
    let passed = File::create(&log).is_ok_and(|file| run_with_timeout(&mut command, file));
    let output = fs::read_to_string(&log).unwrap_or_default();
    let lines: Vec<&str> = output.lines().collect();
    if passed {
        let last = lines.last().copied().unwrap_or_default();
        println!("ok: {name}: {last}");
    } else {
        let tail = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
        eprintln!("{}\nfailed: {name}: the full output is in {}", tail.join("\n"), log.display());
    }
    passed
}

/// Runs the command with its output in `log`. Returns whether it succeeded within
/// [`SCRIPT_TIMEOUT`].
fn run_with_timeout(command: &mut Command, log: File) -> bool {
    let Ok(errors) = log.try_clone() else { return false };
    let started = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
    let Ok(mut child) = started else { return false };
    let exit_status = cluster::poll_until(SCRIPT_TIMEOUT, || child.try_wait().ok().flatten());
    if exit_status.is_none() {
        // The process may have exited in the meantime. `wait` reaps it either way.
        let _ = child.kill();
        let _ = child.wait();
    }
    exit_status.is_some_and(|status| status.success())
}
