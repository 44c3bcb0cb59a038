//! The demo's live state and statistics. Events update it and the view renders it; it does no IO.

use std::{collections::VecDeque, time::Duration};

use super::{checker::Findings, schedule::FaultKind, stalls::StallTracker};

/// Chat lines retained for display.
const CHAT_LINES_MAX: usize = 8;
/// Seconds of throughput history that are retained.
const RATE_HISTORY_SECONDS: usize = 40;
/// The percentiles cover this many of the latest acknowledgements.
const LATENCY_SAMPLES_MAX: usize = 2000;
/// Log lines buffered for the line-based output. The oldest are dropped first.
const LOG_LINES_MAX: usize = 1000;
/// Maximum number of faults that the demo injects. This bounds the memory use of a demo that runs
/// for days.
pub(crate) const FAULTS_MAX: usize = 10_000;

/// The current phase of the demo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    Running,
    Draining,
    Verifying,
    Stopping,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeState {
    Starting,
    Serving,
    /// Not running: killed by the demo or externally, or exited.
    Dead,
    Partitioned,
}

#[derive(Debug, Clone)]
pub(crate) struct NodeRow {
    pub(crate) id: u64,
    pub(crate) state: NodeState,
    pub(crate) shards_led: usize,
    /// The Raft groups on this node, including the metadata group.
    pub(crate) shards: usize,
    /// The shards that only other nodes hold.
    pub(crate) remote_shards: usize,
    pub(crate) connections: u64,
    pub(crate) address: String,
}

impl NodeRow {
    /// Returns the number of shards that the node holds, and the number in the cluster.
    pub(crate) fn local_and_total_shards(&self) -> (usize, usize) {
        let local = self.shards.saturating_sub(1);
        (local, local + self.remote_shards)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct FaultRow {
    pub(crate) kind: FaultKind,
    pub(crate) node: u64,
    pub(crate) at: Duration,
    pub(crate) shards_led: usize,
    /// The fault was observed to take effect.
    pub(crate) took_effect: bool,
    pub(crate) ended: bool,
}

/// Everything that the demo displays.
#[derive(Debug)]
pub(crate) struct Dashboard {
    pub(crate) seed: u64,
    pub(crate) chaos: bool,
    pub(crate) phase: Phase,
    pub(crate) run_for: Option<Duration>,
    pub(crate) nodes: Vec<NodeRow>,
    pub(crate) sent: u64,
    pub(crate) acked: u64,
    pub(crate) refused: u64,
    pub(crate) delivered: u64,
    pub(crate) faults: Vec<FaultRow>,
    pub(crate) stalls: StallTracker,
    pub(crate) chat: VecDeque<(String, String)>,
    pub(crate) verified: u64,
    pub(crate) findings: Findings,
    /// Lines with the addresses and credentials for using the demo. The live screen removes them
    /// from this field when it prints them, so they are printed only once.
    pub(crate) instructions: Vec<String>,
    /// Time from startup until the cluster and its accounts were usable.
    pub(crate) ready_after: Option<Duration>,
    pub(crate) crashes: usize,
    /// `(second, acknowledgements)` for the latest seconds, oldest first.
    rates: VecDeque<(u64, u64)>,
    latencies: VecDeque<Duration>,
    log_lines: VecDeque<String>,
}

impl Dashboard {
    pub(crate) fn new(seed: u64, chaos: bool, run_for: Option<Duration>) -> Dashboard {
        Dashboard {
            seed,
            chaos,
            phase: Phase::Starting,
            run_for,
            nodes: Vec::new(),
            sent: 0,
            acked: 0,
            refused: 0,
            delivered: 0,
            faults: Vec::new(),
            stalls: StallTracker::default(),
            chat: VecDeque::new(),
            verified: 0,
            findings: Findings::default(),
            instructions: Vec::new(),
            ready_after: None,
            crashes: 0,
            rates: VecDeque::new(),
            latencies: VecDeque::new(),
            log_lines: VecDeque::new(),
        }
    }

    /// Appends a timestamped line to the event log.
    pub(crate) fn log(&mut self, at: Duration, message: impl std::fmt::Display) {
        if self.log_lines.len() == LOG_LINES_MAX {
            self.log_lines.pop_front();
        }
        self.log_lines.push_back(format!("{:>7.1} s  {message}", at.as_secs_f64()));
    }

    /// Returns the lines logged since the last call.
    pub(crate) fn take_log(&mut self) -> Vec<String> {
        self.log_lines.drain(..).collect()
    }

    /// Records the acknowledgement of a send.
    pub(crate) fn record_ack(&mut self, sent_at: Duration, at: Duration) {
        self.acked += 1;
        self.stalls.record_send(sent_at, at);
        if self.latencies.len() == LATENCY_SAMPLES_MAX {
            self.latencies.pop_front();
        }
        self.latencies.push_back(at.saturating_sub(sent_at));
        let second = at.as_secs();
        match self.rates.back_mut() {
            Some((last, count)) if *last == second => *count += 1,
            _ => self.rates.push_back((second, 1)),
        }
        while self.rates.len() > RATE_HISTORY_SECONDS {
            self.rates.pop_front();
        }
    }

    /// Adds a message to the displayed chat lines.
    pub(crate) fn push_chat_line(&mut self, conversation: String, line: String) {
        if self.chat.len() == CHAT_LINES_MAX {
            self.chat.pop_front();
        }
        self.chat.push_back((conversation, line));
    }

    /// Returns the number of acknowledgements in each of the last `seconds` full seconds before
    /// `now`, oldest first.
    pub(crate) fn ack_rates(&self, now: Duration, seconds: u64) -> Vec<u64> {
        let now = now.as_secs();
        let count_at = |second: u64| {
            self.rates.iter().find(|(at, _)| *at == second).map_or(0, |(_, count)| *count)
        };
        (now.saturating_sub(seconds)..now).map(count_at).collect()
    }

    /// Returns the given percentile of recent acknowledgement latencies.
    pub(crate) fn latency_percentile(&self, percent: usize) -> Duration {
        let mut latencies: Vec<Duration> = self.latencies.iter().copied().collect();
        latencies.sort_unstable();
        let rank = (latencies.len() * percent).div_ceil(100);
        latencies.get(rank.saturating_sub(1)).copied().unwrap_or_default()
    }

    /// Records the start of a fault on the node at `index`. Returns the fault's number, or `None`
    /// once `FAULTS_MAX` is reached.
    pub(crate) fn start_fault(
        &mut self,
        kind: FaultKind,
        index: usize,
        at: Duration,
    ) -> Option<usize> {
        if self.faults.len() == FAULTS_MAX {
            return None;
        }
        let NodeRow { id, shards_led, .. } = self.nodes[index];
        self.faults.push(FaultRow {
            kind,
            node: id,
            at,
            shards_led,
            took_effect: false,
            ended: false,
        });
        let number = self.stalls.start_fault(at);
        debug_assert_eq!(
            number + 1,
            self.faults.len(),
            "faults and stall windows have the same numbers"
        );
        let shards = super::view::pluralize(shards_led, "shard");
        let action = match kind {
            FaultKind::Kill => "killed (SIGKILL)",
            FaultKind::Partition => "partitioned from the other nodes",
        };
        self.log(at, format!("node {id}, leader of {shards}, was {action}"));
        Some(number)
    }

    pub(crate) fn mark_fault_effective(&mut self, number: usize) {
        self.faults[number].took_effect = true;
    }

    pub(crate) fn end_fault(&mut self, number: usize, at: Duration) {
        self.faults[number].ended = true;
        self.stalls.end_fault(number, at);
        let FaultRow { kind, node, .. } = self.faults[number];
        let stall = self.stalls.longest(number).as_millis();
        let recovery = match kind {
            FaultKind::Kill => "is serving again",
            FaultKind::Partition => "is reconnected",
        };
        self.log(at, format!("node {node} {recovery}; longest send stall so far: {stall} ms"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn percentiles_and_rates_cover_the_latest_sends() {
        let mut dashboard = Dashboard::new(1, true, None);
        for n in 1..=100 {
            dashboard.record_ack(ms(1000), ms(1000 + n));
        }
        assert_eq!(
            (dashboard.latency_percentile(50), dashboard.latency_percentile(99)),
            (ms(50), ms(99))
        );
        dashboard.record_ack(ms(3000), ms(3001));
        assert_eq!(dashboard.ack_rates(ms(4200), 4), [0, 100, 0, 1]);
    }

    #[test]
    fn dashboard_memory_is_bounded() {
        let mut dashboard = Dashboard::new(1, true, None);
        for n in 0..20_000 {
            dashboard.record_ack(ms(n * 500), ms(n * 500 + 3));
            dashboard.push_chat_line("lobby".into(), n.to_string());
            dashboard.log(ms(n), "line");
        }
        assert!(
            dashboard.latencies.len() <= LATENCY_SAMPLES_MAX
                && dashboard.rates.len() <= RATE_HISTORY_SECONDS
        );
        assert!(
            dashboard.chat.len() <= CHAT_LINES_MAX && dashboard.take_log().len() <= LOG_LINES_MAX
        );
    }
}
