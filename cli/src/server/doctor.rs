//! `synod doctor`: checks whether this machine is fit to run a node, before or after the node
//! starts. Each check that warns or fails suggests a fix.

mod certificates;
mod disk;
mod dns;
mod network;

use std::path::Path;

use common::address::Address;
use common::exit::{CommandResult, Exit, Failure};
use common::node_config::load_config;
use common::operations::fetch_status;
use common::output::print_table;
use common::{outln, row};
use node::config::Config;
use node::node_key;
use serde_json::{Value, json};

use crate::server::args::DoctorArgs;
use crate::server::rotate_key;

/// Maximum tolerable clock skew between nodes. Beyond it, presence and token expiry go wrong.
pub(crate) const CLOCK_SKEW_MAX_MS: u64 = 5000;
pub(crate) const CLOCK_SKEW_FIX: &str = "run a time service (chrony) on every machine";

/// The status of a check, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckStatus {
    Ok,
    Skipped,
    Warning,
    Failed,
}

impl CheckStatus {
    fn as_str(self) -> &'static str {
        match self {
            CheckStatus::Ok => "ok",
            CheckStatus::Skipped => "skipped",
            CheckStatus::Warning => "warning",
            CheckStatus::Failed => "failed",
        }
    }
}

/// The result of one check: what it found and, for a warning or failure, how to fix it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckResult {
    pub(crate) name: &'static str,
    pub(crate) status: CheckStatus,
    pub(crate) finding: String,
    pub(crate) fix: Option<String>,
}

impl CheckResult {
    fn ok(name: &'static str, finding: impl Into<String>) -> CheckResult {
        CheckResult { name, status: CheckStatus::Ok, finding: finding.into(), fix: None }
    }

    fn skipped(name: &'static str, reason: impl Into<String>) -> CheckResult {
        CheckResult { name, status: CheckStatus::Skipped, finding: reason.into(), fix: None }
    }

    fn warning(
        name: &'static str,
        finding: impl Into<String>,
        fix: impl Into<String>,
    ) -> CheckResult {
        CheckResult {
            name,
            status: CheckStatus::Warning,
            finding: finding.into(),
            fix: Some(fix.into()),
        }
    }

    fn failed(
        name: &'static str,
        finding: impl Into<String>,
        fix: impl Into<String>,
    ) -> CheckResult {
        CheckResult {
            name,
            status: CheckStatus::Failed,
            finding: finding.into(),
            fix: Some(fix.into()),
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let CheckResult { name, status, finding, fix } = self;
        json!({ "check": name, "state": status.as_str(), "finding": finding, "fix": fix })
    }
}

/// Runs `synod doctor`. The exit code reflects the worst check.
pub(crate) async fn run(args: DoctorArgs) -> CommandResult {
    let checks = run_checks(args.config.as_deref(), &args.operations).await?;
    let worst = checks.iter().map(|check| check.status).max().unwrap_or(CheckStatus::Ok);
    if args.json {
        outln!("{}", report_json(&checks));
    } else {
        let rows = checks.iter().map(|check| {
            let fix = check.fix.as_ref().map(|fix| format!("\n→ {fix}")).unwrap_or_default();
            row![check.status.as_str(), check.name, format!("{}{fix}", check.finding)]
        });
        print_table(&[], rows);
    }
    Ok(match worst {
        CheckStatus::Ok | CheckStatus::Skipped => Exit::Ok,
        CheckStatus::Warning => Exit::Degraded,
        CheckStatus::Failed => Exit::Unhealthy,
    })
}

/// Returns the JSON report for all checks.
pub(crate) fn report_json(checks: &[CheckResult]) -> Value {
    let worst = checks.iter().map(|check| check.status).max().unwrap_or(CheckStatus::Ok);
    let checks: Vec<Value> = checks.iter().map(CheckResult::to_json).collect();
    json!({ "schema": "synod/doctor/v1", "worst": worst.as_str(), "checks": checks })
}

/// Runs all checks. Those that need the node's configuration file are skipped without one.
///
/// # Errors
/// If the configuration file is unreadable or invalid.
pub(crate) async fn run_checks(
    config: Option<&Path>,
    operations: &[Address],
) -> Result<Vec<CheckResult>, Failure> {
    let config = config.map(load_config).transpose()?;
    let listen = config.as_ref().map(|config| &config.listen);
    let mut checks = vec![disk::check_open_files(listen).await, network::check_udp().await];
    match &config {
        Some(config) => {
            checks.push(disk::check_free_space(&config.data));
            checks.push(disk::check_fsync(&config.data));
            checks.push(check_keys(config));
            let running = fetch_status(&config.listen.operations.into()).await.ok();
            let running = running.as_ref();
            checks.extend(network::check_ports_and_peers(&config.listen, running).await);
            checks.push(dns::check(config, running).await);
            checks.extend(certificates::check_all(config, running));
        }
        None => {
            let need_config = ["space", "fsync", "keys", "ports", "peers", "dns", "certificates"];
            let skipped = |name| CheckResult::skipped(name, "needs --config");
            checks.extend(need_config.map(skipped));
        }
    }
    checks.push(
        network::check_clock_skew(&other_operations_ports(config.as_ref(), operations)).await,
    );
    Ok(checks)
}

/// Checks that the node key exists, and that neither it nor the backup key is inside the data
/// directory.
fn check_keys(config: &Config) -> CheckResult {
    if node_key::is_missing(config) {
        let path = node_key::path(&config.data, &config.storage);
        let finding = format!("the node key {} is missing", path.display());
        let fix = "set storage.node_key to the key file of this data directory";
        // If the configured path of the key is outside the data directory, a missing key is only a
        // warning. Such a key may be mounted only while the service runs.
        return if node_key::is_in_data_directory(config) {
            CheckResult::failed("keys", finding, fix)
        } else {
            CheckResult::warning("keys", finding, fix)
        };
    }
    match rotate_key::find_exposed_key(config) {
        Some(key) => CheckResult::warning("keys", key.problem, key.fix),
        None => CheckResult::ok("keys", "the node key is outside the data directory"),
    }
}

/// Returns the operations ports of the other nodes, from the configuration file and the command
/// line.
fn other_operations_ports(config: Option<&Config>, named: &[Address]) -> Vec<Address> {
    let own = config.map(|config| Address::from(config.listen.operations));
    let members = config.iter().flat_map(|config| &config.cluster.nodes);
    let mut all: Vec<Address> = members.map(|member| member.operations.into()).collect();
    all.extend_from_slice(named);
    all.sort_unstable();
    all.dedup();
    all.retain(|address| Some(address) != own.as_ref());
    all
}
