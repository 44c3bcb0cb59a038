//! The user's conversation list: its pages, entries and changes, the unread total, and threads.

use api_types::conversations::{Conversation, ConversationPage, UnreadTotal};
use api_types::messages::{HistoryPage, Message, MessageBatch};
use chat::{CanonicalId, ConversationId};
use proto::ProblemCode;

use crate::rest::encode_segment;
use crate::{Client, RestError, conversation_ids};

/// Selects conversations from the user's list. A field that is not set matches every conversation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConversationFilter {
    /// Whether the user has pinned the conversation.
    pub pinned: Option<bool>,
    /// Whether the user has archived it.
    pub archived: Option<bool>,
    /// Whether it has unread messages, or is marked as unread.
    pub unread: Option<bool>,
    /// A label that the application's backend has put on the group.
    pub tag: Option<String>,
}

pub(crate) fn page_path(filter: &ConversationFilter, after: Option<&str>, limit: u32) -> String {
    let mut path = format!("/v1/conversations?limit={limit}");
    let ConversationFilter { pinned, archived, unread, tag } = filter;
    for (name, value) in [("pinned", pinned), ("archived", archived), ("unread", unread)] {
        path.extend(value.map(|value| format!("&{name}={value}")));
    }
    path.extend(tag.as_ref().map(|tag| format!("&tag={}", encode_segment(tag))));
    path.extend(after.map(|after| format!("&after={}", encode_segment(after))));
    path
}

/// Whether a refusal says that the conversation is not, or no longer, one of the user's.
pub(crate) fn is_gone(code: ProblemCode) -> bool {
    matches!(code, ProblemCode::NoSuchConversation | ProblemCode::NotAMember)
}

/// Each method fails with a [`RestError`] if its request does.
impl Client {
    /// Returns a page of at most `limit` (up to 100) conversations, most recently active first.
    ///
    /// For the next page, pass this page's `next_after` as `after`. With a filter, a page before
    /// the last can be short or empty. `Messenger` keeps such pages up to date.
    ///
    /// A device with encryption keys also joins the MLS groups of the encrypted conversations on
    /// the page. If the last message of such a conversation has plaintext, it is omitted.
    pub async fn conversations(
        &self,
        filter: &ConversationFilter,
        after: Option<&str>,
        limit: u32,
    ) -> Result<ConversationPage, RestError> {
        self.fetch_entries(&page_path(filter, after, limit)).await
    }

    /// Returns the list entries that changed or were `removed` since an earlier page was read.
    /// `token` is the token of that earlier page.
    ///
    /// The result has at most `limit` entries (up to 100), in no particular order. While its
    /// `next_after` is set, ask again with its new `token`. If the token is too old, the call fails
    /// with the code `cursor_expired`.
    pub async fn conversation_changes(
        &self,
        token: &str,
        limit: u32,
    ) -> Result<ConversationPage, RestError> {
        let token = encode_segment(token);
        self.fetch_entries(&format!("/v1/conversations?since={token}&limit={limit}")).await
    }

    /// Returns one entry of the list, however old, or `None` if the user has no such conversation.
    pub async fn conversation(
        &self,
        id: ConversationId,
    ) -> Result<Option<Conversation>, RestError> {
        let mut entry = match self.fetch_json(&format!("/v1/conversations/{id}")).await {
            Err(error) if error.code().is_some_and(is_gone) => return Ok(None),
            result => result?,
        };
        conversation_ids::check_entry(&mut entry, &self.user, Some(id))?;
        self.check_entries(std::slice::from_mut(&mut entry)).await;
        Ok(Some(entry))
    }

    pub(crate) async fn fetch_entries(&self, path: &str) -> Result<ConversationPage, RestError> {
        let mut page: ConversationPage = self.fetch_json(path).await?;
        for entry in page.conversations.iter_mut().chain(&mut page.hidden) {
            conversation_ids::check_entry(entry, &self.user, None)?;
        }
        self.check_entries(&mut page.conversations).await;
        self.check_entries(&mut page.hidden).await;
        Ok(page)
    }

    async fn check_entries(&self, entries: &mut [Conversation]) {
        for entry in entries {
            self.check_listed(entry).await;
        }
    }

    /// Returns the unread total for a badge. Each conversation's notification level determines
    /// which of its unread messages count.
    pub async fn unread(&self) -> Result<UnreadTotal, RestError> {
        self.fetch_json("/v1/unread").await
    }

    /// Returns up to 50 messages of the thread that `root` starts. If `after` is given, the result
    /// begins with the next message after it. Otherwise it begins with `root` itself.
    ///
    /// The messages are returned as the cluster stores them, without decryption, so this method is
    /// of no use in an encrypted conversation. In such a conversation, a device with encryption
    /// keys omits all plaintext.
    pub async fn thread(
        &self,
        root: CanonicalId,
        after: Option<CanonicalId>,
    ) -> Result<HistoryPage, RestError> {
        let query = after.map(|after| format!("?after_id={after}")).unwrap_or_default();
        let mut page: HistoryPage =
            self.fetch_json(&format!("/v1/messages/{root}/replies{query}")).await?;
        self.check_messages(&mut page.messages, Some(root.conversation)).await?;
        Ok(page)
    }

    /// Checks the messages of a thread or a search. If a node returns plaintext for a conversation
    /// that this device knows to be encrypted, the plaintext is removed, since nothing
    /// authenticates it.
    pub(crate) async fn check_messages(
        &self,
        batches: &mut [MessageBatch],
        requested: Option<ConversationId>,
    ) -> Result<(), RestError> {
        conversation_ids::check_batches(batches, &self.user, requested)?;
        for batch in batches {
            for message in std::mem::take(&mut batch.payload) {
                if !self.is_unauthenticated(&message).await {
                    batch.payload.push(message);
                }
            }
        }
        Ok(())
    }

    async fn is_unauthenticated(&self, message: &Message) -> bool {
        let Ok(id) = message.conversation_id.parse() else { return true };
        conversation_ids::is_plaintext(message) && self.is_known_encrypted(id).await
    }
}
