//! `cargo xtask web`: installs, checks, builds and tests the web application, ending with browser
//! tests against a real cluster.
//!
//! The build output and the code generated from the schema are committed, so that building a node
//! needs no Node.js. This task checks that both are up to date. Unlike `cargo test`, it needs
//! Node.js and Chromium; CI runs both.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::paths;
use crate::subprocess::{self, succeeds};

/// The default browser path, as on Debian. The `CHROMIUM` environment variable overrides it.
const CHROMIUM: &str = "/usr/bin/chromium";

/// Directories under `web/` whose contents are generated and committed.
const GENERATED_DIRS: [&str; 2] = ["dist", "src/client/generated"];

/// Runs all steps, stopping at the first failure.
pub(crate) fn run(built: Option<PathBuf>) -> bool {
    let browser = std::env::var_os("CHROMIUM").map_or_else(|| CHROMIUM.into(), PathBuf::from);
    if !browser.exists() {
        eprintln!(
            "web: {} does not exist; install it with `apt-get install chromium`",
            browser.display()
        );
        return false;
    }
    let web_dir = paths::workspace_root().join("web");
    let committed = read_generated(&web_dir);
    npm(&web_dir, &["ci"])
        && npm(&web_dir, &["run", "generate"])
        && npm(&web_dir, &["run", "check"])
        && npm(&web_dir, &["test"])
        && npm(&web_dir, &["run", "build"])
        && check_up_to_date(&committed, &read_generated(&web_dir))
        && built
            .or_else(build)
            .is_some_and(|bin_dir| run_browser_tests(&web_dir, &browser, &bin_dir))
}

/// Builds `synod` and the Rust test client in one cargo invocation, as `cargo test` does. Returns
/// their directory.
fn build() -> Option<PathBuf> {
    let arguments = ["build", "--workspace", "--bin", "synod", "--bin", "e2ee_peer"];
    succeeds(subprocess::cargo().args(arguments)).then(|| paths::target_dir().join("debug"))
}

fn run_browser_tests(web_dir: &Path, browser: &Path, bin_dir: &Path) -> bool {
    let mut tests = subprocess::program("npm");
    tests.args(["run", "browser"]).env("CHROMIUM", browser);
    for (variable, program) in [("SYNOD_BINARY", "synod"), ("SYNOD_E2EE_PEER", "e2ee_peer")] {
        tests.env(variable, paths::workspace_root().join(bin_dir).join(program));
    }
    succeeds(tests.current_dir(web_dir))
}

fn npm(web_dir: &Path, arguments: &[&str]) -> bool {
    succeeds(subprocess::program("npm").args(arguments).current_dir(web_dir))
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
        eprintln!("web/{} was out of date and has been regenerated; commit it", name.display());
    }
    changed.is_empty()
}

/// Reads all generated files, keyed by their path under `web_dir`.
fn read_generated(web_dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for dir in GENERATED_DIRS {
        collect_files(web_dir, &web_dir.join(dir), &mut files);
    }
    files
}

fn collect_files(web_dir: &Path, dir: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect_files(web_dir, &path, files);
        } else if let (Ok(name), Ok(bytes)) = (path.strip_prefix(web_dir), std::fs::read(&path)) {
            files.insert(name.to_owned(), bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_files_are_committed_and_differences_are_detected() {
        let committed = read_generated(&paths::workspace_root().join("web"));
        assert!(committed.contains_key(Path::new("dist/index.html")));
        assert!(committed.contains_key(Path::new("src/client/generated/frames_pb.ts")));
        assert!(check_up_to_date(&committed, &committed));
        let mut changed = committed.clone();
        changed.insert("dist/index.html".into(), Vec::new());
        assert!(!check_up_to_date(&committed, &changed), "changed content is detected");
        changed.remove(Path::new("dist/index.html"));
        assert!(!check_up_to_date(&committed, &changed), "a missing file is detected");
    }
}
