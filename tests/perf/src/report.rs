//! Formats measurements as the Markdown of `docs/performance.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Workload;
use super::cluster::{Measurement, NODES};
use super::plot::Point;

/// The histograms that time the stages of a message. Each item has a title, the histogram's name,
/// and a factor that converts the histogram's unit to the unit in the title.
const STAGES: [(&str, &str, f64); 5] = [
    ("Frame received to acknowledgement, ms", "synod_ack_seconds", 1e3),
    ("Entry proposed to applied, ms", "raft_commit_seconds", 1e3),
    ("One fdatasync, ms", "synod_disk_sync_seconds", 1e3),
    ("Applying one batch, ms", "raft_apply_seconds", 1e3),
    ("Commands per entry", "raft_entry_commands", 1.0),
];
const COLUMNS: [&str; 11] = [
    "Workload",
    "Acked/s",
    "Ack p50 / p99, ms",
    "Delivery p50 / p99, ms",
    "Refused",
    "Errors",
    "CPU per message, µs",
    "Context switches per message and node",
    "Disk writes per message and node, B",
    "Memory per node, MB",
    "Backlog: push / retention, s / archive",
];

/// The results of the workloads that share one cluster.
#[derive(Default)]
pub(super) struct Results {
    /// A sentence that names the build and the options.
    pub(super) conditions: String,
    /// Each run with its workload and title.
    pub(super) rows: Vec<(Workload, String, Measurement)>,
    /// The push notifications that the webhook received.
    pub(super) pushes: u64,
}

impl Results {
    pub(super) fn of(&self, workload: Workload) -> Option<&Measurement> {
        self.rows.iter().find(|(of, ..)| *of == workload).map(|(.., measurement)| measurement)
    }

    pub(super) fn curve(&self) -> Vec<Point> {
        let runs = self.rows.iter().filter(|(workload, ..)| *workload == Workload::Curve);
        let point = |run: &Measurement| {
            let latency_ms = [run.number("/ack_ms/p50")?, run.number("/ack_ms/p99")?];
            Some(Point { offered: run.number("/rate")?, acked: run.rate(), latency_ms })
        };
        runs.filter_map(|(.., run)| point(run)).collect()
    }

    pub(super) fn to_markdown(&self) -> String {
        let Results { conditions, pushes, .. } = self;
        let rows = self.rows.iter().map(|(_, title, run)| row(title, run));
        let mut parts = vec![
            format!("{conditions} The webhook received {pushes} push notifications.\n"),
            table(&COLUMNS, rows),
            self.comparisons(),
        ];
        if self.of(Workload::Curve).is_some() {
            parts.push("![Acknowledgement latency against offered load](performance.svg)\n".into());
        }
        parts.push(self.stages());
        parts.retain(|part| !part.is_empty());
        parts.join("\n")
    }

    fn comparisons(&self) -> String {
        let mut text = String::new();
        for (title, workload, baseline) in [
            ("with 20,000 conversations, against 256", Workload::Conversations, Workload::Many),
            ("when all recipients confirm, against none", Workload::Confirm, Workload::Readers),
        ] {
            if let (Some(run), Some(baseline)) = (self.of(workload), self.of(baseline)) {
                text += &format!("- Rate {title}: {:.2}.\n", run.rate() / baseline.rate());
            }
        }
        if let Some(run) = self.of(Workload::Search) {
            let [found, unfinished, errors] = ["found", "unfinished_ms", "errors"]
                .map(|name| number(run.number(&format!("/search/{name}"))));
            let latency = quantiles(run, "/search/searchable_ms", "/search/found");
            text += &format!(
                "- Time until a new message is searchable, p50 / p99: {latency} ms ({found} probes, \
                 {errors} failed requests; at the end, one had waited for {unfinished} ms).\n"
            );
        }
        text
    }

    /// Formats a table that breaks down the cost of a message by stage. The table compares the
    /// closed-loop workloads, which differ only in their number of clients.
    fn stages(&self) -> String {
        let selected = self.rows.iter().filter(|(workload, ..)| *workload <= Workload::Many);
        let (titles, runs): (Vec<&str>, Vec<&Measurement>) =
            selected.map(|(_, title, run)| (title.as_str(), run)).unzip();
        if runs.is_empty() {
            return String::new();
        }
        let row = |title: String, value: &dyn Fn(&Measurement) -> Option<f64>| -> Vec<String> {
            [title].into_iter().chain(runs.iter().map(|run| number(value(run)))).collect()
        };
        let threads = runs.iter().flat_map(|run| run.used.threads.values());
        let names: BTreeSet<&str> =
            threads.filter(|it| it.cpu_seconds > 0.0).map(|it| it.name.as_str()).collect();
        let cpu = names.into_iter().map(|name| {
            row(format!("CPU of `{name}` threads, µs"), &|run| {
                let threads = run.used.threads.values().filter(|thread| thread.name == name);
                Some(threads.fold(0.0, |sum, thread| sum + thread.cpu_seconds) * 1e6 / run.acked())
            })
        });
        let latencies = STAGES.map(|(title, histogram, factor)| {
            row(format!("{title} (`{histogram}`)"), &|run| Some(run.used.mean(histogram)? * factor))
        });
        table(&[&["Stage"][..], &titles].concat(), cpu.chain(latencies))
    }
}

/// Formats the results of the workload `fill`. They come from one run before and one run after the
/// cluster was filled with `stored` messages.
pub(super) fn fill_markdown(
    conditions: &str,
    empty: &Measurement,
    full: &Measurement,
    stored: f64,
    restart: Duration,
) -> String {
    let rows =
        [row("Empty", empty), row(&format!("After {} messages", number(Some(stored))), full)];
    format!(
        "{conditions}\n\n{}\n- Rate against the empty cluster: {:.2}.\n\
         - Peak memory of a node, filling included: {:.0} MB.\n\
         - Restart of one node after SIGKILL, until it is ready: {:.1} s.\n",
        table(&COLUMNS, rows.into_iter()),
        full.rate() / empty.rate(),
        full.used.peak_resident_bytes / 1e6,
        restart.as_secs_f64(),
    )
}

/// Returns the cells for `COLUMNS`.
fn row(title: &str, run: &Measurement) -> Vec<String> {
    let per_node = |total: f64| total / run.acked() / f64::from(NODES);
    let switches = run.used.threads.values().map(|thread| thread.switches).sum();
    let backlog = ["push_backlog", "retention_lag_seconds", "log_archive_lag_entries"]
        .map(|gauge| number(run.number(&format!("/backlog/{gauge}"))));
    vec![
        title.to_owned(),
        number(Some(run.rate())),
        quantiles(run, "/ack_ms", "/acked"),
        quantiles(run, "/deliver_ms", "/delivered"),
        number(run.number("/refused")),
        number(run.number("/errors")),
        number(Some(run.used.cpu_seconds * 1e6 / run.acked())),
        number(Some(per_node(switches))),
        number(run.used.device_bytes.map(per_node)),
        number(Some(run.used.resident_bytes / 1e6)),
        backlog.join(" / "),
    ]
}

/// Formats p50 and p99 of a histogram in the benchmark's output. `pointer` is the JSON pointer of
/// the histogram, and `count` is the JSON pointer of its number of values.
fn quantiles(run: &Measurement, pointer: &str, count: &str) -> String {
    let has_values = run.number(count) > Some(0.0);
    let quantile = |name| number(run.number(&format!("{pointer}/{name}")).filter(|_| has_values));
    ["p50", "p99"].map(quantile).join(" / ")
}

/// Formats a number with thousands separators, and with decimals only below 100. `None` is `?`.
pub(super) fn number(value: Option<f64>) -> String {
    let Some(value) = value else { return "?".to_owned() };
    if value.fract() != 0.0 && value < 100.0 {
        let decimals = if value < 10.0 { 2 } else { 1 };
        return format!("{value:.decimals$}");
    }
    let mut text = format!("{value:.0}");
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

fn table(columns: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut text =
        format!("| {} |\n| --- |{}\n", columns.join(" | "), " --: |".repeat(columns.len() - 1));
    text.extend(rows.map(|cells| format!("| {} |\n", cells.join(" | "))));
    text
}

/// Replaces the text between a section's marker comments. Returns `None` if one is missing.
pub(super) fn replace_section(page: &str, section: &str, text: &str) -> Option<String> {
    let begin = format!("<!-- begin {section} -->");
    let end = format!("<!-- end {section} -->");
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    Some(format!("{before}{begin}\n\n{text}\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::counters::Counters;
    use super::*;

    #[test]
    fn numbers_have_separators_and_few_decimals() {
        let values = [0.0, 1.234, 12.34, 999.4, 1000.0, 123_456.0, 10_000_000.0];
        let expected = ["0", "1.23", "12.3", "999", "1,000", "123,456", "10,000,000"];
        assert_eq!(values.map(|value| number(Some(value))), expected);
    }

    #[test]
    fn row_divides_by_messages_and_nodes_and_marks_unknown_values() {
        let output = json!({
            "acked": 1000, "acked_per_s": 500.0, "ack_ms": { "p50": 1.5, "p99": 20.0 },
            "delivered": 0, "deliver_ms": { "p50": 0.0, "p99": 0.0 }, "refused": 7, "errors": 0,
            "backlog": { "push_backlog": 0.5, "retention_lag_seconds": null },
        });
        let used = Counters { cpu_seconds: 0.25, device_bytes: Some(6e6), ..Counters::default() };
        let cells = row("a", &Measurement { output, used });
        assert_eq!(cells.len(), COLUMNS.len());
        assert_eq!(cells[1..7], ["500", "1.50 / 20", "? / ?", "7", "0", "250"]);
        assert_eq!(cells[8..], ["2,000", "0", "0.50 / ? / ?"]);
    }

    #[test]
    fn only_the_named_section_is_replaced() {
        let page = "a\n<!-- begin x -->\nold\n<!-- end x -->\nb\n";
        let expected = "a\n<!-- begin x -->\n\nnew\n\n<!-- end x -->\nb\n";
        assert_eq!(replace_section(page, "x", "new\n").as_deref(), Some(expected));
        assert_eq!(replace_section(page, "y", "new\n"), None);
    }
}
