//! Runs rustfmt, clippy, rustdoc and cargo-deny.

use std::process::Stdio;

use crate::subprocess;

/// Returns whether the code is formatted.
pub(crate) fn check_formatting() -> bool {
    report_step("formatting", cargo(&["fmt", "--all", "--check"]))
}

/// Returns whether the whole workspace, including tests and benches, is free of clippy warnings.
pub(crate) fn check_clippy() -> bool {
    let arguments = ["clippy", "--workspace", "--all-targets", "--quiet", "--", "-D", "warnings"];
    report_step("clippy", cargo(&arguments))
}

/// Returns whether the workspace's documentation builds without a rustdoc warning.
pub(crate) fn check_docs() -> bool {
    let status = subprocess::cargo()
        .args(["doc", "--workspace", "--no-deps", "--keep-going", "--quiet"])
        .env("RUSTDOCFLAGS", "-D warnings")
        .stdin(Stdio::null())
        .status();
    report_step("rustdoc", status.is_ok_and(|status| status.success()))
}

/// Returns whether cargo-deny accepts all dependencies. Reports the check as skipped if it is not
/// installed.
pub(crate) fn check_dependencies() -> bool {
    let installed = subprocess::cargo()
        .args(["deny", "--version"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());
    if installed {
        report_step("dependencies", cargo(&["deny", "check", "bans", "licenses", "sources"]))
    } else {
        println!("skipped: dependencies (cargo-deny is not installed)");
        true
    }
}

/// Applies clippy's automatic fixes, then formats the code.
pub(crate) fn fix() -> bool {
    let clippy =
        ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"];
    report_step("clippy", cargo(&clippy)) & report_step("formatting", cargo(&["fmt", "--all"]))
}

fn cargo(arguments: &[&str]) -> bool {
    let status = subprocess::cargo().args(arguments).stdin(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

fn report_step(name: &str, passed: bool) -> bool {
    if passed {
        println!("ok: {name}");
    } else {
        eprintln!("failed: {name}");
    }
    passed
}
