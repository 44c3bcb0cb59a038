//! Consistency checks for `deploy/`: dashboards and alerts use only metrics that exist, every alert
//! has a runbook, files parse, and Helm templates use only values that exist. Checks that need an
//! external tool (systemd, promtool, Helm) are reported as skipped if it is not installed.

mod files;
mod promql;
mod tools;

use std::collections::{BTreeMap, BTreeSet};

use saphyr::{LoadableYamlNode as _, Yaml};
use serde_json::Value;

use crate::finding::Finding;
use crate::tree::SourceTree;

pub(crate) use tools::run_external_checks;

/// The metrics reference, which `node` generates from its own metric list.
const METRICS_PAGE: &str = "docs/reference/metrics.md";
const ALERTS: &str = "deploy/prometheus/alerts.yaml";
const DASHBOARDS: &str = "deploy/grafana/";
const RUNBOOKS: &str = "docs/operations/alerts.md";
/// Labels that are valid on any metric, because Prometheus defines them.
const BUILTIN_LABELS: [&str; 3] = ["instance", "job", "le"];
const SEVERITIES: [&str; 3] = ["critical", "warning", "info"];
/// Suffixes of the three series that a histogram exports.
const HISTOGRAM_SUFFIXES: [&str; 3] = ["_bucket", "_sum", "_count"];

/// A metric from the metrics reference: its labels, and their values if they are listed.
#[derive(Debug, Default)]
struct Metric {
    is_histogram: bool,
    labels: BTreeMap<String, BTreeSet<String>>,
}

type Metrics = BTreeMap<String, Metric>;

/// Runs the checks of `deploy/` that need no external tool.
pub(crate) fn check(tree: &SourceTree) -> Vec<Finding> {
    let metrics = parse_metrics(tree.pages.get(METRICS_PAGE).map_or("", String::as_str));
    if metrics.is_empty() {
        return vec![Finding::new(METRICS_PAGE, 0, "lists no metrics")];
    }
    let mut findings = files::check(&tree.deploy);
    let runbooks = tree.pages.get(RUNBOOKS).map_or("", String::as_str);
    match tree.deploy.get(ALERTS) {
        Some(text) => findings.extend(check_alerts(text, &metrics, runbooks)),
        None => findings.push(Finding::new(ALERTS, 0, "is missing")),
    }
    let dashboards = tree.deploy.iter().filter(|(path, _)| path.starts_with(DASHBOARDS));
    for (path, text) in dashboards {
        findings.extend(check_dashboard(path, text, &metrics));
    }
    findings
}

/// Parses table rows of the form
/// ``| `name` | kind | unit | help | `label`: `value`, `value`; `label`: words |``.
fn parse_metrics(page: &str) -> Metrics {
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let metric = |line: &str| {
        let cells: Vec<&str> = line.trim().split('|').map(str::trim).collect();
        let ["", name, kind, _, _, labels, ""] = cells.as_slice() else { return None };
        let labels = labels.split(';').filter_map(|label| {
            let mut quoted = label.split('`').skip(1).step_by(2).map(str::to_owned);
            Some((quoted.next()?, quoted.collect()))
        });
        let metric = Metric { is_histogram: *kind == "histogram", labels: labels.collect() };
        Some((name.trim_matches('`').to_owned(), metric))
    };
    rows.filter_map(metric).collect()
}

/// Returns the problems in a PromQL expression: unknown metrics, labels and label values.
fn check_expression(expression: &str, metrics: &Metrics) -> Vec<String> {
    let references = match promql::scan(expression) {
        Ok(references) => references,
        Err(problem) => return vec![format!("{problem} in `{expression}`")],
    };
    let mut problems = Vec::new();
    let mut labels: BTreeSet<&str> = BUILTIN_LABELS.into();
    for selector in &references.selectors {
        if selector.metric == "up" {
            continue; // Defined by Prometheus itself.
        }
        let Some(metric) = metric_of_series(&selector.metric, metrics) else {
            problems.push(format!("there is no metric {}", selector.metric));
            continue;
        };
        labels.extend(metric.labels.keys().map(String::as_str));
        for (label, value) in &selector.matchers {
            problems.extend(check_matcher(&selector.metric, metric, label, value));
        }
    }
    let unknown =
        references.grouping_labels.iter().filter(|label| !labels.contains(label.as_str()));
    problems.extend(unknown.map(|label| format!("nothing in it has a label {label}")));
    problems
}

/// Finds the metric that exports the series `name`. For a histogram, `name` must be the metric's
/// name followed by one of `HISTOGRAM_SUFFIXES`.
fn metric_of_series<'a>(name: &str, metrics: &'a Metrics) -> Option<&'a Metric> {
    let base_name = HISTOGRAM_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix));
    let histogram =
        base_name.and_then(|base_name| metrics.get(base_name)).filter(|found| found.is_histogram);
    histogram.or_else(|| metrics.get(name).filter(|found| !found.is_histogram))
}

fn check_matcher(name: &str, metric: &Metric, label: &str, value: &str) -> Vec<String> {
    if BUILTIN_LABELS.contains(&label) {
        return Vec::new();
    }
    let Some(values) = metric.labels.get(label) else {
        return vec![format!("{name} has no label {label}")];
    };
    let alternatives = value.split('|').filter(|alternative| !alternative.contains('$'));
    let unknown =
        alternatives.filter(|alternative| !values.is_empty() && !values.contains(*alternative));
    unknown.map(|alternative| format!("{label} of {name} is never {alternative}")).collect()
}

/// Checks each alert's name, expression, severity and runbook, and that every runbook has an alert.
fn check_alerts(text: &str, metrics: &Metrics, runbooks: &str) -> Vec<Finding> {
    let runbooks = parse_runbooks(runbooks);
    let mut findings = Vec::new();
    let mut alert_names = BTreeSet::new();
    for rule in parse_rules(text) {
        let field = |name: &str| rule.as_mapping_get(name).and_then(Yaml::as_str).unwrap_or("");
        let name = field("alert");
        let expression = field("expr").trim();
        let mut report =
            |message: String| findings.push(Finding::new(ALERTS, 0, format!("{name}: {message}")));
        if !alert_names.insert(name.to_owned()) || !name.starts_with("Synod") {
            report("the name must be unique and start with Synod".to_owned());
        }
        check_expression(expression, metrics).into_iter().for_each(&mut report);
        let nested_field = |part: &str, name: &str| {
            let part = rule.as_mapping_get(part)?;
            part.as_mapping_get(name).and_then(Yaml::as_str).map(str::to_owned)
        };
        if !SEVERITIES.contains(&nested_field("labels", "severity").unwrap_or_default().as_str()) {
            report(format!("severity must be one of {SEVERITIES:?}"));
        }
        let link = format!("{RUNBOOKS}#{}", name.to_lowercase());
        if nested_field("annotations", "runbook").as_deref() != Some(link.as_str()) {
            report(format!("annotations.runbook must be {link}"));
        }
        if !runbooks.get(name).is_some_and(|runbook| runbook.contains(expression)) {
            report(format!("{RUNBOOKS} needs a section `## {name}` that contains the expression"));
        }
    }
    if alert_names.is_empty() {
        findings.push(Finding::new(ALERTS, 0, "has no alerts"));
    }
    for name in runbooks.into_keys().filter(|name| !alert_names.contains(*name)) {
        findings.push(Finding::new(RUNBOOKS, 0, format!("no alert matches the runbook {name}")));
    }
    findings
}

/// Returns the text of each second-level section, by its heading.
fn parse_runbooks(page: &str) -> BTreeMap<&str, &str> {
    page.split("\n## ").skip(1).filter_map(|section| section.split_once('\n')).collect()
}

fn parse_rules(text: &str) -> Vec<Yaml<'_>> {
    let documents = Yaml::load_from_str(text).unwrap_or_default();
    let groups = documents.first().and_then(|document| document.as_mapping_get("groups"));
    let groups = groups.and_then(Yaml::as_sequence).cloned().unwrap_or_default();
    let rules = groups.iter().filter_map(|group| group.as_mapping_get("rules")?.as_sequence());
    rules.flatten().cloned().collect()
}

fn check_dashboard(path: &str, text: &str, metrics: &Metrics) -> Vec<Finding> {
    let board: Value = match serde_json::from_str(text) {
        Ok(board) => board,
        Err(error) => return vec![Finding::new(path, error.line(), error.to_string())],
    };
    let mut expressions = Vec::new();
    collect_expressions(&board, &mut expressions);
    if expressions.is_empty() {
        return vec![Finding::new(path, 0, "has no queries")];
    }
    let problems = expressions.iter().flat_map(|expression| check_expression(expression, metrics));
    problems.map(|problem| Finding::new(path, 0, problem)).collect()
}

/// Collects the `expr` of every panel and the `label_values` query of every variable.
fn collect_expressions<'a>(value: &'a Value, into: &mut Vec<&'a str>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let text = value.as_str();
                let is_query = name == "query" && text.is_some_and(|text| text.contains('('));
                match text {
                    Some(text) if name == "expr" || is_query => into.push(text),
                    _ => collect_expressions(value, into),
                }
            }
        }
        Value::Array(values) => values.iter().for_each(|value| collect_expressions(value, into)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "| Metric | Kind |\n| `a_total` | counter | 1 | Says. | `kind`: `x`, `y`; `peer`: the nodes |\n\
                        | `b_seconds` | histogram | seconds | Says. |  |\n";

    fn problems(expression: &str) -> Vec<String> {
        check_expression(expression, &parse_metrics(PAGE))
    }

    #[test]
    fn expressions_with_known_metrics_and_labels_pass() {
        for good in [
            "sum by (kind) (rate(a_total{kind=~\"x|y\",peer=\"7\",job=\"synod\"}[5m])) > 0",
            "histogram_quantile(0.9, sum by (le) (rate(b_seconds_bucket[5m])))",
            "up == 0",
        ] {
            assert_eq!(problems(good), Vec::<String>::new(), "{good}");
        }
    }

    #[test]
    fn unknown_metrics_labels_and_values_are_reported() {
        for (bad, expected) in [
            ("rate(a_totals[5m])", "there is no metric a_totals"),
            ("b_seconds > 1", "there is no metric b_seconds"),
            ("rate(a_total_bucket[5m])", "there is no metric a_total_bucket"),
            ("a_total{kind=\"z\"}", "kind of a_total is never z"),
            ("a_total{lane=\"x\"}", "a_total has no label lane"),
            ("sum by (lane) (a_total)", "nothing in it has a label lane"),
        ] {
            assert_eq!(problems(bad), [expected.to_owned()], "{bad}");
        }
    }

    fn rule(name: &str) -> String {
        let anchor = name.to_lowercase();
        format!(
            "groups:\n  - name: g\n    rules:\n      - alert: {name}\n        expr: a_total > 1\n        labels:\n          \
             severity: info\n        annotations:\n          runbook: {RUNBOOKS}#{anchor}\n"
        )
    }

    #[test]
    fn alert_without_runbook_and_runbook_without_alert_are_reported() {
        let metrics = parse_metrics(PAGE);
        let runbooks = "# Alerts\n\n## SynodA\n\na_total > 1\n\n### Meaning\n";
        assert_eq!(check_alerts(&rule("SynodA"), &metrics, runbooks), Vec::new());
        assert_eq!(check_alerts(&rule("SynodB"), &metrics, runbooks).len(), 2);
        let stale = "# Alerts\n\na_total > 1\n\n## SynodA\n\na > 2\n";
        assert_eq!(check_alerts(&rule("SynodA"), &metrics, stale).len(), 1);
        let loud = rule("SynodA").replace("severity: info", "severity: loud");
        assert_eq!(check_alerts(&loud, &metrics, runbooks).len(), 1);
        assert_eq!(check_alerts("groups: []\n", &metrics, "").len(), 1);
    }

    #[test]
    fn dashboard_with_unknown_metric_is_reported() {
        let board = r#"{"panels":[{"targets":[{"expr":"a_total"},{"expr":"gone"}]}],"v":[{"query":"label_values(gone, kind)"}]}"#;
        assert_eq!(check_dashboard("d.json", board, &parse_metrics(PAGE)).len(), 3);
        assert_eq!(check_dashboard("d.json", "{", &parse_metrics(PAGE)).len(), 1);
    }
}
