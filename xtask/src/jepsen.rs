//! `cargo xtask jepsen …`: builds the product and the black-box test harness in release mode, then
//! runs the harness.
//!
//! The exit code is that of the harness: 0 valid, 1 violated, 2 unknown, 3 harness failure, 77
//! skipped.

use std::process::ExitCode;

use crate::{paths, subprocess};

/// The exit code when there is no verdict.
pub(crate) const EXIT_HARNESS_FAILURE: u8 = 3;
/// One cargo invocation builds both packages, so shared dependencies get the same features and are
/// built once. The binary is the one that is shipped, without test hooks.
pub(crate) const BUILD: [&str; 7] =
    ["build", "--release", "--no-default-features", "--package", "synod", "--package", "jepsen"];

/// Builds the harness and runs it with `arguments`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    if !subprocess::succeeds(subprocess::cargo().args(BUILD)) {
        return ExitCode::from(EXIT_HARNESS_FAILURE);
    }
    let status =
        subprocess::program(paths::target_dir().join("release/jepsen")).args(arguments).status();
    let code = status.ok().and_then(|status| status.code());
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(EXIT_HARNESS_FAILURE))
}
