//! The lines of an import, and its result.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::admin_users::UserState;
use crate::groups::{GroupKind, Posting};
use crate::messages::Reaction;
use crate::scalars::{Custom, DateTime, Name};

/// One line of an import. A line may refer only to things that already exist or that an earlier
/// line creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum ImportLine {
    /// An account of the application.
    User(ImportedUser),
    /// A group or a channel.
    Group(ImportedGroup),
    /// A change of the members of a group or a channel.
    Members(ImportedMembers),
    /// A message.
    Message(ImportedMessage),
}

/// An account to import. If the account already exists, only a suspension is applied, and the other
/// fields are left as they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportedUser {
    /// The user.
    pub user_id: Name,
    /// At most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    /// `active` or `suspended`. An import never lifts an existing suspension.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub state: Option<UserState>,
    /// The application's data about the user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// A group whose members can read all of its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportedGroup {
    /// The group.
    pub group_id: Name,
    /// The display name. At most 256 bytes.
    pub name: String,
    /// The members. The first active one becomes the owner. For a channel, list at most 1,000 here,
    /// and add further ones with `members` lines.
    #[schema(min_items = 1, max_items = 1024)]
    pub members: Vec<Name>,
    /// Defaults to `group`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub kind: Option<GroupKind>,
    /// Only for a channel; defaults to `admins`. It cannot be changed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "crate::scalars::optional_variant_name")]
    pub posting: Option<Posting>,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// Adds members to a group and removes members from it, up to 1,000 in total. Deleted users are not
/// added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportedMembers {
    /// The group.
    pub group_id: Name,
    /// The users to add.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1000)]
    pub add: Option<Vec<Name>>,
    /// The users to remove. If no active owner is left, an active member becomes one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1000)]
    pub remove: Option<Vec<Name>>,
    /// If true, the line is refused in two cases: if it would readmit a user who has left or was
    /// removed, or if it would change a group that has a message which was sent normally, not
    /// imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protect: Option<bool>,
}

impl ImportedMembers {
    /// The prefix of a refusal's `detail` if the refusal is caused by [`Self::protect`].
    pub const PROTECTED: &str = "protect is set, and ";
}

/// A message to import. A message with the same sender and `messageId` is imported into a
/// conversation only once.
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
    /// At most 65536 bytes. Required unless the message has an attachment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_text: Option<String>,
    /// Whether the message has an attachment. By default, true if `attachmentURI` has an entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attachment: Option<bool>,
    /// Links, or the URIs of assets that the sender may read.
    #[serde(rename = "attachmentURI", skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 32)]
    pub attachment_uri: Option<Vec<String>>,
    /// The `messageId` of an earlier message of the conversation, which this one quotes. If
    /// `threadId` is not set, this message also joins the quoted message's thread.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<String>,
    /// The `messageId` of an earlier message of the conversation, whose thread this one joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thread_id: Option<String>,
    /// The mentioned users, who need not be members.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 64)]
    pub mentions: Option<Vec<Name>>,
    /// The reactions, at most one per user. In a group, the users need not be members.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 256)]
    pub reactions: Option<Vec<Reaction>>,
    /// Whether it is a notice from the application.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system: Option<bool>,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// The result of an import: counts of what its lines did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportCounts {
    /// The accounts that were created.
    pub users: u64,
    /// The groups and channels that were created.
    pub groups: u64,
    /// The messages that were stored.
    pub messages: u64,
    /// The lines that had been imported before.
    pub skipped: u64,
    /// The number of accounts that the import suspended. It includes both new and existing
    /// accounts.
    pub suspended: u64,
    /// The members that `members` lines added.
    pub added: u64,
    /// The members that `members` lines removed.
    pub removed: u64,
    /// The number of lines that differ from what is already stored. The stored data is left
    /// unchanged.
    pub changed: u64,
    /// Up to 1,000 of those lines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed_lines: Vec<ChangedLine>,
}

/// A line that differs from what is stored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct ChangedLine {
    /// Its number, from 1.
    pub line: u64,
    /// The first field that differs.
    pub field: String,
}

impl ImportCounts {
    /// The most entries in [`Self::changed_lines`].
    pub const CHANGED_LINES_MAX: usize = 1000;

    /// Counts an import line that describes something that is already stored. `line` is the line's
    /// number.
    ///
    /// If `different_field` names a field that differs from the stored value, the line counts as
    /// changed. Otherwise it counts as skipped.
    pub fn count_existing(&mut self, line: u64, different_field: Option<&str>) {
        let Some(field) = different_field else {
            self.skipped += 1;
            return;
        };
        self.changed += 1;
        if self.changed_lines.len() < Self::CHANGED_LINES_MAX {
            self.changed_lines.push(ChangedLine { line, field: field.to_owned() });
        }
    }
}

impl AddAssign for ImportCounts {
    fn add_assign(&mut self, other: Self) {
        self.users += other.users;
        self.groups += other.groups;
        self.messages += other.messages;
        self.skipped += other.skipped;
        self.suspended += other.suspended;
        self.added += other.added;
        self.removed += other.removed;
        self.changed += other.changed;
        self.changed_lines.extend(other.changed_lines);
        self.changed_lines.truncate(Self::CHANGED_LINES_MAX);
    }
}
