//! Edits, deletions, reactions and the other changes of a conversation.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::admin_users::present;
use crate::groups::Role;
use crate::retention::Retention;
use crate::scalars::{CanonicalId, ChangeId, ConversationId, Custom, DateTime, Name};

/// Edits a message. Only the fields in the request are changed, and at least one is required. A
/// request with any other message field, such as `replyTo`, is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EditMessageRequest {
    /// The new text. At most 65536 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_text: Option<String>,
    /// Replaces the application's data as a whole; null removes it.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Custom>)]
    pub custom: Option<Option<Custom>>,
    /// Replaces the mentions. Users who are not members are dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 64)]
    pub mentions: Option<Vec<Name>>,
    /// Idempotency key: requests with the same id are applied once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_id: Option<ChangeId>,
}

impl EditMessageRequest {
    /// The fields that a sender sets when sending a message, and that no edit can change.
    pub const FIXED_FIELDS: [&str; 14] = [
        "attachment",
        "attachmentURI",
        "attachments",
        "groupId",
        "linkPreview",
        "mentionAll",
        "messageId",
        "receiverId",
        "replyTo",
        "sealed",
        "senderId",
        "system",
        "threadId",
        "timestamp",
    ];

    /// Returns the request for `edit`.
    pub fn new(edit: chat::MessageEdit, change_id: Option<ChangeId>) -> Self {
        let (custom, mentions) = edited_fields(&edit.metadata);
        Self { message_text: edit.text, custom, mentions, change_id }
    }
}

/// Returns the values of `custom` and `mentions`.
fn edited_fields(edit: &chat::MetadataEdit) -> (Option<Option<Custom>>, Option<Vec<Name>>) {
    let custom = edit.custom.as_ref().map(|new| new.as_ref().map(Custom::from));
    (custom, edit.mentions.as_ref().map(|all| all.iter().map(Name::from).collect()))
}

/// Sets the caller's reaction to a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SetReactionRequest {
    /// At most 64 bytes. An empty string removes the reaction.
    pub reaction: String,
    /// Idempotency key: requests with the same id are applied once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_id: Option<ChangeId>,
}

/// The idempotency key of a request without a body.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
pub struct ChangeIdQuery {
    /// Idempotency key: requests with the same id are applied once.
    pub change_id: Option<ChangeId>,
}

/// An edit, deletion or reaction that has been applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AppliedChange {
    /// The idempotency key; generated if the request had none.
    pub change_id: ChangeId,
    /// The conversation.
    pub conversation_id: ConversationId,
    /// The sequence of the affected message.
    pub sequence: u64,
    /// The affected message.
    pub canonical_id: CanonicalId,
    /// The number of the change within the conversation.
    #[schema(minimum = 1)]
    pub change: u64,
    /// When the change was applied.
    pub timestamp: DateTime,
}

/// What a change did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// A message was edited.
    Edited,
    /// A message was deleted.
    Deleted,
    /// A reaction was set or removed.
    Reacted,
    /// The group was renamed.
    Renamed,
    /// A member's role was changed.
    Role,
    /// Members were added.
    Added,
    /// A member left or was removed.
    Removed,
    /// The retention was changed.
    Retention,
    /// The group's permissions, tags or avatar changed. Read the group again.
    Updated,
    /// A message was pinned.
    Pinned,
    /// A message was unpinned. Deleting a message also unpins it, but records no change of this
    /// kind.
    Unpinned,
}

/// An entry in a conversation's change log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    /// The conversation.
    pub conversation_id: ConversationId,
    /// The number of the change within the conversation, starting at 1.
    #[schema(minimum = 1)]
    pub change: u64,
    /// What was changed.
    pub kind: ChangeKind,
    /// Who made the change. If the application's backend made it, this is the group's own id.
    pub by: Name,
    /// When the change was applied.
    pub timestamp: DateTime,
    /// The sequence of the affected message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, nullable = false)]
    pub sequence: Option<u64>,
    /// The affected message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub canonical_id: Option<CanonicalId>,
    /// For kind `edited`: the message's text. Absent if the message has since been deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 65536, nullable = false)]
    pub message_text: Option<String>,
    /// For kind `edited`: the new application data, if the edit replaced it. Null if the edit
    /// removed it.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Custom>)]
    pub custom: Option<Option<Custom>>,
    /// For kind `edited`: the new mentions, if the edit replaced them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 64, nullable = false)]
    pub mentions: Option<Vec<Name>>,
    /// For kind `reacted`; empty if the reaction was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 64, nullable = false)]
    pub reaction: Option<String>,
    /// For kind `renamed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256, nullable = false)]
    pub name: Option<String>,
    /// For kinds `role` and `removed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub user_id: Option<Name>,
    /// For kind `role`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub role: Option<Role>,
    /// For kind `added`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1024, nullable = false)]
    pub members: Option<Vec<Name>>,
    /// For kind `removed`: the member who became owner as a result.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub promoted: Option<Name>,
    /// For kind `retention`; null if messages are kept forever.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Retention>)]
    pub retention: Option<Option<Retention>>,
}

impl From<&chat::Change> for Change {
    fn from(change: &chat::Change) -> Self {
        use chat::ChangeKind as Kind;

        let conversation = change.conversation;
        let seq = change.kind.seq();
        let of = |kind| Self {
            conversation_id: conversation.into(),
            change: change.number.0,
            kind,
            by: (&change.by).into(),
            timestamp: change.at.into(),
            sequence: seq.map(|seq| seq.0),
            canonical_id: seq.map(|seq| chat::CanonicalId { conversation, seq }.into()),
            message_text: None,
            custom: None,
            mentions: None,
            reaction: None,
            name: None,
            user_id: None,
            role: None,
            members: None,
            promoted: None,
            retention: None,
        };
        match &change.kind {
            Kind::Edited { text, metadata, .. } => {
                let (custom, mentions) = edited_fields(metadata);
                Self { message_text: text.clone(), custom, mentions, ..of(ChangeKind::Edited) }
            }
            Kind::Deleted { .. } => of(ChangeKind::Deleted),
            Kind::Pinned { pinned: true, .. } => of(ChangeKind::Pinned),
            Kind::Pinned { pinned: false, .. } => of(ChangeKind::Unpinned),
            Kind::Updated => of(ChangeKind::Updated),
            Kind::Reacted { reaction, .. } => {
                Self { reaction: Some(reaction.clone()), ..of(ChangeKind::Reacted) }
            }
            Kind::Renamed { name } => Self { name: Some(name.clone()), ..of(ChangeKind::Renamed) },
            Kind::RoleSet { member, role } => Self {
                user_id: Some(member.into()),
                role: Some((*role).into()),
                ..of(ChangeKind::Role)
            },
            Kind::Added { members } => Self {
                members: Some(members.iter().map(Name::from).collect()),
                ..of(ChangeKind::Added)
            },
            Kind::Removed { member, promoted } => Self {
                user_id: Some(member.into()),
                promoted: promoted.as_ref().map(Name::from),
                ..of(ChangeKind::Removed)
            },
            Kind::RetentionSet { retention } => Self {
                retention: Some(retention.map(Retention::from)),
                ..of(ChangeKind::Retention)
            },
        }
    }
}

/// Where a page of changes starts.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ChangeCursorQuery {
    /// Return changes with a number greater than this.
    #[serde(default, deserialize_with = "crate::query::number")]
    pub after: Option<u64>,
}

/// A page of changes, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangePage {
    /// The changes.
    #[schema(max_items = 100)]
    pub changes: Vec<Change>,
    /// The `after` of the next page; null at the end.
    #[schema(minimum = 1, required)]
    pub next_after: Option<u64>,
}
