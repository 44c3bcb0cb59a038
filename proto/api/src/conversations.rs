//! A user's list of conversations.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::groups::PermissionName;
use crate::messages::Message;
use crate::retention::Retention;
use crate::scalars::{ConversationId, Custom, DateTime, Name};
use crate::users::Profile;

/// Whether a conversation is between two users, in a group or in a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConversationKind {
    /// Between two users.
    Direct,
    /// In a group.
    Group,
    /// In a channel.
    Channel,
}

/// Which messages of a conversation cause push notifications, and count in `GET /v1/unread`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NotificationLevel {
    /// Every message.
    #[default]
    All,
    /// The messages that mention the user, by name or with `mentionAll`. A node cannot see the
    /// mentions of an encrypted message.
    Mentions,
    /// No message: the conversation is muted.
    None,
}

impl From<chat::NotificationLevel> for NotificationLevel {
    fn from(level: chat::NotificationLevel) -> Self {
        match level {
            chat::NotificationLevel::All => Self::All,
            chat::NotificationLevel::Mentions => Self::Mentions,
            chat::NotificationLevel::None => Self::None,
        }
    }
}

impl From<NotificationLevel> for chat::NotificationLevel {
    fn from(level: NotificationLevel) -> Self {
        match level {
            NotificationLevel::All => Self::All,
            NotificationLevel::Mentions => Self::Mentions,
            NotificationLevel::None => Self::None,
        }
    }
}

/// Sets a conversation's notification level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SetNotificationsRequest {
    /// The new level.
    pub level: NotificationLevel,
}

/// How much of a conversation's history to delete.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
pub struct ClearHistoryQuery {
    /// The sequence of the last message to hide. By default, all messages up to the newest are
    /// hidden. Set this to the last message that the user saw, so that a late or repeated request
    /// hides nothing newer.
    #[serde(default, deserialize_with = "crate::query::number")]
    pub up_to: Option<u64>,
}

/// The messages from `first` to `last`, inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SequenceRange {
    /// The sequence of the first message.
    #[schema(minimum = 1)]
    pub first: u64,
    /// The sequence of the last message.
    #[schema(minimum = 1)]
    pub last: u64,
}

/// A conversation as seen by one of its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Conversation {
    /// The conversation.
    pub conversation_id: ConversationId,
    /// Direct, group or channel.
    pub kind: ConversationKind,
    /// The other user; direct conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub user_id: Option<Name>,
    /// Groups and channels only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub group_id: Option<Name>,
    /// The group's display name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256, nullable = false)]
    pub name: Option<String>,
    /// The application's data of the group.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub custom: Option<Custom>,
    /// The number of members of the group or channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub member_count: Option<usize>,
    /// The members other than the caller. Present only for a group of up to four members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 3, nullable = false)]
    pub other_members: Option<Vec<Name>>,
    /// True if the application's backend owns the group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub managed: bool,
    /// The backend's labels on the group; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub tags: Vec<String>,
    /// The version of the group's avatar, which changes with the image; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub avatar: Option<String>,
    /// The names of the actions that the caller may currently perform in this conversation, given
    /// their permissions and the cluster's policies. Later versions may add more names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub capabilities: Option<Vec<PermissionName>>,
    /// Who may post. Present only for a channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub posting: Option<crate::groups::Posting>,
    /// The sequence of the latest message; 0 if there is none.
    pub last_sequence: u64,
    /// The number of the latest change; 0 if there is none.
    pub last_change: u64,
    /// When the last message was sent, or when the caller joined if that was later.
    pub last_activity: DateTime,
    /// The latest message that the caller can see.
    #[schema(required)]
    pub last_message: Option<Message>,
    /// The number of messages from others that the caller has not read, since they joined. At most
    /// 1,000.
    pub unread: u64,
    /// True if counting the unread messages stopped at a limit, so there may be more than `unread`
    /// says.
    #[serde(default)]
    pub unread_capped: bool,
    /// How many of the counted unread messages mention the caller. Always 0 if the conversation is
    /// encrypted.
    ///
    /// If `notifications` is `mentions`, about the newest 16,000 unread messages are searched.
    #[serde(default)]
    pub mentions: u64,
    /// The profiles needed to show this conversation in a list, without their `custom` data.
    ///
    /// These are the profiles of the other user of a direct conversation, of `otherMembers`, of the
    /// sender of `lastMessage`, and of up to four users whom `lastMessage` mentions. A profile is
    /// missing if its user's shard is unavailable.
    #[serde(default)]
    #[schema(max_items = 8)]
    pub profiles: Vec<Profile>,
    /// True if the caller has pinned the conversation. It does not affect the order of the list.
    #[serde(default)]
    pub pinned: bool,
    /// True if the caller has archived the conversation.
    #[serde(default)]
    pub archived: bool,
    /// True if the caller gets no push notifications for this conversation.
    #[serde(default)]
    pub muted: bool,
    /// Which messages notify the caller. `none` is the same as `muted`.
    #[serde(default)]
    pub notifications: NotificationLevel,
    /// True if the caller has marked the conversation as unread, and not read it since.
    #[serde(default)]
    pub marked_unread: bool,
    /// The caller has deleted the messages up to this sequence for themselves; absent if they never did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub cleared_up_to: Option<u64>,
    /// Present and true if the list omits the conversation, because the caller has deleted it for
    /// themselves and nobody has written in it since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// The sequences of the pinned messages that the caller can see, ascending; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 50)]
    pub pins: Vec<u64>,
    /// The caller has received the messages up to this sequence. In a channel, the same as `read`.
    pub delivered: u64,
    /// The caller has read the messages up to this sequence.
    pub read: u64,
    /// The messages that another member could not decrypt, as at most 32 ascending ranges. These
    /// messages count as delivered but not as read, even if that member has read a later message.
    #[serde(default)]
    pub unreadable: Vec<SequenceRange>,
    /// True if end-to-end encrypted; plaintext messages are then rejected.
    pub encrypted: bool,
    /// Null if messages are kept forever.
    #[schema(required)]
    pub retention: Option<Retention>,
    /// Messages up to this sequence have expired; 0 if none has.
    pub expired_up_to: u64,
}

/// A conversation of the caller that cannot be read right now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnavailableConversation {
    /// The conversation.
    pub conversation_id: ConversationId,
    /// The other user; direct conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub user_id: Option<Name>,
    /// Groups and channels only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub group_id: Option<Name>,
    /// True if the caller gets no push notifications for this conversation.
    pub muted: bool,
    /// True if the caller has pinned the conversation.
    #[serde(default)]
    pub pinned: bool,
    /// True if the caller has archived the conversation.
    #[serde(default)]
    pub archived: bool,
}

/// The caller's unread messages in all conversations. Each conversation's notification level
/// determines which of its messages count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnreadTotal {
    /// The number of unread messages. A conversation with notification level `all` contributes its
    /// `unread`, and one with level `mentions` contributes its `mentions`.
    pub messages: u64,
    /// The number of conversations that have such messages, or are marked as unread and not muted.
    pub conversations: u64,
    /// Present and true if the real totals may be higher. That happens if a conversation's count is
    /// capped, or its shard is unavailable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub capped: bool,
}

/// Selects a page of conversations, or of their changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ConversationQuery {
    /// The `next_after` of the previous page.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    #[param(pattern = "^[0-9A-Za-z_-]*$")]
    pub after: Option<String>,
    /// The `token` of an earlier response. Selects the conversations that have changed since, in no
    /// particular order. It cannot be combined with a filter.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    #[param(pattern = "^[0-9A-Za-z_-]*$")]
    pub since: Option<String>,
    /// Only the conversations that are pinned, or only those that are not.
    #[serde(default, deserialize_with = "crate::query::optional_flag")]
    pub pinned: Option<bool>,
    /// Only the conversations that are archived, or only those that are not.
    #[serde(default, deserialize_with = "crate::query::optional_flag")]
    pub archived: Option<bool>,
    /// Only the conversations that have unread messages or are marked as unread, or only the others.
    #[serde(default, deserialize_with = "crate::query::optional_flag")]
    pub unread: Option<bool>,
    /// Only the conversations that are end-to-end encrypted, or only those that are not.
    #[serde(default, deserialize_with = "crate::query::optional_flag")]
    pub encrypted: Option<bool>,
    /// Only the groups that have this tag.
    pub tag: Option<String>,
    /// Searches by name. A conversation matches if each word of the query is the start of a word in
    /// its name, ignoring case and accents.
    ///
    /// The name is that of the group, or of the other user. A group that is managed or has no name
    /// also matches by the names of its `otherMembers`. One request searches about 8,000
    /// conversations.
    #[param(max_length = 256)]
    pub q: Option<String>,
}

/// A page of conversations, most recently active first. For a request with `since`, it is a page of
/// the conversations that have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConversationPage {
    /// The conversations.
    #[schema(max_items = 100)]
    pub conversations: Vec<Conversation>,
    /// Conversations that may be missing from this page because their shard is unavailable; absent
    /// if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable: Vec<UnavailableConversation>,
    /// Conversations that the caller has deleted for themselves, and in which nobody has written
    /// since; absent if there are none.
    ///
    /// Only two kinds of request return them. A request with `since` returns them so that a device
    /// knows what to discard. A request with `encrypted=true` returns them so that a new device can
    /// join them, and can then decrypt the next message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 100)]
    pub hidden: Vec<Conversation>,
    /// In a request with `since`: the conversations that are no longer in the list. Empty without
    /// `since`.
    ///
    /// If one of them is also in `hidden`, the caller has only deleted it for themselves. Otherwise
    /// the caller has left it.
    #[serde(default)]
    pub removed: Vec<ConversationId>,
    /// The value to pass as `after` to get the next page; null at the end. With a filter, a page
    /// before the end may be short or empty.
    #[schema(pattern = "^[0-9A-Za-z_-]+$", required)]
    pub next_after: Option<String>,
    /// Pass this as `since` to get the changes after this response.
    ///
    /// When paging through the list, keep the token of the first page. When paging through changes,
    /// keep the token of the last page. A request with `consistency=local` returns a token that has
    /// already expired, so it cannot be used.
    #[serde(default)]
    #[schema(pattern = "^[0-9A-Za-z_-]+$", required)]
    pub token: String,
}
