//! The errors of this crate.

/// An internal key management error. The application only sees its effect: an unreadable message,
/// a retry, or a store that has failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum KeysError {
    /// Input from another device or from the cluster is invalid.
    #[error("invalid MLS input: {0}")]
    InvalidInput(String),
    /// The stored keys cannot be read or decoded.
    #[error("the stored keys are corrupt: {0}")]
    Corrupt(String),
    /// The MLS library failed.
    #[error("MLS operation failed: {0}")]
    Failed(String),
}

impl KeysError {
    pub(crate) fn invalid_input(error: impl std::fmt::Display) -> KeysError {
        KeysError::InvalidInput(error.to_string())
    }

    pub(crate) fn corrupt(error: impl std::fmt::Display) -> KeysError {
        KeysError::Corrupt(error.to_string())
    }

    pub(crate) fn failed(error: impl std::fmt::Display) -> KeysError {
        KeysError::Failed(error.to_string())
    }
}

/// An operation on the user's or a contact's identity was refused. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// This device does not hold the user's current identity.
    #[error("this device is not approved: approve it on another device or with the recovery key")]
    NotApproved,
    /// The text is not an approval code.
    #[error("an approval code has 24 letters and digits, in 6 groups of 4")]
    InvalidCode,
    /// No other device of the user has this code.
    #[error("none of your other devices has this approval code: check it for typing errors")]
    WrongCode,
    /// The contact has no approved device.
    #[error("this user cannot be verified yet: they need an approved device")]
    NoIdentity,
    /// The contact is this device's own user.
    #[error("you cannot verify yourself: approve your other devices instead")]
    OwnUser,
    /// The number is not the current safety number.
    #[error("this is not the current safety number: request it again and compare it")]
    NotCurrent,
    /// An existing identity has the latest possible creation time, so a reset cannot create a newer
    /// one to replace it.
    #[error("another of your devices blocks a reset: sign out the devices that you do not know")]
    ResetBlocked,
}
