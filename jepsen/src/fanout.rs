//! One sender and a group of connected members, beside a topic of the same width on an MQTT broker.
//!
//! Three nodes and mosquitto run all the while, and are given the same load in turn, round after round: a machine that changes its
//! speed changes it for both. Ours is `synod bench fanout` by WebSocket. It measures, and judges nothing.

mod broker;
mod topic;

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::value_parser;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::time::within;
use broker::Broker;

/// Bytes of a message.
const MESSAGE_BYTES: usize = 300;
/// Of each run, before anything is counted.
const WARMUP: Duration = Duration::from_secs(1);
/// How long servers may take to start, and how often they are looked at meanwhile.
const READY_WITHIN: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(100);
/// The broker's ports come after those of the nodes.
const BROKER_PORT: u16 = 50;
/// Who is measured, in the order of a round.
const ROWS: [&str; 4] = ["synod", "synod, members confirm", "mosquitto, TLS", "mosquitto, no TLS"];

/// What to measure.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub struct Fanout {
    /// Members besides the sender.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=1023))]
    pub members: u16,
    /// Messages under way at once, a table for each: the next is sent when one of them is with every member.
    #[arg(long, value_delimiter = ',', default_value = "1,4,16", value_parser = value_parser!(u16).range(1..=1024))]
    pub under_way: Vec<u16>,
    /// Runs of each; their medians are told.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    pub rounds: u16,
    /// Seconds of one run.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
    /// First port.
    #[arg(long, default_value_t = 7900, value_parser = value_parser!(u16).range(1..65_000))]
    pub port_base: u16,
}

/// What one run came to.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Figures {
    deliveries_per_s: f64,
    /// The median time from sending until the last member has it.
    last_member_ms: f64,
}

/// A server, which is interrupted when this is dropped, and waited for.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Who has ended by itself is not there to be told.
        let _ = kill_process(Pid::from_child(&self.0), Signal::INT);
        let _ = self.0.wait();
    }
}

impl Fanout {
    /// Measures the binary `synod`; `tell` is given each line of the tables.
    ///
    /// # Errors
    /// When mosquitto is not installed, a server does not start, or a message did not arrive, in words.
    pub fn run(&self, synod: &Path, mut tell: impl FnMut(&str)) -> Result<(), String> {
        let home = tempfile::tempdir().map_err(|e| format!("a folder for the servers: {e}"))?;
        let broker = Broker::start(home.path(), self.port_base + BROKER_PORT)?;
        let synod = || {
            let mut command = Command::new(synod);
            command.env("XDG_CONFIG_HOME", home.path()).stdin(Stdio::null());
            command
        };
        let _nodes = self.start_nodes(synod, home.path())?;
        for &under_way in &self.under_way {
            let round = |_| {
                Ok([
                    self.bench(&mut synod(), under_way, &[])?,
                    self.bench(&mut synod(), under_way, &["--confirm"])?,
                    topic::measure(self, under_way, async || broker.connect_tls().await)?,
                    topic::measure(self, under_way, async || broker.connect().await)?,
                ])
            };
            let rounds: Vec<_> = (0..self.rounds).map(round).collect::<Result<_, String>>()?;
            tell(&format!("{} members, {under_way} under way", self.members));
            for (row, name) in ROWS.iter().enumerate() {
                let runs: Vec<Figures> = rounds.iter().map(|round| round[row]).collect();
                tell(&format!("  {name:<23} {}", words(&runs)));
            }
        }
        Ok(())
    }

    fn start_nodes(&self, synod: impl Fn() -> Command, home: &Path) -> Result<Running, String> {
        let mut demo = synod();
        demo.args(["demo", "--no-chaos", "--port-base", &self.port_base.to_string(), "--data"]);
        let demo = demo.arg(home.join("nodes")).stdout(Stdio::null()).spawn();
        let demo = Running(demo.map_err(|e| format!("synod demo: {e}"))?);
        let is_well = || {
            let told = synod().args(["health", "--ctx", "demo"]).output().ok()?;
            told.status.success().then_some(())
        };
        within(READY_WITHIN, LOOK, is_well).ok_or("the nodes of synod demo did not get well")?;
        Ok(demo)
    }

    fn bench(&self, synod: &mut Command, under_way: u16, more: &[&str]) -> Result<Figures, String> {
        synod.args(["bench", "fanout", "--ctx", "demo", "--transport", "ws", "--json"]).args(more);
        synod.args([
            format!("--members={}", self.members),
            format!("--under-way={under_way}"),
            format!("--size={MESSAGE_BYTES}"),
            format!("--warmup={}s", WARMUP.as_secs()),
            format!("--duration={}s", self.seconds),
        ]);
        let output = synod.output().map_err(|e| format!("synod bench: {e}"))?;
        let told: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let (rate, last) = (&told["delivered_per_s"], &told["last_member_ms"]["p50"]);
        match (rate.as_f64(), last.as_f64()) {
            (Some(deliveries_per_s), Some(last_member_ms)) if told["errors"] == 0 => {
                Ok(Figures { deliveries_per_s, last_member_ms })
            }
            _ => Err(format!("synod bench: {told} {}", String::from_utf8_lossy(&output.stderr))),
        }
    }
}

/// The medians of one or more runs, and how far apart they were.
fn words(runs: &[Figures]) -> String {
    let sorted = |figure: fn(&Figures) -> f64| {
        let mut all: Vec<f64> = runs.iter().map(figure).collect();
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
    fn runs_are_told_by_their_medians_and_by_the_slowest_and_the_fastest() {
        let runs = [(900.0, 1.0), (100.0, 2.5), (200.0, 9.0)]
            .map(|(deliveries_per_s, last_member_ms)| Figures { deliveries_per_s, last_member_ms });
        let told = "    200 deliveries a second (100 to 900), the last member after 2.50 ms";
        assert_eq!(words(&runs), told);
    }
}
