//! The error type for failures of the harness itself, as opposed to verdicts about the product.

use std::fmt;

/// A harness failure with a human-readable message. Callers either abort or skip the step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HarnessError(String);

impl HarnessError {
    /// Creates an error from a message.
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Prefixes the message with the operation that failed.
    #[must_use]
    pub fn with_context(self, context: impl fmt::Display) -> Self {
        Self(format!("{context}: {}", self.0))
    }
}

impl From<std::io::Error> for HarnessError {
    fn from(error: std::io::Error) -> Self {
        Self(error.to_string())
    }
}

/// Converts any error into a [`HarnessError`] that names the failed operation.
pub trait ErrorContext<T> {
    /// Prefixes the error message with `context`.
    ///
    /// # Errors
    /// If `self` is an error.
    fn context(self, context: impl fmt::Display) -> Result<T, HarnessError>;
}

impl<T, E: fmt::Display> ErrorContext<T> for Result<T, E> {
    fn context(self, context: impl fmt::Display) -> Result<T, HarnessError> {
        self.map_err(|error| HarnessError(format!("{context}: {error}")))
    }
}
