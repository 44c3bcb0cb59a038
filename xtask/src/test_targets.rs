//! Finds integration test files that would never run.
//!
//! A crate with `autotests = false` links its integration tests into one binary. Each file in its
//! `tests/` must then be a module of `tests/main.rs` or a `[[test]]` target in the manifest; cargo
//! silently ignores any other.

use crate::finding::Finding;
use crate::tree::{SourceFile, SourceTree};

/// Checks every crate that sets `autotests = false`.
pub(crate) fn check(tree: &SourceTree) -> Vec<Finding> {
    let crates = tree.manifests.iter().filter(|(_, manifest)| disables_autotests(manifest));
    crates
        .flat_map(|(crate_dir, manifest)| unreferenced_files(crate_dir, manifest, &tree.sources))
        .collect()
}

fn disables_autotests(manifest: &str) -> bool {
    manifest.lines().any(|line| line.trim() == "autotests = false")
}

fn unreferenced_files(crate_dir: &str, manifest: &str, sources: &[SourceFile]) -> Vec<Finding> {
    let dir = format!("{crate_dir}/tests/");
    let relative_path = |source: &SourceFile| Some(source.path.strip_prefix(&dir)?.to_owned());
    let main = sources.iter().find(|source| relative_path(source).as_deref() == Some("main.rs"));
    let included = |file: &str| main.is_some_and(|main| includes(main, file));
    let is_target = |file: &str| {
        let path = format!("path = \"tests/{file}\"");
        manifest.lines().any(|line| line.trim() == path)
    };
    let message = "the tests in this file never run: add a `mod` to tests/main.rs or a `[[test]]` to \
         Cargo.toml";
    let files = sources.iter().filter_map(|source| Some((source, relative_path(source)?)));
    files
        .filter(|(_, file)| is_discoverable(file) && !included(file) && !is_target(file))
        .map(|(source, _)| Finding::new(&source.path, 0, message))
        .collect()
}

/// Returns whether cargo would auto-discover the file as a test target.
fn is_discoverable(file: &str) -> bool {
    match file.split_once('/') {
        None => file != "main.rs",
        Some((_, inner)) => inner == "main.rs",
    }
}

/// Returns whether `main` declares the file as a module. A file in a subdirectory needs a `#[path]`
/// attribute.
fn includes(main: &SourceFile, file: &str) -> bool {
    match file.split_once('/') {
        None => {
            let declared = format!("mod {};", file.trim_end_matches(".rs"));
            main.code.lines().any(|line| line == declared)
        }
        Some((dir, _)) => main.text.contains(&format!("\n#[path = \"{file}\"]\nmod {dir};\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "[package]\nautotests = false\n[[test]]\npath = \"tests/alone.rs\"\n";
    const MAIN: &str = "//! All.\nmod one;\n#[path = \"two/main.rs\"]\nmod two;\n// mod three;\n";

    fn found(manifest: &str, main: &str, file: &str) -> usize {
        let mut tree = SourceTree::default();
        tree.manifests.insert("member".to_owned(), manifest.to_owned());
        tree.sources.push(SourceFile::new("member/tests/main.rs", main));
        tree.sources.push(SourceFile::new(file, "//! A.\n"));
        check(&tree).len()
    }

    #[test]
    fn referenced_test_files_pass() {
        let files = ["one.rs", "alone.rs", "two/main.rs", "two/part.rs", "support/any.rs"];
        for file in files {
            assert_eq!(found(MANIFEST, MAIN, &format!("member/tests/{file}")), 0, "{file}");
        }
        assert_eq!(found(MANIFEST, MAIN, "another/tests/three.rs"), 0);
        assert_eq!(
            found("[package]\n", MAIN, "member/tests/three.rs"),
            0,
            "cargo discovers the file"
        );
    }

    #[test]
    fn unreferenced_test_file_is_reported() {
        assert_eq!(found(MANIFEST, MAIN, "member/tests/three.rs"), 1);
        assert_eq!(found(MANIFEST, MAIN, "member/tests/four/main.rs"), 1);
        assert_eq!(found(MANIFEST, "//! None.\n", "member/tests/one.rs"), 1);
        assert_eq!(found(MANIFEST, "//! None.\n", "member/tests/two/main.rs"), 1);
    }
}
