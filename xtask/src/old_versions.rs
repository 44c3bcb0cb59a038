//! Keeps old versions out of the live code.
//!
//! Code that reads the data of an earlier release belongs in a module called `migration`, and code
//! that only lets an old program run is deleted. So no other product file has a reason to name a
//! release or a past feature level.

use crate::finding::Finding;
use crate::tree::SourceTree;

/// The highest feature level that a cluster must have reached before this version serves. No live
/// code depends on it, or on a lower one.
const PAST_LEVEL_MAX: u32 = 3;
/// The directories of tools and tests.
const NOT_PRODUCT: [&str; 3] = ["tests/", "jepsen/", "xtask/"];
/// The words after which a number such as `0.2` is a version, and not an amount.
const BEFORE_VERSION: [&str; 9] =
    ["version", "versions", "synod", "release", "of", "runs", "than", "since", "before"];

/// Checks every product file outside the modules called `migration`.
pub(crate) fn check(tree: &SourceTree) -> Vec<Finding> {
    let rust = tree.sources.iter().map(|source| {
        let line_count = source.code_before_tests().lines().count();
        (&source.path, &source.text, line_count)
    });
    let others = tree.other_sources.iter().map(|(path, text)| (path, text, usize::MAX));
    let message = "names an old version or a past feature level: move the code to a module called \
                   `migration`, or delete it";
    let mut findings = Vec::new();
    for (path, text, line_count) in rust.chain(others).filter(|(path, ..)| is_live(path)) {
        if names_old_version(path) {
            findings.push(Finding::new(path, 0, message));
        }
        let lines = text.lines().take(line_count).zip(1..);
        let old = lines.filter(|(line, _)| names_old_version(line));
        findings.extend(old.map(|(_, number)| Finding::new(path, number, message)));
    }
    findings
}

fn is_live(path: &str) -> bool {
    let is_exempt = |part: &str| ["migration", "tests", "test", "benches"].contains(&part);
    !NOT_PRODUCT.iter().any(|dir| path.starts_with(dir)) && !path.split(['/', '.']).any(is_exempt)
}

fn names_old_version(line: &str) -> bool {
    let line = line.to_lowercase();
    let words = line.split(|letter: char| !letter.is_alphanumeric() && letter != '.');
    let words = words.map(|word| word.trim_end_matches('.')).filter(|word| !word.is_empty());
    let words = Vec::from_iter(words);
    let is_release = |word: &str| ["0.1", "0.2", "0.3"].contains(&word);
    let is_past_level = |word: &str| word.parse().is_ok_and(|level: u32| level <= PAST_LEVEL_MAX);
    let in_prose = words.windows(2).any(|it| BEFORE_VERSION.contains(&it[0]) && is_release(it[1]));
    let as_level = words.windows(3).any(|it| {
        ["feature", "below", "from", "until"].contains(&it[0])
            && it[1] == "level"
            && is_past_level(it[2])
    });
    let in_name = ["_0_1", "_0_2", "_0_3", "level::first", "level::second", "level::third"];
    in_prose || as_level || in_name.iter().any(|name| line.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::SourceFile;

    fn count(path: &str, text: &str) -> usize {
        let mut tree = SourceTree::default();
        tree.sources.push(SourceFile::new(path, text));
        check(&tree).len()
    }

    #[test]
    fn old_versions_and_past_levels_are_reported() {
        let lines = [
            "// As version 0.2 does.",
            "let is_of_0_1 = true;",
            "/// Needs feature level 3.",
            "if level < FeatureLevel::THIRD {}",
        ];
        for line in lines {
            assert_eq!(count("chat/src/a.rs", line), 1, "{line}");
            assert_eq!(count("chat/src/migration/a.rs", line), 0, "{line}");
            assert_eq!(count("chat/src/migration.rs", line), 0, "{line}");
            assert_eq!(count("chat/tests/a.rs", line), 0, "{line}");
        }
        assert_eq!(count("chat/src/rules_0_2.rs", ""), 1);
    }

    #[test]
    fn amounts_addresses_and_the_next_level_pass() {
        let text = "// At least 0.1 ms, of 127.0.0.1. Needs feature level 4. zstd level 1.";
        assert_eq!(count("chat/src/a.rs", text), 0);
    }
}
