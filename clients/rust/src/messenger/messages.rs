//! Sending, changing, forwarding, searching and reporting messages.

use std::sync::Arc;
use std::time::Duration;

use chat::limits::{REACTION_BYTES_MAX, TEXT_BYTES_MAX};
use chat::{MessageEdit, MessageOp, MetadataEdit};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::Instant;
use transport::http::Method;

use super::conversation::{draft_key, read_row};
use super::message::{FORWARDED_FIELD, custom_fields, link_preview_of_rest};
use super::peer::{Address, parse_custom, parse_user, parse_users};
use super::queue::{MessageChange, StagedMessage, Work};
use super::shared::{Scope, Shared, blocking, delete_request, json_request};
use super::upload::StagedFile;
use super::{
    LinkPreview, Message, Messenger, NewFile, NewMessage, Peer, Result, SynodError, files, history,
    list, values,
};
use crate::rest::{encode_segment, parse};
use crate::store::Record;
use crate::task::Command;
use crate::{OutgoingMessage, SendFuture, SendReceipt};

/// How often the typing notification is repeated while the user keeps typing. Other clients drop it
/// after 6 s.
const TYPING_INTERVAL: Duration = Duration::from_secs(3);

/// Sends and changes messages. A [`Timeline`](super::Timeline) shows them.
///
/// A stored message is named by its conversation and its `seq`. Editing, deleting, reacting and
/// pinning are queued like sending. If the cluster then refuses such a change, it disappears again,
/// and there is an [`Event::ChangeRefused`](super::Event::ChangeRefused).
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger) -> Result<()> {
/// let (messages, team) = (messenger.messages(), Peer::group("team"));
/// let sent = messages.send(&team, NewMessage::text("Lunch at noon?")).await?;
/// messages.edit(&team, sent.seq, "Lunch at one?").await?;
/// messages.react(&team, sent.seq, Some("🍕".to_owned())).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Messages(pub(super) Messenger);

/// The parts of a message to replace. Those that are not set stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageUpdate {
    /// The new text.
    pub text: Option<String>,
    /// The new custom data, as the JSON text of an object, or `null` to remove it.
    pub custom: Option<String>,
    /// The ids of the users whom it mentions now.
    pub mentions: Option<Vec<String>>,
}

/// Who has received and read a message of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipts {
    /// The ids of the members who have received it.
    pub delivered_to: Vec<String>,
    /// The ids of the members who have read it.
    pub read_by: Vec<String>,
}

/// A message that matches a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchHit {
    /// Its conversation.
    pub peer: Peer,
    /// Its seq, for `Timeline::jump_to`.
    pub seq: u64,
    /// The id of its sender.
    pub sender: String,
    /// When it was stored, in Unix milliseconds.
    pub sent_at_ms: u64,
    /// Its text, followed by the names of its files.
    pub text: String,
    /// Whether it was sent by a verified contact, but from a device that the contact has not
    /// approved.
    pub is_from_unapproved_device: bool,
}

/// The result of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchResults {
    /// The matches, newest first.
    pub hits: Vec<SearchHit>,
    /// False if the results may be incomplete because the cluster did not search everything, for
    /// example while the client is offline.
    pub is_complete: bool,
}

impl Messages {
    /// Queues a message, and returns its id once it is on this device's disk. From then on it is sent
    /// exactly once, after the earlier messages to its conversation, even if the process is killed. A
    /// timeline shows its progress, and whether it was refused.
    pub async fn enqueue(&self, peer: &Peer, message: NewMessage) -> Result<String> {
        Ok(enqueue(&self.0.shared, self.0.shared.address(peer)?, message, Origin::Written).await?.0)
    }

    /// Like `enqueue`, but waits until the cluster has stored the message, however long that takes.
    /// Cancelling the call does not cancel the message.
    ///
    /// # Errors
    /// The cluster's refusal, or [`SynodError::Pending`] if the client is stopped or suspended first.
    pub async fn send(&self, peer: &Peer, message: NewMessage) -> Result<Message> {
        send(&self.0.shared, self.0.shared.address(peer)?, message, Origin::Written).await
    }

    /// Waits until no messages and no changes to messages are left in the queue. Call it before a
    /// short-lived program stops. It does not wait for queued read positions to reach the cluster.
    pub async fn wait_until_sent(&self) -> Result<()> {
        let shared = &self.0.shared;
        let mut changes = shared.changes();
        shared
            .with_client(|client| async move {
                while shared.queue.lock().has_work() || !client.pending_sends().await?.is_empty() {
                    // Wait for the next notification and ignore its content. A `Lagged` error is
                    // also just a reason to check again.
                    let _ = changes.recv().await;
                    changes = changes.resubscribe();
                }
                Result::Ok(())
            })
            .await
    }

    /// Queues a refused message again.
    ///
    /// The message does not get its old place back: it follows the messages that have been sent in
    /// the meantime. However, it may overtake a message that is still uploading a file.
    ///
    /// # Errors
    /// The code `not_found` if no refused message has this id.
    pub async fn retry(&self, message_id: &str) -> Result<()> {
        let (shared, client) = (&self.0.shared, self.0.shared.client()?);
        if shared.retry_staged(message_id).await? {
            return Ok(());
        }
        let mut refused = client.refused_sends().await?.into_iter().map(|refused| refused.message);
        let send = refused.find(|send| send.request.message_id.as_str() == message_id);
        let address =
            send.as_ref().and_then(|send| Address::of_target(&shared.user, &send.request.to));
        let (Some(send), Some(address)) = (send, address) else {
            return Err(SynodError::refused("not_found", "no refused message has this id"));
        };
        let has_file_key =
            send.request.body.attachment_uris.iter().any(|uri| uri.contains("#key="));
        if has_file_key && !client.is_known_encrypted(address.id).await {
            let detail = "its files were encrypted, but the conversation is not: send them again";
            return Err(SynodError::refused(crate::SendError::ENCRYPTION_CANCELLED, detail));
        }
        shared.note_own_message(&address);
        let message = OutgoingMessage {
            to: address.to,
            message_id: Some(send.request.message_id),
            body: send.request.body,
        };
        let dismissed = vec![Record::RefusalDismissed { ticket: send.ticket }];
        Ok(client.enqueue_with(message, dismissed).await.map(drop)?)
    }

    /// Removes a message that was refused or has not left the device, and cancels its upload.
    /// Returns false if there is no such message, or if the cluster may already have received it.
    pub async fn discard(&self, message_id: &str) -> Result<bool> {
        let client = self.0.shared.client()?;
        if self.0.shared.discard_staged(message_id).await? {
            return Ok(true);
        }
        let has_id =
            |send: &crate::store::OutboxMessage| send.request.message_id.as_str() == message_id;
        if let Some(send) = client.pending_sends().await?.into_iter().find(has_id) {
            let (reply, result) = oneshot::channel();
            client.command(Command::Discard { ticket: send.ticket, reply }).await?;
            let is_discarded = result.await.map_err(|_| SynodError::Stopped)?;
            client.commit(Vec::new(), Vec::new()).await?;
            return Ok(is_discarded);
        }
        let mut refused = client.refused_sends().await?.into_iter().map(|refused| refused.message);
        let Some(send) = refused.find(has_id) else { return Ok(false) };
        client.commit(vec![Record::RefusalDismissed { ticket: send.ticket }], Vec::new()).await?;
        Ok(true)
    }

    /// Returns one message, such as the one that a reply quotes. It is fetched from the cluster if
    /// this device has not stored it.
    ///
    /// Returns nothing if the message has expired, or is from before the user joined.
    pub async fn get(&self, peer: &Peer, seq: u64) -> Result<Option<Message>> {
        let (shared, address) = (&self.0.shared, self.0.shared.address(peer)?);
        address.message(seq)?;
        let found = shared.with_client(|client| async move {
            history::load_each(shared, &client, &address, vec![seq]).await
        });
        Ok(found.await?.pop())
    }

    /// Replaces the text of an own message.
    pub async fn edit(&self, peer: &Peer, seq: u64, text: &str) -> Result<()> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(SynodError::invalid(
                "text",
                format!("may have at most {TEXT_BYTES_MAX} bytes"),
            ));
        }
        self.change(peer, seq, MessageChange::Edit(text.to_owned())).await
    }

    /// Deletes a message for all members. Users can delete their own messages, and a group's owners
    /// and admins can delete any.
    pub async fn delete(&self, peer: &Peer, seq: u64) -> Result<()> {
        self.change(peer, seq, MessageChange::Delete).await
    }

    /// Sets this user's reaction to a message, replacing any earlier one. A reaction has at most 64
    /// bytes. If `reaction` is not set, the user's reaction is removed.
    pub async fn react(&self, peer: &Peer, seq: u64, reaction: Option<String>) -> Result<()> {
        let text = reaction.unwrap_or_default();
        if text.len() > REACTION_BYTES_MAX {
            return Err(SynodError::invalid(
                "reaction",
                format!("may have at most {REACTION_BYTES_MAX} bytes"),
            ));
        }
        self.change(peer, seq, MessageChange::React(text)).await
    }

    /// Pins a message for all members, or unpins it. It needs the capability `pin`. In an encrypted
    /// conversation, the cluster learns which message is pinned, but not its content.
    pub async fn set_pinned(&self, peer: &Peer, seq: u64, is_pinned: bool) -> Result<()> {
        self.change(peer, seq, MessageChange::Pin(is_pinned)).await
    }

    /// Returns the pinned messages of a conversation, oldest first. Call it again when the
    /// conversation's `pinned_messages` change.
    pub async fn pinned(&self, peer: &Peer) -> Result<Vec<Message>> {
        let (shared, address) = (&self.0.shared, self.0.shared.address(peer)?);
        shared
            .with_client(|client| async move {
                if shared.is_online() {
                    list::fetch_entry(shared, &client, address.id).await?;
                }
                let mut seqs =
                    read_row(shared, &client, &address).await?.conversation.pinned_messages;
                seqs.sort_unstable();
                let messages =
                    history::load_each(shared, &client, &address, seqs).await?.into_iter();
                Result::Ok(messages.map(|message| Message { is_pinned: true, ..message }).collect())
            })
            .await
    }

    /// Replaces the text, custom data or mentions of one of this user's messages. Unlike `edit`,
    /// this call is not queued.
    ///
    /// # Errors
    /// The code `encrypted_only` in an encrypted conversation, where only `edit` works.
    pub async fn update(&self, peer: &Peer, seq: u64, update: MessageUpdate) -> Result<()> {
        let address = self.0.shared.address(peer)?;
        let custom = update
            .custom
            .map(|json| parse_custom(Some(json.as_str()).filter(|json| *json != "null")));
        let mentions = update.mentions.map(|ids| parse_users("mentions", &ids));
        let metadata =
            MetadataEdit { custom: custom.transpose()?, mentions: mentions.transpose()? };
        self.refuse_if_encrypted(
            &address,
            "in an encrypted conversation only the text can change: use `edit`",
        )
        .await?;
        let edit = MessageEdit { text: update.text, metadata };
        let id = address.message(seq)?;
        let change = |client: crate::Client| async move {
            client.change_message(id, MessageOp::Edit(edit), &crate::new_message_id()).await
        };
        self.0.shared.with_online_client(change).await.map(drop)
    }

    /// Removes another user's reaction. This works only in an unencrypted group, and only for an
    /// owner or admin.
    pub async fn remove_reaction(&self, peer: &Peer, seq: u64, user_id: &str) -> Result<()> {
        let id = self.0.shared.address(peer)?.message(seq)?;
        let user = encode_segment(parse_user("user_id", user_id)?.as_str());
        self.0
            .shared
            .send_request(delete_request(format!("/v1/messages/{id}/reactions/{user}")))
            .await
    }

    /// Queues a copy of a message's text and files, labelled as forwarded, and returns its id. The
    /// files are downloaded first and uploaded anew, so that a file's key never leaves its conversation.
    pub async fn forward(&self, message: &Message, to: &Peer) -> Result<String> {
        let (shared, address) = (&self.0.shared, self.0.shared.address(to)?);
        if message.is_deleted || !message.encryption.is_readable() {
            return Err(SynodError::invalid("message", "must be readable, and not deleted"));
        }
        let mut copy = NewMessage {
            link_preview: message.link_preview.clone(),
            ..NewMessage::text(&message.text)
        };
        let mut fields = custom_fields(None);
        fields.insert(FORWARDED_FIELD.to_owned(), true.into());
        copy.custom = Some(serde_json::Value::Object(fields).to_string());
        let mut downloads = Vec::new();
        for attachment in message.attachments.iter().filter(|attachment| !attachment.is_link) {
            let directory = self.0.own_session()?.path(super::session::UPLOADS);
            super::session::create_private_dir(&directory)?;
            let file = files::download(shared, attachment, &directory.join("forwarded"), |_, _| {})
                .await?;
            // The sender of an encrypted message can claim any media type for a file, but the
            // upload needs a valid one.
            let is_valid = |text: &String| {
                text.contains('/') && text.bytes().all(|byte| byte.is_ascii_graphic())
            };
            copy.files.push(NewFile {
                path: file.path().to_string_lossy().into_owned(),
                name: Some(attachment.name.clone()),
                media_type: Some(attachment.media_type.clone()).filter(is_valid),
                media: Some(attachment.media),
            });
            downloads.push(file);
        }
        Ok(enqueue(shared, address, copy, Origin::Forwarded).await?.0)
    }

    /// Asks the cluster to fetch a page, and returns a preview for `NewMessage::link_preview`.
    ///
    /// This reveals the URL to the node and the linked site. So in an encrypted conversation, the
    /// call fails with the code `encrypted_only` unless `reveals_url` is true. Set that only if the
    /// user has asked for a preview. The call fails with `not_allowed` unless the operator has
    /// turned previews on.
    pub async fn preview_link(
        &self,
        peer: &Peer,
        url: &str,
        reveals_url: bool,
    ) -> Result<LinkPreview> {
        let address = self.0.shared.address(peer)?;
        if !reveals_url {
            self.refuse_if_encrypted(&address, "the node would learn the link: ask the user first")
                .await?;
        }
        let request = json_request(Method::POST, "/v1/link-previews", &json!({ "url": url }));
        Ok(link_preview_of_rest(parse(&self.0.shared.fetch_bytes(request).await?)?).into())
    }

    /// Finds up to `limit` messages (at most 100) that contain all words of `query`, in one
    /// conversation or in all.
    ///
    /// The cluster cannot search encrypted messages, so this device searches those that it has
    /// stored.
    pub async fn search(
        &self,
        query: &str,
        limit: u32,
        within: Option<Peer>,
    ) -> Result<SearchResults> {
        let shared = &self.0.shared;
        if query.trim().is_empty() || !(1..=100).contains(&limit) {
            return Err(SynodError::invalid(
                "query",
                "must not be empty, and `limit` from 1 to 100",
            ));
        }
        let scope = within.map(|peer| shared.address(&peer)).transpose()?.map(|address| address.to);
        let found = shared
            .with_client(|client| async move {
                let is_reachable = async { shared.check_reachable().await.is_ok() };
                client.search_store_and_cluster(query, scope, limit, is_reachable).await
            })
            .await?;
        let hit = |hit: crate::SearchHit| {
            let peers =
                [Peer::group(&hit.recipient), Peer::user(&hit.recipient), Peer::user(&hit.sender)];
            let is_its_own =
                |peer: &Peer| shared.address(peer).is_ok_and(|it| it.id == hit.id.conversation);
            Some(SearchHit {
                peer: peers.into_iter().find(is_its_own)?,
                seq: hit.id.seq.0,
                sender: hit.sender,
                sent_at_ms: hit.at.0,
                text: hit.text,
                is_from_unapproved_device: hit.is_from_unapproved_device,
            })
        };
        Ok(SearchResults {
            hits: found.hits.into_iter().filter_map(hit).collect(),
            is_complete: found.complete,
        })
    }

    /// Asks the cluster who has received and read a message of a group. In any other kind of
    /// conversation, both lists are empty.
    pub async fn receipts(&self, peer: &Peer, seq: u64) -> Result<Receipts> {
        let id = self.0.shared.address(peer)?.message(seq)?;
        let message: api_types::messages::Message =
            self.0.shared.fetch_json(&format!("/v1/messages/{id}")).await?;
        let ids = |names: Option<Vec<api_types::scalars::Name>>| {
            names.into_iter().flatten().map(|name| name.0).collect()
        };
        Ok(Receipts { delivered_to: ids(message.delivered_to), read_by: ids(message.read_by) })
    }

    /// Reports a message to the application's moderators. If the message is encrypted, they can
    /// read only the `text` that is passed here.
    pub async fn report(
        &self,
        peer: &Peer,
        seq: u64,
        reason: &str,
        text: Option<String>,
    ) -> Result<()> {
        let request = api_types::moderation::CreateReportRequest {
            canonical_id: self.0.shared.address(peer)?.message(seq)?.into(),
            reason: reason.to_owned(),
            message_text: text,
        };
        self.0.shared.send_request(json_request(Method::POST, "/v1/reports", &json!(request))).await
    }

    /// Tells the other members whether the user is typing. Call it on every key press: it sends at
    /// most one frame every 3 s. It does nothing while offline, or in a channel.
    pub async fn set_typing(&self, peer: &Peer, is_typing: bool) -> Result<()> {
        set_typing(&self.0.shared, self.0.shared.address(peer)?.id, is_typing).await
    }

    async fn change(&self, peer: &Peer, seq: u64, change: MessageChange) -> Result<()> {
        let address = self.0.shared.address(peer)?;
        address.message(seq)?;
        let work = Work::Change { seq, id: crate::new_message_id().to_string(), change };
        self.0.shared.push_job(address, work, None, Vec::new()).await
    }

    /// Fails unless the conversation is known to be unencrypted.
    async fn refuse_if_encrypted(&self, address: &Address, detail: &str) -> Result<()> {
        let check = |client| async move {
            super::encryption::is_encrypted(&self.0.shared, &client, address).await
        };
        if self.0.shared.with_client(check).await? {
            Err(SynodError::refused("encrypted_only", detail))
        } else {
            Ok(())
        }
    }
}

pub(super) async fn set_typing(
    shared: &Shared,
    conversation: chat::ConversationId,
    is_typing: bool,
) -> Result<()> {
    let client = shared.client()?;
    {
        let own_typing = &mut shared.activity.lock().own_typing;
        let announced_at = own_typing.filter(|(other, _)| *other == conversation).map(|(_, at)| at);
        let is_news = if is_typing {
            announced_at.is_none_or(|at| at.elapsed() >= TYPING_INTERVAL)
        } else {
            announced_at.is_some()
        };
        if !is_news {
            return Ok(());
        }
        *own_typing = is_typing.then(|| (conversation, Instant::now()));
    }
    Ok(client.command(Command::Typing { conversation, is_typing }).await?)
}

/// Where a message comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The user has written the message, so sending it deletes their draft.
    Written,
    Forwarded,
    /// The message completes a stream that was started earlier. `must_encrypt` says whether the
    /// conversation was encrypted at that time.
    Streamed {
        must_encrypt: bool,
    },
}

/// Resolves when a queued message is in the outbox.
pub(super) type InOutbox = oneshot::Receiver<Result<SendFuture>>;

/// Queues a message, and returns its id.
pub(super) async fn enqueue(
    shared: &Arc<Shared>,
    address: Address,
    mut message: NewMessage,
    origin: Origin,
) -> Result<(String, InOutbox)> {
    let (message_id, body) = (message.assign_id()?, message.to_body()?);
    if message.text.is_empty() && message.files.is_empty() && message.custom.is_none() {
        return Err(SynodError::invalid("message", "needs a text, a file or custom data"));
    }
    let (id, client) = (address.id, shared.client()?);
    let replaces_draft = origin == Origin::Written && message.thread.is_none();
    let records = Vec::from_iter(replaces_draft.then(|| values::delete(draft_key(id))));
    let (handover, in_outbox) = oneshot::channel();
    let was_encrypted = origin == Origin::Streamed { must_encrypt: true };
    if message.files.is_empty() && !was_encrypted && !shared.queue.lock().is_sending_to(id) {
        let message =
            OutgoingMessage { to: address.to.clone(), message_id: Some(message_id.clone()), body };
        // Sending on the channel cannot fail, because this function still holds the receiver.
        let _ = handover.send(Ok(client.enqueue_with(message, records).await?));
    } else {
        let must_encrypt = was_encrypted || client.is_known_encrypted(id).await;
        let files = copy_files(shared, std::mem::take(&mut message.files)).await?.keep();
        let staged = StagedMessage { message, files: files.clone(), must_encrypt, failure: None };
        let pushed = shared
            .push_job(address.clone(), Work::Send(Box::new(staged)), Some(handover), records)
            .await;
        pushed.inspect_err(|error| {
            // Queuing the job failed. Delete the copies of the attached files only if the error is
            // `Unavailable`. After any other error, the job may have been stored and may still need
            // the copies. If it was not stored, the copies are deleted at the next start.
            if matches!(error, SynodError::Unavailable { .. }) {
                shared.remove_copies(&files);
            }
        })?;
    }
    shared.activity.lock().own_typing.take_if(|(conversation, _)| *conversation == id);
    shared.note_own_message(&address);
    shared.notify(Scope::Conversation(id));
    Ok((message_id.to_string(), in_outbox))
}

/// Copies of attached files that no job refers to yet. They are deleted if the call that made them
/// fails or is cancelled.
struct NewCopies {
    shared: Arc<Shared>,
    files: Vec<StagedFile>,
}

impl NewCopies {
    fn keep(mut self) -> Vec<StagedFile> {
        std::mem::take(&mut self.files)
    }
}

impl Drop for NewCopies {
    fn drop(&mut self) {
        self.shared.remove_copies(&self.files);
    }
}

async fn copy_files(shared: &Arc<Shared>, files: Vec<NewFile>) -> Result<NewCopies> {
    let mut copies = NewCopies { shared: shared.clone(), files: Vec::new() };
    if files.is_empty() {
        return Ok(copies);
    }
    let detail = "need a messenger with a directory of its own";
    let directory =
        shared.uploads_directory().ok_or_else(|| SynodError::invalid("files", detail))?;
    blocking(move || {
        for file in files {
            copies.files.push(StagedFile::copy_from(file, &directory)?);
        }
        Ok(copies)
    })
    .await
}

/// Waits until the cluster has stored a queued message.
pub(super) async fn acknowledgement(in_outbox: InOutbox) -> Result<SendReceipt> {
    let sending = in_outbox.await.unwrap_or(Err(SynodError::Pending))?;
    sending.await.map_err(|error| match error {
        // The client stopped without an answer, but the message is in its store.
        crate::SendError::Unknown => SynodError::Pending,
        error => error.into(),
    })
}

/// Queues a message, and waits until the cluster has stored it.
pub(super) async fn send(
    shared: &Arc<Shared>,
    address: Address,
    message: NewMessage,
    origin: Origin,
) -> Result<Message> {
    let (_, in_outbox) = Box::pin(enqueue(shared, address.clone(), message, origin)).await?;
    let receipt = acknowledgement(in_outbox).await?;
    let client = shared.client().map_err(|_| SynodError::Pending)?;
    let stored = history::load_each(shared, &client, &address, vec![receipt.seq.0]).await;
    stored.ok().and_then(|mut stored| stored.pop()).ok_or(SynodError::Pending)
}
