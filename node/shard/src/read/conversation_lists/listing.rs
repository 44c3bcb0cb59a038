//! Answers requests for a user's conversations: a page of them, the changes since a token, and the
//! total of unread messages.
//!
//! Each entry of the user's conversation list is either *dormant*, and holds a current summary of
//! its conversation, or *live*.
//!
//! A request reads in three steps. It first reads a [window](ListWindow) of the list from the
//! user's shard. For each live entry, it then reads the conversation's state from that
//! conversation's shard. Finally, for the conversations that end up on the page, it reads the data
//! that the client displays in each row.
//!
//! If a conversation's shard is unavailable, both its state and its row data are missing, so the
//! page lists that conversation separately.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chat::{ConversationId, UnreadTotal, UserId};
use proto::{Problem, ProblemCode};

use super::ConversationLists;
use super::names::{NameMatcher, SEARCH_STEP, SEARCHED_MAX, find_by_name};
use super::summary::{ConversationState, ConversationSummary, ReadState, ReadSummary};
use super::token::{ListToken, Stamp, TokenOwner};
use super::window::{ListEntry, ListFilter, ListWindow, Selection, SortKey};
use crate::read::history::batch::{KeyRead, read_available, read_keys};
use crate::read::history::scan::{PAGE_BYTES_MAX, PageSize};
use crate::read::query::{Recency, Shards};

/// How long a token's cursor stays valid. The cursor names the live entry at which the previous
/// page of changes ended. Once it has expired, the next page starts again at the first live entry.
const CURSOR_TTL_MS: u64 = 30_000;
/// Maximum number of attempts to read the unread total. The read is repeated if list entries change
/// during it.
const TOTAL_ATTEMPTS: usize = 3;

/// Selects a page of a user's conversations.
pub struct PageRequest {
    /// Which entries the page includes.
    pub filter: ListFilter,
    /// If set, the page includes only the conversations whose displayed name matches.
    pub name: Option<Box<NameMatcher>>,
    /// The page starts after this key.
    pub after: Option<SortKey>,
    /// The most entries to return; at least 1.
    pub limit: usize,
    /// How recent the list and its summaries must be.
    pub recency: Recency,
}

/// A page of a user's conversations, or of their changes.
#[derive(Default)]
pub struct ListPage {
    /// Each conversation, with the user's own flags. [Hidden](ConversationSummary::is_hidden)
    /// conversations are included in pages of changes, and in pages of encrypted conversations.
    pub entries: Vec<(ConversationSummary, ListEntry)>,
    /// The conversations that may belong on this page, but whose shards are unavailable.
    pub unavailable: Vec<ListEntry>,
    /// In a page of changes, the conversations that the user is no longer in.
    pub removed: Vec<ConversationId>,
    /// The cursor for the following page of conversations, if there is one.
    pub next_after: Option<SortKey>,
    /// Whether another page of changes follows.
    pub has_more_changes: bool,
    /// A token for the state of the list that the caller has now seen.
    pub token: ListToken,
}

/// Counts the unread messages of `user`. Each conversation's notification level determines which of
/// its messages count.
///
/// If a conversation's shard is unavailable, the total is marked as capped, just as when a
/// conversation has too many unread messages to count.
///
/// # Errors
/// `unavailable` if the user's shard cannot be read.
pub async fn unread_total(
    shards: &Shards,
    user: &UserId,
    recency: Recency,
) -> Result<UnreadTotal, Problem> {
    let recency = recency.pinned();
    let read = || ListWindow::read(shards, user, Selection::Nothing, recency, None);
    // `window.head` has the sum of the unread counts in the summaries of all entries. A live
    // entry's summary is outdated, so the code below replaces its count in that sum with the
    // conversation's current count.
    //
    // That is correct only if the head and the live entries were read from the same version of the
    // list. If they were not, read again.
    let is_torn = |window: &ListWindow| {
        !window.is_whole_list && window.live.iter().any(|it| it.version > window.head.version)
    };
    let mut window = read().await?;
    for _ in 1..TOTAL_ATTEMPTS {
        if is_torn(&window) {
            window = read().await?;
        }
    }
    let unmuted: Vec<ListEntry> = window.live.iter().filter(|it| !it.muted).cloned().collect();
    let mut total = if window.is_whole_list { UnreadTotal::default() } else { window.head.unread };
    for entry in &unmuted {
        total.remove(entry.notifications().counted(entry.unread, entry.mentions));
    }
    total.capped += u64::from(is_torn(&window));
    let read = ReadState::new(user, &unmuted);
    let states = look_up(shards, window.remaining(recency), &read, &unmuted).await?;
    for (entry, state) in unmuted.iter().zip(states) {
        match state {
            Lookup::Member(ConversationState { messages, .. }) => {
                total.add(entry.notifications().counted(messages.unread, messages.mentions));
            }
            Lookup::Left => {}
            Lookup::Unavailable => total.capped += 1,
        }
    }
    Ok(total)
}

/// Returns the unmuted list entries of `user` that may need a push notification, using monotonic
/// reads.
///
/// # Errors
/// `unavailable` if the user's shard cannot be read.
pub async fn notifiable_entries(shards: &Shards, user: &UserId) -> Result<Vec<ListEntry>, Problem> {
    let window =
        ListWindow::read(shards, user, Selection::Unnotified, Recency::Monotonic, None).await?;
    let entries = window.live.into_iter().chain(window.selected);
    Ok(entries.filter(|entry| !entry.muted).collect())
}

/// The result of looking up a listed conversation in its shard.
enum Lookup<T> {
    Member(T),
    /// The user has left the conversation, but their list has not been updated yet.
    Left,
    Unavailable,
}

/// Runs `read` for each of `entries`.
async fn look_up<T, R: KeyRead<Key = ConversationId, Value = Option<T>>>(
    shards: &Shards,
    recency: Recency,
    read: &R,
    entries: &[ListEntry],
) -> Result<Vec<Lookup<T>>, Problem> {
    let ids = Vec::from_iter(entries.iter().map(|entry| entry.id));
    let found = read_available(shards, recency, read, &ids).await?;
    let lookup = |found| match found {
        Some(Some(value)) => Lookup::Member(value),
        Some(None) => Lookup::Left,
        None => Lookup::Unavailable,
    };
    Ok(found.into_iter().map(lookup).collect())
}

impl ConversationLists {
    /// Returns a page of the conversations of `user`, most recently active first.
    ///
    /// # Errors
    /// `unavailable` if the user's shard cannot be read.
    pub async fn page(
        &self,
        user: &UserId,
        owner: TokenOwner,
        request: PageRequest,
    ) -> Result<ListPage, Problem> {
        let PageRequest { ref filter, after, limit, .. } = request;
        let recency = request.recency.pinned();
        let _scan = self.scan_locks.lock(user).await;
        let step = if request.name.is_some() { SEARCH_STEP } else { limit };
        let selection = Selection::Page { filter: filter.clone(), after, limit: step };
        let mut window = ListWindow::read(&self.shards, user, selection, recency, None).await?;
        let mut page = ListPage::default();
        page.token.version = window.head.version;
        // A client can use the token to ask for later changes, but only if the token has an owner.
        // Leave the owner unset after a monotonic read. Such a read may be stale, and a client that
        // continued from it could miss a change permanently.
        if recency != Recency::Monotonic {
            page.token.owner = owner;
        }
        let mut entries = std::mem::take(&mut window.selected);
        for (entry, state) in
            window.live.iter().zip(self.live_states(user, &window, recency).await?)
        {
            match state {
                Lookup::Member(state) => {
                    page.token.add_stamp(state.stamp(entry));
                    entries.extend(state.into_entry(entry, filter));
                }
                Lookup::Unavailable if filter.admits_flags(entry) => {
                    page.unavailable.push(entry.clone())
                }
                Lookup::Unavailable | Lookup::Left => {}
            }
        }
        // The user's shard has filtered only the dormant entries.
        entries.retain(|entry| {
            filter.admits(entry) && after.is_none_or(|after| entry.sort_key() < after)
        });
        if let Some(name) = &request.name {
            entries = self.search(user, &request, name, entries, &mut window, &mut page).await?;
        }
        entries.retain(|entry| window.covers(entry));
        entries.sort_unstable_by_key(|entry| Reverse(entry.sort_key()));
        page.next_after = if entries.len() > limit {
            Some(entries[limit - 1].sort_key())
        } else {
            window.page_end
        };
        entries.truncate(limit);
        let summaries = self.summaries(user, &window, &entries).await?;
        let mut size = PageSize::new(PAGE_BYTES_MAX);
        for (entry, summary) in entries.into_iter().zip(summaries) {
            match summary {
                Lookup::Member(summary) if !size.try_add(summary.response_bytes()) => {
                    page.next_after = page.entries.last().map(|(_, entry)| entry.sort_key());
                    break;
                }
                Lookup::Member(summary) if summary.view.head.is_unlisted() => {}
                Lookup::Member(summary) if summary.is_hidden && !filter.admits_hidden() => {}
                Lookup::Member(summary) => page.entries.push((summary, entry)),
                Lookup::Left => {}
                Lookup::Unavailable => page.unavailable.push(entry),
            }
        }
        Ok(page)
    }

    /// Returns those of `entries` whose names match. As long as there are too few matches to fill
    /// the page, it reads further entries from the list and advances `window.page_end`.
    async fn search(
        &self,
        user: &UserId,
        request: &PageRequest,
        name: &NameMatcher,
        mut entries: Vec<ListEntry>,
        window: &mut ListWindow,
        page: &mut ListPage,
    ) -> Result<Vec<ListEntry>, Problem> {
        let mut found = Vec::new();
        let mut seen: BTreeSet<ConversationId> = window.live.iter().map(|it| it.id).collect();
        for searched in (SEARCH_STEP..).step_by(SEARCH_STEP) {
            seen.extend(entries.iter().map(|entry| entry.id));
            let mut matches = find_by_name(&self.shards, user, entries, name).await?;
            found.append(&mut matches.found);
            // Report at most one page of unavailable entries, although there may be thousands. That
            // is enough to tell the client that matches may be missing.
            let space = request.limit.saturating_sub(page.unavailable.len());
            page.unavailable.extend(matches.unavailable.into_iter().take(space));
            let is_full = found.iter().filter(|it| window.covers(it)).count() > request.limit;
            if is_full || window.page_end.is_none() || searched >= SEARCHED_MAX {
                break;
            }
            let filter = request.filter.clone();
            let selection = Selection::Page { filter, after: window.page_end, limit: SEARCH_STEP };
            let next =
                ListWindow::read(&self.shards, user, selection, Recency::Monotonic, None).await?;
            window.page_end = next.page_end;
            let is_before =
                |entry: &ListEntry| request.after.is_none_or(|it| entry.sort_key() < it);
            // Search the live entries too. `next.selected` has only dormant entries, and an entry
            // may have changed from dormant to live since the search began.
            entries = next.selected.into_iter().chain(next.live).collect();
            entries
                .retain(|it| !seen.contains(&it.id) && request.filter.admits(it) && is_before(it));
        }
        Ok(found)
    }

    /// Returns up to `limit` list entries of `user` that have changed since the token `since` was
    /// issued. The reads are linearizable.
    ///
    /// # Errors
    /// `cursor_expired` if the token does not belong to `owner`, and `unavailable` if the user's
    /// shard cannot be read.
    pub async fn changes(
        &self,
        user: &UserId,
        owner: TokenOwner,
        since: &ListToken,
        limit: usize,
    ) -> Result<ListPage, Problem> {
        let recency = Recency::Linearizable.pinned();
        let _scan = self.scan_locks.lock(user).await;
        let selection = Selection::Changes { after: since.version, limit };
        let window = ListWindow::read(&self.shards, user, selection, recency, None).await?;
        if since.owner != owner || since.version > window.head.version {
            let detail = "the list's changes since this token are unknown; read the list again";
            return Err(Problem::new(ProblemCode::CursorExpired, detail).with_field("since"));
        }
        let now = self.clock.now();
        let cursor = since.cursor.filter(|(at, _)| at.0.abs_diff(now.0) < CURSOR_TTL_MS);
        let token = ListToken { owner, version: since.version, ..ListToken::default() };
        let mut page = ListPage { token, ..ListPage::default() };
        // Collect the changed entries, starting with the live ones. Each live entry has a stamp,
        // which is a short hash of the conversation's state. The entry counts as changed if the
        // client's token does not contain that stamp.
        let mut changed: Vec<(ListEntry, Option<Stamp>)> = Vec::new();
        let states = self.live_states(user, &window, recency).await?;
        for (entry, state) in window.live.iter().zip(states) {
            match state {
                Lookup::Member(state) => {
                    let stamp = state.stamp(entry);
                    if since.stamps.contains(&stamp) {
                        page.token.add_stamp(stamp);
                    } else if cursor.is_none_or(|(_, last)| entry.id > last) {
                        changed.push((entry.clone(), Some(stamp)));
                    }
                }
                Lookup::Left => page.removed.push(entry.id),
                Lookup::Unavailable => page.unavailable.push(entry.clone()),
            }
        }
        changed.extend(window.selected.iter().map(|entry| (entry.clone(), None)));
        let last_live = self.report_changes(user, &window, changed, limit, &mut page).await?;
        if page.has_more_changes {
            page.token.cursor = last_live.map(|id| (now, id)).or(cursor);
        }
        let reported = window.removed.iter().filter(|(version, _)| *version <= page.token.version);
        page.removed.extend(reported.map(|(_, id)| *id));
        page.removed.sort_unstable();
        page.removed.dedup();
        Ok(page)
    }

    /// Adds as many of the `changed` entries to `page` as fit, and updates the page's token to
    /// record that the client has seen them.
    ///
    /// Returns the id of the last live entry that was handled. A live entry is one that is paired
    /// with a stamp in `changed`.
    async fn report_changes(
        &self,
        user: &UserId,
        window: &ListWindow,
        mut changed: Vec<(ListEntry, Option<Stamp>)>,
        limit: usize,
        page: &mut ListPage,
    ) -> Result<Option<ConversationId>, Problem> {
        let mut is_complete = changed.len() <= limit;
        changed.truncate(limit);
        let entries: Vec<ListEntry> = changed.iter().map(|(entry, _)| entry.clone()).collect();
        let summaries = self.summaries(user, window, &entries).await?;
        let mut size = PageSize::new(PAGE_BYTES_MAX);
        let mut last_live = None;
        // Whether a changed entry could not be read. The list version in the token must not advance
        // past such an entry.
        let mut is_blocked = false;
        for ((entry, stamp), summary) in changed.into_iter().zip(summaries) {
            let ListEntry { id, version, .. } = entry;
            match summary {
                Lookup::Member(_) if page.entries.iter().any(|(_, listed)| listed.id == id) => {}
                Lookup::Member(summary) if !size.try_add(summary.response_bytes()) => {
                    is_complete = false;
                    break;
                }
                Lookup::Member(summary) => {
                    stamp.into_iter().for_each(|stamp| page.token.add_stamp(stamp));
                    if !summary.view.head.is_unlisted() {
                        page.entries.push((summary, entry));
                    }
                }
                Lookup::Left => page.removed.push(id),
                Lookup::Unavailable => {
                    // The conversation cannot be read now, so a later request must report its
                    // entry. For a dormant entry, this requires that the token's version stops
                    // advancing. A live entry needs nothing extra: its stamp (state hash) is left
                    // out of the token, so a later request reports it anyway.
                    is_blocked |= !window.is_live(id);
                    if !page.unavailable.iter().any(|named| named.id == id) {
                        page.unavailable.push(entry);
                    }
                }
            }
            match stamp {
                Some(_) => last_live = Some(id),
                None if !is_blocked => page.token.version = version,
                None => {}
            }
        }
        if is_complete && !is_blocked {
            page.token.version = window.changes_end.unwrap_or(window.head.version);
        }
        planted::bug!(ListTokenSkipsChanges => page.token.version = window.head.version);
        page.has_more_changes = !is_blocked && (!is_complete || window.changes_end.is_some());
        Ok(last_live)
    }

    /// Returns the summary of one conversation of `user` in a monotonic read, or `None` if they are not
    /// a member. `entry` is its list entry, if it has one yet.
    ///
    /// # Errors
    /// `unavailable` if the conversation's shard cannot be read.
    pub async fn summary(
        &self,
        user: &UserId,
        id: ConversationId,
        entry: Option<&ListEntry>,
    ) -> Result<Option<ConversationSummary>, Problem> {
        let read = ReadSummary::new(user, entry.map_or(&[], std::slice::from_ref));
        Ok(read_keys(&self.shards, Recency::Monotonic, &read, &[id]).await?.pop().flatten())
    }

    async fn live_states(
        &self,
        user: &UserId,
        window: &ListWindow,
        recency: Recency,
    ) -> Result<Vec<Lookup<ConversationState>>, Problem> {
        let read = ReadState::new(user, &window.live);
        let remaining = window.remaining(recency);
        let mut states = look_up(&self.shards, remaining, &read, &window.live).await?;
        // If the user seems to have left a conversation, read it again with a new read barrier.
        //
        // The user may in fact have just joined it, after this request had passed its read barrier
        // on the conversation's shard. The user's list would then already name the conversation,
        // but the state that was read would not have the user as a member yet.
        let is_unsure =
            |state: &Lookup<_>| recency != Recency::Monotonic && matches!(state, Lookup::Left);
        let unsure = window.live.iter().zip(&states).filter(|(_, state)| is_unsure(state));
        let unsure = Vec::from_iter(unsure.map(|(entry, _)| entry.clone()));
        let current = look_up(&self.shards, recency.renewed(), &read, &unsure).await?;
        for (state, current) in states.iter_mut().filter(|state| is_unsure(state)).zip(current) {
            *state = current;
        }
        Ok(states)
    }

    /// Reads the summaries of `entries`.
    ///
    /// Call it only after [`Self::live_states`]. For a short list this function uses monotonic
    /// reads, and relies on that call to have brought the shards up to date.
    async fn summaries(
        &self,
        user: &UserId,
        window: &ListWindow,
        entries: &[ListEntry],
    ) -> Result<Vec<Lookup<ConversationSummary>>, Problem> {
        let read = ReadSummary::new(user, entries);
        look_up(&self.shards, window.remaining(Recency::Monotonic), &read, entries).await
    }
}
