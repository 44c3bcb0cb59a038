//! The workspace's sources, manifests, documentation and deployment files, read into memory once.
//! The checks themselves read no files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::{lexer, paths};

/// Directories of build output and third-party code.
const SKIPPED_DIRS: [&str; 5] = ["target", "node_modules", "vendor", "dist", "generated"];
/// The endings of source files in other languages than Rust.
const OTHER_SOURCES: [&str; 6] = [".proto", ".ts", ".svelte", ".kt", ".swift", ".py"];

/// All files that the checks inspect. Paths are relative to the workspace root and use `/`.
#[derive(Default)]
pub(crate) struct SourceTree {
    pub(crate) sources: Vec<SourceFile>,
    /// The text of each `Cargo.toml`, by crate directory.
    pub(crate) manifests: BTreeMap<String, String>,
    /// The text of each Markdown file, by path.
    pub(crate) pages: BTreeMap<String, String>,
    /// The text of each source file in another language than Rust, by path.
    pub(crate) other_sources: BTreeMap<String, String>,
    /// The text of the remaining files under `deploy/`, by path.
    pub(crate) deploy: BTreeMap<String, String>,
}

/// A Rust file.
pub(crate) struct SourceFile {
    pub(crate) path: String,
    pub(crate) text: String,
    /// The text with comments and literals replaced by spaces. Line numbers are unchanged.
    pub(crate) code: String,
}

impl SourceFile {
    pub(crate) fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned(), code: lexer::blank_non_code(text) }
    }

    /// Returns whether the whole file is test or benchmark code.
    pub(crate) fn is_test(&self) -> bool {
        self.path.starts_with("tests/")
            || self.path.contains("/tests/")
            || self.path.contains("/benches/")
            || self.path.ends_with("/tests.rs")
    }

    /// Returns the code before the inline test module, or all of it if there is none.
    pub(crate) fn code_before_tests(&self) -> &str {
        let mut from = 0;
        while let Some(at) = self.code[from..].find("#[cfg(test)]").map(|at| from + at) {
            let after = self.code[at..].trim_start_matches("#[cfg(test)]").trim_start();
            let opens = after.find(['{', ';']).is_some_and(|end| after.as_bytes()[end] == b'{');
            if after.starts_with("mod ") && opens {
                return &self.code[..at];
            }
            from = at + 1;
        }
        &self.code
    }
}

impl SourceTree {
    /// Reads the workspace that this program belongs to.
    pub(crate) fn read() -> Self {
        let root = paths::workspace_root();
        let mut tree = Self::default();
        tree.walk(root, root);
        tree.sources.sort_by(|a, b| a.path.cmp(&b.path));
        tree
    }

    fn walk(&mut self, root: &Path, dir: &Path) {
        let entries = std::fs::read_dir(dir).expect("workspace directories are readable");
        for entry in entries {
            let path = entry.expect("workspace directories are readable").path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if path.is_dir() {
                if !name.starts_with('.') && !SKIPPED_DIRS.contains(&name) {
                    self.walk(root, &path);
                }
            } else {
                self.add_file(root, &path);
            }
        }
    }

    fn add_file(&mut self, root: &Path, path: &PathBuf) {
        let relative = path.strip_prefix(root).expect("the path is under the workspace root");
        let relative = relative.display().to_string();
        let text = || std::fs::read_to_string(path).expect("workspace files are readable UTF-8");
        if relative.ends_with(".rs") {
            self.sources.push(SourceFile::new(&relative, &text()));
        } else if relative.ends_with(".md") {
            self.pages.insert(relative, text());
        } else if let Some((crate_dir, "Cargo.toml")) = relative.rsplit_once('/') {
            self.manifests.insert(crate_dir.to_owned(), text());
        } else if relative.starts_with("deploy/") {
            self.deploy.insert(relative, text());
        } else if OTHER_SOURCES.iter().any(|extension| relative.ends_with(extension)) {
            self.other_sources.insert(relative, text());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_before_tests_ends_only_at_an_inline_test_module() {
        let inline = SourceFile::new("a/src/b.rs", "fn a() {}\n#[cfg(test)]\nmod tests {\n}\n");
        assert_eq!(inline.code_before_tests(), "fn a() {}\n");
        let outside = "fn a() {}\n#[cfg(test)]\nmod tests;\nfn b() {}\n";
        assert_eq!(SourceFile::new("a/src/b.rs", outside).code_before_tests(), outside);
        let one = "#[cfg(test)]\nuse x;\nfn b() {}\n";
        assert_eq!(SourceFile::new("a/src/b.rs", one).code_before_tests(), one);
    }

    #[test]
    fn workspace_is_found() {
        let tree = SourceTree::read();
        assert!(tree.manifests.contains_key("xtask"));
        assert!(tree.sources.iter().any(|source| source.path == "xtask/src/tree.rs"));
    }
}
