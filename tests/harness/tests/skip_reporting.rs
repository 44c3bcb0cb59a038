//! Tests that a skipped test reports why it was skipped, and that skipping is a failure for root in
//! CI.

use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use harness::report_skipped;

/// Environment variable that passes the skip reason to the child process.
const SKIP_REASON_ENV: &str = "SYNOD_TEST_SKIP_REASON";

/// The child process of the next test. Does nothing when run on its own.
#[test]
fn child_skips_when_asked() {
    if let Ok(reason) = std::env::var(SKIP_REASON_ENV) {
        report_skipped(&reason);
    }
}

#[test]
fn skip_is_reported_and_fails_as_root_in_ci() {
    let child = |ci: Option<&str>| {
        let mut child = Command::new(std::env::current_exe().expect("this program has a path"));
        child.args(["--exact", "child_skips_when_asked"]);
        child
            .env(SKIP_REASON_ENV, "there is no moon")
            .env_remove("CI")
            .envs(ci.map(|ci| ("CI", ci)));
        child.output().expect("it runs")
    };
    let outside_ci = child(None);
    let stderr = String::from_utf8_lossy(&outside_ci.stderr);
    assert!(outside_ci.status.success(), "{stderr}");
    assert!(stderr.contains("there is no moon"), "{stderr}");
    let is_root = std::fs::metadata("/proc/self").expect("Linux").uid() == 0;
    assert_eq!(child(Some("true")).status.success(), !is_root);
}
