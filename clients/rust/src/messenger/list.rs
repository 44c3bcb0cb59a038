//! This device's copy of the top of the user's conversation list.
//!
//! An account may have 100,000 conversations, so the copy has only the pages that a view has asked
//! for. With the first page, the cluster returns a *sync token*. Given that token, it later returns
//! the entries that have changed since, and the next token. While a view is open, a task asks for
//! those changes whenever something has happened.
//!
//! An entry can lag behind its conversation: a message may arrive before the cluster's list shows
//! it, or while no view is open, and the user may write a message offline. Such a conversation is
//! called *recent*, and is moved to the top of the list at once. Once its entry has been fetched
//! again, it is *settled*, and the entry decides its position.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api_types::conversations::{self as api, ConversationPage};
use chat::ConversationId;
use futures::future::OptionFuture;
use proto::ProblemCode;
use proto::time::parse_rfc3339;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::message::written_at_ms;
use super::peer::Address;
use super::queue::Work;
use super::shared::{Backoff, Scope, Shared};
use super::{ConversationFilter, Result, UnreadTotal, values};
use crate::Client;
use crate::conversation_list::page_path;
use crate::store::Record;
use crate::task::Command;

/// The least time between two requests for changes.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// The most entries that a node returns at once.
pub(super) const PAGE_MAX: u32 = 100;
/// If there are more pages of changes than this, it is cheaper to discard the copy and fetch the
/// first page again.
const CHANGE_PAGES_MAX: usize = 10;
/// The maximum number of entries that one update fetches individually, with one request per entry.
const SINGLE_FETCHES_MAX: usize = 16;
/// The size limit of this device's copy of the conversation list. A copy with more entries is
/// discarded and fetched again, but only while no list is on screen.
const ENTRIES_MAX: usize = 5000;
/// The most conversations that are remembered as recent.
const RECENT_MAX: usize = 1000;

/// An entry as the cluster last reported it.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) address: Address,
    pub(super) fields: api::Conversation,
    pub(super) active_at_ms: u64,
}

/// How much of the list has been fetched for one filter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The cursor for fetching the next page, or `None` if the end of the list has been reached.
    pub(super) next_after: Option<String>,
    /// The fetched pages contain every entry that was active at this time or later.
    pub(super) oldest_ms: u64,
}

/// The part of the state that is stored under the key `list`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ListProgress {
    /// The sync token. `None` before the first page.
    token: Option<String>,
    /// The cursor of each filter, keyed by the request path of the filter's first page.
    cursors: BTreeMap<String, Cursor>,
    pub(super) total: Option<UnreadTotal>,
    /// The list's entries reflect all messages that were received up to this time.
    ///
    /// At startup, a conversation with a newer stored message is added to `recent`, the
    /// conversations whose entry may not show their last message yet.
    settled_until_ms: u64,
    /// The conversations in which this device's read position is ahead of the one in their entry.
    /// The value is the seq that this device has read up to.
    pub(super) read_ahead: BTreeMap<String, u64>,
}

#[derive(Debug, Clone)]
pub(super) struct Recent {
    pub(super) address: Address,
    pub(super) at_ms: u64,
    /// True if `at_ms` is the cluster's time of a received message. False if it is the local time
    /// at which this device wrote a message.
    is_received: bool,
}

#[derive(Debug, Default)]
pub(super) struct ListState {
    pub(super) entries: BTreeMap<ConversationId, Entry>,
    pub(super) recent: BTreeMap<ConversationId, Recent>,
    /// The conversations that the cluster could not read, because their shard is unavailable.
    pub(super) unavailable: BTreeMap<ConversationId, Address>,
    pub(super) progress: ListProgress,
    /// Whether the changes have been fetched during this run.
    pub(super) is_synced: bool,
    /// The entries that the next update fetches one by one.
    stale: BTreeSet<ConversationId>,
    /// The entries that could not be fetched. They are tried again after a pause.
    failed: BTreeSet<ConversationId>,
    /// The open views that show entries.
    pub(super) views: ViewCount,
    /// The open views that show a list. They are also counted in `views`.
    pub(super) list_views: ViewCount,
    /// The open views that show the unread total. They are also counted in `views`.
    pub(super) total_views: ViewCount,
}

/// Counts the open views of some kind, using the reference count of the `Arc`. Each open view holds
/// a clone.
#[derive(Debug, Clone, Default)]
pub(super) struct ViewCount(Arc<()>);

impl ViewCount {
    fn is_zero(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

fn entry_key(id: ConversationId) -> String {
    format!("entry/{id}")
}

impl ListState {
    pub(super) fn cursor(&self, filter: &ConversationFilter) -> Option<&Cursor> {
        self.progress.cursors.get(&page_path(filter, None, 0))
    }

    fn note(&mut self, recent: Recent) {
        if self.recent.get(&recent.address.id).is_none_or(|old| old.at_ms <= recent.at_ms) {
            self.recent.insert(recent.address.id, recent);
        }
        if self.recent.len() > RECENT_MAX {
            let oldest = self.recent.values().min_by_key(|it| it.at_ms).map(|it| it.address.id);
            oldest.and_then(|id| self.recent.remove(&id));
        }
    }

    /// Returns the recent conversations whose entry does not show their last message yet.
    ///
    /// These entries must be fetched one by one. The cluster updates its list a moment after it
    /// delivers a message, so the list's changes may not include the message yet. A request for a
    /// single entry does include it.
    fn entries_behind(&self, recent: &BTreeMap<ConversationId, Recent>) -> Vec<ConversationId> {
        let is_behind = |(id, recent): &(&ConversationId, &Recent)| {
            self.entries.get(id).is_none_or(|entry| entry.active_at_ms < recent.at_ms)
        };
        let behind = recent.iter().filter(is_behind).map(|(id, _)| *id);
        behind.filter(|id| !self.failed.contains(id)).collect()
    }

    fn mark_failures_stale(&mut self) {
        self.stale.append(&mut self.failed);
        self.stale.extend(self.unavailable.keys());
    }

    pub(super) fn progress_record(&self) -> Record {
        values::put("list", &self.progress)
    }
}

/// Changes to the copy, which are stored and announced together.
struct Batch<'a> {
    shared: &'a Shared,
    records: Vec<Record>,
    changed: Vec<ConversationId>,
    /// The conversations whose new entry reports more expired messages than the old one. Each is
    /// paired with the seq up to which its messages have expired.
    expired: Vec<(ConversationId, u64)>,
}

impl<'a> Batch<'a> {
    fn new(shared: &'a Shared) -> Self {
        Batch { shared, records: Vec::new(), changed: Vec::new(), expired: Vec::new() }
    }

    fn insert(&mut self, list: &mut ListState, fields: api::Conversation) {
        let Some(entry) = Entry::new(self.shared, fields) else { return };
        let (id, fields) = (entry.address.id, &entry.fields);
        list.unavailable.remove(&id);
        list.failed.remove(&id);
        list.progress
            .read_ahead
            .retain(|other, read| *other != fields.conversation_id.0 || *read > fields.read);
        let old = list.entries.get(&id).map(|old| &old.fields);
        if fields.expired_up_to > old.map_or(0, |old| old.expired_up_to) {
            self.expired.push((id, fields.expired_up_to));
        }
        self.records.push(values::put(entry_key(id), fields));
        self.changed.push(id);
        list.entries.insert(id, entry);
    }

    fn remove(&mut self, list: &mut ListState, id: ConversationId) {
        list.unavailable.remove(&id);
        list.failed.remove(&id);
        list.progress.read_ahead.remove(&id.to_string());
        if list.entries.remove(&id).is_some() {
            self.records.push(values::delete(entry_key(id)));
            self.changed.push(id);
        }
    }

    /// Removes a conversation from `list.recent`. A new message had put it there, and the
    /// conversation's list entry now reflects that message.
    fn settle(&mut self, list: &mut ListState, recent: &Recent) {
        let id = recent.address.id;
        // If another message has arrived since `recent` was recorded, the entry may not reflect
        // that message yet, so the conversation stays recent.
        if list.recent.get(&id).is_some_and(|now| now.at_ms == recent.at_ms) {
            list.recent.remove(&id);
            self.changed.push(id);
        }
        let entry_at_ms = list.entries.get(&id).map_or(0, |entry| entry.active_at_ms);
        let at_ms = if recent.is_received { recent.at_ms } else { entry_at_ms };
        list.progress.settled_until_ms = list.progress.settled_until_ms.max(at_ms);
    }

    fn apply_page(&mut self, list: &mut ListState, page: ConversationPage) {
        page.removed.iter().filter_map(|id| id.parse().ok()).for_each(|id| self.remove(list, id));
        page.conversations
            .into_iter()
            .chain(page.hidden)
            .for_each(|entry| self.insert(list, entry));
        for entry in page.unavailable {
            let names = (entry.user_id.as_deref(), entry.group_id.as_deref());
            if let Some(address) = Address::of_names(&self.shared.user, names.0, names.1) {
                self.changed.push(address.id);
                list.unavailable.insert(address.id, address);
            }
        }
    }

    async fn finish(mut self, client: &Client) -> Result<()> {
        self.records.push(self.shared.list.lock().progress_record());
        values::write(client, self.records).await?;
        for (conversation, up_to) in self.expired {
            client.command(Command::DiscardCleared { conversation, up_to }).await?;
        }
        self.changed.into_iter().for_each(|id| self.shared.notify(Scope::Conversation(id)));
        self.shared.notify(Scope::List);
        Ok(())
    }
}

impl Entry {
    pub(super) fn new(shared: &Shared, fields: api::Conversation) -> Option<Entry> {
        let address =
            Address::of_names(&shared.user, fields.user_id.as_deref(), fields.group_id.as_deref())?;
        let active_at_ms = parse_rfc3339(&fields.last_activity).unwrap_or_default().0;
        Some(Entry { address, fields, active_at_ms })
    }
}

impl Shared {
    /// Notes that a message has arrived in a conversation. `at_ms` is the message's time by the
    /// cluster's clock.
    pub(super) fn note_activity(&self, address: &Address, at_ms: u64) {
        self.note_recent(Recent { address: address.clone(), at_ms, is_received: true });
    }

    /// Notes a message that the user has just written.
    pub(super) fn note_own_message(&self, address: &Address) {
        let at_ms = crate::entropy::unix_time_ms();
        self.note_recent(Recent { address: address.clone(), at_ms, is_received: false });
    }

    fn note_recent(&self, recent: Recent) {
        let id = recent.address.id;
        self.list.lock().note(recent);
        self.notify(Scope::Conversation(id));
        self.list_due.notify_one();
    }

    /// Schedules a refetch of a conversation's entry, because the conversation has changed.
    ///
    /// If the local copy of the list has no such entry, this only triggers a request for the list's
    /// changes. The response may include the entry.
    pub(super) fn refetch_entry_if_known(&self, id: ConversationId) {
        let mut list = self.list.lock();
        if list.entries.contains_key(&id) {
            list.stale.insert(id);
        }
        self.list_due.notify_one();
    }
}

/// Loads this device's copy of the conversation list from the store. Also finds the conversations
/// that have been active since the copy was last updated.
pub(super) async fn load(shared: &Shared, client: &Client) -> Result<()> {
    let (progress, entries, newest, outbox) = client
        .query_store(|store| {
            let progress = values::read::<ListProgress>(store, "list")?.unwrap_or_default();
            let entries = values::read_all::<api::Conversation>(store, "entry/")?;
            let mut outbox = store.pending()?;
            outbox.extend(store.refusals()?.into_iter().map(|refused| refused.message));
            Ok((progress, entries, store.newest_messages(RECENT_MAX)?, outbox))
        })
        .await?;
    let mut written = Vec::new();
    for (address, work) in shared.queue.lock().all() {
        if let Work::Send(staged) = work {
            written.push((
                address.clone(),
                written_at_ms(staged.message.message_id.as_deref().unwrap_or_default()),
            ));
        }
    }
    written.extend(outbox.iter().filter_map(|send| {
        let address = Address::of_target(&shared.user, &send.request.to)?;
        Some((address, written_at_ms(send.request.message_id.as_str())))
    }));
    let mut list = shared.list.lock();
    let entries = entries.into_iter().filter_map(|(_, fields)| Entry::new(shared, fields));
    list.entries = entries.map(|entry| (entry.address.id, entry)).collect();
    for message in newest.iter().filter(|message| {
        message.at_ms
            >= progress.settled_until_ms.saturating_add(u64::from(progress.token.is_some()))
    }) {
        if let Some(address) = Address::of_message(&shared.user, message) {
            list.note(Recent { address, at_ms: message.at_ms, is_received: true });
        }
    }
    for (address, at_ms) in written {
        list.note(Recent { address, at_ms, is_received: false });
    }
    (list.progress, list.is_synced) = (progress, false);
    Ok(())
}

/// Fetches the next page of the list with `filter`.
pub(super) async fn fetch_page(
    shared: &Shared,
    client: &Client,
    filter: &ConversationFilter,
    limit: u32,
) -> Result<()> {
    let _request = shared.list_request.lock().await;
    let (after, oldest_ms) = match shared.list.lock().cursor(filter) {
        Some(Cursor { next_after: None, .. }) => return Ok(()),
        Some(cursor) => (cursor.next_after.clone(), cursor.oldest_ms),
        None => (None, u64::MAX),
    };
    let page = match client.conversations(filter, after.as_deref(), limit).await {
        // The cluster does not accept the cursor, because another version of the cluster issued it.
        // Start again from the first page.
        Err(crate::RestError::Refused { status: 400, .. }) if after.is_some() => {
            return start_over(shared, client).await;
        }
        page => page?,
    };
    let mut batch = Batch::new(shared);
    apply_next_page(&mut batch, &mut shared.list.lock(), filter, oldest_ms, page);
    batch.finish(client).await
}

fn apply_next_page(
    batch: &mut Batch<'_>,
    list: &mut ListState,
    filter: &ConversationFilter,
    oldest_ms: u64,
    page: ConversationPage,
) {
    // Keep the sync token that came with the first page. With a later page's token, the client
    // would miss changes that were made to the entries of earlier pages in between.
    list.progress.token.get_or_insert_with(|| page.token.clone());
    let times = page.conversations.iter().filter_map(|entry| parse_rfc3339(&entry.last_activity));
    let oldest_ms = times.map(|at| at.0).fold(oldest_ms, u64::min);
    let cursor = Cursor { next_after: page.next_after.clone(), oldest_ms };
    list.progress.cursors.insert(page_path(filter, None, 0), cursor);
    batch.apply_page(list, page);
}

/// Fetches one entry, however old it is. Returns whether the user has such a conversation.
pub(super) async fn fetch_entry(
    shared: &Shared,
    client: &Client,
    id: ConversationId,
) -> Result<bool> {
    let _request = shared.list_request.lock().await;
    let fetched = fetch_entries(shared, client, vec![id]).await;
    // If the fetch failed, wake the list's task, which tries again.
    fetched.inspect_err(|_| shared.list_due.notify_one())?;
    Ok(shared.list.lock().entries.contains_key(&id))
}

/// Adds entries that a search has found.
pub(super) async fn fetch_found(
    shared: &Shared,
    client: &Client,
    path: &str,
) -> Result<ConversationPage> {
    let _request = shared.list_request.lock().await;
    let page = client.fetch_entries(path).await?;
    let mut batch = Batch::new(shared);
    batch.apply_page(&mut shared.list.lock(), page.clone());
    batch.finish(client).await.map(|()| page)
}

/// Fetches these entries one by one. If some requests fail, the results of the others are still
/// applied. The caller holds `shared.list_request`.
async fn fetch_entries(shared: &Shared, client: &Client, ids: Vec<ConversationId>) -> Result<()> {
    let fetched = futures::future::join_all(ids.iter().map(|id| client.conversation(*id))).await;
    let mut batch = Batch::new(shared);
    let mut result = Ok(());
    for (id, entry) in ids.into_iter().zip(fetched) {
        let list = &mut shared.list.lock();
        match entry {
            Ok(Some(entry)) => batch.insert(list, entry),
            Ok(None) => batch.remove(list, id),
            Err(error) => {
                list.failed.insert(id);
                result = Err(error.into());
            }
        }
    }
    batch.finish(client).await.and(result)
}

/// Replaces the whole copy with the first page. The caller holds `shared.list_request`.
async fn start_over(shared: &Shared, client: &Client) -> Result<()> {
    let filter = ConversationFilter::default();
    let page = client.conversations(&filter, None, PAGE_MAX / 2).await?;
    let mut batch = Batch::new(shared);
    {
        let list = &mut shared.list.lock();
        // A sync token means that pages of the list were fetched before. In that case, drop the old
        // entries. If there is no token, keep the entries, because views may have fetched them
        // individually.
        if list.progress.token.take().is_some() {
            Vec::from_iter(list.entries.keys().copied())
                .into_iter()
                .for_each(|id| batch.remove(list, id));
        }
        list.progress.cursors.clear();
        list.unavailable.clear();
        apply_next_page(&mut batch, list, &filter, u64::MAX, page);
    }
    batch.finish(client).await
}

/// Keeps the copy up to date while a view is open, until the client is suspended or stops.
///
/// Entries that cannot be fetched, for example because their shard is down, are retried with a
/// growing delay. That delay does not hold up the others: a message in any other conversation still
/// updates the list at once.
pub(super) async fn keep_current(shared: Arc<Shared>, client: Client) {
    let mut backoff = Backoff::default();
    let mut retry_at: Option<Instant> = None;
    loop {
        tokio::select! {
            () = shared.list_due.notified() => {}
            Some(()) = OptionFuture::from(retry_at.map(sleep_until)) => {}
        }
        shared.wait_until_online().await;
        if retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            shared.list.lock().mark_failures_stale();
        }
        if shared.list.lock().views.is_zero() {
            continue;
        }
        match Box::pin(update(&shared, &client)).await {
            Ok(Update::Complete) => backoff = Backoff::default(),
            Ok(Update::Partial) => {
                retry_at.get_or_insert_with(|| Instant::now() + backoff.next_delay());
            }
            Err(error) => {
                tracing::debug!(%error, "cannot update the conversation list");
                backoff.wait(&shared).await;
                shared.list_due.notify_one();
                continue;
            }
        }
        sleep(UPDATE_INTERVAL).await;
        if !shared.list.lock().stale.is_empty() {
            shared.list_due.notify_one();
        }
    }
}

/// The outcome of an update that succeeded in fetching the list's changes.
enum Update {
    Complete,
    /// Some entries or the unread total could not be read.
    Partial,
}

/// Fetches the list's changes, the unread total if it is shown, and some stale entries.
async fn update(shared: &Shared, client: &Client) -> Result<Update> {
    let _request = shared.list_request.lock().await;
    // Take a snapshot of the recent and stale conversations before sending the requests. If a
    // conversation becomes recent or stale later, the responses may not reflect that yet, so it is
    // left for the next update.
    let (mut recent, mut stale, wants_total) = {
        let mut list = shared.list.lock();
        (list.recent.clone(), std::mem::take(&mut list.stale), !list.total_views.is_zero())
    };
    let changed = fetch_changes(shared, client).await;
    let changed = changed.inspect_err(|_| shared.list.lock().stale.extend(&stale))?;
    stale.retain(|id| !changed.contains(id));
    let total = if wants_total { Some(client.unread().await) } else { None };
    // This update removes conversations from `list.recent` once the cluster's entry reflects their
    // newest message. The entry cannot reflect a message that is still unsent, so leave the
    // conversations with such a message alone.
    let unsent = conversations_with_unsent_messages(shared, client).await?;
    recent.retain(|id, _| !unsent.contains(id));

    stale.extend(shared.list.lock().entries_behind(&recent));
    let fetched_now =
        Vec::from_iter(std::iter::from_fn(|| stale.pop_first()).take(SINGLE_FETCHES_MAX));
    // Ignore the error. The entries that could not be fetched are recorded in `failed`.
    let _ = fetch_entries(shared, client, fetched_now).await;

    let mut batch = Batch::new(shared);
    let has_failures = {
        let list = &mut shared.list.lock();
        recent.retain(|id, _| !stale.contains(id) && !list.failed.contains(id));
        recent.into_values().for_each(|recent| batch.settle(list, &recent));
        list.stale.extend(stale);
        list.is_synced = true;
        if let Some(Ok(total)) = &total {
            list.progress.total = Some((*total).into());
        }
        !list.failed.is_empty() || !list.unavailable.is_empty() || matches!(total, Some(Err(_)))
    };
    batch.finish(client).await?;
    Ok(if has_failures { Update::Partial } else { Update::Complete })
}

/// Fetches the changes to the list since the sync token, and applies them to the copy. Returns the
/// ids of the conversations that changed.
async fn fetch_changes(shared: &Shared, client: &Client) -> Result<BTreeSet<ConversationId>> {
    let mut changed = BTreeSet::new();
    for _ in 0..CHANGE_PAGES_MAX {
        let token = {
            let list = shared.list.lock();
            let is_too_large = list.entries.len() > ENTRIES_MAX && list.list_views.is_zero();
            list.progress.token.clone().filter(|_| !is_too_large)
        };
        let Some(token) = token else { break };
        let page = match client.conversation_changes(&token, PAGE_MAX).await {
            Err(error)
                if matches!(
                    error.code(),
                    Some(ProblemCode::CursorExpired | ProblemCode::InvalidRequest)
                ) =>
            {
                break;
            }
            page => page?,
        };
        let is_last = page.next_after.is_none();
        let mut batch = Batch::new(shared);
        {
            let list = &mut shared.list.lock();
            list.progress.token = Some(page.token.clone());
            batch.apply_page(list, page);
        }
        changed.extend(&batch.changed);
        batch.finish(client).await?;
        if is_last {
            return Ok(changed);
        }
    }
    start_over(shared, client).await.map(|()| BTreeSet::new())
}

async fn conversations_with_unsent_messages(
    shared: &Shared,
    client: &Client,
) -> Result<BTreeSet<ConversationId>> {
    let is_message = |(_, work): &(&Address, &Work)| matches!(work, Work::Send(_));
    let mut ids = BTreeSet::from_iter(
        shared.queue.lock().all().filter(is_message).map(|(address, _)| address.id),
    );
    ids.extend(client.pending_sends().await?.iter().map(|send| send.conversation));
    ids.extend(client.refused_sends().await?.iter().map(|refused| refused.message.conversation));
    Ok(ids)
}
