//! Runs system tools (`ip`, `nft`, `mount` …) and reports their stderr when they fail.

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Command, Stdio};

use super::error::{ErrorContext as _, HarnessError};

/// Runs a program to completion and returns its stdout.
///
/// # Errors
/// If it cannot be started or exits with a non-zero status. The error includes its stderr.
pub(crate) fn run<S: AsRef<OsStr>>(program: &str, arguments: &[S]) -> Result<String, HarnessError> {
    let mut command = Command::new(program);
    command.args(arguments);
    run_command(command, None)
}

/// Runs a command line that is split at whitespace, without quoting.
pub(crate) fn run_line(line: &str) -> Result<String, HarnessError> {
    let mut words = line.split_whitespace();
    let program = words.next().expect("the command line should not be empty");
    run(program, &words.collect::<Vec<_>>())
}

/// Runs `command` to completion with `input` on stdin, and returns its stdout.
pub(crate) fn run_command(
    mut command: Command,
    input: Option<&str>,
) -> Result<String, HarnessError> {
    let description = describe(&command);
    command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context(&description)?;
    if let Some(input) = input {
        let mut stdin = child.stdin.take().expect("stdin was configured as a pipe");
        stdin.write_all(input.as_bytes()).context(&description)?;
    }
    let output = child.wait_with_output().context(&description)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(HarnessError::new(format!("{description}: {}: {}", output.status, stderr.trim())))
}

fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ")
}

/// Returns whether `program` is in `PATH`, `/usr/sbin` or `/sbin`.
#[must_use]
pub(crate) fn is_installed(program: &str) -> bool {
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&dirs)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .any(|dir| dir.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_command_reports_command_line_and_stderr() {
        assert_eq!(run_line("echo a b").expect("echo should succeed"), "a b\n");
        let error = run_line("ls /nowhere/at/all")
            .expect_err("listing a missing directory should fail")
            .to_string();
        assert!(error.contains("ls /nowhere/at/all") && error.contains("No such file"), "{error}");
        assert!(run_line("no-such-tool-anywhere").is_err());
        assert!(is_installed("sh") && !is_installed("no-such-tool-anywhere"));
    }
}
