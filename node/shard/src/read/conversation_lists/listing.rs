//! Reads a page of a user's conversations, most recently active first.
//!
//! The user's shard supplies the list. The shards of its conversations then supply, concurrently,
//! the times by which it is sorted and the summaries of one page. A conversation whose shard is
//! unavailable has neither, so the page names it separately. Whenever a shard fails or returns, the
//! pages together list or name every conversation.

use std::cmp::Reverse;
use std::sync::Arc;

use chat::{
    ConversationId, ConversationKind, ConversationListEntry, ConversationView, CustomData,
    EncryptedPayload, Handshake, ListTarget, Message, MessagePatch, MlsContent, Seq, Timestamp,
    UserId,
};
use proto::DeliveryStatus;
use proto::Problem;
use serde::{Deserialize, Serialize};
use store::StoreError;

use super::ConversationLists;
use crate::read::history::batch::{Batch, KeyRead, read_available};
use crate::read::history::scan::{PAGE_BYTES_MAX, PageSize, message_bytes};
use crate::read::history::{self, CountFor, DeliveryStatuses, Direction, MessageRange, Unread};
use crate::read::query::{LocalShard, Query, QueryError, QueryServer, Recency, Shards};
#[cfg(feature = "testing")]
use crate::routing::rpc::SimulatedField;
use crate::state::ShardReader;

/// Sort key of the list: time of the last activity, with the id as a tie-breaker so that pages
/// neither skip nor repeat entries.
pub type SortKey = (Timestamp, ConversationId);

/// A page of a user's conversations.
pub struct ListPage {
    /// Each conversation, with the user's own flags.
    pub entries: Vec<(ConversationSummary, ListEntry)>,
    /// The conversations that may belong on this page, but whose shards are unavailable.
    pub unavailable: Vec<ListEntry>,
    /// The cursor for the following page, if there is one.
    pub next_after: Option<SortKey>,
}

pub(super) fn register_queries(server: &QueryServer) {
    server.register::<ReadUserList>();
    server.register::<Batch<ReadLastActivity>>();
    server.register::<Batch<ReadSummary>>();
    server.register::<Batch<CountUnread>>();
}

/// A user's unread messages in all conversations that they have not muted.
#[derive(Default)]
pub struct UnreadTotal {
    /// The sum. It is capped if any conversation's count is, or if a shard is unavailable.
    pub messages: Unread,
    /// The conversations that have any.
    pub conversations: u64,
}

/// Counts the unread messages of `user`.
///
/// # Errors
/// `unavailable` if the user's shard cannot be read.
pub async fn unread_total(
    shards: &Shards,
    user: &UserId,
    recency: Recency,
    purpose: CountFor,
) -> Result<UnreadTotal, Problem> {
    let list = shards.query_with(recency, ReadUserList { user: user.clone() }).await?;
    let ids: Vec<_> = list.entries.iter().filter(|entry| !entry.muted).map(|it| it.id).collect();
    let read = CountUnread { user: user.clone(), purpose };
    let mut total = UnreadTotal::default();
    for unread in read_available(shards, recency, &read, &ids).await? {
        let Unread { count, is_capped } = unread.unwrap_or(Unread { count: 0, is_capped: true });
        total.messages.count += count;
        total.messages.is_capped |= is_capped;
        total.conversations += u64::from(count > 0);
    }
    Ok(total)
}

#[derive(Clone, Serialize, Deserialize)]
struct CountUnread {
    user: UserId,
    purpose: CountFor,
}

impl KeyRead for CountUnread {
    const NAME: &'static str = "count_unread";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 4;
    const KEYS_PER_QUERY: usize = 256;
    type Key = ConversationId;
    type Value = Unread;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(&self, replica: &ShardReader, id: &ConversationId) -> Result<Unread, StoreError> {
        let Some(view) = replica.view(*id, &[&self.user])? else { return Ok(Unread::default()) };
        history::unread_count(replica, *id, &view, &self.user, self.purpose)
    }
}

impl ConversationLists {
    /// Returns up to `limit` of the conversations of `user` that follow `after`. `recency` applies to
    /// the list and to the summaries; the order comes from monotonic reads.
    ///
    /// # Errors
    /// `unavailable` if the user's shard cannot be read.
    pub async fn page(
        &self,
        user: &UserId,
        after: Option<SortKey>,
        limit: usize,
        recency: Recency,
    ) -> Result<ListPage, Problem> {
        let _scan = self.scan_locks.lock(user).await;
        let UserList { mut entries, .. } =
            self.shards.query_with(recency, ReadUserList { user: user.clone() }).await?;
        // A list that fits one page is sorted by its summaries, which saves a round trip.
        let is_whole_list = after.is_none() && entries.len() <= limit;
        let mut unavailable = Vec::new();
        if !is_whole_list {
            unavailable = self.sort_by_activity(&mut entries).await?;
            entries.retain(|entry| after.is_none_or(|after| entry.sort_key() < after));
        }
        let has_more = entries.len() > limit;
        entries.truncate(limit);
        let mut next_after = entries.last().filter(|_| has_more).map(ListEntry::sort_key);
        let ids: Vec<ConversationId> = entries.iter().map(|entry| entry.id).collect();
        let read = ReadSummary { user: user.clone() };
        let summaries = read_available(&self.shards, recency, &read, &ids).await?;
        let mut listed: Vec<(ConversationSummary, ListEntry)> = Vec::new();
        for (entry, summary) in entries.into_iter().zip(summaries) {
            match summary {
                Some(summary) => listed.extend(summary.map(|summary| (summary, entry))),
                None => unavailable.push(entry),
            }
        }
        if is_whole_list {
            listed.iter_mut().for_each(|(summary, entry)| entry.at = summary.view.head.last_at);
            listed.sort_by_key(|(_, entry)| Reverse(entry.sort_key()));
        }
        let count = listed.len();
        let mut size = PageSize::new(PAGE_BYTES_MAX);
        listed.retain(|(summary, _)| size.try_add(summary.response_bytes()));
        if listed.len() < count {
            next_after = listed.last().map(|(_, entry)| entry.sort_key());
        }
        Ok(ListPage { entries: listed, unavailable, next_after })
    }

    /// Sorts `entries`. Removes and returns those whose shards are unavailable.
    async fn sort_by_activity(
        &self,
        entries: &mut Vec<ListEntry>,
    ) -> Result<Vec<ListEntry>, Problem> {
        let ids: Vec<ConversationId> = entries.iter().map(|entry| entry.id).collect();
        let times =
            read_available(&self.shards, Recency::Monotonic, &ReadLastActivity {}, &ids).await?;
        let mut unavailable = Vec::new();
        for (entry, time) in std::mem::take(entries).into_iter().zip(times) {
            match time {
                Some(last_at) => {
                    entries.push(ListEntry { at: last_at.unwrap_or(entry.at), ..entry })
                }
                None => unavailable.push(entry),
            }
        }
        entries.sort_unstable_by_key(|entry| Reverse(entry.sort_key()));
        Ok(unavailable)
    }
}

/// Reads what a user's shard contributes to a scan of their conversations.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadUserList {
    pub(super) user: UserId,
}

#[derive(Serialize, Deserialize)]
pub(super) struct UserList {
    pub(super) entries: Vec<ListEntry>,
    /// Whether any device is signed in.
    pub(super) has_session: bool,
}

/// What a user's own shard knows of one of their conversations.
#[derive(Serialize, Deserialize)]
pub struct ListEntry {
    /// The listed conversation.
    pub id: ConversationId,
    /// The other user, or the group.
    pub to: ListTarget,
    /// When the entry was added or, once the list is sorted, the conversation's last activity.
    at: Timestamp,
    /// Whether the user has muted it.
    pub muted: bool,
    /// Whether the user has pinned it.
    pub pinned: bool,
    /// Whether the user has archived it.
    pub archived: bool,
    #[cfg(feature = "testing")]
    #[serde(skip_deserializing, skip_serializing_if = "SimulatedField::is_absent")]
    simulated: SimulatedField,
}

impl ListEntry {
    fn sort_key(&self) -> SortKey {
        (self.at, self.id)
    }
}

impl Query for ReadUserList {
    const NAME: &'static str = "user_list";
    type Output = UserList;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<UserList, QueryError> {
        let entries = shard.list_entries(&self.user)?.into_iter();
        Ok(UserList {
            entries: entries
                .map(|(id, ConversationListEntry { to, at, muted, pinned, archived, .. })| {
                    ListEntry {
                        id,
                        to,
                        at,
                        muted,
                        pinned,
                        archived,
                        #[cfg(feature = "testing")]
                        simulated: Default::default(),
                    }
                })
                .collect(),
            has_session: !shard.devices(&self.user)?.is_empty(),
        })
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct ReadLastActivity {}

impl KeyRead for ReadLastActivity {
    const NAME: &'static str = "list_last_activity";
    const KEYS_PER_YIELD: usize = 64;
    const KEYS_PER_QUERY: usize = 1024;
    type Key = ConversationId;
    type Value = Option<Timestamp>;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(
        &self,
        replica: &ShardReader,
        id: &ConversationId,
    ) -> Result<Option<Timestamp>, StoreError> {
        Ok(replica.head(*id)?.map(|head| head.last_at))
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct ReadSummary {
    user: UserId,
}

impl KeyRead for ReadSummary {
    const NAME: &'static str = "list_summaries";
    const IS_BACKGROUND: bool = true;
    const KEYS_PER_YIELD: usize = 1;
    const KEYS_PER_QUERY: usize = history::LIMIT_MAX as usize;
    type Key = ConversationId;
    type Value = Option<ConversationSummary>;

    fn slot(&self, id: &ConversationId) -> u16 {
        id.slot()
    }

    fn read(
        &self,
        replica: &ShardReader,
        id: &ConversationId,
    ) -> Result<Option<ConversationSummary>, StoreError> {
        ConversationSummary::read(replica, *id, &self.user)
    }
}

/// What a user's list shows of one conversation.
#[derive(Serialize, Deserialize)]
pub struct ConversationSummary {
    /// The conversation that is summarised.
    pub id: ConversationId,
    /// The conversation's view for the user.
    pub view: ConversationView,
    /// The application's data of a group.
    pub custom: Option<CustomData>,
    /// How many messages the user has not read.
    pub unread: Unread,
    /// Its newest message that the user may see.
    pub last_message: Option<LastMessage>,
}

/// The newest message that the user may see. A handshake has no key material, because a page of
/// handshakes would be very large.
#[derive(Serialize, Deserialize)]
pub struct LastMessage {
    /// The message as it was sent.
    pub message: Message,
    /// The message's edits, deletion and reactions, if it has any.
    pub patch: Option<MessagePatch>,
    /// Whether the recipients have received and read it.
    pub status: DeliveryStatus,
}

impl ConversationSummary {
    /// Returns about how many bytes its content takes in a response.
    fn response_bytes(&self) -> usize {
        let last = self.last_message.as_ref();
        last.map_or(0, |last| message_bytes(&last.message, last.patch.as_ref()))
            + self.custom.as_ref().map_or(0, |custom| custom.as_str().len())
    }

    /// Returns `None` if `user` is no longer a member.
    ///
    /// # Errors
    /// On a storage error.
    pub(crate) fn read(
        replica: &ShardReader,
        id: ConversationId,
        user: &UserId,
    ) -> Result<Option<Self>, StoreError> {
        let Some(view) = replica.view(id, &[user])? else { return Ok(None) };
        let Some(visible_from) = view.visible_from(user) else { return Ok(None) };
        let after = Seq(visible_from.0 - 1);
        let before = Some(view.head.last_seq.next());
        let span = MessageRange { after, before, limit: 1, direction: Direction::NewestFirst };
        let last = replica.messages(id, span)?.pop();
        let unread = history::unread_count(replica, id, &view, user, CountFor::Request)?;
        let is_group = matches!(view.head.kind, ConversationKind::Group { .. });
        let custom = if is_group { replica.group_custom(id)? } else { None };
        let last_message = last.map(|last| LastMessage::read(replica, &view, last)).transpose()?;
        Ok(Some(Self { id, view, custom, unread, last_message }))
    }
}

impl LastMessage {
    fn read(
        replica: &ShardReader,
        view: &ConversationView,
        mut message: Message,
    ) -> Result<Self, StoreError> {
        message.body.encrypted = message.body.encrypted.take().map(strip_key_material);
        let messages = std::slice::from_ref(&message);
        let mut patches = history::patches(replica, message.conversation, &view.head, messages)?;
        // Only a group's counts need the sender's progress.
        let statuses = match view.head.kind {
            ConversationKind::Direct { .. } => DeliveryStatuses::new(Some(view.clone())),
            ConversationKind::Group { .. } => DeliveryStatuses::read(replica, messages)?,
        };
        let patch = patches.remove(&message.seq);
        let status = statuses.status_of(&message);
        Ok(Self { message, patch, status })
    }
}

fn strip_key_material(payload: Arc<EncryptedPayload>) -> Arc<EncryptedPayload> {
    match &payload.content {
        MlsContent::Message(_) => payload,
        MlsContent::Handshake(handshake) => {
            let stripped = Handshake { change: handshake.change, ..Handshake::default() };
            Arc::new(EncryptedPayload {
                epoch: payload.epoch,
                content: MlsContent::Handshake(stripped),
                silent: payload.silent,
            })
        }
    }
}
