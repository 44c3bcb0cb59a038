//! Checks the crate dependency graph: crates depend only on lower layers, each major third-party
//! library is used only by the crates that wrap it, and the pure crates have only pure
//! dependencies.

use std::collections::BTreeMap;

use toml::{Table, Value};

use crate::finding::Finding;
use crate::tree::SourceTree;

/// The layer of each crate. A crate may depend only on lower layers. Crates are listed by the
/// name under which they are imported. `planted` is lowest, because any crate may have planted bugs behind a
/// test-only feature.
const LAYERS: [(&str, i8); 38] = [
    ("planted", -1),
    ("checkers", 0),
    ("test-macros", 0),
    ("no-openapi", 0),
    ("chat", 0),
    ("cluster-config", 0),
    ("store", 0),
    ("proto", 1),
    ("api-types", 2),
    ("raft", 2),
    ("transport", 2),
    ("e2ee", 3),
    ("e2ee-wasm", 4),
    ("synod-client", 10),
    ("runtime", 3),
    ("shard", 4),
    ("auth", 5),
    ("control", 5),
    ("assets", 5),
    ("search", 5),
    ("delivery", 6),
    ("backup", 6),
    ("workers", 7),
    ("session", 7),
    ("api", 8),
    ("operator", 9),
    ("node", 10),
    ("harness", 11),
    ("common", 11),
    ("demo", 12),
    ("bench", 12),
    ("synod", 14),
    ("tests", 13),
    ("sim", 12),
    ("fuzz", 12),
    ("perf", 12),
    ("jepsen", 12),
    ("xtask", 12),
];

/// Crates that may not depend on any workspace crate: `xtask` must build when nothing else does.
const STANDALONE: [&str; 1] = ["xtask"];

/// The third-party libraries that only certain crates may depend on, each with those crates.
/// Replacing such a library then affects only the listed crates.
///
/// A name also covers every package that starts with that name and a hyphen.
const RESTRICTED_LIBRARIES: [(&str, &[&str]); 14] = [
    ("openraft", &["raft"]),
    ("lsm-tree", &["store"]),
    ("sled", &["store"]),
    ("rusqlite", &["synod-client"]),
    ("quinn", &["transport"]),
    ("web-transport", &["transport"]),
    ("tonic", &["transport"]),
    // Integration and black-box tests also connect as third-party clients.
    ("rustls", &["transport", "tests", "jepsen"]),
    ("tokio-rustls", &["transport", "tests", "jepsen"]),
    ("tungstenite", &["transport", "tests", "jepsen", "perf"]),
    ("tokio-tungstenite", &["transport", "tests", "jepsen", "perf"]),
    ("reqwest", &["transport", "tests"]),
    ("hyper", &["transport"]),
    // These crates use axum's router or HTTP types, but a node's HTTP server stays in `transport`.
    // The `synod` binary needs axum to serve the tokens of `synod dev`.
    ("axum", &["transport", "runtime", "control", "workers", "api", "operator", "node", "synod"]),
];

/// The deterministic, IO-free crates, and the only dependencies that they may have outside tests.
const PURE_CRATES: [(&str, &[&str]); 3] = [
    ("chat", &["ring", "sha2", "serde", "serde_bytes", "serde_json", "thiserror", "planted"]),
    ("cluster-config", &["sha2", "thiserror", "serde", "planted"]),
    ("checkers", &["serde", "serde_json", "thiserror"]),
];

const SECTIONS: [&str; 3] = ["dependencies", "dev-dependencies", "build-dependencies"];

/// Checks the dependencies between crates.
pub(crate) fn check(tree: &SourceTree) -> Vec<Finding> {
    check_manifests(&tree.manifests)
}

/// Checks all manifests, which are keyed by crate directory.
fn check_manifests(manifests: &BTreeMap<String, String>) -> Vec<Finding> {
    manifests.iter().flat_map(|(crate_dir, text)| check_manifest(crate_dir, text)).collect()
}

fn check_manifest(crate_dir: &str, text: &str) -> Vec<Finding> {
    let path = format!("{crate_dir}/Cargo.toml");
    let Ok(manifest) = text.parse::<Table>() else {
        return vec![Finding::new(&path, 0, "is not valid TOML")];
    };
    // Skip packages that are not part of this build: those with a workspace of their own, and the
    // members of the bindings' workspace in `clients/ffi`.
    if manifest.contains_key("workspace") || crate_dir.starts_with("clients/ffi/") {
        return Vec::new();
    }
    let package =
        manifest.get("package").and_then(|it| it.get("name")?.as_str()).unwrap_or_default();
    // `LAYERS` lists crates by the name under which they are imported. For most packages, that is
    // the package name without the prefix `synod-`.
    let package = package.strip_prefix("synod-").filter(|it| *it != "client").unwrap_or(package);
    let Some(layer) = layer_of(package) else {
        let message = "this crate has no layer: add it to xtask/src/edges.rs and ARCHITECTURE.md";
        return vec![Finding::new(&path, 0, message)];
    };
    let mut findings = Vec::new();
    for dependency in dependencies(&manifest) {
        let line = line_of(text, dependency.name);
        for message in check_dependency(package, layer, &dependency) {
            findings.push(Finding::new(&path, line, message));
        }
    }
    findings
}

/// One dependency in a manifest.
struct Dependency<'a> {
    /// The package name, even if the dependency is renamed.
    name: &'a str,
    section: &'a str,
    inherits_workspace: bool,
}

/// Returns all dependencies, including target-specific ones.
fn dependencies(manifest: &Table) -> Vec<Dependency<'_>> {
    let targets = manifest.get("target").and_then(Value::as_table);
    let tables = targets.into_iter().flat_map(|targets| targets.values());
    let tables = tables.filter_map(Value::as_table).chain([manifest]);
    let sections = tables.flat_map(|table| {
        SECTIONS.map(|section| (section, table.get(section).and_then(Value::as_table)))
    });
    let entries = sections.filter_map(|(section, entries)| Some((section, entries?)));
    entries
        .flat_map(|(section, entries)| {
            entries.iter().map(move |(name, value)| Dependency {
                name: value.get("package").and_then(Value::as_str).unwrap_or(name),
                section,
                inherits_workspace: value.get("workspace").and_then(Value::as_bool) == Some(true),
            })
        })
        .collect()
}

/// Returns a message for each rule that the dependency violates.
fn check_dependency(package: &str, layer: i8, dependency: &Dependency<'_>) -> Vec<String> {
    let name = dependency.name;
    let mut violations = Vec::new();
    if !dependency.inherits_workspace {
        violations.push(format!(
            "{name}: declare the version in the workspace and use `{name}.workspace = true`"
        ));
    }
    match self::layer_of(name) {
        Some(_) if STANDALONE.contains(&package) => violations.push(format!(
            "{package} must not depend on any workspace crate, but depends on {name}"
        )),
        // The tests of any crate may use the harness.
        Some(_) if name == "harness" && dependency.section == "dev-dependencies" => {}
        Some(dependency_layer) if dependency_layer >= layer => violations.push(format!(
            "{package} (layer {layer}) must not depend on {name} (layer \
             {dependency_layer}): only lower layers are allowed"
        )),
        _ => {}
    }
    let library = RESTRICTED_LIBRARIES.iter().find(|(library, _)| {
        name == *library || name.strip_prefix(library).is_some_and(|rest| rest.starts_with('-'))
    });
    if let Some((library, allowed_crates)) = library
        && !allowed_crates.contains(&package)
    {
        violations.push(format!("only {} may depend on {library}", allowed_crates.join(" and ")));
    }
    let pure = PURE_CRATES.iter().find(|(pure, _)| *pure == package);
    if let Some((_, allowed)) = pure
        && dependency.section != "dev-dependencies"
        && !allowed.contains(&name)
    {
        violations.push(format!(
            "{package} is a pure crate and may depend only on {}",
            allowed.join(", ")
        ));
    }
    violations
}

fn layer_of(package: &str) -> Option<i8> {
    LAYERS.iter().find(|(name, _)| *name == package).map(|(_, layer)| *layer)
}

fn line_of(text: &str, name: &str) -> usize {
    text.lines().position(|line| line.contains(name)).map_or(0, |at| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(package: &str, dependencies: &str) -> Vec<Finding> {
        let text = format!("[package]\nname = \"{package}\"\n{dependencies}");
        check_manifests(&BTreeMap::from([(package.to_owned(), text)]))
    }

    #[test]
    fn dependency_on_a_lower_layer_passes() {
        assert_eq!(findings("node", "[dependencies]\nraft.workspace = true\n"), []);
        assert_eq!(findings("synod", "[dependencies]\nnode = { workspace = true }\n"), []);
        assert_eq!(findings("jepsen", "[dependencies]\ncheckers.workspace = true\n"), []);
        assert_eq!(findings("chat", "[dependencies]\nplanted.workspace = true\n"), []);
    }

    #[test]
    fn upward_or_sideways_dependency_is_reported_in_every_section() {
        for section in SECTIONS.into_iter().chain(["target.'cfg(unix)'.dependencies"]) {
            for (package, other) in [
                ("chat", "proto"),
                ("raft", "transport"),
                ("node", "synod-client"),
                ("raft", "synod"),
            ] {
                let found = findings(package, &format!("[{section}]\n{other}.workspace = true\n"));
                assert!(!found.is_empty(), "{package} to {other} in {section}");
                assert_eq!(found[0].line, 4, "{found:?}");
            }
        }
        assert_eq!(findings("xtask", "[dependencies]\nchat.workspace = true\n").len(), 1);
    }

    #[test]
    fn lower_layer_may_use_the_harness_only_in_tests() {
        assert_eq!(findings("store", "[dev-dependencies]\nharness.workspace = true\n"), []);
        assert_eq!(findings("store", "[dependencies]\nharness.workspace = true\n").len(), 1);
    }

    #[test]
    fn restricted_library_is_reported_even_if_renamed() {
        let found =
            |package, line: &str| findings(package, &format!("[dependencies]\n{line}\n")).len();
        assert_eq!(found("raft", "openraft.workspace = true"), 0);
        assert_eq!(found("node", "openraft.workspace = true"), 1);
        assert_eq!(found("node", "openraft-multi.workspace = true"), 1);
        assert_eq!(found("node", "log = { workspace = true, package = \"sled\" }"), 1);
        assert_eq!(found("synod-client", "tokio-tungstenite.workspace = true"), 1);
        assert_eq!(found("api", "axum.workspace = true"), 0);
        assert_eq!(found("synod-client", "axum.workspace = true"), 1);
    }

    #[test]
    fn impure_dependency_of_a_pure_crate_is_reported() {
        assert_eq!(findings("chat", "[dependencies]\ntokio.workspace = true\n").len(), 1);
        assert_eq!(findings("chat", "[dev-dependencies]\nproptest.workspace = true\n"), []);
    }

    #[test]
    fn local_version_and_crate_without_a_layer_are_reported() {
        assert_eq!(findings("node", "[dependencies]\nbytes = \"1\"\n").len(), 1);
        assert_eq!(findings("attic", "").len(), 1);
        assert_eq!(findings("attic", "[workspace]\n"), []);
        assert_eq!(findings("node", "[dependencies").len(), 1);
    }
}
