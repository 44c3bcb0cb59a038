//! Creates, enters and removes named network namespaces.
//!
//! All processes must share the same mounts, so that unmounting a disk takes effect for all of
//! them. This module therefore avoids `ip -n` and `tc -n`, which hold a copy of all mounts while
//! they run.
//!
//! The harness simulates a power cut by shutting a file system down and mounting it again. A copy
//! of the mounts would keep the old file system in use, so the disk would still be shut down after
//! the new mount.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::{ErrorContext as _, HarnessError, shell};

/// The directory in which `ip netns` keeps named namespaces.
const NETNS_DIR: &str = "/run/netns";

/// A named network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    name: String,
}

impl Namespace {
    /// Returns a handle to the namespace called `name`, which need not exist.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into() }
    }

    /// Creates the namespace and brings up its loopback interface.
    ///
    /// # Errors
    /// If it already exists, or this process lacks the privileges.
    pub fn create(&self) -> Result<(), HarnessError> {
        shell::run_line(&format!("ip netns add {}", self.name))?;
        self.ip("link set lo up").map(drop)
    }

    /// Deletes the namespace's name. The kernel frees the namespace when its last process exits.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn remove(&self) -> Result<(), HarnessError> {
        shell::run_line(&format!("ip netns del {}", self.name)).map(drop)
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of the namespace's file.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        PathBuf::from(NETNS_DIR).join(&self.name)
    }

    /// Runs `ip` in the namespace.
    pub(crate) fn ip(&self, arguments: &str) -> Result<String, HarnessError> {
        self.run_tool("ip", arguments)
    }

    /// Runs `tc` in the namespace.
    pub(crate) fn tc(&self, arguments: &str) -> Result<String, HarnessError> {
        self.run_tool("tc", arguments)
    }

    /// Runs `program` in the namespace, splitting `arguments` at whitespace.
    fn run_tool(&self, program: &str, arguments: &str) -> Result<String, HarnessError> {
        let mut command = self.command(program);
        command.args(arguments.split_whitespace());
        shell::run_command(command, None)
    }

    /// Applies an `nft` script atomically in the namespace.
    pub(crate) fn nft(&self, script: &str) -> Result<String, HarnessError> {
        let mut command = self.command("nft");
        command.args(["-f", "-"]);
        shell::run_command(command, Some(script)).map_err(|e| e.with_context(script.trim()))
    }

    /// Returns a command that runs `program` in the namespace. The child process is `program`
    /// itself, with no shell in between.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        let mut option = std::ffi::OsString::from("--net=");
        option.push(self.path());
        command.arg(option).arg("--").arg(program);
        command
    }

    /// Runs `task` on a thread in the namespace. Sockets that it opens remain in the namespace.
    ///
    /// # Errors
    /// If the namespace cannot be entered.
    pub fn run_inside<T: Send>(&self, task: impl FnOnce() -> T + Send) -> Result<T, HarnessError> {
        let file = File::open(self.path()).context(self.path().display())?;
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
                    .context(format_args!("entering {}", self.name))?;
                Ok(task())
            });
            thread.join().expect("the task in the namespace should not panic")
        })
    }

    /// Returns all namespaces on this machine whose name starts with `prefix`.
    #[must_use]
    pub fn list(prefix: &str) -> Vec<Self> {
        let names = std::fs::read_dir(NETNS_DIR).into_iter().flatten().flatten();
        let names = names.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name.starts_with(prefix)).map(Self::new).collect()
    }
}
