//! The summary of a campaign: the outcome of each run and the distribution of send stalls.

use std::fmt;

use crate::campaign::verdict::{DemoOutcome, DemoVerdict};
use crate::latency::percentile;

/// The results of a campaign's runs.
#[derive(Debug, Default)]
pub struct CampaignSummary {
    runs: Vec<DemoVerdict>,
    failures: Vec<String>,
}

impl CampaignSummary {
    /// Records a run that produced a verdict.
    pub fn record(&mut self, verdict: DemoVerdict) {
        self.runs.push(verdict);
    }

    /// Records a run that produced no verdict, which counts as a failure of the harness, not of the
    /// product.
    pub fn record_failure(&mut self, reason: String) {
        self.failures.push(reason);
    }

    /// Returns the worst outcome of all runs, or unknown if there are none.
    #[must_use]
    pub fn outcome(&self) -> DemoOutcome {
        self.runs.iter().map(DemoVerdict::evaluate).max().unwrap_or(DemoOutcome::Unknown)
    }

    /// Returns the process exit code: 0 for valid, 1 for violated, 2 for unknown, 3 if a run
    /// produced no verdict.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self.outcome() {
            DemoOutcome::Violated => 1,
            _ if !self.failures.is_empty() => 3,
            DemoOutcome::Unknown => 2,
            DemoOutcome::Valid => 0,
        }
    }

    /// Returns the errors of the runs that produced no verdict.
    #[must_use]
    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    /// Returns the given percentile (nearest rank) of the send stalls caused by faults of `kind`,
    /// in milliseconds, or `None` if there were no such faults.
    #[must_use]
    pub fn stall_ms(&self, kind: &str, percent: u32) -> Option<u64> {
        let mut stalls: Vec<u64> = self
            .runs
            .iter()
            .flat_map(|run| &run.faults)
            .filter(|fault| fault.kind == kind)
            .map(|fault| fault.send_stall_ms)
            .collect();
        percentile(&mut stalls, percent as usize)
    }
}

impl fmt::Display for CampaignSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let acked: u64 = self.runs.iter().map(|run| run.acked).sum();
        writeln!(f, "{} runs, {acked} acknowledged messages read back", self.runs.len())?;
        for kind in ["kill", "partition"] {
            let count =
                self.runs.iter().flat_map(|run| &run.faults).filter(|x| x.kind == kind).count();
            if let (Some(p50), Some(p99)) = (self.stall_ms(kind, 50), self.stall_ms(kind, 99)) {
                writeln!(f, "{kind}: {count} faults, stall p50 {p50} ms, p99 {p99} ms")?;
            }
        }
        for failure in &self.failures {
            writeln!(f, "no verdict: {failure}")?;
        }
        write!(f, "{:?}", self.outcome())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::verdict::{DemoFault, SCHEMA};

    fn demo_verdict(stalls: &[u64], lost: u64) -> DemoVerdict {
        let fault = |&send_stall_ms: &u64| DemoFault {
            kind: "kill".to_owned(),
            node: 1,
            at_ms: 0,
            send_stall_ms,
        };
        DemoVerdict {
            schema: SCHEMA.to_owned(),
            sent: 5,
            acked: 5,
            lost,
            duplicated: 0,
            reordered: 0,
            undelivered: 0,
            faults: stalls.iter().map(fault).collect(),
            seed: 0,
            verdict: "pass".to_owned(),
        }
    }

    #[test]
    fn worst_run_determines_campaign_outcome() {
        let mut summary = CampaignSummary::default();
        assert_eq!(summary.outcome(), DemoOutcome::Unknown);
        summary.record(demo_verdict(&[1], 0));
        assert_eq!(summary.outcome(), DemoOutcome::Valid);
        summary.record(demo_verdict(&[1], 1));
        assert_eq!(summary.outcome(), DemoOutcome::Violated);
    }

    #[test]
    fn stall_percentiles_cover_all_faults_of_a_kind() {
        let mut summary = CampaignSummary::default();
        summary.record(demo_verdict(&[30, 10], 0));
        summary.record(demo_verdict(&[20, 40], 0));
        assert_eq!(summary.stall_ms("kill", 50), Some(20));
        assert_eq!(summary.stall_ms("kill", 99), Some(40));
        assert_eq!(summary.stall_ms("partition", 99), None);
    }
}
