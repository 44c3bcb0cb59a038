//! The MLS part of the client task: runs key requests over REST, and fills in the plaintext of
//! messages that were decrypted earlier.
//!
//! That plaintext comes from the store, because a message can be decrypted only once.

use std::sync::Arc;

use chat::{CanonicalId, ConversationId, Seq, UserId};
use e2ee::status::{EncryptionStatus, is_deleted, is_notice};
use e2ee::{KeyRequest, KeyResponse, Keyring};
use futures::StreamExt as _;
use futures::future::{BoxFuture, pending};
use futures::stream::FuturesUnordered;
use proto::frame::SendTarget;
use proto::frames;
use tokio::sync::oneshot;

use super::{ClientTask, PendingReply};
use crate::rest::RestClient;
use crate::store::Record;
use crate::{
    ClientEvent, Credentials, EncryptError, IdentityError, UnreadableReason, relations, timeline,
};

/// How many conversations the keyring's review (a pass over all stored conversations) visits before
/// the task checks its other inputs again.
const REVIEW_STEPS_MAX: usize = 4;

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
    /// The user has just joined a group. If the group is encrypted, joins its MLS group.
    JoinGroup { conversation: ConversationId, to: SendTarget },
    /// Withdraws a request for encryption.
    CancelEncryption {
        conversation: ConversationId,
        reply: oneshot::Sender<Result<(), EncryptError>>,
    },
    /// Withdraws a request for encryption that the cluster has refused. `Client::encrypt` sends
    /// this just before it returns the refusal to its caller.
    AcceptRefusal(ConversationId),
    /// Reports whether a conversation is encrypted, if that is known.
    IsEncrypted {
        conversation: ConversationId,
        to: SendTarget,
        reply: oneshot::Sender<Option<bool>>,
    },
    /// Drops the unsent edits and reactions of a message that this device has just deleted.
    DropRelations(CanonicalId),
    /// Replies once the cluster has accepted or refused the newest key package.
    AwaitPublished(PublishWaiter),
    /// Reads or changes the device's keys.
    Access(KeysAccess),
    /// Makes `records` and all changes to the keys durable, signals `durable` and emits `events`.
    Commit { records: Vec<Record>, events: Vec<ClientEvent>, durable: oneshot::Sender<()> },
}

/// An operation on the device's keys, if it has any. The closure returns a second closure, which
/// sends the result to the caller.
pub(crate) struct KeysAccess(pub(crate) AccessFn);

type PublishWaiter = oneshot::Sender<Result<(), IdentityError>>;
type AccessFn = Box<dyn FnOnce(Option<&mut Keyring>) -> ReplyFn + Send>;
type ReplyFn = Box<dyn FnOnce() + Send>;

impl std::fmt::Debug for KeysAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeysAccess")
    }
}

/// A request id with its response.
pub(super) struct KeyReply {
    request_id: u64,
    response: KeyResponse,
}

/// The key requests in flight.
#[derive(Default)]
pub(super) struct KeyRequestSet {
    pub(super) rest: Option<Arc<RestClient>>,
    in_flight: FuturesUnordered<BoxFuture<'static, KeyReply>>,
    publish_waiters: Vec<PublishWaiter>,
    /// Replies that carry a result from the keyring. They are not sent to their callers until the
    /// end of this loop iteration.
    ///
    /// The reason is that the result may be wrong. If a secret could not be read from the store,
    /// the keyring may have reported an encrypted conversation as unencrypted. Such a failure is
    /// only detected at the end of the iteration.
    replies: Vec<ReplyFn>,
}

impl KeyRequestSet {
    pub(super) fn send_replies(&mut self) {
        self.replies.drain(..).for_each(|reply| reply());
    }

    pub(super) fn discard_replies(&mut self) {
        self.replies.clear();
    }

    pub(super) fn start(&mut self, id: u64, request: KeyRequest, credentials: &Credentials) {
        let rest = self.rest.clone();
        let credentials = credentials.clone();
        self.in_flight.push(Box::pin(async move {
            let response = match rest {
                Some(rest) => rest.execute_key_request(&credentials, request).await,
                None => KeyResponse::Unavailable,
            };
            KeyReply { request_id: id, response }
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
    pub(super) fn handle_key_reply(&mut self, reply: KeyReply) {
        let KeyReply { request_id, response } = reply;
        let now = self.now();
        if matches!(response, KeyResponse::Devices(_)) {
            // Wake the key backup, because the response may give this device an identity or show
            // that a verification is outdated.
            self.store_writer.backup.wake();
        }
        self.core.on_key_response(now, request_id, response);
        self.notify_publish_waiters();
    }

    fn notify_publish_waiters(&mut self) {
        let waiters = &mut self.key_requests.publish_waiters;
        let result = match self.core.keys_mut().map(|keys| keys.is_package_published()) {
            None => Err(IdentityError::NoKeys),
            Some(None) => return waiters.retain(|waiter| !waiter.is_closed()),
            Some(Some(true)) => Ok(()),
            Some(Some(false)) => Err(IdentityError::NotPublished),
        };
        for waiter in waiters.drain(..) {
            // The caller may have stopped waiting.
            let _ = waiter.send(result.clone());
        }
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
                let is_encrypted = self.core.is_encrypted(now, conversation, &to);
                self.key_requests.replies.push(Box::new(move || {
                    // A send error means that the caller has stopped waiting.
                    let _ = reply.send(is_encrypted);
                }));
            }
            KeysCommand::CancelEncryption { conversation, reply } => {
                let ticket = self.register_reply(PendingReply::Encrypted(reply));
                self.core.cancel_encryption(now, ticket, conversation);
            }
            KeysCommand::AcceptRefusal(conversation) => self.core.accept_refusal(now, conversation),
            KeysCommand::DropRelations(deleted) => {
                self.core.drop_relations(now, deleted);
            }
            KeysCommand::AwaitPublished(waiter) => {
                self.key_requests.publish_waiters.push(waiter);
                self.notify_publish_waiters();
            }
            KeysCommand::Access(access) => {
                self.key_requests.replies.push(access.0(self.core.keys_mut()))
            }
            KeysCommand::Commit { records, events, durable } => {
                self.core.commit(now, records, events);
                self.store_writer.notify_when_durable(durable);
            }
        }
    }

    /// Takes the next steps of the keyring's review of all stored conversations.
    pub(super) async fn review_conversations(&mut self) {
        for _ in 0..REVIEW_STEPS_MAX {
            let Some(review) = self.core.due_review() else { return };
            let next =
                self.store_writer.run_blocking(move |store| store.next_with_secrets(review.after));
            match next.await {
                Ok(next) => self.core.review(self.now(), next),
                Err(error) => return self.store_failed(&error),
            }
        }
    }

    /// Removes from the outbox the encrypted edits and reactions whose target message is deleted,
    /// according to the store. Returns whether there were any.
    pub(super) async fn drop_obsolete_relations(&mut self) -> bool {
        let mut has_dropped = false;
        for id in self.core.relation_targets() {
            let target = self.store_writer.message(id).await;
            if target.as_ref().is_some_and(is_deleted) {
                let now = self.now();
                has_dropped |= self.core.drop_relations(now, id);
            }
        }
        has_dropped
    }

    /// Prepares the events that are about to go to the application.
    ///
    /// Messages that were not decrypted get their plaintext from the store, and a change event is
    /// added for each encrypted edit or reaction.
    pub(super) async fn restore_decrypted_events(&mut self) {
        let mut stored = Vec::new();
        for id in self.core.take_undecrypted() {
            stored.extend(self.store_writer.message(id).await);
        }
        if !stored.is_empty() {
            self.core.restore_plaintext(&stored);
            self.store_writer.backup.on_messages_read(&stored);
        }
        for id in self.core.take_new_relations() {
            let change = self.store_writer.run_blocking(move |store| timeline::change(store, id));
            if let Ok(Some((relation, change))) = change.await {
                self.core.emit_relation_change(relation, change);
            }
        }
    }

    /// Replaces the ciphertext in a page of history with the decrypted bodies from the store, where
    /// the store has them. Then applies the stored edits and reactions.
    pub(super) async fn restore_decrypted_page(&mut self, messages: &mut [frames::Message]) {
        let (Some(first), Some(last)) = (messages.first(), messages.last()) else { return };
        let Ok(conversation) = ConversationId::from_bytes(&first.conversation) else { return };
        let first = Seq(first.seq);
        let last = Seq(last.seq);
        for message in messages.iter_mut() {
            if EncryptionStatus::of(message) == EncryptionStatus::Plaintext && !is_deleted(message)
            {
                continue;
            }
            let is_unprocessed = matches!(
                EncryptionStatus::of(message),
                EncryptionStatus::Handshake
                    | EncryptionStatus::Unreadable(UnreadableReason::NotAttempted)
            );
            let id = CanonicalId { conversation, seq: Seq(message.seq) };
            match self.store_writer.message(id).await {
                Some(stored) if is_notice(&stored) => *message = stored,
                Some(stored) if is_unprocessed => message.body = stored.body,
                _ => {}
            }
        }
        let found =
            self.store_writer.run_blocking(move |store| store.relations(conversation, first, last));
        // A client without a store has no stored relations (edits and reactions), so use an empty
        // list.
        let found = found.await.unwrap_or_default();
        relations::fold(messages, found, self.core.keys_mut().as_deref());
    }
}
