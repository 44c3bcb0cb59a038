//! [`CustomData`], the application's own fields on a message, a user or a group.

use std::fmt;
use std::sync::Arc;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::limits::{CUSTOM_BYTES_MAX, CUSTOM_DEPTH_MAX};

/// A key that new custom data must not contain, because `serde_json` treats it specially.
///
/// `serde_json` either parses an object with this key as a different value, or fails. The same
/// would happen in any application that reads the data with `serde_json`.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// The text of a valid JSON object, on one line. Key order and the spelling of numbers and strings
/// are as the application wrote them. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomData(Arc<str>);

/// The reason why a text is not valid [`CustomData`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CustomDataError {
    /// The text is not valid JSON, or is a JSON value other than an object.
    NotAnObject,
    /// Longer than [`CUSTOM_BYTES_MAX`].
    TooLarge,
    /// Nested deeper than [`CUSTOM_DEPTH_MAX`].
    TooDeep,
    /// Has the key `$serde_json::private::RawValue`, at any depth.
    ReservedKey,
}

impl fmt::Display for CustomDataError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAnObject => out.write_str("must be a JSON object"),
            Self::TooLarge => write!(out, "must be at most {CUSTOM_BYTES_MAX} bytes of JSON"),
            Self::TooDeep => write!(out, "must be nested at most {CUSTOM_DEPTH_MAX} levels deep"),
            Self::ReservedKey => write!(out, "must not have the key `{RESERVED_KEY}`; rename it"),
        }
    }
}

impl std::error::Error for CustomDataError {}

/// A type to deserialize into, to check that a text is JSON that readers can parse.
///
/// Deserializing an untagged enum decodes every string and number. `IgnoredAny` alone would skip
/// them, and so accept an out-of-range number such as `1e999`. `proto::json` explains why the check
/// does not use `serde_json::Value`.
#[derive(Deserialize)]
#[serde(untagged)]
enum ValidJson {
    Any(IgnoredAny),
}

impl CustomData {
    /// Validates `text` and removes the whitespace between its tokens, which does not count towards
    /// the size limit.
    ///
    /// # Errors
    /// If `text` is not a JSON object within the limits, or has a reserved key.
    pub fn parse(text: &str) -> Result<Self, CustomDataError> {
        let custom = Self::parse_stored(text)?;
        custom.check_keys()?;
        Ok(custom)
    }

    /// Like [`Self::parse`], but allows the reserved key, because stored rows and log entries
    /// may contain it.
    ///
    /// # Errors
    /// If `text` is not a JSON object within the limits.
    pub fn parse_stored(text: &str) -> Result<Self, CustomDataError> {
        let mut compact = String::with_capacity(text.len().min(CUSTOM_BYTES_MAX));
        let mut in_string = false;
        let mut escaped = false;
        let mut depth = 0_usize;
        for character in text.chars() {
            match character {
                _ if escaped => escaped = false,
                '"' => in_string = !in_string,
                _ if in_string => escaped = character == '\\',
                ' ' | '\t' | '\n' | '\r' => continue,
                '{' | '[' if depth == CUSTOM_DEPTH_MAX => return Err(CustomDataError::TooDeep),
                '{' | '[' => depth += 1,
                '}' | ']' => depth = depth.saturating_sub(1),
                _ => {}
            }
            compact.push(character);
            if compact.len() > CUSTOM_BYTES_MAX {
                return Err(CustomDataError::TooLarge);
            }
        }
        match serde_json::from_str(text) {
            Ok(ValidJson::Any(_)) if compact.starts_with('{') => Ok(Self(compact.into())),
            _ => Err(CustomDataError::NotAnObject),
        }
    }

    /// Checks that the data does not contain the reserved key, which is not allowed in new input.
    ///
    /// # Errors
    /// [`CustomDataError::ReservedKey`] if the data has that key, even if it is written with escape
    /// sequences.
    pub fn check_keys(&self) -> Result<(), CustomDataError> {
        let mut rest = self.as_str();
        while let Some(quote) = rest.find('"') {
            let mut strings =
                serde_json::Deserializer::from_str(&rest[quote..]).into_iter::<String>();
            let string = strings.next().and_then(Result::ok).ok_or(CustomDataError::NotAnObject)?;
            rest = &rest[quote + strings.byte_offset()..];
            if string == RESERVED_KEY && rest.starts_with(':') {
                return Err(CustomDataError::ReservedKey);
            }
        }
        Ok(())
    }

    /// Returns the JSON text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for CustomData {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_key_is_refused_only_as_a_key_of_new_input() {
        for key in [RESERVED_KEY, &RESERVED_KEY.replace('V', "\\u0056")] {
            for text in [r#"{"KEY" : 1}"#, r#"{"a":["\"",{"b":1,"KEY":"1"}],"a":2}"#] {
                let text = text.replace("KEY", key);
                assert_eq!(CustomData::parse(&text), Err(CustomDataError::ReservedKey), "{text}");
                assert!(CustomData::parse_stored(&text).is_ok(), "{text}");
            }
            let text = r#"{"a":"KEY","KEY2":["KEY"],"\"KEY":1}"#.replace("KEY", key);
            assert!(CustomData::parse(&text).is_ok(), "{text}");
        }
    }

    #[test]
    fn only_whitespace_between_tokens_changes() {
        let text = " {\"z\": 1.0,\n\t\"a\": [123456789012345678901234567890, \" \\\" [ \\\\\" ] }";
        let expected = r#"{"z":1.0,"a":[123456789012345678901234567890," \" [ \\"]}"#;
        assert_eq!(CustomData::parse(text).expect("valid").as_str(), expected);
    }

    #[test]
    fn anything_but_an_object_within_the_limits_is_refused() {
        for text in ["", "[]", "null", "\"{}\"", "{", "{}}", r#"{"a":1 2}"#, r#"{},"system":true"#]
        {
            assert_eq!(CustomData::parse(text), Err(CustomDataError::NotAnObject), "{text}");
        }
        for text in [r#"{"a":1e999}"#, r#"{"a":"\ud83d"}"#] {
            assert_eq!(CustomData::parse(text), Err(CustomDataError::NotAnObject), "{text}");
        }
        let sized = |bytes: usize| format!(r#"{{"a":"{}"}}"#, "x".repeat(bytes - 8));
        assert!(CustomData::parse(&sized(CUSTOM_BYTES_MAX)).is_ok());
        assert_eq!(CustomData::parse(&sized(CUSTOM_BYTES_MAX + 1)), Err(CustomDataError::TooLarge));
        let nested = |depth: usize| format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        assert!(CustomData::parse(&nested(CUSTOM_DEPTH_MAX)).is_ok());
        assert_eq!(CustomData::parse(&nested(CUSTOM_DEPTH_MAX + 1)), Err(CustomDataError::TooDeep));
    }
}
