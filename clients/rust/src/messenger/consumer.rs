//! Passes unread messages to a bot's handler. The user's read position records how far the bot has
//! got, like a consumer's offset in a message queue.
//!
//! The delivery cursor cannot serve as the offset, for two reasons. A device confirms delivery
//! before the bot has handled the message. And a bot that has lost its directory is a new device,
//! which starts at the end of each conversation. The read position belongs to the user and is
//! replicated, so a bot needs no storage of its own.

use std::collections::{BTreeMap, BTreeSet};

use chat::{ConversationId, Seq};
use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::sync::broadcast::error::RecvError;

use super::conversations::address_of;
use super::encryption::is_encrypted;
use super::history::{self, PAGE_MAX, StoredMessages};
use super::peer::Address;
use super::shared::{Backoff, Shared};
use super::{
    ConnectionState, ConversationFilter, Event, Message, MessageEncryption, Messenger, Result,
    SynodError,
};
use crate::Client;
use crate::core::Confirmation;
use crate::store::Store;
use crate::task::Command;

/// How many conversations are handled at the same time.
const CONCURRENCY_MAX: usize = 16;
/// The next page of unread conversations is fetched when fewer than this many conversations are
/// being handled or waiting to be handled.
const SCAN_BELOW: usize = 200;
/// The maximum number of conversations whose offset is kept in memory. The offset is the seq up to
/// which a conversation's messages have been handled. If it is not in memory, it must be fetched
/// from the cluster.
const OFFSETS_MAX: usize = 10_000;

/// Why a handler of [`Messenger::consume`] has failed.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

impl Messenger {
    /// Calls `handler` for each unread message from another user, and marks the message as read
    /// once the handler has succeeded.
    ///
    /// It starts with the messages that arrived while the program was not running, and returns when
    /// the client stops.
    ///
    /// The messages of one conversation are handled in order. Up to 16 conversations are handled at
    /// the same time. If the handler fails, it gets the same message again after a pause. There is
    /// no retry after a [`SynodError::Refused`] or [`SynodError::InvalidInput`], because the same
    /// error would occur again.
    ///
    /// If the program crashes after the handler has answered a message but before the message is
    /// marked as read, the message would be answered twice. To prevent that, set `reply_to` in the
    /// answer. A message is not handled again if such an answer is queued, or is among the
    /// conversation's newest 100 messages.
    ///
    /// Deleted messages and notices are skipped. In an encrypted conversation, every message that
    /// is not [`MessageEncryption::Decrypted`] is skipped too, because a node could have written
    /// it.
    ///
    /// ```no_run
    /// # use synod_client::messenger::*;
    /// # async fn example(messenger: Messenger) -> Result<()> {
    /// let messages = &messenger.messages();
    /// messenger
    ///     .consume(|message| async move {
    ///         let echo = NewMessage { reply_to: Some(message.seq), ..NewMessage::text(message.text) };
    ///         messages.enqueue(&message.peer, echo).await?;
    ///         Ok(())
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`SynodError::SignedOut`] or [`SynodError::Storage`] if the client cannot go on, and the
    /// code `conflict` if it has a consumer already.
    pub async fn consume<F>(&self, handler: impl Fn(Message) -> F + Sync) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), HandlerError>> + Send,
    {
        let shared = &*self.shared;
        let conflict = |_| SynodError::refused("conflict", "this client has a consumer already");
        let _only = shared.consumer.try_lock().map_err(conflict)?;
        let handler = &|message| Box::pin(handler(message)) as BoxFuture<'_, _>;
        let permits = Semaphore::new(CONCURRENCY_MAX);
        Box::pin(Consumer { shared, handler, permits, offsets: Mutex::default() }.run()).await
    }
}

type Handler<'a> =
    dyn Fn(Message) -> BoxFuture<'a, std::result::Result<(), HandlerError>> + Sync + 'a;

struct Consumer<'a, 'h> {
    shared: &'a Shared,
    handler: &'a Handler<'h>,
    permits: Semaphore,
    /// For each conversation, the seq up to which its messages have been handled.
    offsets: Mutex<BTreeMap<ConversationId, u64>>,
}

impl Consumer<'_, '_> {
    async fn run(self) -> Result<()> {
        let mut events = self.shared.events.subscribe();
        let mut connection = self.shared.watch_connection();
        connection.mark_changed();
        // `busy` holds the conversations that have a task in `running`. `repeat` holds the busy
        // conversations that received another message while they were being handled.
        let (mut busy, mut repeat) = (BTreeSet::new(), BTreeSet::new());
        let mut running = FuturesUnordered::new();
        let mut scan: Option<BoxFuture<'_, _>> = None;
        loop {
            let mut due = Vec::new();
            tokio::select! {
                _ = connection.changed() => match self.shared.connection() {
                    ConnectionState::Stopped => return Ok(()),
                    ConnectionState::SignedOut { .. } | ConnectionState::Failed { .. } => {
                        return Err(self.shared.why_not_running());
                    }
                    // Scan the conversation list for unread messages. Waiting for deliveries is not
                    // enough, because a node delivers neither a channel's earlier posts nor the
                    // messages from before this device existed.
                    ConnectionState::Online { is_caught_up: true, .. } => scan = Some(Box::pin(self.scan(None))),
                    _ => {}
                },
                event = events.recv() => match event {
                    Ok(Event::MessageReceived { message }) if !message.is_own => {
                        due.extend(self.shared.address(&message.peer));
                    }
                    Err(RecvError::Lagged(_)) => scan = Some(Box::pin(self.scan(None))),
                    _ => {}
                },
                Some((found, next)) = OptionFuture::from(scan.as_mut().filter(|_| busy.len() < SCAN_BELOW)) => {
                    due = found;
                    scan = Option::map(next, |after| Box::pin(self.scan(Some(after))) as BoxFuture<'_, _>);
                }
                Some(address) = running.next() => {
                    let address: Address = address;
                    busy.remove(&address.id);
                    due.extend(repeat.remove(&address.id).then_some(address));
                }
            }
            for address in due {
                if busy.insert(address.id) {
                    running.push(Box::pin(self.drain(address)));
                } else {
                    repeat.insert(address.id);
                }
            }
        }
    }

    /// Returns one page of the conversations that have unread messages, and the cursor of the next
    /// page.
    async fn scan(&self, after: Option<String>) -> (Vec<Address>, Option<String>) {
        let filter = &ConversationFilter { unread: Some(true), ..ConversationFilter::default() };
        let after = after.as_deref();
        let mut backoff = Backoff::default();
        loop {
            self.shared.wait_until_online().await;
            match self
                .shared
                .with_client(
                    |client| async move { client.conversations(filter, after, PAGE_MAX).await },
                )
                .await
            {
                Ok(page) => {
                    let found =
                        page.conversations.iter().filter_map(|it| address_of(self.shared, it));
                    // Also return the conversations that the cluster cannot read at the moment.
                    // `drain` retries them until they can be read.
                    let unavailable = page.unavailable.iter().filter_map(|it| {
                        Address::of_names(
                            &self.shared.user,
                            it.user_id.as_deref(),
                            it.group_id.as_deref(),
                        )
                    });
                    return (found.chain(unavailable).collect(), page.next_after);
                }
                Err(_) => backoff.wait(self.shared).await,
            }
        }
    }

    /// Handles all unread messages of a conversation, and returns its address.
    async fn drain(&self, address: Address) -> Address {
        let mut backoff = Backoff::default();
        loop {
            let permit = self.permits.acquire().await;
            match Box::pin(self.handle_page(&address)).await {
                Ok(true) => backoff = Backoff::default(),
                Ok(false) => return address,
                // The user is no longer a member.
                Err(error) if error.is_permanent() => return address,
                Err(error) => {
                    tracing::warn!(%error, "a message will be handled again");
                    drop(permit);
                    backoff.wait(self.shared).await;
                }
            }
        }
    }

    /// Handles the next page of a conversation. Returns whether there may be another.
    async fn handle_page(&self, address: &Address) -> Result<bool> {
        // When the client is suspended, `with_client` abandons the operation that it is running. So
        // run only this read inside `with_client`, and not the handlers. That way a handler that
        // has already started keeps running.
        let Some((stored, seqs)) = self
            .shared
            .with_client(|client| async move { self.next_page(&client, address).await })
            .await?
        else {
            return Ok(false);
        };
        let own =
            stored.frames.iter().filter(|message| message.sender == self.shared.user.as_str());
        let mut answered =
            BTreeSet::from_iter(own.filter_map(|message| Some(message.body.as_ref()?.reply_to)));
        answered.extend(stored.pending.iter().filter_map(|message| message.reply_to));
        for seq in stored.frames.iter().map(|message| message.seq).filter(|it| seqs.contains(it)) {
            match self.read_again(address, seq).await? {
                // The message is not decrypted yet, so stop here. It is decrypted when the node
                // delivers it, and that delivery makes the consumer visit this conversation again.
                Some(Message { encryption: MessageEncryption::Waiting, .. }) => return Ok(false),
                Some(message) if !answered.contains(&seq) => self.handle(address, message).await?,
                _ => {}
            }
            self.advance(address.id, seq).await;
        }
        self.advance(address.id, seqs.end - 1).await;
        Ok(true)
    }

    /// Reads a message from the store again, to get its current state. Its sender may have edited
    /// or deleted it while the handler was busy with an earlier message.
    async fn read_again(&self, address: &Address, seq: u64) -> Result<Option<Message>> {
        let read = |client| async move {
            StoredMessages::read_each(self.shared, &client, address.id, vec![seq]).await
        };
        let stored = self.shared.with_client(read).await?;
        Ok(stored.frames.first().and_then(|it| stored.present(self.shared, address, it, &[])))
    }

    /// Returns the stored messages to handle next and the range of their seqs, or `None` if there
    /// are none.
    ///
    /// The result also includes the conversation's newest messages. The caller searches them for
    /// replies that the bot has already sent.
    async fn next_page(
        &self,
        client: &Client,
        address: &Address,
    ) -> Result<Option<(StoredMessages, std::ops::Range<u64>)>> {
        let id = address.id;
        let known = self.offsets.lock().get(&id).copied();
        let offset = match known {
            Some(offset) => offset,
            None => {
                let Some(entry) = client.conversation(id).await? else { return Ok(None) };
                let local = client.query_store(move |store| store.progress(id)).await?.local.read.0;
                entry.read.max(entry.cleared_up_to.unwrap_or(0)).max(local)
            }
        };
        let fetched = history::fetch_after(client, address, offset, PAGE_MAX).await?;
        let Some(last) =
            fetched.messages.last().map(|message| message.seq).filter(|last| *last > offset)
        else {
            self.remember(id, offset);
            return Ok(None);
        };
        let (end, count) = (last.saturating_add(1), fetched.messages.len());
        let select = move |store: &mut dyn Store| {
            let page = crate::timeline::page(store, id, Some(Seq(end)), count)?;
            Ok(vec![page, crate::timeline::page(store, id, None, PAGE_MAX as usize)?])
        };
        let mut stored = StoredMessages::read(self.shared, client, id, select).await?;
        stored.frames.sort_by_key(|message| message.seq);
        stored.frames.dedup_by_key(|message| message.seq);
        Ok(Some((stored, offset + 1..end)))
    }

    /// Calls the handler, unless the message is of a kind that the consumer skips.
    async fn handle(&self, address: &Address, message: Message) -> Result<()> {
        if !message.is_countable() || message.is_system {
            return Ok(());
        }
        let is_trusted = match message.encryption {
            MessageEncryption::Decrypted => true,
            // Skip a plaintext message if the conversation is encrypted. The message may appear to
            // be from before encryption was turned on, but nothing proves that.
            MessageEncryption::Plaintext => {
                let check =
                    |client| async move { is_encrypted(self.shared, &client, address).await };
                !self.shared.with_client(check).await?
            }
            _ => false,
        };
        if !is_trusted {
            return Ok(());
        }
        let Err(error) = (self.handler)(message).await else { return Ok(()) };
        match error.downcast_ref::<SynodError>() {
            Some(refusal @ (SynodError::Refused { .. } | SynodError::InvalidInput { .. }))
                if refusal.is_permanent() =>
            {
                tracing::warn!(%error, "a message is skipped, because its handler was refused");
                Ok(())
            }
            _ => Err(SynodError::unavailable(format!("the handler failed: {error}"))),
        }
    }

    /// Marks the messages up to `seq` as read. If the client is suspended, this waits until the
    /// client resumes.
    async fn advance(&self, conversation: ConversationId, seq: u64) {
        self.remember(conversation, seq);
        let mark = |client: Client| async move {
            let reached = Confirmation { seq: Seq(seq), read: true };
            client.command(Command::Confirm { conversation, reached, reply: None }).await
        };
        let mut backoff = Backoff::default();
        while self.shared.with_client(mark).await.is_err() {
            backoff.wait(self.shared).await;
        }
    }

    fn remember(&self, conversation: ConversationId, seq: u64) {
        let mut offsets = self.offsets.lock();
        if offsets.len() >= OFFSETS_MAX {
            offsets.pop_first();
        }
        offsets.insert(conversation, seq);
    }
}
