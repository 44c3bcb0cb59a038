//! A fan-out benchmark that compares a Synod group with an MQTT topic that has as many subscribers.
//!
//! Three nodes and mosquitto run throughout and receive the same load in alternating rounds, so
//! that changes in machine speed affect both alike. Synod's load is `synod bench fanout` over
//! WebSocket. The benchmark only measures and has no pass criteria.

mod broker;
mod mqtt_load;

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::value_parser;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::time::poll_until;
use broker::Broker;

const MESSAGE_BYTES: usize = 300;
/// Unmeasured time at the start of each run.
const WARMUP: Duration = Duration::from_secs(1);
/// Time allowed for the servers to start.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Offset from `--port-base`, which puts the broker's ports after those of the nodes.
const BROKER_PORT_OFFSET: u16 = 50;
/// The measured configurations, in the order in which a round runs them.
const ROW_LABELS: [&str; 4] =
    ["synod", "synod, members confirm", "mosquitto, TLS", "mosquitto, no TLS"];

/// Options of the fan-out benchmark.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub struct FanoutArgs {
    /// Number of group members besides the sender.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=1023))]
    pub members: u16,
    /// Numbers of messages in flight, with one result table for each. A message is in flight until
    /// every member has received it.
    #[arg(long, value_delimiter = ',', default_value = "1,4,16", value_parser = value_parser!(u16).range(1..=1024))]
    pub in_flight: Vec<u16>,
    /// Number of runs per configuration. The median is reported.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    pub rounds: u16,
    /// Duration of each run, in seconds.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
    /// First port to listen on.
    #[arg(long, default_value_t = 7900, value_parser = value_parser!(u16).range(1..65_000))]
    pub port_base: u16,
}

/// The result of one run.
#[derive(Debug, Clone, Copy, PartialEq)]
struct FanoutResult {
    deliveries_per_s: f64,
    /// The median time from sending a message until the last member receives it.
    last_member_ms: f64,
}

/// A child process that is sent SIGINT and awaited on drop.
struct ServerProcess(Child);

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = kill_process(Pid::from_child(&self.0), Signal::INT);
        let _ = self.0.wait();
    }
}

impl FanoutArgs {
    /// Benchmarks the binary `synod`. Calls `print_line` with each line of the result tables.
    ///
    /// # Errors
    /// If mosquitto is not installed, a server does not start, or a message is not delivered.
    pub fn run(&self, synod: &Path, mut print_line: impl FnMut(&str)) -> Result<(), String> {
        let dir =
            tempfile::tempdir().map_err(|e| format!("cannot create a temporary directory: {e}"))?;
        let broker = Broker::start(dir.path(), self.port_base + BROKER_PORT_OFFSET)?;
        let synod = || {
            let mut command = Command::new(synod);
            command.env("XDG_CONFIG_HOME", dir.path()).stdin(Stdio::null());
            command
        };
        let _nodes = self.start_nodes(synod, dir.path())?;
        for &in_flight in &self.in_flight {
            let round = |_| {
                Ok([
                    self.bench(&mut synod(), in_flight, &[])?,
                    self.bench(&mut synod(), in_flight, &["--confirm"])?,
                    mqtt_load::measure(self, in_flight, async || broker.connect_tls().await)?,
                    mqtt_load::measure(self, in_flight, async || broker.connect().await)?,
                ])
            };
            let rounds: Vec<_> = (0..self.rounds).map(round).collect::<Result<_, String>>()?;
            print_line(&format!("{} members, {in_flight} in flight", self.members));
            for (row, name) in ROW_LABELS.iter().enumerate() {
                let runs: Vec<FanoutResult> = rounds.iter().map(|round| round[row]).collect();
                print_line(&format!("  {name:<23} {}", format_results(&runs)));
            }
        }
        Ok(())
    }

    fn start_nodes(
        &self,
        synod: impl Fn() -> Command,
        dir: &Path,
    ) -> Result<ServerProcess, String> {
        let mut demo = synod();
        demo.args(["demo", "--no-chaos", "--port-base", &self.port_base.to_string(), "--data"]);
        let demo = demo.arg(dir.join("nodes")).stdout(Stdio::null()).spawn();
        let demo = ServerProcess(demo.map_err(|e| format!("synod demo: {e}"))?);
        let is_healthy = || {
            let output = synod().args(["health", "--ctx", "demo"]).output().ok()?;
            output.status.success().then_some(())
        };
        poll_until(READY_TIMEOUT, POLL_INTERVAL, is_healthy)
            .ok_or("the nodes of synod demo did not become healthy")?;
        Ok(demo)
    }

    fn bench(
        &self,
        synod: &mut Command,
        in_flight: u16,
        extra_args: &[&str],
    ) -> Result<FanoutResult, String> {
        synod
            .args(["bench", "fanout", "--ctx", "demo", "--transport", "ws", "--json"])
            .args(extra_args);
        synod.args([
            format!("--members={}", self.members),
            format!("--in-flight={in_flight}"),
            format!("--size={MESSAGE_BYTES}"),
            format!("--warmup={}s", WARMUP.as_secs()),
            format!("--duration={}s", self.seconds),
        ]);
        let output = synod.output().map_err(|e| format!("synod bench: {e}"))?;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let (rate, last) = (&report["delivered_per_s"], &report["last_member_ms"]["p50"]);
        match (rate.as_f64(), last.as_f64()) {
            (Some(deliveries_per_s), Some(last_member_ms)) if report["errors"] == 0 => {
                Ok(FanoutResult { deliveries_per_s, last_member_ms })
            }
            _ => Err(format!("synod bench: {report} {}", String::from_utf8_lossy(&output.stderr))),
        }
    }
}

/// Formats the medians and the throughput range of one or more runs.
fn format_results(runs: &[FanoutResult]) -> String {
    let sorted = |metric: fn(&FanoutResult) -> f64| {
        let mut all: Vec<f64> = runs.iter().map(metric).collect();
        all.sort_unstable_by(f64::total_cmp);
        all
    };
    let (rates, times) = (sorted(|run| run.deliveries_per_s), sorted(|run| run.last_member_ms));
    let (middle, last) = (runs.len() / 2, runs.len() - 1);
    format!(
        "{:>7.0} deliveries a second ({:.0} to {:.0}), the last member after {:.2} ms",
        rates[middle], rates[0], rates[last], times[middle]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_show_medians_and_throughput_range() {
        let runs =
            [(900.0, 1.0), (100.0, 2.5), (200.0, 9.0)].map(|(deliveries_per_s, last_member_ms)| {
                FanoutResult { deliveries_per_s, last_member_ms }
            });
        let expected = "    200 deliveries a second (100 to 900), the last member after 2.50 ms";
        assert_eq!(format_results(&runs), expected);
    }
}
