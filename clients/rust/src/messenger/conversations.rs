//! The API for the conversation list, the total unread count, and the user's settings for each
//! conversation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_types::conversations as api;
use chat::{ConversationId, Seq};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::json;
use transport::http::Method;

use super::conversation::{Row, draft_key, read_row, read_rows};
use super::list::{self, ListState, PAGE_MAX};
use super::peer::{Address, parse_conversation};
use super::queue::{Mark, Queue, Work};
use super::shared::{Scope, Shared, flag_request, json_request};
use super::view::{Edit, Fetch, Reading, View, ViewHandle};
use super::{
    Conversation, ConversationFilter, Draft, Messenger, NotificationLevel, Peer, Result,
    Subscription, SynodError, UnreadTotal, Watcher, values,
};
use crate::conversation_list::page_path;
use crate::core::Confirmation;
use crate::rest::encode_segment;
use crate::task::Command;

/// How many conversations `mark_all_read` confirms at the same time.
const CONFIRMATIONS_MAX: usize = 8;

/// The user's conversations.
///
/// Marking as read or unread, pinning, archiving, setting the notification level and deleting are
/// queued: they show at once, also offline, and then reach the user's other devices.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger) -> Result<()> {
/// let filter = ConversationFilter { archived: Some(false), ..ConversationFilter::default() };
/// let list = messenger.conversations().list(filter, 30)?;
/// let (mut updates, mut rows) = (list.subscribe(), Vec::new());
/// while let Some(update) = updates.next().await {
///     update.diffs.into_iter().for_each(|diff| diff.apply(&mut rows));
///     for row in &rows {
///         println!("{}: {} unread", row.name, row.unread);
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Conversations(pub(super) Messenger);

/// The result of a search for conversations by name.
#[derive(Debug, Clone, PartialEq)]
pub struct FoundConversations {
    /// The matches, most recently active first.
    pub conversations: Vec<Conversation>,
    /// If this is set, pass it as `after` to continue the search. One request searches about 8,000
    /// conversations.
    pub next: Option<String>,
}

impl Conversations {
    /// Returns a list of the conversations that match `filter`, most recently active first.
    ///
    /// The list starts with `page_size` conversations, from 1 to 100. Its cost does not depend on
    /// how many conversations the account has.
    ///
    /// Pinning does not change the order. To show pinned conversations on top, use two lists, with
    /// `pinned` set to true and to false.
    pub fn list(&self, filter: ConversationFilter, page_size: u32) -> Result<ConversationList> {
        if !(1..=PAGE_MAX).contains(&page_size) {
            return Err(SynodError::invalid("page_size", format!("must be from 1 to {PAGE_MAX}")));
        }
        let shared = &self.0.shared;
        let _registered = {
            let list = shared.list.lock();
            [list.views.clone(), list.list_views.clone()]
        };
        shared.list_due.notify_one();
        let view = ListView {
            filter,
            page_size,
            wanted: page_size as usize,
            rows: BTreeMap::new(),
            _registered,
        };
        Ok(ConversationList(ViewHandle::spawn(shared, view)))
    }

    /// Returns a watcher that yields the current unread total and then each update of it.
    ///
    /// While offline, the value is the last total that the cluster reported, adjusted for the
    /// messages that have arrived or been read since.
    pub fn watch_unread_total(&self) -> Watcher<UnreadTotal> {
        let shared = &self.0.shared;
        let _registered = {
            let list = shared.list.lock();
            [list.views.clone(), list.total_views.clone()]
        };
        shared.list_due.notify_one();
        Watcher::new(ViewHandle::spawn(shared, TotalView { _registered }).latest)
    }

    /// Returns one conversation, or nothing if the user has none with this peer. It asks the cluster
    /// while online, and otherwise returns what this device has.
    pub async fn get(&self, peer: &Peer) -> Result<Option<Conversation>> {
        self.get_by_id(&self.0.shared.address(peer)?.id.to_string()).await
    }

    /// Like `get`, for the id in a push notification or an event.
    pub async fn get_by_id(&self, conversation_id: &str) -> Result<Option<Conversation>> {
        let (shared, id) = (&self.0.shared, parse_conversation(conversation_id)?);
        let known = || {
            let list = shared.list.lock();
            let recent = list.recent.get(&id).map(|recent| &recent.address);
            list.entries.get(&id).map(|entry| &entry.address).or(recent).cloned()
        };
        if shared.is_online() || known().is_none() {
            match shared
                .with_online_client(
                    |client| async move { list::fetch_entry(shared, &client, id).await },
                )
                .await
            {
                Err(error) if known().is_none() => return Err(error),
                Ok(false) => return Ok(None),
                _ => {}
            }
        }
        let Some(address) = known() else { return Ok(None) };
        Ok(Some(read_row(shared, &shared.client()?, &address).await?.conversation))
    }

    /// Asks the cluster for the conversations whose name matches `query`.
    ///
    /// Each word of `query` must be the start of a word in the name, ignoring case and accents: "ro
    /// bi" finds "Road bike".
    pub async fn find(&self, query: &str, after: Option<String>) -> Result<FoundConversations> {
        if query.trim().is_empty() {
            return Err(SynodError::invalid("query", "must not be empty"));
        }
        let shared = &self.0.shared;
        let path = page_path(&ConversationFilter::default(), after.as_deref(), PAGE_MAX / 2);
        let path = format!("{path}&q={}", encode_segment(query));
        shared
            .with_online_client(|client| async move {
                let page = list::fetch_found(shared, &client, &path).await?;
                let addresses = Vec::from_iter(
                    page.conversations.iter().filter_map(|it| address_of(shared, it)),
                );
                let rows = read_rows(shared, &client, &addresses).await?;
                let conversations = rows.into_iter().map(|row| row.conversation).collect();
                Result::Ok(FoundConversations { conversations, next: page.next_after })
            })
            .await
    }

    /// Marks the message `seq` and all before it as read, and removes the mark of `set_marked_unread`.
    pub async fn mark_read(&self, peer: &Peer, seq: u64) -> Result<()> {
        let shared = &self.0.shared;
        let (address, client) = (shared.address(peer)?, shared.client()?);
        let row = read_row(shared, &client, &address).await?.conversation;
        let seq = seq.min(row.last_seq);
        if seq > 0 {
            let reached = Confirmation { seq: Seq(seq), read: true };
            client
                .command(Command::Confirm { conversation: address.id, reached, reply: None })
                .await?;
        }
        if seq > row.read_up_to {
            let record = {
                let mut list = shared.list.lock();
                if list.entries.contains_key(&address.id) {
                    list.progress.read_ahead.insert(row.id, seq);
                }
                list.progress_record()
            };
            values::write(&client, vec![record]).await?;
        }
        if row.is_marked_unread {
            self.mark(peer, Mark::Unread(false)).await?;
        }
        Ok(())
    }

    /// Marks every conversation as read. It needs the network, and is safe to repeat if it fails.
    pub async fn mark_all_read(&self) -> Result<()> {
        let shared = &self.0.shared;
        let filter = ConversationFilter { unread: Some(true), ..ConversationFilter::default() };
        shared
            .with_client(|client| async move {
                let client = &client;
                let mark = |entry: api::Conversation| async move {
                    let Some(Address { id, .. }) = address_of(shared, &entry) else {
                        return Ok(());
                    };
                    if entry.unread > 0 {
                        client.confirm(id, Seq(entry.last_sequence), true).await?;
                    }
                    if entry.marked_unread {
                        shared
                            .send_request(flag_request(
                                format!("/v1/conversations/{id}/unread"),
                                false,
                            ))
                            .await?;
                    }
                    shared.refetch_entry_if_known(id);
                    Result::Ok(())
                };
                let mut after = None;
                loop {
                    let page = client.conversations(&filter, after.as_deref(), PAGE_MAX).await?;
                    futures::stream::iter(page.conversations)
                        .map(Ok)
                        .try_for_each_concurrent(CONFIRMATIONS_MAX, mark)
                        .await?;
                    after = page.next_after;
                    if after.is_none() {
                        return Result::Ok(());
                    }
                }
            })
            .await
    }

    /// Marks a conversation as unread, as a reminder, until the user reads it on any device. The
    /// receipts that others see do not change.
    pub async fn set_marked_unread(&self, peer: &Peer, is_marked: bool) -> Result<()> {
        self.mark(peer, Mark::Unread(is_marked)).await
    }

    /// Pins a conversation, or unpins it.
    pub async fn set_pinned(&self, peer: &Peer, is_pinned: bool) -> Result<()> {
        self.mark(peer, Mark::Pinned(is_pinned)).await
    }

    /// Archives a conversation, or takes it out of the archive. Its messages still count as unread.
    pub async fn set_archived(&self, peer: &Peer, is_archived: bool) -> Result<()> {
        self.mark(peer, Mark::Archived(is_archived)).await
    }

    /// Sets which of a conversation's messages notify the user.
    pub async fn set_notifications(&self, peer: &Peer, level: NotificationLevel) -> Result<()> {
        self.mark(peer, Mark::Notifications(level)).await
    }

    /// Permanently deletes a conversation's messages for this user only, on all of their devices.
    ///
    /// Lists omit the conversation until its next message. Messages that this device does not know
    /// of yet are kept.
    pub async fn delete_history(&self, peer: &Peer) -> Result<()> {
        let shared = &self.0.shared;
        let (address, client) = (shared.address(peer)?, shared.client()?);
        if !shared.list.lock().entries.contains_key(&address.id) && shared.is_online() {
            self.get(peer).await?;
        }
        let up_to = read_row(shared, &client, &address).await?.conversation.last_seq;
        let id = address.id;
        let records = vec![crate::store::Record::Expired { conversation: id, up_to: Seq(up_to) }];
        shared.push_job(address, Work::Mark(Mark::Cleared(up_to)), None, records).await?;
        shared.list.lock().recent.remove(&id);
        shared.notify(Scope::Conversation(id));
        Ok(())
    }

    /// Makes messages disappear after `seconds`, or keeps them if that is not set.
    ///
    /// In a group, only an owner may do this, and it also erases existing messages. In a direct
    /// conversation, it applies to later messages.
    pub async fn set_retention(&self, peer: &Peer, seconds: Option<u64>) -> Result<()> {
        let id = self.0.shared.address(peer)?.id;
        let path = format!("/v1/conversations/{id}/retention");
        self.0
            .shared
            .send_request(json_request(Method::PUT, path, &json!({ "seconds": seconds })))
            .await?;
        self.0.shared.refetch_entry_if_known(id);
        Ok(())
    }

    /// Returns what the user was writing in a conversation on this device.
    pub async fn draft(&self, peer: &Peer) -> Result<Option<Draft>> {
        values::load(&self.0.shared.client()?, draft_key(self.0.shared.address(peer)?.id)).await
    }

    /// Stores a draft on this device; an empty one deletes it. Sending a message outside a thread
    /// deletes it too.
    pub async fn save_draft(&self, peer: &Peer, draft: Draft) -> Result<()> {
        let id = self.0.shared.address(peer)?.id;
        let is_empty = draft == Draft::default();
        let record = if is_empty {
            values::delete(draft_key(id))
        } else {
            values::put(draft_key(id), &draft)
        };
        values::write(&self.0.shared.client()?, vec![record]).await?;
        self.0.shared.notify(Scope::Conversation(id));
        Ok(())
    }

    async fn mark(&self, peer: &Peer, mark: Mark) -> Result<()> {
        let shared = &self.0.shared;
        shared.push_job(shared.address(peer)?, Work::Mark(mark), None, Vec::new()).await
    }
}

pub(super) fn address_of(shared: &Shared, entry: &api::Conversation) -> Option<Address> {
    Address::of_names(&shared.user, entry.user_id.as_deref(), entry.group_id.as_deref())
}

/// The first rows of the conversation list, kept up to date. Drop this value when the list is no
/// longer on screen.
#[derive(Debug)]
pub struct ConversationList(ViewHandle<ListView>);

/// The state of a list that an application shows besides the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListStatus {
    /// Whether there may be conversations after the last row.
    pub has_more: bool,
    /// Whether the rows come only from this device's store, because the cluster has not answered
    /// since the client started or resumed.
    pub is_local: bool,
}

impl ConversationList {
    /// Subscribes to the list. The subscription first yields the current rows, and then each change
    /// to them.
    pub fn subscribe(&self) -> Subscription<Conversation, ListStatus> {
        Subscription::new(self.0.latest.clone(), |row| &row.id)
    }

    /// Adds a page of rows at the end, and returns when the subscriptions can see them.
    pub async fn load_more(&self) -> Result<()> {
        self.0
            .edit(|view| view.wanted = view.wanted.min(view.rows.len()) + view.page_size as usize)
            .await
    }
}

struct ListView {
    filter: ConversationFilter,
    page_size: u32,
    /// How many rows to show.
    wanted: usize,
    /// The rows from the previous read that have not changed since.
    rows: BTreeMap<ConversationId, Option<Row>>,
    _registered: [list::ViewCount; 2],
}

impl ListView {
    /// Returns the conversations that may belong to the list, most recently active first.
    ///
    /// A conversation that is older than the last fetched page is left out, even if the client has
    /// its entry. Other conversations may lie between that page and this conversation, so including
    /// it could leave a gap in the list.
    fn candidates(&self, list: &ListState, queue: &Queue) -> Vec<Address> {
        let cursor = list.cursor(&self.filter);
        let oldest_ms = cursor.filter(|it| it.next_after.is_some()).map_or(0, |it| it.oldest_ms);
        // A change such as pinning or archiving a conversation may still be queued, so that the
        // cluster's entry does not reflect it yet. Keep a conversation with such a queued mark as a
        // candidate. `shows` decides later, from the finished row, whether it matches the filter.
        let marks = queue.all().filter(|(_, work)| matches!(work, Work::Mark(_)));
        let marked = BTreeSet::from_iter(marks.map(|(address, _)| address.id));
        let ConversationFilter { pinned, archived, unread, tag } = &self.filter;
        let mut found = Vec::new();
        for (id, entry) in &list.entries {
            let (fields, recent) = (&entry.fields, list.recent.get(id));
            let may_be_unread = fields.unread > 0 || fields.marked_unread || recent.is_some();
            let may_be_read = fields.unread == 0
                || list.progress.read_ahead.contains_key(&fields.conversation_id.0);
            let has_marks = pinned.is_none_or(|pinned| pinned == fields.pinned)
                && archived.is_none_or(|archived| archived == fields.archived)
                && unread.is_none_or(|unread| if unread { may_be_unread } else { may_be_read });
            let at_ms = entry.active_at_ms.max(recent.map_or(0, |recent| recent.at_ms));
            if (!fields.hidden || recent.is_some())
                && at_ms >= oldest_ms
                && (has_marks || marked.contains(id))
                && tag.as_ref().is_none_or(|tag| fields.tags.contains(tag))
            {
                found.push((at_ms, &entry.address));
            }
        }
        // Add the conversations whose list entry has not been fetched from the cluster. Assume that
        // such a conversation has no tags. Treat it as pinned or archived only if a request to pin
        // or archive it is queued on this device.
        let needs_mark = *pinned == Some(true) || *archived == Some(true);
        let recent = list.recent.values().map(|recent| (recent.at_ms, &recent.address));
        let unavailable = list.unavailable.values().filter(|it| !list.recent.contains_key(&it.id));
        let others = recent.chain(unavailable.map(|address| (0, address)));
        found.extend(others.filter(|(_, Address { id, .. })| {
            tag.is_none() && !list.entries.contains_key(id) && (!needs_mark || marked.contains(id))
        }));
        found.sort_by_key(|(at_ms, address)| Reverse((*at_ms, address.id)));
        found.into_iter().take(self.wanted + 1).map(|(_, address)| address.clone()).collect()
    }

    fn shows(&self, row: &Row) -> bool {
        let (filter, shown) = (&self.filter, &row.conversation);
        let is_unread = shown.unread > 0 || shown.is_marked_unread;
        !row.is_hidden
            && filter.unread.is_none_or(|unread| unread == is_unread)
            && filter.pinned.is_none_or(|pinned| pinned == shown.is_pinned)
            && filter.archived.is_none_or(|archived| archived == shown.is_archived)
    }
}

impl View for ListView {
    type Item = Conversation;
    type Status = ListStatus;

    fn note(&mut self, scope: Scope) -> bool {
        for (_, row) in self.rows.iter_mut().filter(|(id, _)| scope.concerns(**id)) {
            *row = None;
        }
        scope != Scope::Presence
    }

    async fn read(&mut self, shared: &Arc<Shared>) -> Result<Reading<Self>> {
        let client = shared.client()?;
        let (mut addresses, cursor, is_synced) = {
            let queue = shared.queue.lock();
            let list = shared.list.lock();
            (self.candidates(&list, &queue), list.cursor(&self.filter).cloned(), list.is_synced)
        };
        let has_more_stored = addresses.len() > self.wanted;
        addresses.truncate(self.wanted);
        let is_missing = |address: &&Address| !matches!(self.rows.get(&address.id), Some(Some(_)));
        let missing = Vec::from_iter(addresses.iter().filter(is_missing).cloned());
        let read = read_rows(shared, &client, &missing).await?;
        let mut rows = std::mem::take(&mut self.rows);
        rows.extend(missing.iter().map(|address| address.id).zip(read.into_iter().map(Some)));
        self.rows = addresses.iter().filter_map(|address| rows.remove_entry(&address.id)).collect();
        let shown = addresses.iter().filter_map(|address| self.rows.get(&address.id)?.as_ref());
        let items =
            shown.filter(|row| self.shows(row)).map(|row| row.conversation.clone()).collect();
        let has_next_page = cursor.as_ref().is_none_or(|cursor| cursor.next_after.is_some());
        let is_short = cursor.is_none() || has_next_page && addresses.len() < self.wanted;
        let fetch = is_short.then(|| -> Fetch<Self> {
            let (shared, filter, limit) = (shared.clone(), self.filter.clone(), self.page_size);
            Box::pin(async move {
                let shared = &shared;
                shared
                    .with_client(|client| async move {
                        list::fetch_page(shared, &client, &filter, limit).await
                    })
                    .await?;
                Ok(Box::new(|_: &mut Self| {}) as Edit<Self>)
            })
        });
        let is_local = cursor.is_none() || !is_synced;
        let status =
            ListStatus { has_more: has_more_stored || has_next_page && cursor.is_some(), is_local };
        Ok(Reading { items, status, fetch, expires_at: None })
    }
}

struct TotalView {
    _registered: [list::ViewCount; 2],
}

impl View for TotalView {
    type Item = ();
    type Status = UnreadTotal;

    fn note(&mut self, scope: Scope) -> bool {
        scope != Scope::Presence
    }

    /// Computes the unread total, starting from the cluster's total.
    ///
    /// This device may have newer information about a conversation than the cluster's list entry
    /// has. For each such conversation, the entry's unread count is taken out of the total, and the
    /// locally computed count is added instead.
    async fn read(&mut self, shared: &Arc<Shared>) -> Result<Reading<Self>> {
        let client = shared.client()?;
        let (mut total, addresses, counted) = {
            let queue = shared.queue.lock();
            let list = shared.list.lock();
            let mut ids = BTreeSet::from_iter(queue.all().map(|(address, _)| address.id));
            ids.extend(list.recent.keys());
            ids.extend(
                list.progress.read_ahead.keys().filter_map(|id| id.parse::<ConversationId>().ok()),
            );
            let has_hidden_mentions = |fields: &api::Conversation| {
                fields.encrypted
                    && fields.unread > 0
                    && fields.notifications == api::NotificationLevel::Mentions
            };
            ids.extend(
                list.entries
                    .iter()
                    .filter(|(_, it)| has_hidden_mentions(&it.fields))
                    .map(|(id, _)| id),
            );
            // Skip conversations without a list entry. Without the entry, the client does not know
            // how many of their messages the cluster's total includes, or what their notification
            // level is.
            let entries = Vec::from_iter(ids.iter().filter_map(|id| list.entries.get(id)));
            let counted =
                entries.iter().map(|it| Conversation::of_entry(&shared.user, it).share_of_total());
            let addresses = Vec::from_iter(entries.iter().map(|entry| entry.address.clone()));
            (list.progress.total.unwrap_or_default(), addresses, Vec::from_iter(counted))
        };
        for (row, counted) in read_rows(shared, &client, &addresses).await?.iter().zip(counted) {
            let share = row.conversation.share_of_total();
            total.messages = total.messages.saturating_add(share.0).saturating_sub(counted.0);
            total.conversations =
                total.conversations.saturating_add(share.1).saturating_sub(counted.1);
        }
        Ok(Reading::of_status(total))
    }
}
