//! The MLS part of the client task. Runs key requests over REST, and restores from the store the
//! plaintext of messages that were decrypted earlier, since a message can be decrypted only once.

use std::sync::Arc;

use chat::{ConversationId, Seq, UserId};
use futures::StreamExt as _;
use futures::future::{BoxFuture, pending};
use futures::stream::FuturesUnordered;
use proto::frame::SendTarget;
use proto::frames;
use tokio::sync::oneshot;

use super::{ClientTask, PendingReply};
use crate::encryption_status::EncryptionStatus;
use crate::keys::{KeyRequest, KeyResponse};
use crate::rest::RestClient;
use crate::{Credentials, EncryptError, UnreadableReason};

/// An encryption-related request from the application.
#[derive(Debug)]
pub(crate) enum KeysCommand {
    /// Enables end-to-end encryption for a conversation.
    Encrypt {
        conversation: ConversationId,
        to: SendTarget,
        reply: oneshot::Sender<Result<(), EncryptError>>,
    },
    /// Adds these users' devices to the MLS group.
    AddMembers { conversation: ConversationId, users: Vec<UserId> },
    /// Joins the MLS group, if there is one, of a group that this user has just joined.
    JoinGroup { conversation: ConversationId, to: SendTarget },
    /// Reports whether a conversation is encrypted, if that is known.
    IsEncrypted {
        conversation: ConversationId,
        to: SendTarget,
        reply: oneshot::Sender<Option<bool>>,
    },
    /// Computes the safety number to compare with another user.
    SafetyNumber {
        conversation: ConversationId,
        other_user: UserId,
        reply: oneshot::Sender<Option<String>>,
    },
}

/// A request id with its response.
pub(super) type KeyReply = (u64, KeyResponse);

/// The key requests in flight.
#[derive(Default)]
pub(super) struct KeyRequestSet {
    pub(super) rest: Option<Arc<RestClient>>,
    in_flight: FuturesUnordered<BoxFuture<'static, KeyReply>>,
}

impl KeyRequestSet {
    pub(super) fn start(&mut self, id: u64, request: KeyRequest, credentials: &Credentials) {
        let (rest, credentials) = (self.rest.clone(), credentials.clone());
        self.in_flight.push(Box::pin(async move {
            let response = match rest {
                Some(rest) => rest.execute_key_request(&credentials, request).await,
                None => KeyResponse::Unavailable,
            };
            (id, response)
        }));
    }

    /// Waits for the next response, indefinitely if no request is in flight. Cancel-safe.
    pub(super) async fn next(&mut self) -> KeyReply {
        match self.in_flight.next().await {
            Some(reply) => reply,
            None => pending().await,
        }
    }
}

impl ClientTask {
    pub(super) fn handle_key_reply(&mut self, (request_id, response): KeyReply) {
        let now = self.now();
        self.core.on_key_response(now, request_id, response);
    }

    pub(super) fn handle_keys_command(&mut self, command: KeysCommand) {
        let now = self.now();
        match command {
            KeysCommand::Encrypt { conversation, to, reply } => {
                let ticket = self.register_reply(PendingReply::Encrypted(reply));
                self.core.encrypt(now, ticket, conversation, &to);
            }
            KeysCommand::AddMembers { conversation, users } => {
                self.core.share_keys(now, conversation, &users);
            }
            KeysCommand::JoinGroup { conversation, to } => {
                self.core.join_if_encrypted(now, conversation, &to)
            }
            KeysCommand::IsEncrypted { conversation, to, reply } => {
                // A send error means that the caller has stopped waiting.
                let _ = reply.send(self.core.is_encrypted(now, conversation, &to));
            }
            KeysCommand::SafetyNumber { conversation, other_user, reply } => {
                let _ = reply.send(self.core.safety_number(conversation, &other_user));
            }
        }
    }

    /// Restores the stored plaintext of redelivered messages that are about to go to the
    /// application.
    pub(super) async fn restore_decrypted_events(&mut self) {
        let already_processed = self.core.take_already_decrypted();
        let mut stored = Vec::new();
        for (conversation, seq) in already_processed {
            stored.extend(self.store_writer.message(conversation, seq).await);
        }
        if !stored.is_empty() {
            self.core.restore_plaintext(&stored);
        }
    }

    /// Replaces the ciphertext in a page of history with the stored bodies, where there are any.
    pub(super) async fn restore_decrypted_page(&mut self, messages: &mut [frames::Message]) {
        for message in messages {
            if EncryptionStatus::of(message)
                != EncryptionStatus::Unreadable(UnreadableReason::NotAttempted)
            {
                continue;
            }
            let Ok(conversation) = ConversationId::from_bytes(&message.conversation) else {
                continue;
            };
            if let Some(stored) = self.store_writer.message(conversation, Seq(message.seq)).await {
                message.body = stored.body;
            }
        }
    }
}
