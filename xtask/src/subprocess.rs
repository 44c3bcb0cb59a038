//! Starts subprocesses without the environment variables that `cargo run` sets for this package.
//!
//! Some build scripts (such as ring's) rerun when those variables change. A build started from a
//! shell does not have the variables. If builds started by xtask inherited them, every switch
//! between the two kinds of build would recompile those crates.

use std::error::Error;
use std::ffi::OsStr;
use std::process::{Command, Stdio};

/// Prefixes of the variables that only cargo sets, which describe the running package.
const PACKAGE_ENV_PREFIXES: [&str; 7] = [
    "CARGO_BIN_",
    "CARGO_CRATE_",
    "CARGO_MANIFEST_",
    "CARGO_PKG_",
    "CARGO_PRIMARY_",
    "CARGO_RUSTC_",
    "OUT_DIR",
];

/// Returns a command for the cargo that started this program.
pub(crate) fn cargo() -> Command {
    program(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Returns a command for `program`, without cargo's package variables.
pub(crate) fn program(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_package_variable) {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs a command and returns whether it started and exited with status 0.
pub(crate) fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}

/// Returns whether a program can be run, by passing it the argument that prints its version.
pub(crate) fn is_installed(name: &str, version_argument: &str) -> bool {
    let mut command = program(name);
    command.arg(version_argument).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    succeeds(&mut command)
}

/// Runs a command. If it cannot be started or does not exit with status 0, returns an error that
/// names the command.
pub(crate) fn check(command: &mut Command) -> Result<(), Box<dyn Error>> {
    let status = command.status().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    status.success().then_some(()).ok_or_else(|| format!("{command:?}: {status}").into())
}

/// Like [`check`], and returns the standard output.
pub(crate) fn output(command: &mut Command) -> Result<String, Box<dyn Error>> {
    let output = command.stderr(Stdio::inherit()).output();
    match output.map_err(|error| format!("cannot run {command:?}: {error}"))? {
        output if output.status.success() => Ok(String::from_utf8(output.stdout)?),
        output => Err(format!("{command:?}: {}", output.status).into()),
    }
}

fn is_package_variable(name: &str) -> bool {
    PACKAGE_ENV_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subprocess_does_not_inherit_cargo_package_variables() {
        // This test itself runs under cargo, so cargo's package variables are set in its
        // environment.
        let is_removed = |name: &str| {
            cargo().get_envs().any(|(variable, value)| variable == name && value.is_none())
        };
        assert!(is_removed("CARGO_MANIFEST_DIR"));
        assert!(is_removed("CARGO_PKG_NAME"));
        assert!(
            !is_package_variable("CARGO_TARGET_DIR")
                && !is_package_variable("CARGO_HOME")
                && !is_package_variable("CARGO_TERM_COLOR")
        );
    }
}
