//! Runs rustfmt, clippy, rustdoc, cargo-deny, Prettier and ESLint.

use std::process::Stdio;

use crate::{finding, pgo, subprocess, web};

/// The npm package that has Prettier, ESLint and their settings.
const LINT_PACKAGE: &str = "clients";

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

/// Returns whether the shipped binary, which has no test hooks, compiles without a warning.
pub(crate) fn check_shipped_features() -> bool {
    let arguments =
        [&["clippy", "--locked", "--quiet"], &pgo::SELECTION[..], &["--", "-D", "warnings"]];
    report_step("shipped features", cargo(&arguments.concat()))
}

/// Returns whether cargo-deny accepts all dependencies.
pub(crate) fn check_dependencies() -> bool {
    if !subprocess::is_installed("cargo-deny", "--version") {
        return finding::report_missing_tool("dependencies", "cargo-deny");
    }
    report_step("dependencies", cargo(&["deny", "check", "bans", "licenses", "sources"]))
}

/// Returns whether all TypeScript, JavaScript and Svelte is formatted and free of ESLint findings.
pub(crate) fn check_javascript() -> bool {
    install_javascript_tools()
        && web::run_both(
            || run_javascript_tool("eslint", &[]),
            || run_javascript_tool("prettier", &["--check"]),
        )
}

fn install_javascript_tools() -> bool {
    let installed = web::install(LINT_PACKAGE);
    if !installed {
        eprintln!("failed: cannot install Prettier and ESLint; they need Node.js 20 and npm");
    }
    installed
}

fn run_javascript_tool(name: &str, options: &[&str]) -> bool {
    let arguments = [&["run", "--silent", name, "--"], options].concat();
    report_step(name, web::npm(LINT_PACKAGE, &arguments))
}

/// Applies the linters' automatic fixes, then formats the code.
pub(crate) fn fix() -> bool {
    let clippy =
        ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"];
    let mut passed = report_step("clippy", cargo(&clippy));
    passed &= report_step("formatting", cargo(&["fmt", "--all"]));
    if !install_javascript_tools() {
        return false;
    }
    passed &= run_javascript_tool("eslint", &["--fix"]);
    passed & run_javascript_tool("prettier", &["--write"])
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
