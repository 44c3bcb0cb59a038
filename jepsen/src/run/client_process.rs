//! The harness's handle to the client process: starts it in the client namespace, sends it commands
//! and receives its progress reports.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use crate::clients::{ClientsPlan, ControlCommand, ProgressReport};
use crate::cluster::Cluster;

/// The running client process. Dropping it kills the process.
#[derive(Debug)]
pub(super) struct ClientProcess {
    child: Child,
    stdin: Option<ChildStdin>,
    reports: Receiver<ProgressReport>,
}

impl ClientProcess {
    /// Starts the process. Its plan and its stderr log are written to `dir`.
    #[expect(clippy::disallowed_methods, reason = "reports are read on a dedicated thread")]
    pub(super) fn start(cluster: &Cluster, plan: &ClientsPlan, dir: &Path) -> Result<Self, String> {
        let file = dir.join("clients.json");
        let text = serde_json::to_string_pretty(plan).expect("plain data is always serializable");
        std::fs::write(&file, text).map_err(|error| error.to_string())?;
        let log = std::fs::File::create(dir.join("clients.log"));
        let log = log.map_err(|error| error.to_string())?;
        // Use `/proc` to run this same executable even if a rebuild has replaced the file.
        let mut command = Command::new(format!("/proc/{}/exe", std::process::id()));
        command.arg("clients").arg(&file);
        let mut child = cluster
            .in_client_namespace(command)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(|error| format!("cannot start the client process: {error}"))?;
        let stdout = child.stdout.take().expect("stdout was configured as a pipe");
        let stdin = child.stdin.take();
        let (sender, reports) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if let Ok(report) = serde_json::from_str(&line)
                    && sender.send(report).is_err()
                {
                    return;
                }
            }
        });
        Ok(Self { child, stdin, reports })
    }

    pub(super) fn send(&mut self, command: ControlCommand) -> Result<(), String> {
        let line = serde_json::to_string(&command).expect("a command is always serializable");
        let stdin = self.stdin.as_mut().ok_or("the client process's stdin is closed")?;
        writeln!(stdin, "{line}")
            .map_err(|error| format!("cannot write to the client process: {error}"))
    }

    /// Waits for the next report. Returns an error if the process reports a failure, exits or times
    /// out.
    pub(super) fn recv(&mut self, timeout: Duration) -> Result<ProgressReport, String> {
        match self.reports.recv_timeout(timeout) {
            Ok(ProgressReport::Failed(error)) => Err(format!("the client process failed: {error}")),
            Ok(report) => Ok(report),
            Err(RecvTimeoutError::Timeout) => {
                Err(format!("the client process reported nothing for {} s", timeout.as_secs()))
            }
            Err(RecvTimeoutError::Disconnected) => {
                Err("the client process exited early".to_owned())
            }
        }
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        self.stdin = None;
        if !matches!(self.child.try_wait(), Ok(Some(_))) {
            // The process may have exited in the meantime.
            let _ = self.child.kill();
        }
        // An error cannot be reported from `drop`.
        let _ = self.child.wait();
    }
}
