//! The lines of the export of a user's data.

use serde::Serialize;

use crate::admin_users::User;
use crate::conversations::ConversationKind;
use crate::groups::Role;
use crate::key_backup::KeyBackup;
use crate::messages::Message;
use crate::scalars::{AssetId, ConversationId, DateTime, Name};

/// One line of an export, with its variant as `type`.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "the fields are named as in the other entities")]
pub enum ExportLine {
    /// The account.
    Profile(Box<User>),
    /// A direct conversation with `user_id`.
    #[serde(rename = "membership")]
    Direct {
        conversation_id: ConversationId,
        kind: ConversationKind,
        user_id: Name,
        role: Option<Role>,
    },
    /// A chat group or a channel. `name` and `role` are null once the user has left.
    #[serde(rename = "membership")]
    Group {
        conversation_id: ConversationId,
        kind: ConversationKind,
        group_id: Name,
        name: Option<String>,
        role: Option<Role>,
    },
    /// A message that the user sent to the conversation of the last `membership`.
    Message(Box<Message>),
    /// An upload. `size` is in bytes, and `sha256` in hex.
    File {
        asset_id: AssetId,
        uri: String,
        name: String,
        media_type: String,
        size: u64,
        sha256: String,
        created_at: DateTime,
    },
    /// The key backup, without its encrypted entries.
    KeyBackup(KeyBackup),
    /// The export is complete.
    End,
}
