//! Runs commands of a `synod` binary in isolation, with their own CLI contexts and temporary files.

use std::borrow::Borrow;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::Polling;

/// A `synod` binary, and the directory for its nodes, contexts and temporary files.
#[derive(Debug, Clone)]
pub struct Home {
    /// The binary under test.
    pub binary: PathBuf,
    /// The directory, which the caller deletes.
    pub path: PathBuf,
    /// How to wait for the nodes in this home.
    pub polling: Polling,
}

impl Home {
    /// Creates the directory `path`, unless it exists.
    pub fn create(binary: &Path, path: &Path, polling: Polling) -> Result<Home, String> {
        let home = Home { binary: binary.to_owned(), path: path.to_owned(), polling };
        std::fs::create_dir_all(home.temp_dir()).map_err(|e| format!("{}: {e}", path.display()))?;
        Ok(home)
    }

    /// Returns the directory that the binary uses as `TMPDIR`.
    pub fn temp_dir(&self) -> PathBuf {
        self.path.join("tmp")
    }

    /// Returns the command `synod ARGS`.
    pub fn command(&self, args: &[&str]) -> Command {
        self.configure(Command::new(&self.binary), args)
    }

    pub(crate) fn configure(&self, mut command: Command, args: &[&str]) -> Command {
        command
            .args(args)
            .env("XDG_CONFIG_HOME", self.path.join("config"))
            .env_remove("SYNOD_CTX")
            .env("TMPDIR", self.temp_dir())
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::null());
        command
    }

    /// Runs `synod ARGS --json`. Fails only if the binary cannot be started.
    pub fn json_output(&self, args: &[impl Borrow<str>]) -> Result<Output, String> {
        let output =
            self.command(&[]).args(args.iter().map(Borrow::<str>::borrow)).arg("--json").output();
        output.map_err(|error| format!("{}: {error}", self.binary.display()))
    }

    /// Runs `synod ARGS --json` and parses its output. Fails unless the command succeeds.
    pub fn run_json(&self, args: &[impl Borrow<str>]) -> Result<Value, String> {
        let output = self.json_output(args)?;
        let describe = |reason: &str| format!("synod {}: {}", args.join(" "), reason.trim());
        if !output.status.success() {
            return Err(describe(&String::from_utf8_lossy(&output.stderr)));
        }
        serde_json::from_slice(&output.stdout).map_err(|error| describe(&error.to_string()))
    }
}
