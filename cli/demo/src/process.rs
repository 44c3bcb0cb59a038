//! Runs a node as a child process of this executable, with its output in a log file.
//!
//! Each child has its own process group, so Ctrl-C reaches only the demo. The child's stdin is a
//! pipe from the demo. However the demo ends, even by SIGKILL, the pipe closes and the child stops.

use std::{
    fs::OpenOptions,
    io,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::Signal;
use tokio::process::{Child, ChildStdin, Command};

/// Signals that indicate a crash. Any other signal is assumed to have been sent by another process.
const CRASH_SIGNALS: [Signal; 6] =
    [Signal::ABORT, Signal::BUS, Signal::FPE, Signal::ILL, Signal::SEGV, Signal::TRAP];

/// Everything needed to start a node.
#[derive(Debug, Clone)]
pub(crate) struct LaunchSpec {
    pub(crate) executable: PathBuf,
    pub(crate) config: PathBuf,
    pub(crate) log: PathBuf,
    /// A directory that the child removes once the demo has exited.
    pub(crate) cleanup_dir: Option<PathBuf>,
}

/// A running node.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    child: Child,
    stdin_pipe: Option<ChildStdin>,
}

impl LaunchSpec {
    /// Starts the node, appending its output to the log file.
    pub(crate) fn spawn(&self) -> io::Result<NodeProcess> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(&self.executable);
        command.arg("start").arg("--config").arg(&self.config).arg("--until-stdin-ends");
        if let Some(dir) = &self.cleanup_dir {
            command.arg("--cleanup-dir").arg(dir);
        }
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let stdin_pipe = child.stdin.take();
        Ok(NodeProcess { child, stdin_pipe })
    }

    /// Returns the last `lines` lines of the node's log.
    pub(crate) fn log_tail(&self, lines: usize) -> String {
        tail(&self.log, lines)
    }
}

impl NodeProcess {
    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) async fn kill(mut self) -> io::Result<ExitStatus> {
        self.child.start_kill()?;
        self.child.wait().await
    }

    /// Asks the node to stop by closing its stdin, and kills it after `timeout`.
    pub(crate) async fn stop(mut self, timeout: Duration) {
        drop(self.stdin_pipe.take());
        if tokio::time::timeout(timeout, self.child.wait()).await.is_err() {
            // An error means that the process has already exited.
            let _ = self.child.kill().await;
        }
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }
}

/// Returns whether the status indicates a crash. A node that was asked to stop, or removed from its
/// cluster, exits with 0.
pub(crate) fn is_crash(status: ExitStatus) -> bool {
    match status.signal() {
        Some(signal) => CRASH_SIGNALS.iter().any(|crash_signal| crash_signal.as_raw() == signal),
        None => !status.success(),
    }
}

/// Returns the last `lines` lines of a file, or an empty string if it cannot be read.
fn tail(path: &Path, lines: usize) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_stop_is_not_a_crash() {
        let exited = |code: i32| is_crash(ExitStatus::from_raw(code << 8));
        assert_eq!([exited(0), exited(1), exited(5)], [false, true, true]);
        let signalled = |signal: Signal| is_crash(ExitStatus::from_raw(signal.as_raw()));
        assert!(!signalled(Signal::KILL) && !signalled(Signal::TERM));
        assert!(signalled(Signal::SEGV) && signalled(Signal::ABORT));
    }
}
