//! `cargo xtask jepsen …`: builds the black-box test harness in release mode, and then runs it. It
//! also builds `synod`, unless `--synod` names an existing binary.
//!
//! The exit code is that of the harness: 0 valid, 1 violated, 2 unknown, 3 harness failure, 77
//! skipped.

use std::process::ExitCode;

use crate::{paths, subprocess};

/// The exit code when there is no verdict.
pub(crate) const EXIT_HARNESS_FAILURE: u8 = 3;
const BUILD: [&str; 5] =
    ["build", "--release", "--no-default-features", "--package", "synod-jepsen"];

/// Builds the harness and runs it with `arguments`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let mut build = subprocess::cargo();
    build.args(BUILD);
    if !arguments.iter().any(|argument| argument.starts_with("--synod")) {
        // Build the product in the same cargo invocation as the harness, so that shared
        // dependencies get the same features and are built once.
        build.args(["--package", "synod"]);
    }
    if !subprocess::succeeds(&mut build) {
        return ExitCode::from(EXIT_HARNESS_FAILURE);
    }
    let status =
        subprocess::program(paths::target_dir().join("release/jepsen")).args(arguments).status();
    let code = status.ok().and_then(|status| status.code());
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(EXIT_HARNESS_FAILURE))
}
