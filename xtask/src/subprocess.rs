//! Starts subprocesses without the environment variables that `cargo run` sets for this package.
//!
//! Some build scripts (such as ring's) depend on those variables. A build that inherited them would
//! be redone by the next build from a shell, and vice versa.

use std::ffi::OsStr;
use std::process::Command;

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

fn is_package_variable(name: &str) -> bool {
    PACKAGE_ENV_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subprocess_does_not_inherit_cargo_package_variables() {
        // This test also runs under cargo, so the variables are set.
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
