//! Persistent client state: the [`Store`] trait, the records written to it, and the values read
//! back.
//!
//! The client writes all records of one event loop iteration in one transaction, before it performs
//! any other action of that iteration. [`MemoryStore`] lasts as long as the process;
//! [`SqliteStore`] (feature `sqlite`) uses one file per device.
//!
//! Every implementation must guarantee the following:
//!
//! 1. Commits are atomic. Once a [`CommitMode::Durable`] commit returns, it and all earlier commits
//!    survive a crash or power loss.
//! 2. A store belongs to one user, and to one process at a time. Any other user or process is
//!    refused with a specific error. After a new login, the user's new device adopts the store; see
//!    [`StoredState::adoption_records`].
//! 3. A message that conflicts with a stored one (a different hash chain value at the same seq) is
//!    not written but reported, so two histories are never mixed.
//! 4. Once a message is deleted or has expired, the plaintext of its encrypted edits and reactions
//!    is dropped.
//! 5. Size limits never evict messages from a conversation that has a decrypted message, because no
//!    node can supply the plaintext again. They also never remove a key backup mark that records a
//!    deletion or an expiry.

mod adoption;
pub(crate) mod index;
mod memory;
pub(crate) mod merge;
mod migration;
mod shared;
#[cfg(feature = "sqlite")]
mod sqlite;

use std::net::SocketAddr;

use chat::{CanonicalId, ConversationId, DeviceId, OrderNumber, Seq, UnreadableRanges, UserId};
use proto::frame::SendRequest;
use proto::frames::{self, Problem};

use crate::{Cursors, SendReceipt};

pub use e2ee::SHOWN_PREFIX;
pub use memory::MemoryStore;
pub(crate) use shared::SharedStore;
#[cfg(feature = "sqlite")]
pub use sqlite::SqliteStore;
#[cfg(feature = "sqlite")]
pub(crate) use sqlite::snapshot::ConversationSnapshot;

/// How many of a conversation's latest messages are stored, counted in seqs. This is enough for
/// months of a busy conversation. Older messages must be read from the cluster.
///
/// The limit does not apply to a conversation that has a decrypted message.
pub const MESSAGES_PER_CONVERSATION_MAX: u64 = 10_000;
/// Default limit on stored messages over all conversations, about 200 MB at typical sizes. Above
/// it, the SQLite store evicts the oldest tenth. Conversations with a decrypted message are neither
/// counted nor evicted.
pub const STORED_MESSAGES_MAX: u64 = 200_000;
/// How many refused messages are retained for display. Above it, the oldest is evicted.
pub const REFUSED_MESSAGES_MAX: usize = 256;
/// The maximum number of early changes that are kept per conversation. Above the limit, the oldest
/// is evicted.
///
/// An early change is an edit, deletion or reaction whose message is not stored yet, because it may
/// still be in the outbox. See [`Record::Change`].
const EARLY_CHANGES_MAX: usize = 1_000;

/// The user and device that a store belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreOwner {
    /// The user.
    pub user: UserId,
    /// The device. Order numbers and cursors are per device, so devices cannot share a store.
    pub device: DeviceId,
}

/// The durability that a commit must reach before it returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitMode {
    /// The commit survives a crash of the process, but not necessarily a power loss.
    Buffered,
    /// The commit and all earlier ones survive a power loss (fsync).
    Durable,
}

/// What the key backup has to do for an encrypted message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyBackupMark {
    /// The device cannot decrypt the message, so it looks for the message's plaintext in the
    /// backup.
    Missing = 0,
    /// The device has the plaintext and has not uploaded it.
    Due = 1,
    /// The backup has the plaintext.
    Uploaded = 2,
    /// The message was deleted, so its backup entry must be deleted. This also applies to an edit
    /// or reaction whose target message was deleted.
    Deleted = 3,
    /// All messages up to this one have expired, so their entries must be deleted.
    Expired = 4,
}

impl KeyBackupMark {
    /// Whether this mark is kept after its message has been removed from the store.
    pub fn outlives_message(self) -> bool {
        matches!(self, KeyBackupMark::Deleted | KeyBackupMark::Expired)
    }
}

/// One update to a store. See [`Store::commit`].
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    /// Adds a message to the outbox.
    Queued {
        /// Identifies the message in this store. Tickets increase in send order and are never
        /// reused.
        ticket: u64,
        /// The conversation to send to.
        conversation: ConversationId,
        /// The message. Its order number is recorded separately, by [`Record::OrderAssigned`].
        request: Box<SendRequest>,
    },
    /// Sets or clears the order number with which an outbox message is sent.
    OrderAssigned {
        /// The outbox message.
        ticket: u64,
        /// The order number, or `None` to clear it.
        order: Option<OrderNumber>,
    },
    /// Sets a conversation's order counter.
    OrderCounter {
        /// The conversation that the counter belongs to.
        conversation: ConversationId,
        /// The order number of the next message, or `None` if only the cluster knows it.
        next: Option<u64>,
        /// The highest order number that the cluster is known to have stored, or 0.
        highest: u64,
    },
    /// Moves a message that the cluster has stored from the outbox to the history.
    Sent {
        /// The outbox message.
        ticket: u64,
        /// The cluster's acknowledgement.
        receipt: Box<SendReceipt>,
        /// The epoch in which the message was encrypted, or `None` if it was sent in plaintext.
        epoch: Option<u64>,
    },
    /// Moves a message that the cluster permanently refused from the outbox to the list of refused
    /// messages.
    Refused {
        /// The outbox message.
        ticket: u64,
        /// The reason for the refusal.
        problem: Box<Problem>,
    },
    /// Removes a message from the list of refused messages.
    RefusalDismissed {
        /// The ticket that the message had in the outbox.
        ticket: u64,
    },
    /// Stores a message received from a node. It may be new, a duplicate, or a more recent version
    /// of a stored one.
    Message(Box<frames::Message>),
    /// Applies a change, such as an edit, deletion or reaction, that was received from a node.
    /// Changes arrive in order per conversation, but may be repeated.
    ///
    /// A change to one of this device's messages can arrive before that message's acknowledgement,
    /// while the message is still in the outbox. The node does not send the change again. So if the
    /// changed message is not stored, the store keeps the change, to apply it on [`Record::Sent`].
    /// Such changes are kept until the conversation has no message in the outbox.
    Change(Box<frames::Change>),
    /// Records that the node will only deliver a channel's changes (such as edits and deletions)
    /// that come after number `last_change`.
    ///
    /// If `last_change` is not the last change that the store applied, the device has missed some.
    /// The store then deletes the channel's messages, because they may have been edited or deleted.
    /// Outbox messages, cursors and the order counter remain.
    ChannelHead {
        /// The channel's conversation.
        conversation: ConversationId,
        /// The number of the channel's last change, or 0.
        last_change: u64,
    },
    /// Deletes expired messages.
    Expired {
        /// The conversation to delete from.
        conversation: ConversationId,
        /// The last expired seq, inclusive.
        up_to: Seq,
    },
    /// Sets a conversation's delivery and read cursors.
    Cursors {
        /// The conversation that the cursors belong to.
        conversation: ConversationId,
        /// The cursors as the application has advanced them.
        local: Cursors,
        /// The cursors as the cluster has acknowledged them.
        confirmed: Cursors,
    },
    /// Sets or clears the range of a conversation's messages that a node has skipped.
    Skipped {
        /// The conversation that lacks the messages.
        conversation: ConversationId,
        /// The range that is still missing, or `None` if no messages are missing any more.
        range: Option<SkippedRange>,
    },
    /// Sets a conversation's change cursor.
    ChangeCursor {
        /// The conversation that the cursor belongs to.
        conversation: ConversationId,
        /// The number of the last change that the application has processed.
        local: u64,
        /// The number of the last change whose confirmation the cluster has acknowledged.
        confirmed: u64,
    },
    /// Sets the delivery status of this user's messages.
    DeliveryStatus {
        /// The conversation that the status applies to.
        conversation: ConversationId,
        /// Every other member has received this user's messages up to this seq.
        delivered: Seq,
        /// Every other member has read this user's messages up to this seq, except those in
        /// `unreadable`.
        read: Seq,
        /// The messages that a member could not decrypt.
        unreadable: UnreadableRanges,
    },
    /// Fills in the content of a [missing](KeyBackupMark::Missing) message from its key backup
    /// entry, if the sender and message id match. It never creates a message.
    Restored {
        /// The message.
        id: CanonicalId,
        /// The decrypted entry.
        entry: Box<frames::BackedUpMessage>,
    },
    /// Notes that the backup work which `mark` asked for is done. A `Due` mark becomes `Uploaded`,
    /// and a `Deleted` or `Expired` mark is removed. Does nothing if the message's mark has changed
    /// since.
    KeyBackupSynced {
        /// The message.
        id: CanonicalId,
        /// The mark that was handled.
        mark: KeyBackupMark,
    },
    /// Marks all uploaded messages as due for upload again, because the key backup was replaced or
    /// deleted.
    KeyBackupReset,
    /// Sets the resume token for the next connection.
    ResumeToken(String),
    /// Replaces the node addresses that the cluster announced, most recent first.
    Nodes(Vec<SocketAddr>),
    /// Writes or deletes an MLS secret.
    Secret {
        /// The conversation that the secret belongs to, or `None` for a secret of the device.
        conversation: Option<ConversationId>,
        /// The secret's name, unique within its conversation or the device.
        name: Vec<u8>,
        /// The new value. `None` deletes the secret, and no copy of it may remain.
        value: Option<Vec<u8>>,
    },
    /// Deletes a conversation's messages, cursors, skipped range and order counter. Its outbox
    /// messages and secrets remain.
    ResetConversation(ConversationId),
    /// Writes or deletes a value that the store does not interpret, such as a draft or an entry of
    /// the conversation list. See [`Store::values`].
    Value {
        /// The value's name, in ASCII.
        key: String,
        /// The new value. `None` deletes it.
        value: Option<Vec<u8>>,
    },
}

impl Record {
    /// Returns the conversation whose messages, cursors or outbox the record may change, if it names
    /// one.
    pub(crate) fn conversation(&self) -> Option<ConversationId> {
        match self {
            Record::Queued { conversation, .. }
            | Record::ChannelHead { conversation, .. }
            | Record::Expired { conversation, .. }
            | Record::Cursors { conversation, .. }
            | Record::Skipped { conversation, .. }
            | Record::DeliveryStatus { conversation, .. }
            | Record::ResetConversation(conversation) => Some(*conversation),
            Record::Secret { conversation, .. } => *conversation,
            Record::Sent { receipt, .. } => Some(receipt.conversation),
            Record::Restored { id, .. } => Some(id.conversation),
            Record::Message(message) => ConversationId::from_bytes(&message.conversation).ok(),
            Record::Change(change) => ConversationId::from_bytes(&change.conversation).ok(),
            _ => None,
        }
    }
}

/// The state that a client loads from its store at startup.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoredState {
    /// The highest ticket ever used.
    pub last_ticket: u64,
    /// The latest resume token, or an empty string.
    pub resume_token: String,
    /// The node addresses that the cluster last announced. Empty if it never did.
    pub nodes: Vec<SocketAddr>,
    /// The unacknowledged messages, in send order.
    pub outbox: Vec<OutboxMessage>,
    /// The counters and cursors of each conversation.
    pub conversations: Vec<ConversationProgress>,
    /// The secrets that belong to no conversation. The others are read when they are needed, with
    /// [`Store::secrets`].
    pub secrets: Vec<StoredSecret>,
}

/// An MLS secret as `(name, value)`.
pub type StoredSecret = (Vec<u8>, Vec<u8>);

/// A message that is waiting to be sent or acknowledged.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboxMessage {
    /// Identifies the message in this store.
    pub ticket: u64,
    /// The conversation to send to.
    pub conversation: ConversationId,
    /// The message, with the order number under which it was sent, if any.
    pub request: SendRequest,
}

impl OutboxMessage {
    /// Returns the relation, if the message is an encrypted edit or reaction. Such a message is not
    /// displayed as a message of its own.
    pub fn relation(&self) -> Option<frames::Relation> {
        e2ee::outgoing::outgoing_relation(&self.request.body)
    }
}

/// This device's order counter and cursors in one conversation.
#[derive(Debug, Clone, PartialEq)]
pub struct ConversationProgress {
    /// The conversation that they belong to.
    pub conversation: ConversationId,
    /// The order number of the next message, or `None` if only the cluster knows it.
    pub next_order: Option<u64>,
    /// The highest order number that the cluster is known to have stored, or 0.
    pub highest_order: u64,
    /// The cursors as the application has advanced them.
    pub local: Cursors,
    /// The cursors as the cluster has acknowledged them.
    pub confirmed: Cursors,
    /// The number of the last change that the application has processed.
    pub changes_local: u64,
    /// The number of the last change whose confirmation the cluster has acknowledged.
    pub changes_confirmed: u64,
    /// The delivery status of this user's messages: the seq up to which they have been delivered,
    /// and the seq up to which they have been read.
    pub status: (Seq, Seq),
    /// The messages that a member could not decrypt. They do not count as read, even if `status`
    /// covers them.
    pub unreadable: UnreadableRanges,
    /// The messages that a node has skipped, and that were neither fetched nor marked as read.
    pub skipped: Option<SkippedRange>,
}

impl ConversationProgress {
    /// Returns the seq after which delivery continues.
    pub fn position(&self) -> Seq {
        self.local.delivered.max(self.skipped.map_or(Seq(0), |skipped| skipped.last))
    }
}

/// A range of seqs in which messages may be missing, because a node skipped a backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkippedRange {
    /// The range starts after this seq.
    pub after: Seq,
    /// The last seq in the range.
    pub last: Seq,
}

/// The latest of a conversation's stored messages that has a hash chain value. The client compares
/// it with the cluster to detect a rewritten history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChainHead {
    /// The conversation that holds the message.
    pub conversation: ConversationId,
    /// The message's seq.
    pub seq: Seq,
    /// The conversation's running hash after the message.
    pub chain: bytes::Bytes,
}

/// A summary of a stored conversation, for a conversation list.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredConversation {
    /// The id of the conversation.
    pub conversation: ConversationId,
    /// The latest stored message, if any.
    pub last_message: Option<frames::Message>,
    /// The highest stored seq, or 0. The message with this seq may be an encrypted edit or
    /// reaction.
    pub last_seq: Seq,
    /// This device's cursors, as the application has advanced them.
    pub cursors: Cursors,
    /// How far all other members have received and read this user's messages, as
    /// `(delivered, read)`.
    pub status: (Seq, Seq),
    /// The messages that a member could not decrypt. They do not count as read, even if `status`
    /// covers them.
    pub unreadable: UnreadableRanges,
    /// The number of outbox messages for this conversation.
    pub pending: usize,
}

/// A page of history, read from the local store.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoredPage {
    /// The messages, in ascending order of seq.
    pub messages: Vec<frames::Message>,
    /// Whether the page is complete: its messages have no gaps, and they reach the end of the
    /// requested range.
    ///
    /// The range ends at the requested `before`. If none was given, it ends at the delivery cursor
    /// or at the latest seq that a node has announced for the conversation, whichever is later.
    ///
    /// Messages can be missing because they were never delivered to this device, were discarded or
    /// have expired. Read them from the cluster.
    pub complete: bool,
}

/// A message that the cluster permanently refused.
#[derive(Debug, Clone, PartialEq)]
pub struct RefusedMessage {
    /// The message as it was in the outbox.
    pub message: OutboxMessage,
    /// The reason for the refusal.
    pub problem: Problem,
}

/// An error from a [`Store`]. The failed operation changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has the store open.
    #[error("the store is in use by another process")]
    InUse,
    /// The store belongs to another user.
    #[error("the store belongs to {owner}, not to {requested}")]
    OtherAccount {
        /// The user that owns the store.
        owner: UserId,
        /// The user that tried to use it.
        requested: UserId,
    },
    /// Another version of this client wrote the store.
    #[error(
        "the store has schema version {found}, but this client supports only version \
         {supported}; use the client that wrote it, or sign in again with a new store"
    )]
    UnsupportedVersion {
        /// The store's schema version.
        found: u32,
        /// The schema version that this client supports.
        supported: u32,
    },
    /// The file is not a store of this client.
    #[error("the file is not a Synod client store")]
    NotAStore,
    /// The stored data is corrupt or violates a constraint.
    #[error("the store is corrupt: {0}")]
    Corrupt(String),
    /// An I/O or database operation failed.
    #[error("store operation failed: {0}")]
    Failed(String),
}

/// Persistent storage for one device. The [module documentation](self) lists what an implementation
/// must guarantee.
///
/// One client owns the store. Its methods may block on disk I/O.
pub trait Store: Send + 'static {
    /// Checks that the store belongs to `owner`, and returns its state. A new store is assigned to
    /// the first caller. If it belongs to another device of the same user, one durable transaction
    /// first applies the [`StoredState::adoption_records`] and makes `owner` its owner.
    ///
    /// # Errors
    /// [`StoreError::OtherAccount`] if it belongs to another user. Any other [`StoreError`] if it
    /// cannot be read.
    fn load(&mut self, owner: &StoreOwner) -> Result<StoredState, StoreError>;

    /// Applies `records` in order and atomically. Returns the conversations in which a message
    /// conflicted with a stored one; those messages are skipped.
    ///
    /// # Errors
    /// [`StoreError`] if the write fails. The client then stops.
    fn commit(
        &mut self,
        records: &[Record],
        mode: CommitMode,
    ) -> Result<Vec<ConversationId>, StoreError>;

    /// Returns the secrets of a conversation, except those whose name begins with the byte
    /// [`SHOWN_PREFIX`].
    ///
    /// There is one secret with that prefix for each decrypted message, so there can be very many
    /// of them.
    ///
    /// The client calls this method and [`Store::has_secret`] on its async task, so they should
    /// take no longer than a lookup in an index.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read. The client then stops.
    fn secrets(&mut self, conversation: ConversationId) -> Result<Vec<StoredSecret>, StoreError>;

    /// Returns whether a conversation has a secret of this name.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read. The client then stops.
    fn has_secret(&mut self, conversation: ConversationId, name: &[u8])
    -> Result<bool, StoreError>;

    /// Returns the lowest id among the conversations that have a stored secret. With `after`,
    /// considers only higher ids.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read. The client then stops.
    fn next_with_secrets(
        &mut self,
        after: Option<ConversationId>,
    ) -> Result<Option<ConversationId>, StoreError>;

    /// Returns, for each conversation, the latest message for which the value of the conversation's
    /// hash chain is stored.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn chain_heads(&mut self) -> Result<Vec<ChainHead>, StoreError>;

    /// Returns the latest `limit` messages of a conversation, in ascending order. With `before`,
    /// considers only lower seqs. Encrypted edits and reactions are returned as they were sent, and
    /// are not applied to their targets.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn history(
        &mut self,
        conversation: ConversationId,
        before: Option<Seq>,
        limit: usize,
    ) -> Result<StoredPage, StoreError>;

    /// Returns the encrypted edits and reactions whose target message has a seq from `first` to
    /// `last`, in ascending order.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn relations(
        &mut self,
        conversation: ConversationId,
        first: Seq,
        last: Seq,
    ) -> Result<Vec<frames::Message>, StoreError>;

    /// Returns the first `limit` messages that have this mark, in ascending order of their ids.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn marked(&mut self, mark: KeyBackupMark, limit: usize)
    -> Result<Vec<CanonicalId>, StoreError>;

    /// Returns all stored conversations, the one with the most recent message first.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn conversations(&mut self) -> Result<Vec<StoredConversation>, StoreError>;

    /// Returns the `limit` most recent messages of all conversations, newest first.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn newest_messages(&mut self, limit: usize) -> Result<Vec<frames::Message>, StoreError>;

    /// Returns the counters and cursors of a conversation. They are all zero if none are stored.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn progress(
        &mut self,
        conversation: ConversationId,
    ) -> Result<ConversationProgress, StoreError>;

    /// Returns each [`Record::Value`] whose key starts with `prefix`, as `(key, value)` in
    /// ascending order of key.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn values(&mut self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError>;

    /// Returns the outbox, in send order.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn pending(&mut self) -> Result<Vec<OutboxMessage>, StoreError>;

    /// Returns the refused messages, oldest first.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    fn refusals(&mut self) -> Result<Vec<RefusedMessage>, StoreError>;
}

fn check_user(owner: &StoreOwner, requested: &StoreOwner) -> Result<(), StoreError> {
    if owner.user != requested.user {
        let owner = owner.user.clone();
        let requested = requested.user.clone();
        return Err(StoreError::OtherAccount { owner, requested });
    }
    Ok(())
}

pub(crate) fn empty_progress(conversation: ConversationId) -> ConversationProgress {
    ConversationProgress {
        conversation,
        next_order: None,
        highest_order: 0,
        local: Cursors::default(),
        confirmed: Cursors::default(),
        changes_local: 0,
        changes_confirmed: 0,
        status: (Seq(0), Seq(0)),
        unreadable: UnreadableRanges::default(),
        skipped: None,
    }
}

/// Applies a record that only updates counters or cursors. Ignores all others.
fn apply_progress_record(progress: &mut ConversationProgress, record: &Record) {
    match record {
        Record::Cursors { local, confirmed, .. } => {
            progress.local = *local;
            progress.confirmed = *confirmed;
        }
        Record::Skipped { range, .. } => progress.skipped = *range,
        Record::ChangeCursor { local, confirmed, .. } => {
            progress.changes_local = *local;
            progress.changes_confirmed = *confirmed;
        }
        Record::OrderCounter { next, highest, .. } => {
            progress.next_order = *next;
            progress.highest_order = *highest;
        }
        Record::DeliveryStatus { delivered, read, unreadable, .. } => {
            progress.status = (*delivered, *read);
            progress.unreadable = unreadable.clone();
        }
        _ => {}
    }
}

/// Returns whether a page of messages has no gaps and reaches its expected end. Seqs are
/// consecutive, so a gap means a missing message.
///
/// With `before`, the page must end at the seq just before it. Without `before`, the page must
/// reach at least the seq `position`.
fn is_complete(messages: &[frames::Message], before: Option<Seq>, position: Seq) -> bool {
    let contiguous = messages.windows(2).all(|pair| pair[0].seq + 1 == pair[1].seq);
    let reaches_end = match (before, messages.last()) {
        (Some(before), Some(last)) => last.seq + 1 == before.0,
        (Some(before), None) => before.0 <= 1,
        (None, last) => last.map_or(0, |last| last.seq) >= position.0,
    };
    contiguous && reaches_end
}

fn sort_newest_first(conversations: &mut [StoredConversation]) {
    let last_activity = |stored: &StoredConversation| {
        stored.last_message.as_ref().map_or(0, |message| message.at_ms)
    };
    conversations
        .sort_by_key(|stored| std::cmp::Reverse((last_activity(stored), stored.conversation)));
}

#[cfg(test)]
mod tests;
