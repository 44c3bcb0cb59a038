//! Per-file checks of `deploy/`: YAML parses, Helm templates use only values that exist, and
//! required settings are present, such as a non-root user in the image.

use std::collections::BTreeMap;

use saphyr::{LoadableYamlNode as _, Yaml};

use crate::finding::Finding;

const CHART: &str = "deploy/helm/synod/";
const VALUES: &str = "deploy/helm/synod/values.yaml";
const IMAGE: &str = "deploy/container/Containerfile";
const STATEFUL_SET: &str = "deploy/helm/synod/templates/statefulset.yaml";

/// Required settings, as (file, text that it must contain, reason).
const REQUIRED_SETTINGS: [(&str, &str, &str); 14] = [
    (
        STATEFUL_SET,
        "podManagementPolicy: Parallel",
        "nodes can discover each other only if they all start together",
    ),
    (STATEFUL_SET, "startupProbe:", "a node must not be killed while it catches up"),
    (STATEFUL_SET, "readinessProbe:", "clients must be routed only to ready nodes"),
    (STATEFUL_SET, "livenessProbe:", "a hung node must be restarted"),
    (STATEFUL_SET, "preStop:", "connections and leaderships must move before shutdown"),
    (STATEFUL_SET, "runAsNonRoot: true", "a node does not need root"),
    (
        "deploy/helm/synod/templates/services.yaml",
        "publishNotReadyAddresses: true",
        "nodes must find each other before they are ready",
    ),
    (
        "deploy/helm/synod/templates/services.yaml",
        "externalTrafficPolicy: Local",
        "rate limits need the client's source address",
    ),
    (
        "deploy/helm/synod/templates/disruption.yaml",
        "maxUnavailable: 1",
        "evictions must preserve a quorum",
    ),
    ("deploy/systemd/synod.service", "Type=notify", "systemd must wait until the node is ready"),
    (
        "deploy/systemd/synod.service",
        "LoadCredential=",
        "the node key must be passed as a systemd credential",
    ),
    (
        "deploy/container/node.sh",
        "--join \"@",
        "other users can read command lines, so the join token must come from a file",
    ),
    (IMAGE, "USER ", "a node does not need root"),
    (IMAGE, " AS build", "a multi-stage build keeps the toolchain out of the image"),
];

/// Checks required settings, YAML syntax and Helm templates.
pub(super) fn check(files: &BTreeMap<String, String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text, reason) in REQUIRED_SETTINGS {
        if !files.get(path).is_some_and(|file| file.contains(text)) {
            findings.push(Finding::new(path, 0, format!("must contain `{text}`: {reason}")));
        }
    }
    let values = files.get(VALUES).map_or("", String::as_str);
    for (path, text) in files.iter().filter(|(path, _)| is_yaml(path)) {
        let is_template = path.starts_with(&format!("{CHART}templates/"));
        let plain = if is_template { strip_directives(text) } else { text.clone() };
        if let Err(error) = Yaml::load_from_str(&plain) {
            findings.push(Finding::new(path, error.marker().line(), error.to_string()));
        }
        if is_template {
            findings.extend(check_template(path, text, values));
        }
    }
    findings
}

fn is_yaml(path: &str) -> bool {
    path.ends_with(".yaml") || path.ends_with(".yml")
}

/// Turns a Helm template into plain YAML: drops lines that are only a directive, and replaces
/// inline expressions with `x`.
fn strip_directives(template: &str) -> String {
    let is_content = |line: &&str| !(line.trim().starts_with("{{") && line.trim().ends_with("}}"));
    let blank = |line: &str| {
        let mut parts = line.split("{{");
        let mut plain = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            plain.push('x');
            plain.push_str(part.split_once("}}").map_or("", |(_, after)| after));
        }
        plain
    };
    template.lines().filter(is_content).map(|line| blank(line) + "\n").collect()
}

/// Checks that `{{ }}` is balanced on each line and that every `.Values` path exists.
fn check_template(path: &str, text: &str, values: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let documents = Yaml::load_from_str(values).unwrap_or_default();
    for (at, line) in text.lines().enumerate() {
        let mut report = |message: String| findings.push(Finding::new(path, at + 1, message));
        if line.matches("{{").count() != line.matches("}}").count() {
            report("unbalanced template braces".to_owned());
        }
        for value_path in line.split(".Values.").skip(1) {
            let end = value_path.find(|c: char| !c.is_ascii_alphanumeric() && c != '.');
            let value_path = &value_path[..end.unwrap_or(value_path.len())];
            let found = value_path
                .split('.')
                .try_fold(documents.first(), |at, key| Some(at?.as_mapping_get(key)))
                .flatten();
            if found.is_none() {
                report(format!("values.yaml has no `{value_path}`"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEMPLATE: &str =
        "{{- if .Values.on }}\na: {{ .Values.b.c | quote }}\nd: [{{ x }}, {{ y }}]\n{{- end }}\n";

    #[test]
    fn template_without_directives_is_plain_yaml() {
        assert_eq!(strip_directives(TEMPLATE), "a: x\nd: [x, x]\n");
        assert_eq!(check_template("t", TEMPLATE, "on: true\nb:\n  c: 1\n"), Vec::new());
    }

    #[test]
    fn unknown_values_and_unbalanced_braces_are_reported() {
        assert_eq!(check_template("t", TEMPLATE, "on: true\nb: {}\n").len(), 1);
        assert_eq!(check_template("t", "a: {{ x }\n", "").len(), 1);
    }

    #[test]
    fn invalid_yaml_and_missing_settings_are_reported() {
        let broken = BTreeMap::from([("deploy/x.yaml".to_owned(), "a: [1\nb: }\n".to_owned())]);
        let findings = check(&broken);
        assert_eq!(findings.len(), REQUIRED_SETTINGS.len() + 1, "{findings:?}");
    }
}
