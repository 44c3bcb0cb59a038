//! The unread total, threads, and the user's own flags on conversations.

use api_types::conversations::UnreadTotal;
use api_types::messages::HistoryPage;
use chat::{CanonicalId, ConversationId, UserId};
use transport::http::Method;

use crate::rest::encode_segment;
use crate::{Client, RestError};

/// Each method fails with a [`RestError`] if its request does.
impl Client {
    /// Returns the unread messages in all conversations that are not muted, for a badge.
    pub async fn unread(&self) -> Result<UnreadTotal, RestError> {
        self.fetch_json("/v1/unread").await
    }

    /// Returns up to 50 messages of the thread that `root` starts, from `root` itself or else after
    /// `after`. They are as the cluster stores them, so this is of no use in an encrypted conversation.
    pub async fn thread(
        &self,
        root: CanonicalId,
        after: Option<CanonicalId>,
    ) -> Result<HistoryPage, RestError> {
        let query = after.map(|after| format!("?after_id={after}")).unwrap_or_default();
        self.fetch_json(&format!("/v1/messages/{root}/replies{query}")).await
    }

    /// Pins a conversation on all of the user's devices, or unpins it.
    pub async fn set_pinned(&self, id: ConversationId, pinned: bool) -> Result<(), RestError> {
        self.put_or_delete(&format!("/v1/conversations/{id}/pin"), pinned).await
    }

    /// Archives a conversation on all of the user's devices, or takes it out of the archive.
    pub async fn set_archived(&self, id: ConversationId, archived: bool) -> Result<(), RestError> {
        self.put_or_delete(&format!("/v1/conversations/{id}/archive"), archived).await
    }

    /// Removes another user's reaction. Allowed for a group's admins and owners.
    pub async fn remove_reaction(
        &self,
        message: CanonicalId,
        user: &UserId,
    ) -> Result<(), RestError> {
        let user = encode_segment(user.as_str());
        self.put_or_delete(&format!("/v1/messages/{message}/reactions/{user}"), false).await
    }

    async fn put_or_delete(&self, path: &str, is_put: bool) -> Result<(), RestError> {
        let method = &if is_put { Method::PUT } else { Method::DELETE };
        let response = self.with_token(|rest, token| async move {
            rest.request_json(method.clone(), path, Some(&token), None).await
        });
        response.await.map(drop)
    }
}
