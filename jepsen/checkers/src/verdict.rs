//! The results of checkers. When verdicts are combined, violated takes precedence over unknown, and
//! unknown over valid.

use crate::history::ConversationRef;
use serde::{Deserialize, Serialize};

/// An anomaly found in a history, with the ops that show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// One sentence that starts with the anomaly's code and a colon, such as `lost-tail:`.
    pub description: String,
    /// The indices of the few ops that show the anomaly.
    pub ops: Vec<u64>,
    /// The affected conversation, if any.
    pub conversation: Option<ConversationRef>,
    /// The affected seqs.
    pub seqs: Vec<u64>,
}

impl Violation {
    /// Creates a violation. `ops` are the indexes of the ops that are the evidence for it.
    pub fn new(description: impl Into<String>, ops: impl IntoIterator<Item = u64>) -> Violation {
        Violation {
            description: description.into(),
            ops: ops.into_iter().collect(),
            conversation: None,
            seqs: Vec::new(),
        }
    }

    /// Sets the affected conversation and seqs.
    pub fn in_conversation(
        mut self,
        conv: ConversationRef,
        seqs: impl IntoIterator<Item = u64>,
    ) -> Violation {
        self.conversation = Some(conv);
        self.seqs = seqs.into_iter().collect();
        self
    }

    /// Returns the anomaly's code, such as `lost-tail`.
    pub fn anomaly(&self) -> &str {
        self.description.split(':').next().unwrap_or("")
    }
}

/// The result of one checker for one history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The property held wherever it was checked.
    Valid {
        /// The number of conditions checked. 0 if the history has nothing for this checker.
        checked: u64,
    },
    /// The property was violated.
    Violated {
        /// The first violations, at most [`VIOLATIONS_MAX`].
        violations: Vec<Violation>,
        /// The total number of violations.
        count: u64,
    },
    /// The history lacks the information needed to decide.
    Unknown {
        /// What is missing.
        reason: String,
    },
}

/// Maximum number of violations that a checker retains. The rest are only counted.
pub const VIOLATIONS_MAX: usize = 100;

/// A verdict without its details, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Every checked property held.
    Valid,
    /// There is not enough information to decide. This is never a pass.
    Unknown,
    /// A property was violated.
    Violated,
}

impl Outcome {
    /// Returns `valid`, `unknown` or `violated`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Unknown => "unknown",
            Self::Violated => "violated",
        }
    }
}

impl Verdict {
    /// Returns the verdict without its details.
    pub fn outcome(&self) -> Outcome {
        match self {
            Verdict::Valid { .. } => Outcome::Valid,
            Verdict::Violated { .. } => Outcome::Violated,
            Verdict::Unknown { .. } => Outcome::Unknown,
        }
    }

    /// Returns the retained violations.
    pub fn violations(&self) -> &[Violation] {
        match self {
            Verdict::Violated { violations, .. } => violations,
            _ => &[],
        }
    }
}

/// Accumulates the checks and violations of one checker.
#[derive(Debug, Default)]
pub struct Findings {
    checked: u64,
    count: u64,
    violations: Vec<Violation>,
}

impl Findings {
    /// Counts one checked condition.
    pub fn count_check(&mut self) {
        self.checked += 1;
    }

    /// Records a violation. The closure is called only if the violation is retained.
    pub fn report(&mut self, violation: impl FnOnce() -> Violation) {
        self.count += 1;
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(violation());
        }
    }

    /// Counts one checked condition, and records a violation unless it holds.
    pub fn check(&mut self, holds: bool, violation: impl FnOnce() -> Violation) {
        self.checked += 1;
        if !holds {
            self.report(violation);
        }
    }

    /// Returns the resulting verdict.
    pub fn into_verdict(self) -> Verdict {
        match self.count {
            0 => Verdict::Valid { checked: self.checked },
            count => Verdict::Violated { violations: self.violations, count },
        }
    }
}
