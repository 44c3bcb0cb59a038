//! Deserializers for query parameters, whose values are always strings.
//!
//! Use them as `#[serde(default, deserialize_with = "query::number")]`.

use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};

/// Largest integer that every JSON parser represents exactly (RFC 8259, 6).
pub const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// Deserializes a pagination cursor. An empty value counts as absent, because a client's cursor is
/// empty until it has fetched the first page.
///
/// # Errors
/// If the value is not a string.
pub fn cursor<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Some(String::deserialize(deserializer)?).filter(|cursor| !cursor.is_empty()))
}

/// Deserializes a non-negative integer. An empty value counts as absent.
///
/// # Errors
/// If the value is not an integer from 0 to [`SAFE_INTEGER_MAX`].
pub fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let Some(text) = cursor(deserializer)? else { return Ok(None) };
    let number = text.parse::<u64>().ok().filter(|number| *number <= SAFE_INTEGER_MAX);
    number.map(Some).ok_or_else(|| D::Error::custom("must be an integer from 0 to 2^53 - 1"))
}

/// Deserializes a boolean.
///
/// # Errors
/// If the value is neither `true` nor `false`.
pub fn flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    let text = String::deserialize(deserializer)?;
    text.parse().map_err(|_| D::Error::custom("must be true or false"))
}

/// Like [`flag`], for a parameter that may be absent. An empty value counts as absent.
///
/// # Errors
/// If the value is neither `true` nor `false`.
pub fn optional_flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    let parsed = cursor(deserializer)?.map(|text| text.parse()).transpose();
    parsed.map_err(|_| D::Error::custom("must be true or false"))
}

/// Deserializes a page size. Text that is not a number becomes 0, so that it is reported like any
/// other page size that is out of range.
///
/// # Errors
/// If the value is not a string.
pub fn limit<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    Ok(Some(String::deserialize(deserializer)?.parse().unwrap_or(0)))
}
