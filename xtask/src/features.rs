//! Checks the Cargo features of two builds. `cargo run` must use the same features as the tests, so
//! that no crate is compiled twice. The shipped binary must have no test hooks.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::{paths, pgo, subprocess};

/// The features that exist for tests, in any crate.
const TEST_FEATURES: [&str; 6] =
    ["test-hooks", "testing", "fuzzing", "simulation", "planted", "test-util"];

/// The crates of a build, each as its name, version, `|` and comma-separated features.
type Crates = BTreeSet<String>;

/// Asks cargo for the features of each build, and compares them.
pub(crate) fn check() -> Vec<Finding> {
    let messages = resolve_and_compare().unwrap_or_else(|error| vec![error]);
    messages.into_iter().map(|message| Finding::new("cli/Cargo.toml", 0, message)).collect()
}

fn resolve_and_compare() -> Result<Vec<String>, String> {
    let shipped = resolve(pgo::SELECTION.into_iter().chain(["--edges=no-dev"]))?;
    Ok(compare(&resolve(["--edges=no-dev"])?, &resolve(["--workspace"])?, &shipped))
}

fn resolve(selection: impl IntoIterator<Item = &'static str>) -> Result<Crates, String> {
    let mut tree = subprocess::cargo();
    tree.args(["tree", "--color=never", "--prefix=none", "--format={p}|{f}"]).args(selection);
    let text = subprocess::output(tree.current_dir(paths::workspace_root()));
    let text = text.map_err(|error| error.to_string())?;
    Ok(text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

fn compare(run: &Crates, tests: &Crates, shipped: &Crates) -> Vec<String> {
    let compiled_twice = run.difference(tests).map(|line| {
        format!("the tests compile `{line}` again with more features: add those to `test-hooks`")
    });
    let has_hooks =
        |line: &&String| line.split(['|', ',']).any(|feature| TEST_FEATURES.contains(&feature));
    let with_hooks = shipped.iter().filter(has_hooks).map(|line| {
        format!("the shipped binary has `{line}`: enable features for tests only in `test-hooks`")
    });
    compiled_twice.chain(with_hooks).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_compilation_and_shipped_hooks_are_reported() {
        let plain = Crates::from(["tokio v1|rt".to_owned()]);
        let hooked = Crates::from(["tokio v1|rt,test-util".to_owned()]);
        assert!(compare(&hooked, &hooked, &plain).is_empty());
        assert!(compare(&plain, &hooked, &plain)[0].contains("again"));
        assert!(compare(&hooked, &hooked, &hooked)[0].contains("shipped"));
    }
}
