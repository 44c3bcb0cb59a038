//! A node's OS process, started in its network namespace with output appended to its log.
//!
//! The harness holds the write end of the node's stdin pipe. If the harness dies, even by SIGKILL,
//! the pipe closes and the node stops, so no process is orphaned.

use std::fs::OpenOptions;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::error::{ErrorContext as _, HarnessError};
use super::time::poll_until;
use crate::net::Namespace;

/// How long to wait for a killed process to exit. Only a process that is stuck in the kernel takes
/// longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Everything needed to start a node.
#[derive(Debug, Clone)]
pub(crate) struct LaunchConfig {
    pub(crate) namespace: Namespace,
    pub(crate) synod: PathBuf,
    pub(crate) config: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    /// The file that the node sees as `/etc/resolv.conf`.
    pub(crate) resolv_conf: Option<PathBuf>,
    /// The token with which the node joins the cluster, or `None` if the node bootstraps the
    /// cluster.
    pub(crate) join_token: Option<String>,
}

#[derive(Debug)]
pub(crate) struct NodeProcess {
    child: Child,
    stdin: Option<ChildStdin>,
    stopped: bool,
}

impl LaunchConfig {
    /// Starts the node, appending its output to the log.
    pub(crate) fn start(&self) -> Result<NodeProcess, HarnessError> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.context(self.log.display())?;
        let mut command = self.namespace.command("env");
        for (name, value) in &self.environment {
            command.arg(format!("{name}={}", value.display()));
        }
        if let Some(file) = &self.resolv_conf {
            let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
            command.args(["unshare", "--mount", "sh", "-c", script]).arg(file);
        }
        command
            .arg(&self.synod)
            .args(["start", "--until-stdin-ends", "--config"])
            .arg(&self.config)
            .args(self.join_token.iter().flat_map(|token| ["--join", token]));
        let stderr = log.try_clone().context(self.log.display())?;
        command.stdin(Stdio::piped()).stdout(log).stderr(stderr).process_group(0);
        let mut child = command.spawn().context(self.synod.display())?;
        let stdin = child.stdin.take();
        Ok(NodeProcess { child, stdin, stopped: false })
    }
}

impl NodeProcess {
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends `signal` to the process. Does nothing if the process has exited, because its pid may
    /// have been reused.
    fn signal(&mut self, signal: Signal) -> Result<(), HarnessError> {
        if self.exit_status().is_some() {
            return Ok(());
        }
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a child process has a valid pid"), signal)
            .context("signalling a node")
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(mut self) -> Result<ExitStatus, HarnessError> {
        self.signal(Signal::KILL)?;
        self.wait_for_exit(KILL_TIMEOUT)
            .ok_or_else(|| HarnessError::new("the node did not exit after SIGKILL"))
    }

    /// Sends SIGKILL without waiting.
    pub(crate) fn send_kill(&mut self) -> Result<(), HarnessError> {
        self.signal(Signal::KILL)
    }

    /// Sends SIGTERM, then SIGKILL after a timeout. Returns whether the shutdown was graceful.
    pub(crate) fn stop(mut self) -> Result<bool, HarnessError> {
        self.resume()?;
        self.signal(Signal::TERM)?;
        match self.wait_for_exit(STOP_TIMEOUT) {
            Some(_) => Ok(true),
            None => self.kill().map(|_| false),
        }
    }

    /// Sends SIGSTOP.
    pub(crate) fn pause(&mut self) -> Result<(), HarnessError> {
        self.stopped = true;
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT if the process is paused.
    pub(crate) fn resume(&mut self) -> Result<(), HarnessError> {
        if std::mem::take(&mut self.stopped) { self.signal(Signal::CONT) } else { Ok(()) }
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.stopped
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    fn wait_for_exit(&mut self, timeout: Duration) -> Option<ExitStatus> {
        poll_until(timeout, POLL_INTERVAL, || self.exit_status())
    }

    /// Returns the state of each thread from `/proc`: `T` is stopped, `D` is waiting for I/O.
    pub(crate) fn thread_states(&self) -> Vec<char> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()));
        let stats = threads.into_iter().flatten().flatten();
        let stats =
            stats.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        stats.filter_map(|stat| parse_state(&stat)).collect()
    }
}

/// Extracts the state from the contents of `/proc/<pid>/stat`.
fn parse_state(stat: &str) -> Option<char> {
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        drop(self.stdin.take());
        if self.exit_status().is_none() && self.send_kill().is_ok() {
            self.wait_for_exit(KILL_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_state_after_name_containing_parentheses() {
        assert_eq!(parse_state("7 (a) b)) D 1 7 7"), Some('D'));
        assert_eq!(parse_state("7"), None);
    }
}
