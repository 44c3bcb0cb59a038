//! Source checks that clippy does not offer: module comments, ignored tests, JSON parsing and the
//! purity of deterministic crates.

mod json;
mod purity;

use crate::finding::Finding;
use crate::tree::SourceFile;

/// Checks every source file.
pub(crate) fn check(sources: &[SourceFile]) -> Vec<Finding> {
    sources.iter().flat_map(check_source).collect()
}

fn check_source(source: &SourceFile) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(check_module_comment(source));
    findings.extend(check_ignored_tests(source));
    findings.extend(json::check(source));
    findings.extend(purity::check(source));
    findings
}

/// Every file must start with a module comment.
fn check_module_comment(source: &SourceFile) -> Option<Finding> {
    let message = "must start with a `//!` comment that says what the module is";
    (!source.text.starts_with("//!")).then(|| Finding::new(&source.path, 1, message))
}

fn check_ignored_tests(source: &SourceFile) -> impl Iterator<Item = Finding> {
    let ignored = source.code.lines().zip(1..).filter(|(text, _)| text.contains("#[ignore"));
    ignored.map(|(_, line)| Finding::new(&source.path, line, "ignored test: fix or remove it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(path: &str, text: &str) -> Vec<Finding> {
        check(&[SourceFile::new(path, text)])
    }

    #[test]
    fn tidy_file_passes() {
        let text = "//! No #[ignore] here.\n\nfn a() {\n    say(\"#[ignore]\");\n}\n";
        assert_eq!(findings("node/src/a.rs", text), []);
    }

    #[test]
    fn missing_module_comment_is_reported() {
        assert_eq!(findings("node/src/a.rs", "fn a() {}\n").len(), 1);
        assert_eq!(findings("node/src/a.rs", "\n//! Late.\n").len(), 1);
    }

    #[test]
    fn ignored_test_is_reported() {
        let text = "//! A.\n#[ignore = \"slow\"]\nfn a() {}\n";
        let lines: Vec<usize> =
            findings("node/src/a.rs", text).iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [2]);
    }
}
