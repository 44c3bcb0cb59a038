//! Runs `synod demo` repeatedly with consecutive seeds, each time as a child process, and
//! summarizes the results.
//!
//! The campaign relies only on the counts that the demo prints. It injects no faults itself.

pub mod summary;
pub mod verdict;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::campaign::summary::CampaignSummary;
use crate::campaign::verdict::DemoVerdict;
/// The parameters of a series of demo runs.
#[derive(Debug, Clone)]
pub struct Campaign<'a> {
    /// The path of the `synod` binary.
    pub synod: &'a Path,
    /// The number of runs.
    pub runs: u64,
    /// The seed of the first run. Each further run uses the next one.
    pub seed: u64,
    /// The duration of each run's workload, in seconds.
    pub seconds: u64,
    /// The first port of the first node.
    pub port_base: u16,
    /// The number of nodes.
    pub nodes: u16,
}

impl Campaign<'_> {
    /// Executes the runs one after another and returns their summary. Calls `on_result` with one
    /// line per run.
    pub fn run(&self, mut on_result: impl FnMut(&str)) -> CampaignSummary {
        let mut summary = CampaignSummary::default();
        for seed in self.seed..self.seed + self.runs {
            match self.run_one(seed) {
                Ok(verdict) => {
                    on_result(&describe(&verdict));
                    summary.record(verdict);
                }
                Err(failure) => {
                    on_result(&format!("seed {seed}: {failure}"));
                    summary.record_failure(format!("seed {seed}: {failure}"));
                }
            }
        }
        summary
    }

    fn run_one(&self, seed: u64) -> Result<DemoVerdict, String> {
        let mut child = Command::new(self.synod)
            .args(["demo", "--json", "--for", &format!("{}s", self.seconds)])
            .args(["--seed", &seed.to_string(), "--port-base", &self.port_base.to_string()])
            .args(["--nodes", &self.nodes.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", self.synod.display()))?;
        let stdout = child.stdout.take().expect("stdout was configured as a pipe");
        let last = BufReader::new(stdout).lines().map_while(Result::ok).last();
        let status =
            child.wait().map_err(|error| format!("cannot wait for the demo process: {error}"))?;
        let line =
            last.ok_or_else(|| format!("the demo printed nothing and exited with {status}"))?;
        DemoVerdict::parse(&line)
            .map_err(|error| format!("{error} (the demo exited with {status})"))
    }
}

fn describe(verdict: &DemoVerdict) -> String {
    let faults: Vec<String> = verdict
        .faults
        .iter()
        .map(|fault| format!("{} n{} {} ms", fault.kind, fault.node, fault.send_stall_ms))
        .collect();
    format!(
        "seed {}: {:?}, acked {}, lost {}, duplicated {}, reordered {}, undelivered {} [{}]",
        verdict.seed,
        verdict.evaluate(),
        verdict.acked,
        verdict.lost,
        verdict.duplicated,
        verdict.reordered,
        verdict.undelivered,
        faults.join(", ")
    )
}
