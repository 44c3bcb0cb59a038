//! Counts the cells of the authorisation matrix and collects the failures, so that one run reports
//! all of them.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use proto::ProblemCode;

/// The actual or expected result of one call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The call was allowed.
    Allowed,
    /// The call was refused with this error code.
    Refused(String),
}

impl Verdict {
    /// Returns a refusal with this code.
    pub fn refused(code: impl Into<String>) -> Self {
        Self::Refused(code.into())
    }

    /// Returns the HTTP status of a refusal's code.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused(code) => ProblemCode::from_code(code).map(ProblemCode::status),
            Self::Allowed => None,
        }
    }

    /// Returns whether the call was refused by a rate limit. Such a result does not show whether
    /// the caller is authorised.
    pub fn is_rate_limited(&self) -> bool {
        let Self::Refused(code) = self else { return false };
        ProblemCode::from_code(code) == Some(ProblemCode::RateLimited)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allowed => f.write_str("allowed"),
            Self::Refused(code) => f.write_str(code),
        }
    }
}

/// The results of all cells checked so far.
#[derive(Debug, Default)]
pub struct AuthzMatrix {
    cells: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

impl AuthzMatrix {
    /// Counts one cell, and records a failure if the verdict is not the expected one.
    pub fn check_cell(
        &self,
        call: &str,
        caller: impl fmt::Debug,
        expected: &Verdict,
        actual: &Verdict,
    ) {
        self.cells.fetch_add(1, Ordering::Relaxed);
        if expected != actual {
            self.record_failure(format!("{call} by {caller:?}: got {actual}, expected {expected}"));
        }
    }

    /// Records a failure unless `holds` is true. Use this for any check other than whether a call
    /// was allowed or refused as expected.
    pub fn check_invariant(&self, holds: bool, describe: impl FnOnce() -> String) {
        if !holds {
            self.record_failure(describe());
        }
    }

    fn record_failure(&self, failure: String) {
        self.failures.lock().expect("the lock is not poisoned").push(failure);
    }

    /// Asserts that the whole matrix passed.
    ///
    /// # Panics
    /// If any check failed, or fewer than `cells_min` cells were checked.
    pub fn assert_passed(self, cells_min: usize) {
        let cells = self.cells.into_inner();
        let failures = self.failures.into_inner().expect("the lock is not poisoned");
        println!("{cells} cells, {} failed", failures.len());
        assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
        assert!(cells >= cells_min, "only {cells} cells were checked");
    }
}
