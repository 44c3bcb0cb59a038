//! The lifecycle test: performs operator actions on a cluster while clients send at half its
//! capacity.
//!
//! The cluster grows, transfers leadership, drains a node, replaces a node that lost its disk,
//! shrinks, does a rolling restart, and has nodes killed repeatedly. For each step the test
//! measures the p99 and maximum acknowledgement latency before and during it. It also counts failed
//! sends, and finally reads every conversation from every node. All actions use the `synod` CLI.
//! Root is needed only with `--partitions`, where each step starts while another node is isolated.

mod checks;
mod local_cluster;
mod network;
mod steps;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use harness::load::{BackgroundLoad, Pace, compare_history, user};
use local_cluster::LocalCluster;
use network::LifecycleNetwork;
use synod_client::{Config, Transport};

use crate::latency::percentile;

/// Maximum factor by which p99 acknowledgement latency may rise during a cluster change.
pub const CHANGE_SLOWDOWN_MAX: f64 = 5.0;
/// Maximum send stall when a node is killed or isolated, in milliseconds.
pub const STALL_MS_MAX: u64 = 1000;
/// Maximum send stall during a leadership transfer, in milliseconds.
pub const TRANSFER_STALL_MS_MAX: u64 = 200;
/// Maximum time to replace a node that holds 2 GiB with a new voter.
pub const LARGE_REPLACEMENT_TIME_MAX: Duration = Duration::from_secs(120);
/// Maximum CPU use of an idle node, as a fraction of one core.
pub const IDLE_CPU_MAX: f64 = 0.03;
/// Number of shards in the idle test.
const IDLE_SHARDS: u32 = 64;
/// The send rate, as a fraction of the capacity of a five-node cluster. Five is the largest number
/// of nodes that share the machine at any time during the test.
const LOAD_FRACTION: f64 = 0.5;
/// Duration of the capacity measurement.
const CAPACITY_SECONDS: u64 = 10;
/// How long to fill the cluster by sending at full speed, before measuring capacity or repeating
/// one kind of change.
///
/// An empty cluster would give misleading results. It has not had to compact any tables yet, so it
/// reaches a rate that it cannot sustain. It also has no data to transfer between nodes.
const FILL_SECONDS: u64 = 30;
/// Number of clients. Each is the only sender in its conversation.
const CLIENTS: usize = 64;
/// One in this many recipients is connected, as in `synod bench send`.
const ONLINE_RECIPIENT_ONE_IN: usize = 16;
/// The message size of `synod bench send`.
const BENCH_BYTES: usize = 300;
/// The report lists at most this many failed sends, and at most this many differences between the
/// acknowledged messages and the nodes' logs.
const DIFFERENCES_MAX: usize = 10;

/// Options of the lifecycle test.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub struct LifecycleArgs {
    /// Start the nodes with this older binary, which turns the rolling restart into an upgrade.
    #[arg(long)]
    pub previous_release: Option<PathBuf>,
    /// Duration of the baseline measured before each step, in seconds.
    #[arg(long, default_value_t = 5)]
    pub seconds: u64,
    /// Number of node kills at the end, one at a time.
    #[arg(long, default_value_t = 30)]
    pub kills: u32,
    /// Number of leadership transfers.
    #[arg(long, default_value_t = 20)]
    pub transfers: u32,
    /// Repeat only one kind of step.
    #[arg(long)]
    pub only: Option<LifecycleMode>,
    /// Send rate in messages per second. Defaults to half the measured capacity.
    #[arg(long)]
    pub rate: Option<f64>,
    /// First port to listen on.
    #[arg(long, default_value_t = 7800)]
    pub port_base: u16,
    /// Traffic pattern of the clients.
    #[arg(long, value_enum, default_value_t = TrafficPattern::Bench)]
    pub traffic: TrafficPattern,
    /// Run in network namespaces and start each step while another node is isolated. Needs root.
    #[arg(long)]
    pub partitions: bool,
    /// Judge a planned change only by the longest time that sends stalled, with the same limit as
    /// for a node kill. The rise in p99 latency is then reported but not limited.
    #[arg(long)]
    pub stalls_only: bool,
}

/// A single kind of step to repeat instead of the full lifecycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LifecycleMode {
    /// Transfer a shard's leadership repeatedly.
    LeaderTransfers,
    /// Replace two of five nodes that lose their disks, one after the other.
    Replacements,
    /// Replace one of five nodes that hold 2 GiB each.
    LargeReplacement,
    /// Perform three rolling restarts of five nodes.
    Restarts,
    /// Measure the CPU use of five idle nodes with 64 shards.
    Idle,
}

/// The size and recipients of the clients' messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum TrafficPattern {
    /// Send 300-byte messages, with only one in 16 recipients connected. This is the load with
    /// which `synod bench send` measures the capacity.
    Bench,
    /// Send short messages that are all delivered and confirmed. The confirmations double the
    /// number of commands, so the default rate nearly saturates the cluster.
    Confirmed,
}

impl TrafficPattern {
    /// Returns the user ids of client `number` and of its recipient. The recipient is either the
    /// next client or a user who never connects.
    fn pair(self, number: usize) -> [UserId; 2] {
        let is_offline = self == Self::Bench && !number.is_multiple_of(ONLINE_RECIPIENT_ONE_IN);
        let recipient = if is_offline { CLIENTS } else { (number + 1) % CLIENTS };
        [number, recipient].map(|number| user(&format!("life-{number}")))
    }

    /// Starts sending `rate` messages per second in total.
    fn start(self, cluster: &LocalCluster, rate: f64) -> Result<BackgroundLoad, String> {
        let config = Config::new(cluster.all_addresses(), cluster.ca_pem()?);
        let config = Config { transport: Transport::WebSocket, ..config };
        let pairs: Vec<_> = (0..CLIENTS).map(|number| self.pair(number)).collect();
        let bytes = if self == Self::Bench { BENCH_BYTES } else { 0 };
        BackgroundLoad::start_with(&config, &pairs, Pace::OpenLoop { rate, bytes })
            .map_err(|error| format!("cannot sign up the clients: {error}"))
    }
}

/// The acknowledgement latencies that clients observed during one step.
#[derive(Debug, Clone, PartialEq)]
pub struct StepResult {
    /// A description of the step.
    pub name: String,
    /// The time until the cluster was stable again.
    pub took: Duration,
    /// The number of messages acknowledged during the step.
    pub acknowledged: usize,
    /// The p99 latency before the step, in milliseconds.
    pub baseline_p99_ms: f64,
    /// The maximum latency before the step, in milliseconds.
    pub baseline_max_ms: u64,
    /// The p99 latency during the step, in milliseconds.
    pub p99_ms: f64,
    /// The maximum latency during the step, in milliseconds.
    pub max_ms: u64,
    /// When the slowest message was scheduled to be sent, relative to the start of the step.
    pub slowest_due_after: Duration,
    /// The kind of step, which determines the limit that the step must meet.
    pub kind: StepKind,
}

/// The kind of a step, which determines its latency limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepKind {
    /// A planned change to the cluster. [`CHANGE_SLOWDOWN_MAX`] limits how much it may slow down
    /// sends.
    Change,
    /// A planned change in a run with `--stalls-only`. It is judged only by how long sends stall,
    /// with the same limit as for a node kill.
    ChangeByStall,
    /// A replacement that copies gigabytes and saturates the disk that all nodes share. Only its
    /// duration is limited.
    LargeReplacement,
    /// A node was killed. Sends may stall until the failure is detected.
    Kill,
    /// A node was isolated or reconnected. Sends may stall for as long as after a kill.
    Partition,
    /// A leadership transfer. Sends may stall briefly.
    LeaderTransfer,
}

impl StepResult {
    /// Returns whether the step met its limit.
    #[must_use]
    pub fn is_within_limit(&self) -> bool {
        match self.kind {
            StepKind::Kill | StepKind::Partition | StepKind::ChangeByStall => {
                self.max_ms <= STALL_MS_MAX
            }
            StepKind::LeaderTransfer => self.max_ms <= TRANSFER_STALL_MS_MAX,
            StepKind::Change => self.p99_ms <= CHANGE_SLOWDOWN_MAX * self.baseline_p99_ms,
            StepKind::LargeReplacement => self.took <= LARGE_REPLACEMENT_TIME_MAX,
        }
    }
}

/// The results of a lifecycle test.
#[derive(Debug, Clone, Default)]
pub struct LifecycleReport {
    /// The target send rate, in messages per second.
    pub rate: f64,
    /// The steps in order.
    pub steps: Vec<StepResult>,
    /// The number of acknowledged messages.
    pub acknowledged: usize,
    /// The number of failed sends.
    pub failed: usize,
    /// The first few differences between the acknowledged messages and a node's log.
    pub differences: Vec<String>,
    /// The number of messages in the final reads, summed over all nodes.
    pub messages_read: usize,
    /// The highest CPU use of an idle node as a fraction of a core, or 0 if not measured.
    pub idle_cpu: f64,
}

impl LifecycleReport {
    /// Returns 0 if the test passed, or 1 if a message was lost, a send failed or a limit was
    /// exceeded.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        let is_consistent =
            self.failed == 0 && self.differences.is_empty() && self.messages_read > 0;
        let stalled = self.stall_percentile(StepKind::Kill, 99) > STALL_MS_MAX
            || self.stall_percentile(StepKind::Partition, 99) > STALL_MS_MAX
            || self.stall_percentile(StepKind::LeaderTransfer, 99) > TRANSFER_STALL_MS_MAX;
        let mut changes = self
            .steps_of_kind(StepKind::Change)
            .chain(self.steps_of_kind(StepKind::ChangeByStall))
            .chain(self.steps_of_kind(StepKind::LargeReplacement));
        let over_limit = self.idle_cpu > IDLE_CPU_MAX || !changes.all(StepResult::is_within_limit);
        u8::from(!is_consistent || stalled || over_limit)
    }

    fn steps_of_kind(&self, kind: StepKind) -> impl Iterator<Item = &StepResult> {
        self.steps.iter().filter(move |step| step.kind == kind)
    }

    /// Takes the maximum latency of each step of `kind`, and returns a percentile (nearest rank) of
    /// these values in milliseconds. With fewer than 100 steps, p99 is the maximum.
    #[must_use]
    pub fn stall_percentile(&self, kind: StepKind, percent: usize) -> u64 {
        let mut stalls: Vec<u64> = self.steps_of_kind(kind).map(|step| step.max_ms).collect();
        percentile(&mut stalls, percent).unwrap_or_default()
    }
}

impl fmt::Display for StepResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StepResult { name, took, acknowledged, baseline_p99_ms, p99_ms, .. } = self;
        let baseline = self.baseline_max_ms;
        let longest = self.max_ms;
        let mark = if self.is_within_limit() { "" } else { "  TOO LONG" };
        write!(
            f,
            "{name:<34} {:>6.1} s  {acknowledged:>7} acked  p99 {baseline_p99_ms:>6.1} -> \
             {p99_ms:>6.1} ms  max {baseline:>4} -> {longest:>5} ms, {:.1} s into the \
             step{mark}",
            took.as_secs_f64(),
            self.slowest_due_after.as_secs_f64()
        )
    }
}

impl fmt::Display for LifecycleReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kills = self.steps_of_kind(StepKind::Kill).count();
        let transfers = self.steps_of_kind(StepKind::LeaderTransfer).count();
        writeln!(
            f,
            "{:.0} messages per second; {} acknowledged, {} failed; {} read back, {} differences",
            self.rate,
            self.acknowledged,
            self.failed,
            self.messages_read,
            self.differences.len()
        )?;
        for difference in &self.differences {
            writeln!(f, "  {difference}")?;
        }
        writeln!(
            f,
            "{transfers} leadership transfers, stall p50 {} ms, p99 {} ms",
            self.stall_percentile(StepKind::LeaderTransfer, 50),
            self.stall_percentile(StepKind::LeaderTransfer, 99)
        )?;
        if let partitions @ 1.. = self.steps_of_kind(StepKind::Partition).count() {
            let stall = self.stall_percentile(StepKind::Partition, 99);
            writeln!(f, "{partitions} isolations and reconnections, stall p99 {stall} ms")?;
        }
        write!(f, "{kills} kills, stall p99 {} ms", self.stall_percentile(StepKind::Kill, 99))
    }
}

impl LifecycleArgs {
    /// Runs the test against the binary `synod`. Calls `print_line` after every step.
    ///
    /// # Errors
    /// If the cluster cannot be set up or does not complete a step.
    pub fn run(
        &self,
        synod: &Path,
        print_line: impl FnMut(&str) + Send,
    ) -> Result<LifecycleReport, String> {
        if !self.partitions {
            return self.run_steps(synod, None, print_line);
        }
        let network = Arc::new(LifecycleNetwork::create(synod)?);
        // Threads and processes spawned inside the namespace inherit it.
        let result = network
            .client_namespace()
            .run_inside(|| self.run_steps(synod, Some(&network), print_line));
        result.map_err(|error| error.to_string())?
    }

    fn run_steps(
        &self,
        synod: &Path,
        network: Option<&Arc<LifecycleNetwork>>,
        mut print_line: impl FnMut(&str),
    ) -> Result<LifecycleReport, String> {
        let rate = match self.rate {
            Some(rate) => rate,
            None => LOAD_FRACTION * self.measure_capacity(synod, network)?,
        };
        let mut cluster = LocalCluster::bootstrap(self, synod, network.cloned())?;
        let idle_cpu = match self.only {
            Some(LifecycleMode::Idle) => steps::measure_idle_cpu(&mut cluster, &mut print_line)?,
            _ => 0.0,
        };
        print_line(&format!(
            "{} nodes; clients send {rate:.0} messages per second",
            cluster.node_ids().len()
        ));
        let load = self.traffic.start(&cluster, rate)?;
        let mut report = LifecycleReport { rate, idle_cpu, ..LifecycleReport::default() };
        let result = steps::run(self, &mut cluster, &load, |mut step| {
            if self.stalls_only && step.kind == StepKind::Change {
                step.kind = StepKind::ChangeByStall;
            }
            print_line(&step.to_string());
            report.steps.push(step);
        });
        let (runtime, sent, failed) = load.finish();
        result?;
        report.acknowledged = sent.iter().map(|sent| sent.receipts.len()).sum();
        report.failed = failed.len();
        let nodes = cluster.addresses();
        let ca = cluster.ca_pem()?;
        let (read, differences) = runtime.block_on(compare_history(&sent, &failed, &nodes, &ca))?;
        let failures = failed.iter().map(|(text, error)| format!("failed: {text}: {error}"));
        report.differences = failures.take(DIFFERENCES_MAX).collect();
        report.differences.extend(differences.into_iter().take(DIFFERENCES_MAX));
        report.messages_read = read;
        Ok(report)
    }

    /// Returns the sustained throughput of an otherwise idle five-node cluster, in messages per
    /// second.
    fn measure_capacity(
        &self,
        synod: &Path,
        network: Option<&Arc<LifecycleNetwork>>,
    ) -> Result<f64, String> {
        let mut cluster = LocalCluster::bootstrap(self, synod, network.cloned())?;
        cluster.grow()?;
        cluster.measure_throughput(FILL_SECONDS)?;
        cluster.measure_throughput(CAPACITY_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(kind: StepKind, baseline_p99_ms: f64, p99_ms: f64, max_ms: u64) -> StepResult {
        let name = "step".to_owned();
        let took = Duration::from_secs(1);
        let baseline_max_ms = 0;
        StepResult {
            name,
            took,
            acknowledged: 1,
            baseline_p99_ms,
            baseline_max_ms,
            p99_ms,
            max_ms,
            slowest_due_after: Duration::ZERO,
            kind,
        }
    }

    fn passing_report() -> LifecycleReport {
        let steps =
            vec![step(StepKind::Change, 10.0, 49.0, 2000), step(StepKind::Kill, 10.0, 900.0, 990)];
        LifecycleReport {
            rate: 1.0,
            steps,
            acknowledged: 5,
            messages_read: 15,
            ..LifecycleReport::default()
        }
    }

    #[test]
    fn report_fails_on_errors_differences_or_exceeded_limits() {
        assert_eq!(passing_report().exit_code(), 0);
        assert_eq!(LifecycleReport { failed: 1, ..passing_report() }.exit_code(), 1);
        assert_eq!(
            LifecycleReport { differences: vec!["one".to_owned()], ..passing_report() }.exit_code(),
            1
        );
        assert_eq!(
            LifecycleReport { messages_read: 0, ..passing_report() }.exit_code(),
            1,
            "a run without final reads must not pass"
        );
        assert_eq!(
            [0.03, 0.031]
                .map(|idle_cpu| LifecycleReport { idle_cpu, ..passing_report() }.exit_code()),
            [0, 1]
        );
        let slow = vec![step(StepKind::Change, 10.0, 51.0, 60)];
        assert_eq!(LifecycleReport { steps: slow, ..passing_report() }.exit_code(), 1);
        let by_stall = |max_ms| {
            let steps = vec![step(StepKind::ChangeByStall, 10.0, 51.0, max_ms)];
            LifecycleReport { steps, ..passing_report() }.exit_code()
        };
        assert_eq!([1000, 1001].map(by_stall), [0, 1]);
        let large = |seconds| {
            let took = Duration::from_secs(seconds);
            LifecycleReport {
                steps: vec![StepResult { took, ..step(StepKind::LargeReplacement, 1.0, 9.0, 9) }],
                ..passing_report()
            }
            .exit_code()
        };
        assert_eq!([120, 121].map(large), [0, 1]);
        let stalled = vec![step(StepKind::Kill, 10.0, 10.0, 1001)];
        assert_eq!(LifecycleReport { steps: stalled, ..passing_report() }.exit_code(), 1);
        let partitioned = vec![step(StepKind::Partition, 10.0, 10.0, 1001)];
        assert_eq!(LifecycleReport { steps: partitioned, ..passing_report() }.exit_code(), 1);
        let transfer = vec![step(StepKind::LeaderTransfer, 10.0, 190.0, 200)];
        assert_eq!(LifecycleReport { steps: transfer, ..passing_report() }.exit_code(), 0);
        let transfer = vec![step(StepKind::LeaderTransfer, 10.0, 10.0, 201)];
        assert_eq!(LifecycleReport { steps: transfer, ..passing_report() }.exit_code(), 1);
    }

    #[test]
    fn p99_ignores_one_outlier_in_100_but_not_in_10() {
        let p99_stall = |kills: usize| {
            let mut steps = vec![step(StepKind::Kill, 1.0, 1.0, 300); kills - 1];
            steps.push(step(StepKind::Kill, 1.0, 1.0, 5000));
            LifecycleReport { steps, ..passing_report() }.stall_percentile(StepKind::Kill, 99)
        };
        assert_eq!((p99_stall(10), p99_stall(100)), (5000, 300));
    }
}
