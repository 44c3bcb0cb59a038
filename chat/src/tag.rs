//! Tags: labels that the application's backend puts on groups, and by which lists are filtered.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The longest tag, in bytes.
pub const TAG_BYTES_MAX: usize = 128;
/// The maximum number of tags on one group. Tags are stored in the group's head, which must stay
/// small because it is rewritten for every message.
pub const TAGS_MAX: usize = 16;

/// A label such as `open` or `agent:ann`. Tags are compared byte by byte.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Tag(String);

/// The text is not a [`Tag`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TagError;

impl fmt::Display for TagError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "must have 1 to {TAG_BYTES_MAX} bytes, and no control characters")
    }
}

impl std::error::Error for TagError {}

impl Tag {
    /// Checks a tag from a request or a row.
    ///
    /// # Errors
    /// If it is empty, is too long, or has a control character.
    pub fn parse(text: &str) -> Result<Self, TagError> {
        Self::try_from(text.to_owned())
    }

    /// Returns its text, which has no zero byte.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Tag {
    type Error = TagError;

    fn try_from(text: String) -> Result<Self, TagError> {
        let is_valid =
            (1..=TAG_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
        is_valid.then_some(Self(text)).ok_or(TagError)
    }
}
