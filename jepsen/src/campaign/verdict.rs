//! Parses and evaluates the verdict that `synod demo --json` prints.
//!
//! A run that reports "pass" counts as valid only if messages were acknowledged and a node was
//! killed.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The supported verdict schema.
pub const SCHEMA: &str = "synod/demo-verdict/v1";

/// The last line of `synod demo --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemoVerdict {
    /// Always [`SCHEMA`].
    pub schema: String,
    /// The number of messages that the bots tried to send.
    pub sent: u64,
    /// The number of acknowledged messages.
    pub acked: u64,
    /// The number of acknowledged messages that were missing at the end.
    pub lost: u64,
    /// The number of messages stored more than once.
    pub duplicated: u64,
    /// The number of messages that were out of their sender's order, or ordered differently for
    /// different observers.
    pub reordered: u64,
    /// The number of stored messages that a device should have received but did not.
    pub undelivered: u64,
    /// The injected faults and the send stalls that they caused.
    pub faults: Vec<DemoFault>,
    /// The seed that reproduces the schedule.
    pub seed: u64,
    /// `pass` or `fail`.
    pub verdict: String,
}

/// A fault injected by the demo.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemoFault {
    /// `kill` or `partition`.
    pub kind: String,
    /// The affected node.
    pub node: u64,
    /// The time of the fault, in milliseconds since the run started.
    pub at_ms: u64,
    /// The longest send stall around the fault, in milliseconds.
    pub send_stall_ms: u64,
}

/// The harness's evaluation of one demo run, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DemoOutcome {
    /// No anomaly occurred, and a node was killed.
    Valid,
    /// The run exercised too little to decide.
    Unknown,
    /// A guarantee was violated.
    Violated,
}

/// An error while parsing a demo verdict.
#[derive(Debug, Error)]
pub enum ParseVerdictError {
    /// The line is not JSON of the expected shape.
    #[error("the last line of output is not a verdict: {0}")]
    Json(#[from] serde_json::Error),
    /// The verdict has an unsupported schema.
    #[error("the verdict has schema {0:?}, expected {SCHEMA:?}")]
    Schema(String),
}

impl DemoVerdict {
    /// Parses the last line of a demo's output.
    ///
    /// # Errors
    /// If the line is not a verdict with the supported schema.
    pub fn parse(line: &str) -> Result<Self, ParseVerdictError> {
        let verdict: Self = serde_json::from_str(line)?;
        if verdict.schema == SCHEMA {
            Ok(verdict)
        } else {
            Err(ParseVerdictError::Schema(verdict.schema))
        }
    }

    /// Evaluates the run from its counts as well as from its self-reported verdict.
    #[must_use]
    pub fn evaluate(&self) -> DemoOutcome {
        let anomalies = self.lost + self.duplicated + self.reordered + self.undelivered;
        if anomalies > 0 || self.verdict != "pass" {
            return DemoOutcome::Violated;
        }
        let killed = self.faults.iter().any(|fault| fault.kind == "kill");
        if self.acked == 0 || self.acked > self.sent || !killed {
            return DemoOutcome::Unknown;
        }
        DemoOutcome::Valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clean_verdict() -> DemoVerdict {
        DemoVerdict {
            schema: SCHEMA.to_owned(),
            sent: 10,
            acked: 9,
            lost: 0,
            duplicated: 0,
            reordered: 0,
            undelivered: 0,
            faults: vec![DemoFault {
                kind: "kill".to_owned(),
                node: 1,
                at_ms: 5,
                send_stall_ms: 300,
            }],
            seed: 1,
            verdict: "pass".to_owned(),
        }
    }

    #[test]
    fn clean_run_with_a_kill_is_valid() {
        assert_eq!(clean_verdict().evaluate(), DemoOutcome::Valid);
    }

    #[test]
    fn any_anomaly_or_reported_failure_is_a_violation() {
        for mutate in [
            |v: &mut DemoVerdict| v.lost = 1,
            |v: &mut DemoVerdict| v.duplicated = 1,
            |v: &mut DemoVerdict| v.reordered = 1,
            |v: &mut DemoVerdict| v.undelivered = 1,
            |v: &mut DemoVerdict| v.verdict = "fail".to_owned(),
        ] {
            let mut verdict = clean_verdict();
            mutate(&mut verdict);
            assert_eq!(verdict.evaluate(), DemoOutcome::Violated);
        }
    }

    #[test]
    fn run_without_evidence_is_unknown() {
        for mutate in [
            |v: &mut DemoVerdict| v.acked = 0,
            |v: &mut DemoVerdict| v.faults.clear(),
            |v: &mut DemoVerdict| v.acked = v.sent + 1,
        ] {
            let mut verdict = clean_verdict();
            mutate(&mut verdict);
            assert_eq!(verdict.evaluate(), DemoOutcome::Unknown);
        }
    }

    #[test]
    fn verdict_round_trips_and_other_lines_are_rejected() {
        let line = serde_json::to_string(&clean_verdict()).expect("the verdict should serialize");
        assert_eq!(
            DemoVerdict::parse(&line).expect("a serialized verdict should parse"),
            clean_verdict()
        );
        assert!(DemoVerdict::parse("ready").is_err());
        assert!(DemoVerdict::parse(&line.replace("/v1", "/v9")).is_err());
    }
}
