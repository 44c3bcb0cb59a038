//! Defines a row of the conversation list, and builds it.
//!
//! A row starts from the list entry that was fetched from the cluster, which may be out of date.
//! Next, the settings that the user has changed but that are still queued, such as pinning or
//! archiving, are applied. Finally the contents of the store are added: newer messages, the
//! plaintext of encrypted ones, and how far the user has read on this device.

use api_types::conversations as api;
use chat::{ConversationId, Seq};
use e2ee::Keyring;
use proto::frames;
use serde::{Deserialize, Serialize};

use super::list::{Entry, ListState};
use super::message::frame_of_rest;
use super::peer::Address;
use super::queue::{Mark, MessageChange, Queue, Work};
use super::shared::Shared;
use super::{Message, MessageEncryption, NewFile, Peer, Profile, Result, values};
use crate::Client;
use crate::store::{ConversationProgress, Store, StoreError};
use crate::timeline::{self, UnfoldedPage};

/// The maximum number of stored messages that are read to correct the unread and mention counts of
/// a row.
const COUNTED_MESSAGES_MAX: u64 = 200;

/// A conversation, as the conversation list shows it. Changes that the user has made on this device
/// are included at once, even before they reach the cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Conversation {
    /// Its id, as push notifications name it.
    pub id: String,
    /// The other user, or the group.
    pub peer: Peer,
    /// Direct, group or channel.
    pub kind: ConversationKind,
    /// The display name of the other user or of the group. If there is no display name, this is the
    /// user's or group's id.
    pub name: String,
    /// The version of that user's or group's avatar, if there is one.
    pub avatar: Option<String>,
    /// The profiles that a row needs: the other user, the members of a small group, and the sender of
    /// the last message.
    pub profiles: Vec<Profile>,
    /// How many members a group or channel has.
    pub member_count: Option<u64>,
    /// The application's own data on a group, as JSON text.
    pub custom: Option<String>,
    /// The labels that the application's backend has put on a group.
    pub tags: Vec<String>,
    /// Whether the application's backend owns the group.
    pub is_managed: bool,
    /// What the user may do in this conversation, such as `send` or `pin`. Not set until the
    /// cluster has reported it.
    pub capabilities: Option<Vec<String>>,
    /// The newest message that can be shown.
    pub last_message: Option<Message>,
    /// The seq of the newest message, or 0.
    pub last_seq: u64,
    /// When a message was last written or the user joined, in Unix milliseconds.
    pub active_at_ms: u64,
    /// The user has read the messages up to this seq.
    pub read_up_to: u64,
    /// How many messages from other users follow `read_up_to`.
    pub unread: u64,
    /// Whether the real number of unread messages may be higher than `unread`. The cluster stops
    /// counting at 1,000.
    pub is_unread_capped: bool,
    /// How many of the unread messages mention the user.
    pub unread_mentions: u64,
    /// Whether the user has marked it as unread, as a reminder.
    pub is_marked_unread: bool,
    /// Whether the user has pinned it. That does not change the order of a list.
    pub is_pinned: bool,
    /// Whether the user has archived it.
    pub is_archived: bool,
    /// Which of its messages notify the user.
    pub notifications: NotificationLevel,
    /// The seqs of its pinned messages, in ascending order.
    pub pinned_messages: Vec<u64>,
    /// Whether new messages are encrypted end to end, or wait until they can be.
    pub is_encrypted: bool,
    /// After how many seconds its messages disappear, if they do.
    pub retention_seconds: Option<u64>,
    /// How many own messages wait to be sent.
    pub pending_count: u64,
    /// What the user was writing here on this device.
    pub draft: Option<Draft>,
    /// Whether the cluster cannot read this conversation at the moment. If so, the other fields may
    /// be out of date.
    pub is_unavailable: bool,
}

/// The kind of a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConversationKind {
    /// Two users.
    Direct,
    /// Up to 1,024 members, who all see each other.
    Group,
    /// Up to 100,000 members, without receipts, typing indicators and encryption.
    Channel,
}

/// Which messages of a conversation notify the user, and count in the unread total.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationLevel {
    /// Every message.
    All,
    /// Only messages that mention the user. A node cannot see the mentions in an encrypted message,
    /// so it sends no push notification for one.
    Mentions,
    /// No message.
    Muted,
}

/// A message that the user has not finished. It stays on this device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Draft {
    /// The text so far.
    pub text: String,
    /// The seq of the message that it answers.
    pub reply_to: Option<u64>,
    /// The files that the user has chosen. Only their paths are kept.
    pub files: Vec<NewFile>,
}

/// The unread counts for an application's badge. Each conversation's notification level determines
/// which of its messages count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadTotal {
    /// The number of unread messages.
    pub messages: u64,
    /// The number of conversations that have unread messages, or are marked as unread.
    pub conversations: u64,
    /// Whether the real totals may be higher than these.
    pub is_capped: bool,
}

impl From<api::UnreadTotal> for UnreadTotal {
    fn from(api::UnreadTotal { messages, conversations, capped }: api::UnreadTotal) -> Self {
        UnreadTotal { messages, conversations, is_capped: capped }
    }
}

impl From<NotificationLevel> for api::NotificationLevel {
    fn from(level: NotificationLevel) -> Self {
        match level {
            NotificationLevel::All => Self::All,
            NotificationLevel::Mentions => Self::Mentions,
            NotificationLevel::Muted => Self::None,
        }
    }
}

impl Conversation {
    /// Returns an empty row, for a conversation that the client knows nothing about except its
    /// address.
    fn blank(address: &Address) -> Conversation {
        let is_direct = matches!(address.peer, Peer::User { .. });
        Conversation {
            id: address.id.to_string(),
            peer: address.peer.clone(),
            kind: if is_direct { ConversationKind::Direct } else { ConversationKind::Group },
            name: address.peer.id().to_owned(),
            avatar: None,
            profiles: Vec::new(),
            member_count: None,
            custom: None,
            tags: Vec::new(),
            is_managed: false,
            capabilities: None,
            last_message: None,
            last_seq: 0,
            active_at_ms: 0,
            read_up_to: 0,
            unread: 0,
            is_unread_capped: false,
            unread_mentions: 0,
            is_marked_unread: false,
            is_pinned: false,
            is_archived: false,
            notifications: NotificationLevel::All,
            pinned_messages: Vec::new(),
            is_encrypted: false,
            retention_seconds: None,
            pending_count: 0,
            draft: None,
            is_unavailable: false,
        }
    }

    /// Builds the row from the cluster's list entry alone.
    pub(super) fn of_entry(me: &chat::UserId, entry: &Entry) -> Conversation {
        let (address, fields) = (&entry.address, entry.fields.clone());
        let profiles = Vec::from_iter(fields.profiles.into_iter().map(Profile::from));
        let other = profiles.iter().find(|it| address.peer == Peer::user(&it.user_id));
        let name = fields.name.or(other.map(|other| other.display_name.clone()));
        let blank = Conversation::blank(address);
        let last_message = fields.last_message.map(|message| frame_of_rest(address.id, message));
        Conversation {
            kind: if fields.kind == api::ConversationKind::Channel {
                ConversationKind::Channel
            } else {
                blank.kind
            },
            name: name.filter(|name| !name.is_empty()).unwrap_or_else(|| blank.name.clone()),
            avatar: fields.avatar.or(other.and_then(|other| other.avatar.clone())),
            profiles,
            member_count: fields.member_count.map(|count| count as u64),
            custom: fields.custom.map(|custom| custom.0),
            tags: fields.tags,
            is_managed: fields.managed,
            capabilities: fields.capabilities.map(|all| all.into_iter().map(|it| it.0).collect()),
            last_message: last_message.and_then(|message| Message::new(me, address, &message)),
            last_seq: fields.last_sequence,
            active_at_ms: entry.active_at_ms,
            read_up_to: fields.read,
            unread: fields.unread,
            is_unread_capped: fields.unread_capped,
            unread_mentions: fields.mentions,
            is_marked_unread: fields.marked_unread,
            is_pinned: fields.pinned,
            is_archived: fields.archived,
            notifications: match fields.notifications {
                api::NotificationLevel::All => NotificationLevel::All,
                api::NotificationLevel::Mentions => NotificationLevel::Mentions,
                api::NotificationLevel::None => NotificationLevel::Muted,
            },
            pinned_messages: fields.pins,
            is_encrypted: fields.encrypted,
            retention_seconds: fields
                .retention
                .and_then(|it| it.seconds.or(it.days.map(|days| days.saturating_mul(86_400)))),
            ..blank
        }
    }

    /// Returns what the conversation adds to the unread total, as `(messages, conversations)`.
    pub(super) fn share_of_total(&self) -> (u64, u64) {
        let messages = match self.notifications {
            NotificationLevel::All => self.unread,
            NotificationLevel::Mentions => self.unread_mentions,
            NotificationLevel::Muted => return (0, 0),
        };
        (messages, u64::from(messages > 0 || self.is_marked_unread))
    }
}

/// A row of the list, with the additional state that views need.
#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) conversation: Conversation,
    /// The messages up to this seq have expired, or the user has deleted them.
    pub(super) gone_up_to: u64,
    /// Whether lists omit the conversation, because the user has deleted it and no message has been
    /// written since.
    pub(super) is_hidden: bool,
}

impl Row {
    fn new(shared: &Shared, list: &ListState, queue: &Queue, address: &Address) -> Row {
        let mut row = match list.entries.get(&address.id) {
            None => {
                Row { conversation: Conversation::blank(address), gone_up_to: 0, is_hidden: false }
            }
            Some(entry @ Entry { fields, .. }) => Row {
                conversation: Conversation::of_entry(&shared.user, entry),
                gone_up_to: fields.expired_up_to.max(fields.cleared_up_to.unwrap_or(0)),
                is_hidden: fields.hidden,
            },
        };
        let conversation = &mut row.conversation;
        let recent_ms = list.recent.get(&address.id).map_or(0, |recent| recent.at_ms);
        conversation.active_at_ms = conversation.active_at_ms.max(recent_ms);
        conversation.is_unavailable = list.unavailable.contains_key(&address.id);
        for (_, work) in queue.all().filter(|(other, _)| other.id == address.id) {
            row.anticipate(work);
        }
        row
    }

    /// Applies a queued job to the row, so that the row already shows the job's result.
    fn anticipate(&mut self, work: &Work) {
        let row = &mut self.conversation;
        match work {
            Work::Mark(Mark::Pinned(is_set)) => row.is_pinned = *is_set,
            Work::Mark(Mark::Archived(is_set)) => row.is_archived = *is_set,
            Work::Mark(Mark::Unread(is_set)) => row.is_marked_unread = *is_set,
            Work::Mark(Mark::Notifications(level)) => row.notifications = *level,
            Work::Mark(Mark::Cleared(up_to)) => {
                self.gone_up_to = self.gone_up_to.max(*up_to);
                row.pinned_messages.retain(|seq| seq > up_to);
                if *up_to >= row.last_seq {
                    (self.is_hidden, row.last_message, row.read_up_to) = (true, None, *up_to);
                    (row.unread, row.unread_mentions, row.is_marked_unread) = (0, 0, false);
                }
            }
            Work::Change {
                seq,
                change: change @ (MessageChange::Pin(_) | MessageChange::Delete),
                ..
            } => {
                let pins = &mut row.pinned_messages;
                pins.retain(|other| other != seq);
                pins.extend(matches!(change, MessageChange::Pin(true)).then_some(*seq));
                pins.sort_unstable();
            }
            Work::Change { .. } | Work::Send(_) => {}
        }
    }

    /// Updates the row from the newest stored messages, which are in ascending order.
    fn add_stored(
        &mut self,
        shared: &Shared,
        address: &Address,
        stored: &[frames::Message],
        progress: &ConversationProgress,
    ) {
        let row = &mut self.conversation;
        let shown =
            stored.iter().filter_map(|message| Message::new(&shared.user, address, message));
        let mut shown = Vec::from_iter(shown.filter(|message| message.seq > self.gone_up_to));
        let (entry_read, entry_last) = (row.read_up_to, row.last_seq);
        let stored_last = stored.last().map_or(0, |message| message.seq);
        row.read_up_to = entry_read.max(progress.local.read.0);
        row.last_seq = entry_last.max(stored_last);
        let (mut unread, mut mentions) = (row.unread, row.unread_mentions);
        for message in shown.iter().filter(|it| it.is_countable() && it.seq > entry_read) {
            let is_unread = u64::from(message.seq > row.read_up_to);
            let was_counted = u64::from(message.seq <= entry_last);
            unread = (unread + is_unread).saturating_sub(was_counted);
            if message.mentions_user(&shared.user) {
                // If the cluster already counted this mention, subtract it to avoid counting it
                // twice. The cluster cannot see the mentions in encrypted messages, so it can only
                // have counted the mention if the message is plaintext.
                let is_plaintext = message.encryption == MessageEncryption::Plaintext;
                mentions =
                    (mentions + is_unread).saturating_sub(was_counted * u64::from(is_plaintext));
            }
        }
        // Cap `unread` at the number of messages after the read position. The loop above subtracts
        // only those newly read messages that are in the store, so `unread` can still be too high.
        row.unread = unread.min(row.last_seq.saturating_sub(row.read_up_to));
        row.unread_mentions = mentions.min(row.unread);
        row.is_unread_capped &= row.unread > 0;
        self.is_hidden &= shown.is_empty() && row.pending_count == 0;
        if stored_last >= entry_last || row.last_message.is_none() {
            row.last_message = shown.pop().or(row.last_message.take());
        }
        // In an encrypted conversation, omit the last message if it is plaintext. The row shows
        // only a preview, which cannot warn the user that the message was not encrypted.
        let is_encrypted = row.is_encrypted;
        row.last_message =
            row.last_message.take().map(|it| it.with_progress(progress, None)).filter(|it| {
                !is_encrypted || it.is_deleted || it.encryption != MessageEncryption::Plaintext
            });
    }
}

/// What the store has for one row.
struct StoredPart {
    progress: ConversationProgress,
    newest: UnfoldedPage,
    pending: u64,
    draft: Option<Draft>,
}

pub(super) fn draft_key(id: ConversationId) -> String {
    format!("draft/{id}")
}

/// Builds the rows of these conversations. The store and the keyring are each queried only once for
/// all of them.
pub(super) async fn read_rows(
    shared: &Shared,
    client: &Client,
    addresses: &[Address],
) -> Result<Vec<Row>> {
    if addresses.is_empty() {
        return Ok(Vec::new());
    }
    let mut rows = {
        let queue = shared.queue.lock();
        let list = shared.list.lock();
        Vec::from_iter(addresses.iter().map(|address| Row::new(shared, &list, &queue, address)))
    };
    let staged = Vec::from_iter(addresses.iter().map(|address| shared.staged_messages(address.id)));
    let wanted = Vec::from_iter(
        addresses.iter().zip(&rows).map(|(address, row)| (address.id, row.conversation.read_up_to)),
    );
    let parts = client.query_store(move |store| read_stored(store, &wanted)).await?;
    let fold = |keys: Option<&mut Keyring>| {
        let keys = keys.as_deref();
        let fold = |StoredPart { progress, newest, pending, draft }| {
            let id = progress.conversation;
            let is_encrypted = keys.is_some_and(|keys| keys.is_encrypted(id) == Some(true));
            (progress, newest.fold(keys).messages, pending, draft, is_encrypted)
        };
        Vec::from_iter(parts.into_iter().map(fold))
    };
    let parts = client.with_optional_keys(fold).await?;
    for (index, (progress, messages, pending, draft, is_encrypted)) in parts.into_iter().enumerate()
    {
        let (row, address) = (&mut rows[index], &addresses[index]);
        let staged = staged[index].iter().filter(|message| message.failure.is_none()).count();
        row.conversation.pending_count = pending + staged as u64;
        row.conversation.draft = draft;
        row.conversation.is_encrypted |= is_encrypted;
        row.add_stored(shared, address, &messages, &progress);
        if let Some(last) = &mut row.conversation.last_message {
            shared.queue.lock().apply_changes(shared.user.as_str(), address.id, last);
        }
    }
    Ok(rows)
}

pub(super) async fn read_row(shared: &Shared, client: &Client, address: &Address) -> Result<Row> {
    Ok(read_rows(shared, client, std::slice::from_ref(address)).await?.remove(0))
}

/// Reads what the store has for each conversation in `wanted`. Each item of `wanted` is a
/// conversation id and the user's read position according to the cluster's list entry.
fn read_stored(
    store: &mut dyn Store,
    wanted: &[(ConversationId, u64)],
) -> std::result::Result<Vec<StoredPart>, StoreError> {
    let outbox = store.pending()?;
    let mut parts = Vec::new();
    for &(id, read) in wanted {
        let last = store.history(id, None, 1)?.messages.pop().map_or(0, |message| message.seq);
        let count = last.saturating_sub(read).clamp(1, COUNTED_MESSAGES_MAX);
        let pending =
            outbox.iter().filter(|send| send.conversation == id && send.relation().is_none());
        parts.push(StoredPart {
            progress: store.progress(id)?,
            // Read one extra message, because the last one may be an MLS handshake, which is not
            // shown.
            newest: timeline::page(store, id, None::<Seq>, count as usize + 1)?,
            pending: pending.count() as u64,
            draft: values::read(store, &draft_key(id))?,
        });
    }
    Ok(parts)
}
