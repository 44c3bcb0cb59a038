//! Sends edits and reactions in an encrypted conversation. Each is sent as a *relation*: an
//! encrypted message that refers to the message that it changes.
//!
//! The cluster cannot validate an encrypted edit or reaction. This module therefore does so, and
//! refuses any that the other members would ignore.

use api_types::changes::AppliedChange;
use chat::limits::REACTION_BYTES_MAX;
use chat::{CanonicalId, ConversationId, MessageId, MessageOp, Seq, Timestamp};
use e2ee::status as encryption_status;
use proto::ProblemCode;
use proto::frames::{self, Problem, Relation, RelationKind};

use crate::task::{Command, KeysCommand};
use crate::{
    Client, Consistency, EncryptionStatus, HistoryQuery, OutgoingMessage, Recipient, RequestError,
    RestError, SendError, relations, timeline,
};

/// An edit with its new text, or a reaction.
pub(super) struct RelationOp {
    kind: RelationKind,
    text: String,
}

impl RelationOp {
    /// Converts `op` to a relation. Returns `None` if `op` cannot be sent as one:
    ///
    /// - A deletion or a pin is not a relation. The cluster performs it in any conversation.
    /// - An edit of more than the text is not a relation either. The cluster refuses such an edit
    ///   in an encrypted conversation.
    pub(super) fn new(op: &MessageOp) -> Option<RelationOp> {
        let (kind, text) = match op {
            MessageOp::Edit(edit) if edit.metadata.is_empty() => {
                (RelationKind::Edit, edit.text.as_ref()?)
            }
            MessageOp::React(reaction) => (RelationKind::Reaction, reaction),
            MessageOp::Edit(_) | MessageOp::Delete | MessageOp::Pin(_) => return None,
        };
        Some(RelationOp { kind, text: text.clone() })
    }
}

impl Client {
    /// Whether this device knows that a change to `target` must be encrypted.
    pub(super) async fn needs_relation(&self, target: CanonicalId) -> bool {
        if self.is_known_encrypted(target.conversation).await {
            return true;
        }
        let stored = self.query_store(move |store| timeline::message(store, target)).await;
        matches!(stored, Ok(Some(it)) if EncryptionStatus::of(&it) != EncryptionStatus::Plaintext)
            && self.mark_encrypted(target.conversation).await
    }

    /// If `result` is a refusal which shows that the conversation is encrypted, records that in the
    /// keyring. Returns true if it was recorded, which requires a client with encryption keys.
    pub(super) async fn learns_encryption(
        &self,
        conversation: ConversationId,
        result: &Result<AppliedChange, RestError>,
    ) -> bool {
        let code = result.as_ref().err().and_then(RestError::code);
        code == Some(ProblemCode::EncryptedOnly) && self.mark_encrypted(conversation).await
    }

    async fn mark_encrypted(&self, conversation: ConversationId) -> bool {
        let marked = self.with_keys(move |keys| keys.mark_encrypted(conversation)).await;
        matches!(marked, Ok(Some(())))
    }

    pub(super) async fn send_relation(
        &self,
        id: CanonicalId,
        op: RelationOp,
        change_id: &MessageId,
    ) -> Result<AppliedChange, RestError> {
        let applied = |at| super::unnumbered_change(id, change_id, at);
        if let Some(at) = self.earlier_attempt(id, change_id).await? {
            return Ok(applied(at));
        }
        let target = self.find_target(id).await?;
        check(&op, &target, self.user.as_str())?;
        let sender = target.sender;
        let message_id = target.message_id;
        let relation = Relation { kind: op.kind.into(), seq: id.seq.0, sender, message_id };
        let message = OutgoingMessage {
            to: Recipient::Conversation(id.conversation),
            message_id: Some(change_id.clone()),
            body: e2ee::outgoing::outgoing_body(&relation, op.text),
        };
        match self.send_message(message).await {
            Ok(receipt) => Ok(applied(receipt.at)),
            Err(SendError::Refused(problem)) => Err(refused(problem)),
            Err(error @ (SendError::Pending | SendError::Unknown)) => {
                Err(RestError::Unknown(error.to_string()))
            }
            Err(error) => Err(RestError::Unavailable(error.to_string())),
        }
    }

    /// Drops the unsent edits and reactions of a message that this device has deleted, without
    /// waiting for a node to deliver the deletion.
    pub(super) async fn drop_relations(&self, deleted: CanonicalId) {
        // The command fails if the client has stopped. The client's next run then drops the edits
        // and reactions when it receives the deletion.
        let _ = self.commands.send(Command::Keys(KeysCommand::DropRelations(deleted))).await;
    }

    /// If an earlier call with this `change_id` was stored, returns its timestamp.
    ///
    /// The caller must then not encrypt the change again. A second encryption would give a
    /// different ciphertext under the same id, which the cluster refuses as a conflict.
    async fn earlier_attempt(
        &self,
        id: CanonicalId,
        change_id: &MessageId,
    ) -> Result<Option<Timestamp>, RestError> {
        let stored = self.query_store(move |store| {
            Ok((store.pending()?, store.relations(id.conversation, id.seq, id.seq)?))
        });
        let (pending, sent) = stored.await.map_err(request_error)?;
        if pending.iter().any(|send| send.request.message_id == *change_id) {
            return Err(RestError::Unknown(SendError::Pending.to_string()));
        }
        let device = self.credentials().device.0;
        let same =
            sent.iter().find(|it| it.device == device && it.message_id == change_id.as_str());
        Ok(same.map(|relation| Timestamp(relation.at_ms)))
    }

    /// Returns the message from the store or, if it is not there, from the cluster.
    async fn find_target(&self, id: CanonicalId) -> Result<frames::Message, RestError> {
        let stored = self.query_store(move |store| timeline::message(store, id)).await;
        if let Some(target) = stored.map_err(request_error)? {
            return Ok(target);
        }
        let query = HistoryQuery {
            conversation: Recipient::Conversation(id.conversation),
            after: Seq(id.seq.0.saturating_sub(1)),
            before: None,
            limit: 1,
            consistency: Consistency::Linearizable,
        };
        let mut page = self.history(query).await.map_err(request_error)?;
        let target = page.messages.pop().filter(|message| message.seq == id.seq.0);
        target.ok_or_else(|| refusal(ProblemCode::NoSuchMessage, "there is no such message"))
    }
}

fn check(op: &RelationOp, target: &frames::Message, user: &str) -> Result<(), RestError> {
    if encryption_status::is_deleted(target) {
        Err(refusal(ProblemCode::MessageDeleted, "the message was deleted"))
    } else if !relations::is_valid_target(target) {
        Err(refusal(ProblemCode::NotAllowed, "a key change, edit or reaction cannot be changed"))
    } else if op.kind == RelationKind::Edit && target.sender != user {
        Err(refusal(ProblemCode::NotAllowed, "only its sender can edit a message"))
    } else if op.kind == RelationKind::Reaction && op.text.len() > REACTION_BYTES_MAX {
        let detail = format!("a reaction has at most {REACTION_BYTES_MAX} bytes");
        Err(refusal(ProblemCode::TooLarge, &detail))
    } else {
        Ok(())
    }
}

fn refusal(code: ProblemCode, detail: &str) -> RestError {
    let code = code.as_str().to_owned();
    let detail = detail.to_owned();
    refused(Problem { code, detail, ..Problem::default() })
}

/// Wraps `problem` in a refusal, with the HTTP status that the REST API uses for the problem's
/// code.
fn refused(problem: Problem) -> RestError {
    let status = problem.known_code().unwrap_or(ProblemCode::InvalidRequest).status();
    RestError::Refused { status, problem }
}

fn request_error(error: RequestError) -> RestError {
    match error {
        RequestError::Refused(problem) => refused(problem),
        other => RestError::Unavailable(other.to_string()),
    }
}
