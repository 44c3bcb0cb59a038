//! The error type of the decoders. Invalid input, from the network or from disk, never causes a
//! panic.

/// The input is not a valid encoding of the expected type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct DecodeError {
    /// The invalid field as named in the schema, or the kind of key or frame.
    pub field: &'static str,
    /// Why the field is invalid.
    pub reason: String,
}

impl DecodeError {
    /// Creates an error for `field`.
    pub fn new(field: &'static str, reason: impl Into<String>) -> DecodeError {
        DecodeError { field, reason: reason.into() }
    }

    /// Creates an error for a required field that is absent.
    pub fn missing(field: &'static str) -> DecodeError {
        DecodeError::new(field, "missing")
    }

    /// Returns a closure for `map_err` that turns a parser's error into an error for `field`.
    pub(crate) fn for_field<E: std::fmt::Display>(
        field: &'static str,
    ) -> impl FnOnce(E) -> DecodeError {
        move |error| DecodeError::new(field, error.to_string())
    }
}
