//! Batches the client task's access to the store.
//!
//! All records of one loop iteration are written in one transaction, before that iteration's
//! actions run and before its events reach the application. Store calls run on Tokio's blocking
//! pool.

use std::collections::BTreeSet;

use chat::{ConversationId, Seq, UserId};
use proto::frame::{ServerFrame, unreadable_to_wire};
use proto::frames;
use tokio::sync::{broadcast, oneshot};

use crate::store::{ChainHead, CommitMode, Record, SharedStore, Store, StoreError};
use crate::{ClientEvent, timeline};

/// A read to run against the store. The closure sends the result to the caller.
pub(crate) struct StoreQuery(pub(crate) QueryFn);

type QueryFn = Box<dyn FnOnce(&mut dyn Store) + Send>;

impl std::fmt::Debug for StoreQuery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StoreQuery")
    }
}

/// The core's records of one loop iteration, and whether they need an fsync.
#[derive(Debug, Default)]
pub(super) struct WriteBatch {
    pub(super) records: Vec<Record>,
    pub(super) durable: bool,
}

/// Writes to the client's store, if it has one.
#[derive(Default)]
pub(super) struct StoreWriter {
    store: Option<SharedStore>,
    /// Records of what was received from nodes in this iteration.
    received: Vec<Record>,
    /// Whether any commit has been made since the last durable commit.
    has_unsynced_commits: bool,
    queries: Vec<StoreQuery>,
    /// Callers that wait for their message to become durable.
    durability_waiters: Vec<oneshot::Sender<()>>,
    /// See `Client::commits`.
    commits: Option<broadcast::Sender<Option<ConversationId>>>,
    pub(super) backup: std::sync::Arc<crate::key_backup::KeyBackupSignals>,
}

impl StoreWriter {
    pub(super) fn new(
        store: Option<SharedStore>,
        commits: broadcast::Sender<Option<ConversationId>>,
    ) -> StoreWriter {
        StoreWriter { store, commits: Some(commits), ..StoreWriter::default() }
    }

    /// Notifies listeners of the conversations that `records` change.
    ///
    /// This can happen before the records are committed, because a listener's next read of the
    /// store is queued behind that commit.
    fn announce(&self, records: &[Record]) {
        let Some(commits) = self.commits.as_ref().filter(|it| it.receiver_count() > 0) else {
            return;
        };
        let changed = records.iter().filter_map(|record| match record {
            // These records name a ticket but no conversation, so any conversation may have
            // changed.
            Record::Refused { .. } | Record::RefusalDismissed { .. } => Some(None),
            other => other.conversation().map(Some),
        });
        for conversation in BTreeSet::from_iter(changed) {
            // A send error means that the last listener has just left.
            let _ = commits.send(conversation);
        }
    }

    /// Buffers the messages, changes and channel heads in a frame, to be written to the store. They
    /// stay valid even if the connection fails afterwards, and storing them twice is harmless.
    pub(super) fn record_frame(&mut self, frame: &ServerFrame) {
        if self.store.is_none() {
            return;
        }
        let message = |message: &frames::Message| Record::Message(Box::new(message.clone()));
        match frame {
            ServerFrame::Deliver(deliver) => {
                self.received.extend(deliver.messages.iter().map(message))
            }
            ServerFrame::HistoryPage(page) => {
                self.received.extend(page.messages.iter().map(message))
            }
            ServerFrame::Changes(changes) => {
                let change = |change: &frames::Change| Record::Change(Box::new(change.clone()));
                self.received.extend(changes.changes.iter().map(change));
            }
            ServerFrame::ChannelHeads(frame) => {
                self.received.extend(frame.heads.iter().filter_map(|head| {
                    let conversation = ConversationId::from_bytes(&head.conversation).ok()?;
                    Some(Record::ChannelHead { conversation, last_change: head.last_change })
                }));
            }
            _ => {}
        }
    }

    /// Buffers a delivery status event before it goes to the application. Ignores other events.
    pub(super) fn record_event(&mut self, event: &ClientEvent) {
        if let (true, ClientEvent::DeliveryStatus { conversation, delivered, read, unreadable }) =
            (self.store.is_some(), event)
        {
            let conversation = *conversation;
            let delivered = *delivered;
            let read = *read;
            let unreadable = unreadable.clone();
            self.received.push(Record::DeliveryStatus {
                conversation,
                delivered,
                read,
                unreadable,
            });
        }
    }

    pub(super) fn enqueue_query(&mut self, query: StoreQuery) {
        // Without a store, the query is dropped and the caller sees its channel close.
        if self.store.is_some() {
            self.queries.push(query);
        }
    }

    /// Signals `waiter` once everything recorded so far is durable.
    pub(super) fn notify_when_durable(&mut self, waiter: oneshot::Sender<()>) {
        self.durability_waiters.push(waiter);
    }

    /// Drops the records, queries and waiters that this iteration has buffered. The callers that
    /// wait for them see their channels close.
    pub(super) fn discard(&mut self) {
        self.received.clear();
        self.queries.clear();
        self.durability_waiters.clear();
    }

    /// Commits the buffered records and `batch`, then runs the queued queries and signals the
    /// waiters. Returns the conversations in which a received message conflicts with a stored one.
    pub(super) async fn write(
        &mut self,
        batch: WriteBatch,
    ) -> Result<Vec<ConversationId>, StoreError> {
        if self.store.is_none() {
            return Ok(Vec::new());
        }
        // Write the received records first. The core's records may reset a conversation, and the
        // reset must also delete what was just received for it.
        let mut records = std::mem::take(&mut self.received);
        records.extend(batch.records);
        self.backup.on_records(&records);
        self.announce(&records);
        let durable = batch.durable && (self.has_unsynced_commits || !records.is_empty());
        let queries = std::mem::take(&mut self.queries);
        let mut conflicts = Vec::new();
        if durable || !records.is_empty() || !queries.is_empty() {
            let writes = durable || !records.is_empty();
            let mode = if durable { CommitMode::Durable } else { CommitMode::Buffered };
            let work = move |store: &mut dyn Store| {
                let written = if writes { store.commit(&records, mode) } else { Ok(Vec::new()) };
                queries.into_iter().for_each(|query| query.0(store));
                written
            };
            let written = self.run_blocking(work).await;
            if written.is_err() {
                // Dropping the senders reports the failure to the waiters.
                self.durability_waiters.clear();
            }
            conflicts = written?;
            self.has_unsynced_commits = !durable && (writes || self.has_unsynced_commits);
        }
        for waiter in self.durability_waiters.drain(..) {
            // A send error means that the caller has stopped waiting.
            let _ = waiter.send(());
        }
        Ok(conflicts)
    }

    /// Returns the stored message with this `id`, if any.
    pub(super) async fn message(&mut self, id: chat::CanonicalId) -> Option<frames::Message> {
        // Ignore read errors: a broken store also fails the next write, which stops the client.
        self.run_blocking(move |store| timeline::message(store, id)).await.ok()?
    }

    /// Narrows the range of messages that a read confirmation reports as unreadable, by removing
    /// those that `user` can read on this device. If the store cannot be read, the range is left as
    /// it is.
    pub(super) async fn narrow_unreadable(&mut self, user: UserId, confirm: &mut frames::Confirm) {
        let Ok(conversation) = ConversationId::from_bytes(&confirm.conversation) else { return };
        let Some(range) = confirm.unreadable.first() else { return };
        let first = Seq(range.first);
        let last = Seq(range.last);
        let narrowed = self.run_blocking(move |store| {
            timeline::unreadable(store, conversation, &user, first, last)
        });
        if let Ok(ranges) = narrowed.await {
            confirm.unreadable = unreadable_to_wire(&ranges);
        }
    }

    pub(super) async fn chain_heads(&mut self) -> Result<Vec<ChainHead>, StoreError> {
        self.run_blocking(|store| store.chain_heads()).await
    }

    pub(super) async fn run_blocking<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let failed = |reason: &str| StoreError::Failed(reason.to_owned());
        let store = self.store.clone().ok_or_else(|| failed("the client has no store"))?;
        let result = tokio::task::spawn_blocking(move || store.with(work)).await;
        result.map_err(|_| failed("a store operation panicked or was cancelled"))?
    }
}
