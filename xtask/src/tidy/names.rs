//! Rejects vague names, such as `…Manager` or `get_…`.

use crate::finding::Finding;
use crate::tree::SourceFile;

/// Words that may not end the name of a type or module, because they say nothing about it.
const VAGUE_SUFFIXES: [&str; 8] =
    ["manager", "helper", "helpers", "util", "utils", "impl", "common", "misc"];

/// Keywords that introduce a declaration.
const DECLARATIONS: [&str; 6] = ["struct", "enum", "trait", "mod", "type", "fn"];

/// Checks the names that a file declares outside tests.
pub(super) fn check(source: &SourceFile) -> Vec<Finding> {
    if source.is_test() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (at, line) in source.code_before_tests().lines().enumerate() {
        if let Some((kind, name)) = parse_declaration(line)
            && let Some(message) = check_name(kind, name)
        {
            findings.push(Finding::new(&source.path, at + 1, message));
        }
    }
    findings
}

/// Returns the kind and name that a line declares. Skips functions and type aliases without `pub`,
/// which may implement a third-party trait.
fn parse_declaration(line: &str) -> Option<(&str, &str)> {
    let public = line.trim_start().starts_with("pub");
    let mut words = line.split_whitespace();
    let kind = words.find(|word| DECLARATIONS.contains(word))?;
    let rest = words.next()?;
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
    let ours = public || !["fn", "type"].contains(&kind);
    (ours && end > 0).then(|| (kind, &rest[..end]))
}

fn check_name(kind: &str, name: &str) -> Option<String> {
    let snake = to_snake_case(name);
    if kind == "fn" && snake.starts_with("get_") {
        return Some(format!("fn {name}: remove the `get_` prefix"));
    }
    let last = snake.rsplit('_').next().unwrap_or_default();
    if kind != "fn" && VAGUE_SUFFIXES.contains(&last) {
        return Some(format!(
            "{kind} {name}: `{last}` is too vague; name it for what it is or does"
        ));
    }
    None
}

fn to_snake_case(name: &str) -> String {
    let mut snake = String::with_capacity(name.len() + 4);
    for c in name.chars() {
        if c.is_uppercase() && !snake.is_empty() && !snake.ends_with('_') {
            snake.push('_');
        }
        snake.extend(c.to_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> usize {
        check(&SourceFile::new("node/src/a.rs", text)).len()
    }

    #[test]
    fn vague_suffixes_are_reported_in_types_and_modules() {
        for text in [
            "pub struct SessionManager;",
            "enum PeerHelper {",
            "pub(crate) mod utils;",
            "struct RaftImpl<T>(T);",
            "trait Helper {}",
        ] {
            assert_eq!(found(text), 1, "{text}");
        }
        for text in
            ["struct Managers;", "impl Manager for A {}", "let manager = 1;", "pub fn util()"]
        {
            assert_eq!(found(text), 0, "{text}");
        }
    }

    #[test]
    fn get_prefix_is_reported() {
        assert_eq!(found("    pub fn get_leader(&self) -> u64 {"), 1);
        assert_eq!(found("    pub fn get(&self) -> u64 {"), 0);
        assert_eq!(
            found("    fn get_log_state(&mut self) {"),
            0,
            "may be a method of a third-party trait"
        );
    }

    #[test]
    fn test_code_is_exempt() {
        assert_eq!(found("#[cfg(test)]\nmod tests {\n    struct FakeManager;\n}\n"), 0);
    }
}
