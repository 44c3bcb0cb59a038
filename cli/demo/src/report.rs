//! The demo's final report, as one line of JSON or as human-readable text.

use common::style::{Painter, TextStyle};
use serde_json::{Value, json};

use super::{checker::Verdict, dashboard::Dashboard, view::pluralize};

pub(crate) struct FinalReport<'a> {
    pub(crate) dashboard: &'a Dashboard,
    pub(crate) verdict: Verdict,
    /// The error that ended the run early, if any.
    pub(crate) failure: Option<&'a str>,
}

impl FinalReport<'_> {
    fn verdict_name(&self) -> &'static str {
        match (self.failure, self.verdict) {
            (Some(_), _) | (None, Verdict::Fail) => "fail",
            (None, Verdict::Pass) => "pass",
            (None, Verdict::Incomplete(_)) => "incomplete",
        }
    }

    /// Returns the `synod/demo-verdict/v1` object. Scripts rely on its field names.
    pub(crate) fn to_json(&self) -> Value {
        let dashboard = self.dashboard;
        let findings = &dashboard.findings;
        let faults: Vec<Value> = dashboard
            .faults
            .iter()
            .enumerate()
            .map(|(number, fault)| {
                json!({
                    "kind": fault.kind.name(),
                    "node": fault.node,
                    "at_ms": millis(fault.at),
                    "send_stall_ms": millis(dashboard.stalls.longest(number)),
                    "shards_led": fault.shards_led,
                    "took_effect": fault.took_effect,
                })
            })
            .collect();
        let nodes: Vec<Value> = dashboard
            .nodes
            .iter()
            .map(|node| json!({ "node": node.id, "local_shards": node.local_and_total_shards().0 }))
            .collect();
        let reason = match (self.failure, self.verdict) {
            (Some(failure), _) => Some(failure),
            (None, Verdict::Incomplete(reason)) => Some(reason),
            _ => None,
        };
        json!({
            "schema": "synod/demo-verdict/v1",
            "sent": dashboard.sent,
            "acked": dashboard.acked,
            "refused": dashboard.refused,
            "delivered": dashboard.delivered,
            "verified": dashboard.verified,
            "lost": findings.lost,
            "duplicated": findings.duplicated,
            "reordered": findings.reordered,
            "undelivered": findings.undelivered,
            "phantom": findings.phantom,
            "unanswered": findings.unanswered,
            "crashes": dashboard.crashes,
            "faults": faults,
            "nodes": nodes,
            "ready_ms": dashboard.ready_after.map(millis),
            "ack_ms": {
                "p50": dashboard.latency_percentile(50).as_secs_f64() * 1000.0,
                "p99": dashboard.latency_percentile(99).as_secs_f64() * 1000.0,
            },
            "examples": findings.examples,
            "seed": dashboard.seed,
            "reason": reason,
            "verdict": self.verdict_name(),
        })
    }

    /// Returns the human-readable report.
    pub(crate) fn lines(&self, paint: Painter) -> Vec<String> {
        let dashboard = self.dashboard;
        let findings = &dashboard.findings;
        let longest_stall = (0..dashboard.faults.len()).map(|n| dashboard.stalls.longest(n)).max();
        let mut lines = vec![
            String::new(),
            format!(
                " {} messages sent, {} acknowledged, {} deliveries; {} read back from the nodes",
                dashboard.sent, dashboard.acked, dashboard.delivered, dashboard.verified
            ),
        ];
        if let Some(longest_stall) = longest_stall {
            let faults = pluralize(dashboard.faults.len(), "fault");
            let longest_stall = longest_stall.as_millis();
            lines.push(format!(" {faults}; longest send stall: {longest_stall} ms"));
        }
        lines.push(format!(
            " lost {}   duplicated {}   reordered {}   undelivered {}",
            findings.lost, findings.duplicated, findings.reordered, findings.undelivered
        ));
        for (count, label) in [
            (findings.phantom, "messages stored although refused or never sent"),
            (findings.unanswered, "sends without a response"),
            (dashboard.crashes as u64, "node crashes"),
        ] {
            if count > 0 {
                lines.push(paint.paint(TextStyle::Bad, &format!(" {count} {label}")));
            }
        }
        lines.extend(findings.examples.iter().map(|example| format!("   {example}")));
        if let Some(failure) = self.failure {
            lines.push(format!(" {failure}"));
        }
        let (style, text) = match self.verdict_name() {
            "pass" => (
                TextStyle::Good,
                "pass: every node serves every acknowledged message, exactly once and in order"
                    .to_owned(),
            ),
            "fail" => {
                (TextStyle::Bad, "FAIL; run with --data DIR to keep the nodes' logs".to_owned())
            }
            _ => match self.verdict {
                Verdict::Incomplete(reason) => {
                    (TextStyle::Warning, format!("incomplete: {reason}"))
                }
                _ => (TextStyle::Warning, "incomplete".to_owned()),
            },
        };
        lines.push(format!(" {}   seed {}", paint.paint(style, &text), dashboard.seed));
        lines
    }
}

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::dashboard::{NodeRow, NodeState};
    use crate::schedule::FaultKind;

    #[test]
    fn json_verdict_has_the_documented_fields() {
        let mut dashboard = Dashboard::new(42, true, None);
        dashboard.nodes.push(NodeRow {
            id: 1,
            state: NodeState::Serving,
            shards_led: 3,
            shards: 9,
            remote_shards: 8,
            connections: 0,
            address: String::new(),
        });
        let fault = dashboard
            .start_fault(FaultKind::Kill, 0, Duration::from_secs(2))
            .expect("the first fault");
        dashboard.record_ack(Duration::from_secs(2), Duration::from_millis(2400));
        dashboard.end_fault(fault, Duration::from_secs(4));
        dashboard.sent = 1;
        dashboard.ready_after = Some(Duration::from_millis(900));
        let report = FinalReport { dashboard: &dashboard, verdict: Verdict::Pass, failure: None };
        let output = report.to_json();
        for (field, value) in [
            ("schema", json!("synod/demo-verdict/v1")),
            ("sent", json!(1)),
            ("acked", json!(1)),
            ("lost", json!(0)),
            ("duplicated", json!(0)),
            ("reordered", json!(0)),
            ("undelivered", json!(0)),
            ("ready_ms", json!(900)),
            ("seed", json!(42)),
            ("nodes", json!([{ "node": 1, "local_shards": 8 }])),
            ("verdict", json!("pass")),
        ] {
            assert_eq!(output[field], value, "{field}");
        }
        assert_eq!(output["faults"][0]["kind"], "kill");
        assert_eq!(output["faults"][0]["node"], 1);
        assert_eq!(output["faults"][0]["at_ms"], 2000);
        assert_eq!(output["faults"][0]["send_stall_ms"], 400);
        let failed = FinalReport { failure: Some("no quorum"), ..report };
        assert_eq!(failed.to_json()["verdict"], "fail");
    }
}
