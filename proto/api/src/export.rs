//! The lines of the export of a user's data.

use serde::Serialize;

use crate::admin_users::User;
use crate::changes::Change;
use crate::conversations::ConversationKind;
use crate::groups::Role;
use crate::key_backup::KeyBackup;
use crate::messages::Message;
use crate::push::PushRegistration;
use crate::scalars::{AssetId, Base64, CanonicalId, ConversationId, DateTime, DeviceId, Name};

/// One line of an export. The JSON field `type` names the variant.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "the fields are named as in the other entities")]
pub enum ExportLine {
    /// The account.
    Profile(Box<User>),
    /// The user's settings, and when they were last online.
    Settings { hide_read: bool, hide_presence: bool, last_seen: Option<DateTime> },
    /// The avatar's image.
    Avatar { data: Base64 },
    /// A signed-in device.
    Device { device_id: DeviceId, device_name: String, created_at: DateTime, last_seen: DateTime },
    /// A push registration, without its keys. `address` is its URL or device token.
    Push {
        #[serde(flatten)]
        registration: PushRegistration,
        address: String,
    },
    /// A user whom this one has blocked.
    Block { user_id: Name },
    /// An open report that the user has made, without its copy of another user's message.
    Report { id: String, canonical_id: CanonicalId, reason: String, created_at: DateTime },
    /// A direct conversation with `user_id`.
    #[serde(rename = "membership")]
    Direct {
        conversation_id: ConversationId,
        kind: ConversationKind,
        user_id: Name,
        role: Option<Role>,
        #[serde(flatten)]
        state: MembershipState,
    },
    /// A chat group or a channel. `name` and `role` are null once the user has left.
    #[serde(rename = "membership")]
    Group {
        conversation_id: ConversationId,
        kind: ConversationKind,
        group_id: Name,
        name: Option<String>,
        role: Option<Role>,
        #[serde(flatten)]
        state: MembershipState,
    },
    /// A message that the user sent. It belongs to the conversation of the preceding `membership`
    /// line.
    Message(Box<Message>),
    /// A reaction of the user, in the conversation of the preceding `membership` line. It may have
    /// been replaced by a later reaction.
    Reaction { canonical_id: CanonicalId, reaction: String, timestamp: DateTime },
    /// An edit of one of the user's messages, in the conversation of the preceding `membership`
    /// line.
    Edit(Box<Change>),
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

/// A user's flags and read position in a conversation.
#[derive(Debug, Default, Serialize)]
#[expect(missing_docs, reason = "the fields are named as in the list of conversations")]
pub struct MembershipState {
    pub muted: bool,
    #[serde(default)]
    pub notifications: crate::conversations::NotificationLevel,
    pub pinned: bool,
    pub archived: bool,
    pub read: u64,
}
