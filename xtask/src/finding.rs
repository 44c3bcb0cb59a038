//! A rule violation, with its location and a message.

use std::fmt;

/// A problem that a check has found. It is printed as `path:line: message`, so that editors can
/// jump to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) path: String,
    /// Counted from 1. 0 means the whole file.
    pub(crate) line: usize,
    pub(crate) message: String,
}

impl Finding {
    pub(crate) fn new(path: &str, line: usize, message: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.message),
            line => write!(f, "{}:{line}: {}", self.path, self.message),
        }
    }
}

/// Reports that a check cannot run without `tool`, and returns whether that is acceptable. In CI it
/// is not, since a run must not pass with fewer checks than another.
pub(crate) fn report_missing_tool(check: &str, tool: &str) -> bool {
    let is_ci = std::env::var_os("CI").is_some();
    println!("{}: {check} ({tool} is not installed)", if is_ci { "failed" } else { "skipped" });
    !is_ci
}
