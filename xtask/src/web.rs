//! `cargo xtask web`: installs, checks, builds and tests the TypeScript SDK and the web
//! application, ending with tests against a real cluster.
//!
//! The application's build output is committed, so that building a node needs no Node.js. This task
//! checks that it is up to date. Unlike `cargo test`, it needs Node.js, Chromium and Firefox.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::paths;
use crate::subprocess::{self, succeeds};

/// The default browser path, as on Debian. The `CHROMIUM` environment variable overrides it.
const CHROMIUM: &str = "/usr/bin/chromium";

/// The directory whose contents are generated and committed.
const GENERATED_DIR: &str = "clients/web/dist";

const SDK: &str = "clients/typescript";
const APP: &str = "clients/web";

/// Runs all steps. The tests against a cluster run only if the others pass.
pub(crate) fn run(built: Option<PathBuf>) -> bool {
    // The SDK's build comes first, because it generates code that the other scripts need.
    has_browser()
        && install(SDK)
        && npm(SDK, &["run", "build"])
        && run_both(|| npm(SDK, &["test"]), || npm(SDK, &["run", "check"]) && check_app())
        && built.or_else(build).is_some_and(|bin_dir| {
            run_cluster_tests(SDK, "test:cluster", &bin_dir)
                && run_cluster_tests(APP, "browser", &bin_dir)
        })
}

/// Builds, checks and unit-tests the application, and compares its build with the committed one.
fn check_app() -> bool {
    let committed = read_generated();
    install(APP)
        && ["build", "check", "test"].iter().all(|script| npm(APP, &["run", script]))
        && check_up_to_date(&committed, &read_generated())
}

/// Runs two steps at the same time, and returns whether both passed.
pub(crate) fn run_both(first: impl FnOnce() -> bool + Send, second: impl FnOnce() -> bool) -> bool {
    std::thread::scope(|scope| {
        let first = scope.spawn(first);
        second() & first.join().unwrap_or(false)
    })
}

fn browser() -> PathBuf {
    std::env::var_os("CHROMIUM").map_or_else(|| CHROMIUM.into(), PathBuf::from)
}

/// Returns whether Chromium is installed, and says how to install it if not.
pub(crate) fn has_browser() -> bool {
    let exists = browser().exists();
    if !exists {
        eprintln!("{} does not exist; run `apt-get install chromium`", browser().display());
    }
    exists
}

/// Builds `synod` and the Rust test client in one cargo invocation, as `cargo test` does. Returns
/// their directory.
pub(crate) fn build() -> Option<PathBuf> {
    let arguments = ["build", "--workspace", "--bin", "synod", "--bin", "e2ee_peer"];
    succeeds(subprocess::cargo().args(arguments)).then(|| paths::target_dir().join("debug"))
}

/// Installs the locked dependencies of the npm package in this directory of the workspace, unless
/// they were installed after its manifest and its lock file last changed.
pub(crate) fn install(package: &str) -> bool {
    let dir = paths::workspace_root().join(package);
    let modified = |name| dir.join(name).metadata().and_then(|file| file.modified()).ok();
    let changed = modified("package.json").max(modified("package-lock.json"));
    modified("node_modules/.package-lock.json") > changed
        || npm(package, &["ci", "--ignore-scripts", "--prefer-offline"])
}

/// Runs an npm script that starts the programs in `bin_dir`.
pub(crate) fn run_cluster_tests(package: &str, script: &str, bin_dir: &Path) -> bool {
    let mut tests = subprocess::program("npm");
    tests.args(["run", script]).env("CHROMIUM", browser());
    for (variable, program) in [("SYNOD_BINARY", "synod"), ("SYNOD_E2EE_PEER", "e2ee_peer")] {
        tests.env(variable, paths::workspace_root().join(bin_dir).join(program));
    }
    succeeds(tests.current_dir(paths::workspace_root().join(package)))
}

/// Runs npm in this directory of the workspace.
pub(crate) fn npm(package: &str, arguments: &[&str]) -> bool {
    let dir = paths::workspace_root().join(package);
    succeeds(subprocess::program("npm").args(arguments).current_dir(dir))
}

/// Prints each generated file that differs from its committed version. Returns true if none does.
fn check_up_to_date(
    committed: &BTreeMap<PathBuf, Vec<u8>>,
    generated: &BTreeMap<PathBuf, Vec<u8>>,
) -> bool {
    let names: std::collections::BTreeSet<&PathBuf> =
        committed.keys().chain(generated.keys()).collect();
    let changed: Vec<&PathBuf> =
        names.into_iter().filter(|name| committed.get(*name) != generated.get(*name)).collect();
    for name in &changed {
        eprintln!("{} was out of date and has been regenerated; commit it", name.display());
    }
    changed.is_empty()
}

/// Reads all generated files, keyed by their path in the workspace.
fn read_generated() -> BTreeMap<PathBuf, Vec<u8>> {
    let root = paths::workspace_root();
    let mut files = BTreeMap::new();
    collect_files(root, &root.join(GENERATED_DIR), &mut files);
    files
}

fn collect_files(root: &Path, dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect_files(root, &path, files);
        } else if let (Ok(name), Ok(bytes)) = (path.strip_prefix(root), std::fs::read(&path)) {
            files.insert(name.to_owned(), bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_files_are_committed_and_differences_are_detected() {
        let committed = read_generated();
        assert!(committed.contains_key(Path::new("clients/web/dist/index.html")));
        assert!(check_up_to_date(&committed, &committed));
        let mut changed = committed.clone();
        changed.insert("clients/web/dist/index.html".into(), Vec::new());
        assert!(!check_up_to_date(&committed, &changed), "changed content is detected");
        changed.remove(Path::new("clients/web/dist/index.html"));
        assert!(!check_up_to_date(&committed, &changed), "a missing file is detected");
    }
}
