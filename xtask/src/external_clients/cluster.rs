//! A three-node cluster for tests: runs `synod demo` without fault injection, and stops it on drop.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Start of a port range that no other test uses.
const PORT_BASE: u16 = 24_000;
/// Port offset between consecutive nodes.
const PORTS_PER_NODE: u16 = 10;
/// Time allowed for startup or shutdown on a busy machine.
const STARTUP_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Output of the demo which shows that the cluster is ready.
const READY_MARKER: &str = "user bob password";

/// The demo process and the addresses of the running nodes.
pub(super) struct DemoCluster {
    demo: Child,
    data: PathBuf,
    nodes: Vec<String>,
}

impl DemoCluster {
    /// Starts the cluster with a fresh data directory under `dir`, and waits until it is ready. If
    /// that fails, the error is the demo's output.
    pub(super) fn start(synod: &Path, dir: &Path) -> Result<Self, String> {
        let data = dir.join("data");
        let log = dir.join("cluster.log");
        if data.exists() {
            fs::remove_dir_all(&data).map_err(|error| format!("{}: {error}", data.display()))?;
        }
        let out = File::create(&log).map_err(|error| format!("{}: {error}", log.display()))?;
        let errors = out.try_clone().map_err(|error| error.to_string())?;
        let mut command = Command::new(synod);
        command.args(["demo", "--no-chaos", "--port-base", &PORT_BASE.to_string(), "--data"]);
        // The demo writes a CLI context. Give it its own config directory, so that it does not
        // change the user's configuration.
        command.arg(&data).env("XDG_CONFIG_HOME", dir.join("config"));
        let demo = command.stdin(Stdio::null()).stdout(out).stderr(errors).spawn();
        let demo = demo.map_err(|error| format!("{}: {error}", synod.display()))?;
        let nodes = (0..3).map(|node| format!("127.0.0.1:{}", PORT_BASE + node * PORTS_PER_NODE));
        let mut cluster = Self { demo, data, nodes: nodes.collect() };
        let read_log = || fs::read_to_string(&log).unwrap_or_default();
        let exited = poll_until(STARTUP_SHUTDOWN_TIMEOUT, || {
            let has_exited = !matches!(cluster.demo.try_wait(), Ok(None));
            (has_exited || read_log().contains(READY_MARKER)).then_some(has_exited)
        });
        if exited == Some(false) { Ok(cluster) } else { Err(read_log()) }
    }

    /// Returns the addresses of the running nodes.
    pub(super) fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// Sets the environment variables that describe the cluster to a script.
    pub(super) fn export_env(&self, command: &mut Command) {
        let ca = self.data.join("ca.pem");
        command.env("SYNOD_NODES", self.nodes.join(" "));
        command.env("SYNOD_CA", &ca).env("NODE_EXTRA_CA_CERTS", &ca);
        if let Some(pid) = self.last_node_pid() {
            command.env("SYNOD_VICTIM", pid);
        }
    }

    /// Kills the third node, unless a script already did, and removes it from the node list.
    pub(super) fn kill_last_node(&mut self) {
        if let Some(pid) = self.last_node_pid() {
            signal("KILL", &pid);
        }
        self.nodes.truncate(2);
    }

    /// Returns the process id of the third node, if it is running.
    fn last_node_pid(&self) -> Option<String> {
        let file = self.data.join("node-3").join("node.toml");
        let found = Command::new("pgrep").arg("-f").arg(file).output().ok()?;
        let found = String::from_utf8(found.stdout).ok()?;
        found.lines().next().map(str::to_owned)
    }
}

impl Drop for DemoCluster {
    fn drop(&mut self) {
        signal("INT", &self.demo.id().to_string());
        if poll_until(STARTUP_SHUTDOWN_TIMEOUT, || self.demo.try_wait().ok().flatten()).is_none() {
            // The nodes exit with the demo process.
            let _ = self.demo.kill();
            let _ = self.demo.wait();
        }
    }
}

fn signal(name: &str, pid: &str) {
    // The process may already have exited.
    let _ = Command::new("kill").args([&format!("-{name}"), pid]).status();
}

/// Calls `poll` until it returns a value or `timeout` has elapsed.
#[expect(clippy::disallowed_methods, reason = "polls real processes in real time")]
pub(super) fn poll_until<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let result = poll();
        if result.is_some() || Instant::now() > deadline {
            return result;
        }
        sleep(POLL_INTERVAL);
    }
}
