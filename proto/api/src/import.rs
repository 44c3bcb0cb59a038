//! The lines of an import, and its result.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::groups::GroupKind;
use crate::scalars::{Custom, DateTime, Name};

/// One line of an import. A line may refer only to what exists, or precedes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum ImportLine {
    /// An account of the application.
    User(ImportedUser),
    /// A group or a channel.
    Group(ImportedGroup),
    /// A message.
    Message(ImportedMessage),
}

/// An account. It is skipped if it exists or was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportedUser {
    /// The user.
    pub user_id: Name,
    /// At most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    /// The application's data about the user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// A group whose members can read all of its history. It is skipped if it exists or was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportedGroup {
    /// The group.
    pub group_id: Name,
    /// The display name. At most 256 bytes.
    pub name: String,
    /// The first one owns it. A channel takes at most 1,000 here; add further ones afterwards.
    #[schema(min_items = 1, max_items = 1024)]
    pub members: Vec<Name>,
    /// Defaults to `group`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub kind: Option<GroupKind>,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// A message. It is skipped if its sender's `messageId` has been imported into that conversation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportedMessage {
    /// The author, who need not be a member.
    pub sender_id: Name,
    /// The other user of a direct conversation. Set either this or `groupId`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver_id: Option<Name>,
    /// The group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_id: Option<Name>,
    /// Its id in the other system. At most 128 bytes.
    pub message_id: String,
    /// When it was sent: not in the future, and not before the conversation's previous message.
    pub timestamp: DateTime,
    /// At most 65536 bytes.
    pub message_text: String,
    /// The `messageId` of an earlier message of the conversation, whose thread this one joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<String>,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// What became of the lines of an import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportCounts {
    /// The accounts that were created.
    pub users: u64,
    /// The groups and channels that were created.
    pub groups: u64,
    /// The messages that were stored.
    pub messages: u64,
    /// The lines that had been imported before.
    pub skipped: u64,
}

impl AddAssign for ImportCounts {
    fn add_assign(&mut self, other: Self) {
        self.users += other.users;
        self.groups += other.groups;
        self.messages += other.messages;
        self.skipped += other.skipped;
    }
}
