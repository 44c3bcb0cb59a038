//! A view of the messages of a thread.
//!
//! For an unencrypted thread, the cluster lists the replies, and the view fetches them into the
//! store like any other message. But the cluster cannot see which encrypted messages belong to a
//! thread, so the view also searches the store for replies. The first search covers every message
//! since the start of the thread. Later searches cover only the new messages.

use std::collections::BTreeSet;
use std::sync::Arc;

use chat::{CanonicalId, Seq};

use super::conversation::read_row;
use super::history::{self, StoredMessages};
use super::peer::Address;
use super::shared::{Scope, Shared};
use super::timeline::{outgoing_item, stored_item};
use super::view::{Edit, Fetch, Reading, View, ViewHandle};
use super::{Messenger, Peer, Result, Subscription, TimelineItem};
use crate::{Client, EncryptionStatus, UnreadableReason};

/// How many stored messages are searched in one store query, so that sends do not wait long for the
/// store.
const SEARCH_BATCH: usize = 500;

/// A thread: its first message and the replies, oldest first, kept up to date. It has the encrypted
/// replies that this device has stored. Drop it when it is no longer on screen.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger, first: Message) -> Result<()> {
/// let thread = messenger.thread(&first.peer, first.seq)?;
/// let reply = NewMessage { thread: Some(first.seq), ..NewMessage::text("Agreed.") };
/// messenger.messages().enqueue(&first.peer, reply).await?;
/// let update = thread.subscribe().next().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct MessageThread(ViewHandle<ThreadView>);

/// The state of a thread that an application shows besides the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ThreadStatus {
    /// Whether the cluster has more replies, which `load_more` adds.
    pub has_more: bool,
}

impl Messenger {
    /// Returns the thread that starts with the message `root`.
    pub fn thread(&self, peer: &Peer, root: u64) -> Result<MessageThread> {
        let address = self.shared.address(peer)?;
        let view = ThreadView {
            root: address.message(root)?,
            address,
            seqs: BTreeSet::from([root]),
            searched_up_to: root,
            listed_up_to: None,
            has_more: false,
            wants_page: true,
        };
        Ok(MessageThread(ViewHandle::spawn(&self.shared, view)))
    }
}

impl MessageThread {
    /// Subscribes to the thread. The subscription yields the current rows first, and then each
    /// change to them.
    pub fn subscribe(&self) -> Subscription<TimelineItem, ThreadStatus> {
        Subscription::new(self.0.latest.clone(), |item| &item.id)
    }

    /// Adds the next 50 replies, and returns when the subscriptions can see them.
    pub async fn load_more(&self) -> Result<()> {
        self.0.edit(|view| view.wants_page = true).await
    }
}

struct ThreadView {
    address: Address,
    root: CanonicalId,
    /// The messages that are known to belong to the thread.
    seqs: BTreeSet<u64>,
    /// The store has been searched up to this seq.
    searched_up_to: u64,
    /// The last of the thread's messages that the cluster has listed so far. The next page starts
    /// after it.
    listed_up_to: Option<CanonicalId>,
    has_more: bool,
    wants_page: bool,
}

impl ThreadView {
    /// Searches the messages that were stored since the last search, newest first.
    async fn search_store(&mut self, client: &Client) -> Result<()> {
        let (id, searched) = (self.address.id, self.searched_up_to);
        let decrypted = history::decrypted_up_to(client, id).await?;
        let (mut before, mut limit, mut reached) = (None, 8, None);
        loop {
            let page =
                client.query_store(move |store| store.history(id, before, limit)).await?.messages;
            let new = Vec::from_iter(page.iter().filter(|message| message.seq > searched));
            reached = reached.or(new.last().map(|message| message.seq));
            for message in &new {
                if message.body.as_ref().is_some_and(|body| body.thread == self.root.seq.0) {
                    self.seqs.insert(message.seq);
                }
                // The thread of a message is unknown until the message is decrypted, so such a
                // message must be searched again later.
                let is_waiting = EncryptionStatus::of(message)
                    == EncryptionStatus::Unreadable(UnreadableReason::NotAttempted);
                if is_waiting && decrypted.is_some_and(|seq| message.seq > seq.0) {
                    reached = reached.min(Some(message.seq - 1));
                }
            }
            if new.len() < limit {
                self.searched_up_to = reached.unwrap_or(searched);
                return Ok(());
            }
            (before, limit) = (Some(Seq(new[0].seq)), SEARCH_BATCH);
        }
    }

    fn fetch_page(&self, shared: &Arc<Shared>) -> Fetch<Self> {
        let (shared, address, root, after) =
            (shared.clone(), self.address.clone(), self.root, self.listed_up_to);
        Box::pin(async move {
            let shared = &shared;
            let fetch = |client: Client| async move {
                if client.is_known_encrypted(address.id).await {
                    history::load_each(shared, &client, &address, vec![root.seq.0]).await?;
                    return Result::Ok((BTreeSet::new(), false));
                }
                let page = client.thread(root, after).await?;
                let messages = page.messages.iter().flat_map(|batch| &batch.payload);
                let seqs = BTreeSet::from_iter(messages.map(|message| message.sequence));
                history::load_each(shared, &client, &address, Vec::from_iter(seqs.clone())).await?;
                Ok((seqs, page.next_after_id.flatten().is_some()))
            };
            let (seqs, has_more) = shared.with_client(fetch).await?;
            Ok(Box::new(move |view: &mut Self| {
                view.listed_up_to =
                    seqs.last().map(|seq| CanonicalId { seq: Seq(*seq), ..root }).or(after);
                view.seqs.extend(seqs);
                (view.has_more, view.wants_page) = (has_more, false);
            }) as Edit<Self>)
        })
    }
}

impl View for ThreadView {
    type Item = TimelineItem;
    type Status = ThreadStatus;

    fn note(&mut self, scope: Scope) -> bool {
        if scope == Scope::Outdated(self.address.id) {
            // Forget the known replies and search again from the start of the thread. The store may
            // have lost those replies, or the key backup may have made older replies readable.
            self.seqs = BTreeSet::from([self.root.seq.0]);
            (self.searched_up_to, self.listed_up_to, self.wants_page) =
                (self.root.seq.0, None, true);
        }
        scope.concerns(self.address.id)
    }

    async fn read(&mut self, shared: &Arc<Shared>) -> Result<Reading<Self>> {
        let client = shared.client()?;
        self.search_store(&client).await?;
        let row = read_row(shared, &client, &self.address).await?;
        // While the cluster has more pages of replies, hide the stored replies that come after the
        // last listed one. Replies in between may not have been fetched yet, so the thread could
        // have gaps.
        let last = self.listed_up_to.filter(|_| self.has_more).map_or(u64::MAX, |id| id.seq.0);
        let seqs = self.seqs.iter().copied().filter(|seq| *seq > row.gone_up_to && *seq <= last);
        let stored =
            StoredMessages::read_each(shared, &client, self.address.id, seqs.collect()).await?;
        let device = client.credentials().device.0;
        let item = |message| {
            stored_item(shared, &self.address, &stored, message, &row.conversation, device)
        };
        let mut items = Vec::from_iter(stored.frames.iter().filter_map(item));
        let unsent =
            stored.pending.iter().filter(|message| message.thread == Some(self.root.seq.0));
        items.extend(unsent.cloned().map(outgoing_item));
        let fetch = self.wants_page.then(|| self.fetch_page(shared));
        Ok(Reading {
            items,
            status: ThreadStatus { has_more: self.has_more },
            fetch,
            expires_at: None,
        })
    }
}
