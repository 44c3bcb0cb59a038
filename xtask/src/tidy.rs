//! Style checks on Rust sources: module comments, file names, unfinished code, vague names and the
//! purity of deterministic crates. Function length is left to `clippy::too_many_lines`.

mod names;
mod purity;

use crate::finding::Finding;
use crate::tree::SourceFile;

/// Markers of unfinished code, each with advice.
const UNFINISHED: [(&str, &str); 3] = [
    ("todo!", "implement it, or return a typed error"),
    ("unimplemented!", "implement it, or return a typed error"),
    ("#[ignore", "do not ignore tests: fix or remove it"),
];

/// Checks every source file.
pub(crate) fn check(sources: &[SourceFile]) -> Vec<Finding> {
    sources.iter().flat_map(check_source).collect()
}

fn check_source(source: &SourceFile) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(check_module_comment(source));
    findings.extend(check_file_name(source));
    findings.extend(check_unfinished(source));
    findings.extend(names::check(source));
    findings.extend(purity::check(source));
    findings
}

/// Every file must start with a module comment.
fn check_module_comment(source: &SourceFile) -> Option<Finding> {
    let message = "must start with a `//!` comment that says what the module is";
    (!source.text.starts_with("//!")).then(|| Finding::new(&source.path, 1, message))
}

/// Requires `foo.rs` next to `foo/` instead of `foo/mod.rs`, so that file names are meaningful.
fn check_file_name(source: &SourceFile) -> Option<Finding> {
    let message =
        "do not use `mod.rs`: name the file after its module and put it next to the directory";
    source.path.ends_with("/mod.rs").then(|| Finding::new(&source.path, 0, message))
}

fn check_unfinished(source: &SourceFile) -> Vec<Finding> {
    let lines = source.code.lines().enumerate();
    let found = lines.flat_map(|(at, line)| {
        let markers = UNFINISHED.iter().filter(|(word, _)| line.contains(word));
        markers.map(move |(word, message)| (at + 1, format!("{word}: {message}")))
    });
    found.map(|(line, message)| Finding::new(&source.path, line, message)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(path: &str, text: &str) -> Vec<Finding> {
        check(&[SourceFile::new(path, text)])
    }

    #[test]
    fn tidy_file_passes() {
        let text = "//! Says what it is: no todo! here.\n\nfn a() {\n    say(\"todo!\");\n}\n";
        assert_eq!(findings("node/src/a.rs", text), []);
    }

    #[test]
    fn missing_module_comment_is_reported() {
        assert_eq!(findings("node/src/a.rs", "fn a() {}\n").len(), 1);
        assert_eq!(findings("node/src/a.rs", "\n//! Late.\n").len(), 1);
    }

    #[test]
    fn mod_rs_is_reported() {
        assert_eq!(findings("node/src/a/mod.rs", "//! A.\n").len(), 1);
    }

    #[test]
    fn unfinished_code_is_reported() {
        let text = "//! A.\nfn a() {\n    todo!()\n}\n#[ignore = \"slow\"]\nfn b() {\n    \
                    unimplemented!(\"later\")\n}\n";
        let lines: Vec<usize> =
            findings("node/src/a.rs", text).iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [3, 5, 7]);
    }
}
