//! Renders the HTML report of a run: verdicts, plots over time, and each violation with its
//! context. The page is self-contained, with no scripts or external resources.

use crate::analysis::Analysis;
use crate::history::History;
use crate::verdict::{Verdict, Violation};
use std::fmt::Write as _;

mod context;
mod plots;
mod svg;

/// Maximum number of violations shown in full. The rest are only counted.
const SHOWN_VIOLATIONS_MAX: usize = 20;

/// The log of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeLog {
    /// The node number, starting at 1.
    pub node: u8,
    /// The lines in time order, each with its time in nanoseconds on the history's clock.
    pub lines: Vec<(u64, String)>,
}

/// What the report shows besides the history.
#[derive(Clone, Debug, Default)]
pub struct RunMetadata {
    /// The report's title, such as the scenario name.
    pub title: String,
    /// Name-value pairs such as the seed, commit and options.
    pub properties: Vec<(String, String)>,
    /// The logs of the nodes, if available.
    pub logs: Vec<NodeLog>,
}

/// Renders the report of a run as an HTML page.
pub fn html(history: &History, analysis: &Analysis, metadata: &RunMetadata) -> String {
    let mut page = String::with_capacity(64 * 1024);
    let title = escape(&metadata.title);
    page.push_str("<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">");
    let _ =
        write!(page, "<title>{title}</title><style>{STYLE}</style></head><body><h1>{title}</h1>");
    write_summary(&mut page, analysis, metadata);
    write_verdicts(&mut page, analysis);
    page.push_str("<h2>Throughput and latency</h2>");
    page.push_str(&plots::rate(history));
    page.push_str(&plots::latency(history));
    page.push_str("<h2>Leaders</h2>");
    page.push_str(&plots::leaders(history));
    write_violations(&mut page, history, analysis, metadata);
    page.push_str("</body></html>\n");
    page
}

const STYLE: &str = "body{font:14px/1.45 system-ui,sans-serif;max-width:1080px;margin:2em auto;padding:0 1em;color:#1b1f24}\
table{border-collapse:collapse;margin:.6em 0}td,th{border:1px solid #d0d7de;padding:.25em .6em;text-align:left;vertical-align:top}\
pre{background:#f6f8fa;padding:.8em;overflow:auto;font-size:12px}.valid{color:#116329}.violated{color:#a40e26;font-weight:600}\
.unknown{color:#9a6700;font-weight:600}.here{background:#ffebe9}svg{display:block;margin:.6em 0;max-width:100%}\
@media(prefers-color-scheme:dark){body{background:#0d1117;color:#d1d7e0}pre{background:#161b22}td,th{border-color:#30363d}\
.valid{color:#3fb950}.violated{color:#ff7b72}.unknown{color:#d29922}.here{background:#3c1618}}";

fn write_summary(page: &mut String, analysis: &Analysis, metadata: &RunMetadata) {
    let name = analysis.outcome.name();
    let _ = write!(page, "<p>Verdict: <span class=\"{name}\">{name}</span>");
    for unmet in &analysis.unmet_expectations {
        let _ = write!(page, "<br>{}", escape(unmet));
    }
    page.push_str("</p><table>");
    let counts = [
        ("operations", analysis.ops),
        ("ok", analysis.ok),
        ("messages acknowledged", analysis.acknowledged),
        ("violations", analysis.violations()),
    ];
    for (name, count) in counts {
        write_row(page, name, &count.to_string());
    }
    for (name, value) in &metadata.properties {
        write_row(page, name, value);
    }
    for (name, (installed, skipped)) in &analysis.faults {
        write_row(
            page,
            &format!("fault {name}"),
            &format!("took effect {installed} times, skipped {skipped} times"),
        );
    }
    page.push_str("</table>");
}

fn write_row(page: &mut String, name: &str, value: &str) {
    let _ = write!(page, "<tr><th>{}</th><td>{}</td></tr>", escape(name), escape(value));
}

fn write_verdicts(page: &mut String, analysis: &Analysis) {
    page.push_str("<h2>Checks</h2><table><tr><th>check</th><th>verdict</th><th></th></tr>");
    for (name, verdict) in &analysis.checks {
        let outcome = verdict.outcome().name();
        let details = match verdict {
            Verdict::Valid { checked: 0 } => "nothing to check".to_owned(),
            Verdict::Valid { checked } => format!("{checked} conditions checked"),
            Verdict::Violated { count, violations } => {
                format!(
                    "{count}: {}",
                    violations.first().map_or("", |violation| &violation.description)
                )
            }
            Verdict::Unknown { reason } => reason.clone(),
        };
        let details = escape(&details);
        let _ = write!(
            page,
            "<tr><td>{name}</td><td class=\"{outcome}\">{outcome}</td><td>{details}</td></tr>"
        );
    }
    page.push_str("</table>");
}

fn write_violations(
    page: &mut String,
    history: &History,
    analysis: &Analysis,
    metadata: &RunMetadata,
) {
    let all = analysis.checks.iter();
    let all: Vec<(&str, &Violation)> = all
        .flat_map(|(name, verdict)| verdict.violations().iter().map(|violation| (*name, violation)))
        .collect();
    if all.is_empty() {
        return;
    }
    let _ = write!(
        page,
        "<h2>Violations</h2><p>{} of {} shown.</p>",
        all.len().min(SHOWN_VIOLATIONS_MAX),
        analysis.violations()
    );
    for (checker, violation) in all.into_iter().take(SHOWN_VIOLATIONS_MAX) {
        let _ = write!(page, "<h3>{checker}: {}</h3>", escape(&violation.description));
        page.push_str("<pre>");
        for op in violation.ops.iter().filter_map(|index| history.ops.get(*index as usize)) {
            page.push_str(&escape(&format_op(history, op)));
        }
        page.push_str("</pre>");
        context::write_seq_table(page, history, violation);
        context::write_node_logs(page, history, violation, &metadata.logs);
    }
}

/// Maximum number of characters shown per op, so that a long read does not bury the rest.
const OP_CHARS_MAX: usize = 1200;

fn format_op(history: &History, op: &crate::history::Op) -> String {
    let text = format!("{}\n", history.readable_op(op));
    match text.char_indices().nth(OP_CHARS_MAX) {
        Some((offset, _)) => format!("{} …\n", &text[..offset]),
        None => text,
    }
}

/// Escapes text for HTML.
fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for ch in text.chars() {
        match ch {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '"' => out.push_str("&quot;"),
            _ => out.push(ch),
        }
    }
    out
}
