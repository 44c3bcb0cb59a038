//! Ids of users, groups, devices and messages. The string ids can only be created by parsing, so
//! they are always valid.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::hex;
use crate::limits::{CHOSEN_ID_BYTES_MAX, ID_BYTES_MAX, MESSAGE_ID_BYTES_MAX};
use crate::sha256::Sha256;

/// The reason why an id is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdError {
    /// The id is empty.
    Empty,
    /// Longer than this many bytes.
    TooLong(usize),
    /// A character outside the id's alphabet.
    BadCharacter,
    /// A user or group id has a space or a character that is not printable ASCII.
    NotPrintable,
    /// An id that a person chose has a character outside `A-Z a-z 0-9 . _ - = + /`.
    NotChoosable,
    /// The id is reserved: `.` and `..` have a special meaning in paths, and 0 encodes "none".
    Reserved,
    /// Not the fixed length or not lowercase hexadecimal.
    NotHex,
    /// The first two bytes are not a valid slot.
    BadSlot,
}

impl fmt::Display for IdError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => out.write_str("is empty"),
            Self::TooLong(limit) => write!(out, "is longer than {limit} bytes"),
            Self::BadCharacter => out.write_str("contains a character that is not allowed"),
            Self::NotPrintable => {
                out.write_str("may contain only printable ASCII characters without spaces")
            }
            Self::NotChoosable => out.write_str("may contain only A-Z a-z 0-9 . _ - = + /"),
            Self::Reserved => out.write_str("is reserved"),
            Self::NotHex => out.write_str("is not lowercase hexadecimal of the right length"),
            Self::BadSlot => out.write_str("does not start with a valid slot"),
        }
    }
}

impl std::error::Error for IdError {}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $check:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(Arc<str>);

        impl TryFrom<String> for $name {
            type Error = IdError;

            fn try_from(text: String) -> Result<Self, IdError> {
                Self::parse(&text)
            }
        }

        impl $name {
            /// Parses and validates an id. The result is cheap to clone.
            pub fn parse(text: &str) -> Result<Self, IdError> {
                $check(text)?;
                Ok(Self(Arc::from(text)))
            }

            /// Returns the id as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                Self::parse(text)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{:?}", &*self.0)
            }
        }
    };
}

name! {
    /// A user id: 1 to 255 printable ASCII characters without spaces, but not `.` or `..`. It is
    /// case-sensitive. Users and groups share one namespace.
    UserId, check_name
}
name! {
    /// A group id, with the same rules as [`UserId`].
    GroupId, check_name
}
name! {
    /// A client-chosen message id: 1 to 128 bytes of text without control characters.
    MessageId, check_message_id
}

impl UserId {
    /// Parses a user or group id that a person chose, rather than the application: 1 to 64
    /// characters of `A-Z a-z 0-9 . _ - = + /`.
    pub fn parse_chosen(text: &str) -> Result<Self, IdError> {
        check_length(text, CHOSEN_ID_BYTES_MAX)?;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-=+/".contains(&byte);
        if text.bytes().all(is_allowed) { Self::parse(text) } else { Err(IdError::NotChoosable) }
    }
}

fn check_name(text: &str) -> Result<(), IdError> {
    check_length(text, ID_BYTES_MAX)?;
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(IdError::NotPrintable);
    }
    if text == "." || text == ".." {
        return Err(IdError::Reserved);
    }
    Ok(())
}

fn check_message_id(text: &str) -> Result<(), IdError> {
    check_length(text, MESSAGE_ID_BYTES_MAX)?;
    if text.chars().any(char::is_control) {
        return Err(IdError::BadCharacter);
    }
    Ok(())
}

fn check_length(text: &str, limit: usize) -> Result<(), IdError> {
    match text.len() {
        0 => Err(IdError::Empty),
        length if length > limit => Err(IdError::TooLong(limit)),
        _ => Ok(()),
    }
}

/// Identifies one device of one user. Written as 16 lowercase hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeviceId(pub u64);

impl DeviceId {
    /// Returns the permanent device from which the application's backend acts as `user`. It has no
    /// session and does not count towards the device limit.
    pub fn backend(user: &UserId) -> Self {
        Self::derive(b"synod/backend-device/1", user)
    }

    /// Returns the device from which the imported messages of `user` come. It has no session.
    pub fn import(user: &UserId) -> Self {
        Self::derive(b"synod/import-device/1", user)
    }

    fn derive(domain: &[u8], user: &UserId) -> Self {
        let hash = Sha256::new().chain_update(domain).chain_update(user.as_str());
        let id = hash.finalize().iter().take(8).fold(0, |id, byte| (id << 8) | u64::from(*byte));
        Self(id.max(1))
    }
}

impl fmt::Display for DeviceId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

impl fmt::Debug for DeviceId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

impl FromStr for DeviceId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let id = hex::read(text).map(u64::from_be_bytes).ok_or(IdError::NotHex)?;
        // Reject id 0. Every encoding uses 0 for "no device", so a command with device 0 could be
        // written but not decoded.
        if id == 0 { Err(IdError::Reserved) } else { Ok(Self(id)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_accepted() {
        for name in ["alice", "a", "AZaz09._-=+/", "Zm9v+/==", "...", &"x".repeat(64)] {
            assert_eq!(UserId::parse(name).expect("valid").as_str(), name);
            assert!(GroupId::parse(name).is_ok() && UserId::parse_chosen(name).is_ok());
        }
    }

    #[test]
    fn only_the_application_may_use_long_ids_and_all_of_ascii() {
        for name in ["ann@example.com", "auth0|123", "a%2f:\"\\#?"] {
            assert_eq!(UserId::parse(name).expect("valid").as_str(), name);
            assert_eq!(UserId::parse_chosen(name), Err(IdError::NotChoosable));
        }
        assert!(UserId::parse(&"x".repeat(255)).is_ok());
        assert_eq!(UserId::parse_chosen(&"x".repeat(65)), Err(IdError::TooLong(64)));
        assert_eq!(UserId::parse_chosen(".."), Err(IdError::Reserved));
    }

    #[test]
    fn device_id_zero_is_reserved() {
        assert_eq!("0000000000000000".parse::<DeviceId>(), Err(IdError::Reserved));
        assert_eq!("0000000000000001".parse(), Ok(DeviceId(1)));
    }

    #[test]
    fn invalid_names_are_rejected_with_the_reason() {
        assert_eq!(UserId::parse(""), Err(IdError::Empty));
        assert_eq!(UserId::parse(&"x".repeat(256)), Err(IdError::TooLong(255)));
        assert_eq!(UserId::parse("."), Err(IdError::Reserved));
        assert_eq!(UserId::parse(".."), Err(IdError::Reserved));
        for name in ["a b", "a\0", "ä", "a\x7f", "a\n"] {
            assert_eq!(UserId::parse(name), Err(IdError::NotPrintable), "{name:?}");
        }
    }

    #[test]
    fn message_ids_allow_any_text_without_control_characters() {
        for id in ["1", "ключ 7", "a b/c?d", &"x".repeat(128)] {
            assert_eq!(MessageId::parse(id).expect("valid").as_str(), id);
        }
        assert_eq!(MessageId::parse(""), Err(IdError::Empty));
        assert_eq!(MessageId::parse(&"x".repeat(129)), Err(IdError::TooLong(128)));
        for id in ["a\n", "\u{7f}", "\u{85}", "a\0b"] {
            assert_eq!(MessageId::parse(id), Err(IdError::BadCharacter), "{id:?}");
        }
    }

    #[test]
    fn device_id_has_one_text_form() {
        let device = DeviceId(0x00ab_cdef_0123_4567);
        assert_eq!(device.to_string(), "00abcdef01234567");
        assert_eq!("00abcdef01234567".parse(), Ok(device));
        for text in ["ABCDEF0123456789", "abc", "", "00abcdef0123456g", "00abcdef012345678"] {
            assert_eq!(text.parse::<DeviceId>(), Err(IdError::NotHex), "{text}");
        }
    }
}
