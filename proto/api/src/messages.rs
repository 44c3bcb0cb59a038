//! Messages, their history and search.

use chat::MessagePatch;
use proto::{DeliveryStatus, Destination};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::assets::Attachment;
use crate::changes::Change;
use crate::encryption::EncryptedContent;
use crate::scalars::{CanonicalId, ConversationId, Custom, DateTime, Name};

/// A message as returned to clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Message {
    /// The sender.
    pub sender_id: Name,
    /// The recipient; direct conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub receiver_id: Option<Name>,
    /// Group conversations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub group_id: Option<Name>,
    /// The id assigned by the sender.
    #[schema(max_length = 128)]
    pub message_id: String,
    /// The sender's timestamp, or the server's if the sender gave none.
    pub timestamp: String,
    /// When the server accepted the message.
    pub server_timestamp: DateTime,
    /// True if the message has attachments.
    pub attachment: bool,
    /// The attachments.
    #[serde(rename = "attachmentURI")]
    #[schema(max_items = 32)]
    pub attachment_uri: Vec<String>,
    /// Details of the entries of `attachmentURI` that are uploaded files. Absent if the message is
    /// end-to-end encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 32)]
    pub attachments: Vec<Attachment>,
    /// The current text.
    #[schema(max_length = 65536)]
    pub message_text: String,
    /// The application's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub custom: Option<Custom>,
    /// True for a notice that the application sent with an API key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub system: Option<bool>,
    /// End-to-end encrypted content; `messageText` is then empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub sealed: Option<EncryptedContent>,
    /// True once the message is durable on a quorum.
    pub received_server: bool,
    /// True once every other member has received the message.
    pub delivered: bool,
    /// True once every other member has read the message.
    pub read: bool,
    /// The conversation.
    pub conversation_id: ConversationId,
    /// The position in the conversation.
    #[schema(minimum = 1)]
    pub sequence: u64,
    /// The permanent id.
    pub canonical_id: CanonicalId,
    /// The order number assigned by the sender.
    pub order_number: u64,
    /// The message that this one replies to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reply_to: Option<CanonicalId>,
    /// The first message of the thread.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub thread_id: Option<CanonicalId>,
    /// If this message starts a thread, the number of messages in that thread, not counting deleted
    /// ones. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reply_count: Option<u64>,
    /// The members mentioned.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 64, nullable = false)]
    pub mentions: Option<Vec<Name>>,
    /// True if the message mentions every member.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub mention_all: Option<bool>,
    /// A preview of a link in the text. Editing the text does not remove the preview, so show it
    /// only while the text still contains the link.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub link_preview: Option<crate::link_previews::LinkPreview>,
    /// True if the message was edited.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub edited: Option<bool>,
    /// When it was last edited.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub edited_at: Option<DateTime>,
    /// True if the message was deleted and its content erased.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub deleted: Option<bool>,
    /// The current reactions.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 256, nullable = false)]
    pub reactions: Option<Vec<Reaction>>,
    /// The changes applied to the message; only when fetching a single message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 321, nullable = false)]
    pub trail: Option<Vec<Change>>,
    /// In a group, how many members have received the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub delivered_count: Option<u64>,
    /// In a group, how many members have read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub read_count: Option<u64>,
    /// The members who have received it; only when fetching a single group message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1024, nullable = false)]
    pub delivered_to: Option<Vec<Name>>,
    /// The members who have read it; only when fetching a single group message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 1024, nullable = false)]
    pub read_by: Option<Vec<Name>>,
}

impl Message {
    /// Returns the text, followed by ` [file NAME]` for each attachment. For an attachment that is
    /// a link, the link is used as the name.
    pub fn text_with_file_names(&self) -> String {
        let label = |uri: &String| {
            let file = self.attachments.iter().find(|file| uri.starts_with(&file.uri));
            format!(" [file {}]", file.map_or(uri, |file| &file.name))
        };
        self.message_text.clone() + &self.attachment_uri.iter().map(label).collect::<String>()
    }

    /// Builds the client's view of `message`, with the edits, deletion and reactions in `patch`
    /// applied. Leaves `trail`, `delivered_to` and `read_by` unset.
    pub fn new(
        message: &chat::Message,
        patch: Option<&MessagePatch>,
        to: Destination<'_>,
        status: DeliveryStatus,
    ) -> Self {
        let body = &message.body;
        let conversation = message.conversation;
        let (receiver_id, group_id) = destination_ids(to);
        let server_timestamp = DateTime::from(message.at);
        let id_of = |seq| chat::CanonicalId { conversation, seq }.into();
        let edited = patch.filter(|patch| !patch.edits.is_empty());
        let metadata = patch.map(|patch| &patch.metadata);
        let custom = metadata.and_then(|it| it.custom.as_ref()).unwrap_or(&body.custom);
        let mentions = metadata.and_then(|it| it.mentions.as_ref()).unwrap_or(&body.mentions);
        let reactions = patch.map(|patch| &patch.reactions).filter(|all| !all.is_empty());
        let reaction = |(user, reaction): (&chat::UserId, &chat::Reaction)| Reaction {
            user_id: user.into(),
            reaction: reaction.text.clone(),
        };
        Self {
            sender_id: (&message.sender).into(),
            receiver_id,
            group_id,
            message_id: message.message_id.as_str().to_owned(),
            timestamp: if body.client_timestamp.is_empty() {
                server_timestamp.0.clone()
            } else {
                body.client_timestamp.clone()
            },
            server_timestamp,
            attachment: body.attachment,
            attachment_uri: body.attachment_uris.clone(),
            attachments: body.attachments.iter().map(Attachment::from).collect(),
            message_text: patch.and_then(|patch| patch.text.as_ref()).unwrap_or(&body.text).clone(),
            custom: custom.as_ref().map(Custom::from),
            system: body.system.then_some(true),
            sealed: body.encrypted.as_deref().map(EncryptedContent::from),
            received_server: true,
            delivered: status.delivered,
            read: status.read,
            conversation_id: conversation.into(),
            sequence: message.seq.0,
            canonical_id: id_of(message.seq),
            order_number: message.order.0,
            reply_to: body.reply_to.map(id_of),
            thread_id: body.thread.map(id_of),
            reply_count: patch.map(|patch| patch.replies).filter(|count| *count > 0),
            mentions: (!mentions.is_empty()).then(|| mentions.iter().map(Name::from).collect()),
            mention_all: body.mention_all.then_some(true),
            link_preview: body.link_preview.as_deref().map(Into::into),
            edited: edited.map(|_| true),
            edited_at: edited.map(|patch| patch.edited_at.into()),
            deleted: patch.is_some_and(|patch| patch.deleted.is_some()).then_some(true),
            reactions: reactions.map(|all| all.iter().map(reaction).collect()),
            trail: None,
            delivered_count: status.counts.map(|(delivered, _)| delivered),
            read_count: status.counts.map(|(_, read)| read),
            delivered_to: None,
            read_by: None,
        }
    }
}

/// Returns the values of `receiverId` and `groupId`.
pub(crate) fn destination_ids(to: Destination<'_>) -> (Option<Name>, Option<Name>) {
    match to {
        Destination::Receiver(user) => (Some(Name(user.to_owned())), None),
        Destination::Group(group) => (None, Some(Name(group.to_owned()))),
    }
}

/// A page of a conversation's pinned messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PinPage {
    /// The messages, newest first.
    #[schema(max_items = 50)]
    pub pins: Vec<Message>,
    /// Pass this as `before` to get the next page; null on the last page. The pins need more than
    /// one page only if the messages are very long.
    #[schema(minimum = 1, required)]
    pub next_before: Option<u64>,
}

/// Where a page of pinned messages starts.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct PinCursorQuery {
    /// Return the messages with a lower sequence than this.
    #[serde(default, deserialize_with = "crate::query::number")]
    pub before: Option<u64>,
}

/// A user's reaction to a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reaction {
    /// The user who reacted.
    pub user_id: Name,
    /// Usually an emoji.
    #[schema(max_length = 64)]
    pub reaction: String,
}

/// A list of messages, in the shape of a real-time frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MessageBatch {
    /// The messages.
    #[schema(max_items = 100)]
    pub payload: Vec<Message>,
}

/// Where a page of history starts. Set at most one of these parameters. Its value is a `messageId`
/// or a `canonicalId`.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct HistoryCursorQuery {
    /// Return the messages after this `messageId` or `canonicalId`.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub after_id: Option<String>,
    /// Return the messages just before this one.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub before_id: Option<String>,
    /// Return this message and those on both sides of it.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub around_id: Option<String>,
}

/// Where a page of a thread starts.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ThreadCursorQuery {
    /// Return the messages after this `messageId` or `canonicalId`.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    pub after_id: Option<String>,
}

/// A page of a conversation's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HistoryPage {
    /// A list with a single batch that holds the messages, or an empty list if the page has no
    /// messages.
    #[schema(max_items = 1)]
    pub messages: Vec<MessageBatch>,
    /// The `after_id` of the next page; null at the end.
    #[serde(rename = "next_after_id", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<CanonicalId>)]
    pub next_after_id: Option<Option<CanonicalId>>,
    /// Pass this as `before_id` to get the preceding page; null if there are no earlier messages.
    #[serde(rename = "next_before_id", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<CanonicalId>)]
    pub next_before_id: Option<Option<CanonicalId>>,
    /// Messages up to this sequence have expired; absent if none has.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, nullable = false)]
    pub expired_up_to: Option<u64>,
}

/// What to search for.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SearchParams {
    /// Search words, all of which must match; the last may be a prefix. A phrase in double quotes
    /// must match exactly, ignoring case and accents. At most 256 characters.
    pub q: String,
    /// The `next_before` of the previous page.
    #[serde(default, deserialize_with = "crate::query::cursor")]
    #[param(pattern = "^([0-9]{1,19}-[0-3][0-9a-f]{31}-[1-9][0-9]{0,18})?$")]
    pub before: Option<String>,
}

/// A page of matches, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SearchPage {
    /// A list with a single batch that holds the matches, or an empty list if nothing matches.
    #[schema(max_items = 1)]
    pub messages: Vec<MessageBatch>,
    /// The `before` of the next page; null at the end.
    #[serde(rename = "next_before")]
    #[schema(pattern = "^[0-9]{1,19}-[0-3][0-9a-f]{31}-[1-9][0-9]{0,18}$", required)]
    pub next_before: Option<String>,
    /// True if a large history is still being indexed. The page then has only the newest matches,
    /// and no `next_before`. Repeat the request: each request indexes more of the history.
    pub incomplete: bool,
    /// The time at which the search began. Null if the page is `incomplete`.
    #[schema(required)]
    pub indexed_through: Option<DateTime>,
    /// Conversations that were not searched because they are end-to-end encrypted.
    #[schema(max_items = 10000)]
    pub left_out: Vec<ConversationId>,
    /// Conversations that were not searched because their shard is unavailable; absent
    /// if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 10000)]
    pub unavailable: Vec<ConversationId>,
}
