//! Users as the application's backend and operators manage them.

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::erasure::Deletion;
use crate::scalars::{Custom, DateTime, Name};

/// Creates or updates a user. An omitted field keeps its value, and `null` clears it.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PutUserRequest {
    /// At most 256 bytes.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub display_name: Option<Option<String>>,
    /// The application's data about the user. Every user can read it.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Custom>)]
    pub custom: Option<Option<Custom>>,
    /// A password to sign in with: at least 8 characters and at most 1024 bytes. Setting it here
    /// does not end the user's existing sessions.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Password, min_length = 8)]
    pub password: Option<Option<String>>,
}

/// Distinguishes a field that is `null` from one that is absent.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// Whether an account can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserState {
    /// The account can be used.
    Active,
    /// All of the user's credentials are refused until the suspension is lifted.
    Suspended,
    /// The account was deleted. Its id is never given out again.
    Deleted,
}

impl From<chat::AccountState> for UserState {
    fn from(state: chat::AccountState) -> Self {
        match state {
            chat::AccountState::Active => Self::Active,
            chat::AccountState::Suspended => Self::Suspended,
            chat::AccountState::Deleted => Self::Deleted,
        }
    }
}

/// A user's account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct User {
    /// The user.
    pub user_id: Name,
    /// Empty if there is none.
    #[schema(max_length = 256)]
    pub display_name: String,
    /// The version of the avatar, which changes with the image; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub avatar: Option<String>,
    /// The application's data about the user; null if there is none.
    #[schema(required)]
    pub custom: Option<Custom>,
    /// Whether the account can be used.
    pub state: UserState,
    /// Present for a deleted user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub deletion: Option<Deletion>,
    /// When the account was created.
    pub created_at: DateTime,
}

impl User {
    /// Describes a stored account.
    pub fn new(id: &chat::UserId, account: proto::row::Account) -> Self {
        Self {
            user_id: id.into(),
            display_name: account.display_name,
            avatar: account.avatar.as_ref().map(crate::users::avatar_version),
            custom: account.custom.as_ref().map(Into::into),
            state: account.state.into(),
            deletion: (account.state == chat::AccountState::Deleted)
                .then(|| (&account.cleanup).into()),
            created_at: account.created_at.into(),
        }
    }
}

/// Selects a page of users or groups.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct UserListQuery {
    /// Lists only the ids that start with this text. Case-sensitive.
    pub prefix: Option<String>,
    /// The `next` of the previous page.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub after: Option<String>,
    /// Page size; defaults to 100.
    #[serde(default, deserialize_with = "crate::query::limit")]
    #[param(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// A page of users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserPage {
    /// In ascending byte order of their ids.
    #[schema(max_items = 1000)]
    pub users: Vec<User>,
    /// The value to pass as `after` to get the next page; null on the last page.
    #[schema(required)]
    pub next: Option<Name>,
}

/// Replaces a user's password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct ResetPasswordRequest {
    /// The new password: at least 8 characters and at most 1024 bytes.
    #[schema(format = Password, min_length = 8)]
    pub password: String,
}

/// Opens a session for a user.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct MintSessionRequest {
    /// Shown in the list of sessions. At most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_name: Option<String>,
}
