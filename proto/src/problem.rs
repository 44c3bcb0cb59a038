//! Errors reported to clients: the complete list of problem codes, and their encoding in each
//! protocol.
//!
//! A problem is RFC 9457 JSON over HTTP, an `error` object in the JSON protocol, and a
//! [`frames::Problem`](crate::frames::Problem) in the binary protocol. The codes are stable and
//! documented, and new ones are added only here.

mod code;
mod refusal;
mod render;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use code::ProblemCode;

/// The default retry delay of an `overloaded` or `rate_limited` problem.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// An error for a client, independent of the protocol that carries it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The kind of problem.
    pub code: ProblemCode,
    /// A human-readable sentence about this occurrence. Must not contain secrets.
    pub detail: String,
    /// How long the client should wait before it retries.
    pub retry_after: Option<Duration>,
    /// A code-specific number: the next order number for `out_of_order`, the last seq for
    /// `beyond_end`, the limit for the `too_…` codes, and the 1-based line number for
    /// `invalid_line`.
    pub expected: Option<u64>,
    /// For `invalid_request` and `invalid_line`, the field that is invalid.
    pub field: Option<String>,
}

impl Problem {
    /// Creates a problem with the given detail. An `overloaded` or `rate_limited` problem always
    /// has a retry delay: one second, unless [`Problem::with_retry_after`] sets another.
    pub fn new(code: ProblemCode, detail: impl Into<String>) -> Problem {
        let retry_after = matches!(code, ProblemCode::Overloaded | ProblemCode::RateLimited)
            .then_some(DEFAULT_RETRY_AFTER);
        Problem { code, detail: detail.into(), retry_after, expected: None, field: None }
    }

    /// Creates a problem whose detail is the title of its code.
    pub fn from_code(code: ProblemCode) -> Problem {
        Problem::new(code, code.title())
    }

    /// Sets the retry delay.
    #[must_use]
    pub fn with_retry_after(mut self, retry_after: Duration) -> Problem {
        self.retry_after = Some(retry_after);
        self
    }

    /// Sets the code-specific number [`Problem::expected`].
    #[must_use]
    pub fn with_expected(mut self, number: u64) -> Problem {
        self.expected = Some(number);
        self
    }

    /// Sets the name of the invalid request field.
    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> Problem {
        self.field = Some(field.into());
        self
    }

    /// Returns the retry delay in milliseconds, rounded up so that a client never retries too
    /// early.
    pub fn retry_after_ms(&self) -> Option<u64> {
        self.retry_after.map(|after| {
            let ms = after.as_nanos().div_ceil(1_000_000);
            u64::try_from(ms).unwrap_or(u64::MAX)
        })
    }
}

impl From<chat::CustomDataError> for Problem {
    fn from(error: chat::CustomDataError) -> Problem {
        let detail = format!("custom {error}");
        let problem = match error {
            chat::CustomDataError::TooLarge => Problem::new(ProblemCode::TooLarge, detail)
                .with_expected(chat::limits::CUSTOM_BYTES_MAX as u64),
            _ => Problem::new(ProblemCode::InvalidRequest, detail),
        };
        problem.with_field("custom")
    }
}
