//! Checks that the state machine crates are deterministic: no async, clocks, randomness, hash
//! iteration order, floating point or IO. Replicas must reach the same state from the same log.

use crate::finding::Finding;
use crate::tree::SourceFile;

const PURE_CRATE_DIRS: [&str; 2] = ["chat/src/", "cluster-config/src/"];

/// Forbidden constructs, each with the reason.
const FORBIDDEN: [(&str, &str); 14] = [
    ("async fn", "state machines must be synchronous"),
    (".await", "state machines must be synchronous"),
    ("HashMap", "its iteration order differs between processes; use BTreeMap"),
    ("HashSet", "its iteration order differs between processes; use BTreeSet"),
    ("tokio::", "state machines must be synchronous"),
    ("Instant::", "use the timestamp that the proposer put in the command"),
    ("SystemTime", "use the timestamp that the proposer put in the command"),
    ("std::fs", "no files"),
    ("TcpStream", "no network"),
    ("std::env", "no environment"),
    ("std::thread", "no threads"),
    ("rand::", "no randomness"),
    ("f64", "no floating point"),
    ("f32", "no floating point"),
];

/// Checks the non-test code of a pure crate.
pub(super) fn check(source: &SourceFile) -> Vec<Finding> {
    if source.is_test() || !PURE_CRATE_DIRS.iter().any(|dir| source.path.starts_with(dir)) {
        return Vec::new();
    }
    let lines = source.code_before_tests().lines().enumerate();
    let found = lines.flat_map(|(at, line)| {
        let impure = FORBIDDEN.iter().filter(|(word, _)| contains_word(line, word));
        impure.map(move |(word, reason)| (at + 1, format!("{word} in a pure crate: {reason}")))
    });
    found.map(|(line, message)| Finding::new(&source.path, line, message)).collect()
}

/// Returns whether the line contains `word`, other than as part of a longer identifier.
pub(super) fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        let is_identifier_char =
            |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
        let starts = !is_identifier_char(before) || word.starts_with('.');
        let ends = !is_identifier_char(after) || word.ends_with(':');
        starts && ends
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        check(&SourceFile::new(path, text)).len()
    }

    const SAMPLES: [&str; 14] = [
        "pub async fn wait() {",
        "let a = b().await?;",
        "use std::collections::HashMap;",
        "let a: HashSet<u8> = b;",
        "tokio::time::sleep(a)",
        "let a = Instant::now();",
        "at: SystemTime,",
        "use std::fs;",
        "use std::net::TcpStream;",
        "std::env::var(a)",
        "std::thread::current()",
        "rand::random::<u8>()",
        "let a: f64 = b;",
        "fn a(b: f32) {",
    ];

    #[test]
    fn every_forbidden_construct_is_reported_in_pure_crates() {
        for (sample, (word, _)) in SAMPLES.into_iter().zip(FORBIDDEN) {
            assert!(sample.contains(word), "{sample}: a sample for {word}");
            assert_eq!(found("chat/src/a.rs", sample), 1, "{sample}");
            assert_eq!(found("cluster-config/src/a.rs", sample), 1, "{sample}");
            assert_eq!(found("node/src/a.rs", sample), 0, "{sample}");
        }
    }

    #[test]
    fn longer_identifiers_and_tests_are_exempt() {
        assert_eq!(found("chat/src/a.rs", "struct MyHashMapLike; // HashMap\n"), 0);
        let text = "#[cfg(test)]\nmod tests {\n    use std::collections::HashMap;\n}\n";
        assert_eq!(found("chat/src/a.rs", text), 0);
    }
}
