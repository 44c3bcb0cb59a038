//! Validates deployment files with external tools: `systemd-analyze`, `promtool`, `helm` and
//! `actionlint`. A tool that is not installed is skipped, except in CI.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::finding::report_missing_tool;
use crate::paths;
use crate::subprocess::is_installed;

const UNIT: &str = "deploy/systemd/synod.service";
const WORKFLOWS: &str = ".github/workflows";
const CHART: &str = "deploy/helm/synod";
/// The highest acceptable exposure score from `systemd-analyze security`, in tenths.
const EXPOSURE_MAX: &str = "20";
/// The text that identifies a systemd warning about our unit. In the output, it comes after the
/// path of the unit's directory.
const UNIT_WARNING: &str = "synod.service:";
const RULES: &str = "deploy/prometheus/alerts.yaml";
/// `promtool` unit tests: input series and the alerts that they must fire.
const RULE_TESTS: &str = "deploy/prometheus/alerts_test.yaml";

/// Runs every installed tool. Returns whether all of them passed.
pub(crate) fn run_external_checks() -> bool {
    let root = paths::workspace_root();
    let dir = root.join("target").join("deploy");
    if std::fs::create_dir_all(&dir).is_err() {
        eprintln!("failed: cannot create {}", dir.display());
        return false;
    }
    let mut passed = true;
    if is_installed("systemd-analyze", "--version") {
        let unit = write_test_unit(root, &dir);
        let unit = unit.to_str().expect("the path is valid UTF-8");
        passed &= run_tool("systemd unit", "systemd-analyze", &["verify", "--man=no", unit]);
        let threshold = format!("--threshold={EXPOSURE_MAX}");
        let security = ["security", "--offline=yes", "--no-pager", threshold.as_str(), unit];
        passed &= run_tool("systemd sandbox", "systemd-analyze", &security);
    } else {
        passed &= report_missing_tool("systemd unit", "systemd-analyze");
    }
    if is_installed("promtool", "--version") {
        let rules = root.join(RULES);
        let rules = rules.to_str().expect("the path is valid UTF-8");
        passed &= run_tool("alert rules", "promtool", &["check", "rules", rules]);
        let tests = root.join(RULE_TESTS);
        let tests = tests.to_str().expect("the path is valid UTF-8");
        passed &= run_tool("alert rule tests", "promtool", &["test", "rules", tests]);
    } else {
        passed &= report_missing_tool("alert rules", "promtool");
    }
    if is_installed("helm", "version") {
        let chart = root.join(CHART);
        let chart = chart.to_str().expect("the path is valid UTF-8");
        passed &= run_tool("helm chart", "helm", &["lint", "--strict", chart]);
        passed &= run_tool("helm template", "helm", &["template", "synod", chart]);
    } else {
        passed &= report_missing_tool("helm chart", "helm");
    }
    if is_installed("actionlint", "--version") {
        let files =
            std::fs::read_dir(root.join(WORKFLOWS)).expect("the directory exists").flatten();
        let files = Vec::from_iter(files.map(|file| file.path().display().to_string()));
        let files = Vec::from_iter(files.iter().map(String::as_str));
        passed &= run_tool("workflows", "actionlint", &files);
    } else {
        passed &= report_missing_tool("workflows", "actionlint");
    }
    passed
}

/// Writes a copy of the unit that runs `/bin/true`, because `systemd-analyze` requires the
/// executable to exist.
fn write_test_unit(root: &Path, dir: &Path) -> PathBuf {
    let unit = std::fs::read_to_string(root.join(UNIT)).unwrap_or_default();
    let path = dir.join("synod.service");
    std::fs::write(&path, unit.replace("/usr/bin/synod", "/bin/true"))
        .expect("the directory was just created");
    path
}

fn run_tool(label: &str, program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let passed = output.as_ref().is_ok_and(|output| {
        // Also look for warnings about our unit, because systemd only prints a warning for an
        // unknown key and still succeeds.
        output.status.success() && !String::from_utf8_lossy(&output.stderr).contains(UNIT_WARNING)
    });
    if passed {
        println!("ok: {label}");
    } else {
        let details = output.map_or_else(
            |error| error.to_string(),
            |output| {
                format!(
                    "{}{}",
                    String::from_utf8_lossy(&output.stdout),
                    String::from_utf8_lossy(&output.stderr)
                )
            },
        );
        eprintln!("{details}\nfailed: {label}");
    }
    passed
}
