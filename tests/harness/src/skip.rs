//! Reporting for tests that must be skipped because they need root, loop devices or namespaces.
//! Root in CI has all of these, so a skip there is a failure.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;

/// Reports that the current test was skipped, and why. Writes directly to stderr, bypassing the
/// test harness's output capture.
///
/// # Panics
/// When running as root in CI.
#[track_caller]
pub fn report_skipped(reason: &str) {
    let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    let is_ci = std::env::var_os("CI").is_some();
    assert!(!(is_root && is_ci), "this test must not be skipped as root in CI: {reason}");
    let test = std::thread::current();
    let name = test.name().unwrap_or_default();
    let _ = writeln!(std::io::stderr(), "SKIPPED: {name}: {reason}");
}
