//! Edits, deletions and reactions. They are sent over the REST API, except for edits and reactions
//! in an encrypted conversation.

mod encrypted;

use api_types::changes::{AppliedChange, EditMessageRequest, SetReactionRequest};
use api_types::scalars::ChangeId;
use chat::{CanonicalId, MessageId, MessageOp, Timestamp};
use serde_json::json;
use transport::http::Method;

use crate::rest::encode_segment;
use crate::{Client, RestError, entropy, new_message_id};

impl Client {
    /// Replaces the text of one of this user's messages.
    ///
    /// # Errors
    /// As for [`Client::change_message`].
    pub async fn edit(
        &self,
        message: CanonicalId,
        text: impl Into<String>,
    ) -> Result<AppliedChange, RestError> {
        self.change_message(message, MessageOp::edit(text), &new_message_id()).await
    }

    /// Deletes a message for everyone. Allowed for its sender and for a group's admins and owners.
    ///
    /// # Errors
    /// As for [`Client::change_message`].
    pub async fn delete(&self, message: CanonicalId) -> Result<AppliedChange, RestError> {
        self.change_message(message, MessageOp::Delete, &new_message_id()).await
    }

    /// Sets this user's reaction to a message. An empty `reaction` removes it.
    ///
    /// # Errors
    /// As for [`Client::change_message`].
    pub async fn react(
        &self,
        message: CanonicalId,
        reaction: impl Into<String>,
    ) -> Result<AppliedChange, RestError> {
        self.change_message(message, MessageOp::React(reaction.into()), &new_message_id()).await
    }

    /// Applies `op` to a message. The request is retried on one node after another, and takes
    /// effect only once for each `change_id` of this device. For a pin, the returned change number
    /// is 0 and the time is this device's.
    ///
    /// In an encrypted conversation, an edit or reaction is instead sent as a message with the id
    /// `change_id`, and the returned change number is 0. That message goes through the outbox, so
    /// the client keeps trying to send it even after returning [`RestError::Unknown`]. If the
    /// message to be changed is deleted before the edit or reaction is sent, the call fails with
    /// `message_deleted`.
    ///
    /// # Errors
    /// A [`RestError`], with a code such as `not_allowed` or `message_deleted`. After
    /// [`RestError::Unknown`], repeating the call with the same `change_id` is safe.
    pub async fn change_message(
        &self,
        message: CanonicalId,
        op: MessageOp,
        change_id: &MessageId,
    ) -> Result<AppliedChange, RestError> {
        if let Some(edit_or_reaction) = encrypted::RelationOp::new(&op) {
            if self.needs_relation(message).await {
                return self.send_relation(message, edit_or_reaction, change_id).await;
            }
            let result = self.request_change(message, op, change_id).await;
            if self.learns_encryption(message.conversation, &result).await {
                return self.send_relation(message, edit_or_reaction, change_id).await;
            }
            return result;
        }
        if matches!(op, MessageOp::Delete) {
            let applied = self.request_change(message, op, change_id).await?;
            self.drop_relations(message).await;
            return Ok(applied);
        }
        self.request_change(message, op, change_id).await
    }

    async fn request_change(
        &self,
        message: CanonicalId,
        op: MessageOp,
        change_id: &MessageId,
    ) -> Result<AppliedChange, RestError> {
        let query = format!("?changeId={}", encode_segment(change_id.as_str()));
        let pin = format!("/pin{query}");
        // The cluster answers a pin without a body.
        let pinned = matches!(op, MessageOp::Pin(_))
            .then(|| unnumbered_change(message, change_id, Timestamp(entropy::unix_time_ms())));
        let change_id = Some(ChangeId(change_id.to_string()));
        let (method, suffix, body) = match op {
            MessageOp::Edit(edit) => {
                (Method::PATCH, "", Some(json!(EditMessageRequest::new(edit, change_id))))
            }
            MessageOp::Delete => (Method::DELETE, query.as_str(), None),
            MessageOp::Pin(is_pinned) => {
                (if is_pinned { Method::PUT } else { Method::DELETE }, pin.as_str(), None)
            }
            MessageOp::React(reaction) => {
                (Method::PUT, "/reaction", Some(json!(SetReactionRequest { reaction, change_id })))
            }
        };
        let method = &method;
        let path = &format!("/v1/messages/{message}{suffix}");
        let body = &body;
        let response = self.with_token(|rest, token| async move {
            rest.request_json(method.clone(), path, Some(&token), body.clone()).await
        });
        let response = response.await?;
        let applied = pinned.map_or_else(|| proto::json::from_value(response), Ok);
        applied.map_err(|error| RestError::InvalidResponse(error.to_string()))
    }
}

/// Describes a change for which the cluster has reported no change number.
fn unnumbered_change(message: CanonicalId, change_id: &MessageId, at: Timestamp) -> AppliedChange {
    AppliedChange {
        change_id: ChangeId(change_id.to_string()),
        conversation_id: message.conversation.into(),
        sequence: message.seq.0,
        canonical_id: message.into(),
        change: 0,
        timestamp: at.into(),
    }
}
