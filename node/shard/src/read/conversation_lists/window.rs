//! Reads the part of a user's conversation list that one request needs: the [live](super::live)
//! entries, and a selection of the other entries from the list's indexes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use chat::{
    ConversationId, ConversationListEntry, ListHead, ListIndex, ListTarget, ListVersion, Seq, Tag,
    Timestamp, Unread, UserId,
};
use proto::Problem;
use serde::{Deserialize, Serialize};
use store::StoreError;
use store::tables::Direction;

use super::live::{LiveEntries, live_entries, query_within, start_read_barriers};
use super::migration::ActiveConversations;
use crate::read::query::{LocalShard, Query, QueryError, Recency, Shards};
#[cfg(feature = "testing")]
use crate::routing::rpc::SimulatedField;

/// Maximum number of entries that one page skips because they do not match its filter. At this
/// limit the page ends early.
const FILTERED_MAX: usize = 1024;
/// Maximum number of entries that one search for pending push notifications returns. It returns the
/// newest ones.
///
/// A later search finds the older entries, once the user has been notified of the newer ones or has
/// read them.
const UNNOTIFIED_MAX: usize = 1024;
/// Maximum number of removed entries that are reported to a client whose token has version 0. Such
/// a token was issued before the list had versions.
const FORMER_MAX: usize = 10_000;

/// Sort key of the list: time of the last activity, with the id as a tie-breaker so that pages
/// neither skip nor repeat entries.
pub type SortKey = (Timestamp, ConversationId);

/// Selects the entries of a page. A field that is `None` matches every entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListFilter {
    /// Whether the user has pinned it.
    pub pinned: Option<bool>,
    /// Whether the user has archived it.
    pub archived: Option<bool>,
    /// Whether the conversation has unread messages, or is marked as unread.
    pub unread: Option<bool>,
    /// Whether it is end-to-end encrypted.
    pub encrypted: Option<bool>,
    /// A tag that it has.
    pub tag: Option<Tag>,
}

impl ListFilter {
    /// Returns whether the user's own flags on `entry` match the filter. These flags are known even
    /// while the conversation's shard is unavailable.
    pub(super) fn admits_flags(&self, entry: &ListEntry) -> bool {
        self.pinned != Some(!entry.pinned) && self.archived != Some(!entry.archived)
    }

    pub(super) fn admits(&self, entry: &ListEntry) -> bool {
        self.admits_flags(entry)
            && self.unread != Some(!entry.unread.is_shown())
            && self.encrypted != Some(!entry.encrypted)
            && self.tag.as_ref().is_none_or(|tag| entry.tags.contains(tag))
    }

    /// Returns whether a page also includes the conversations that the user has deleted for
    /// themselves (hidden).
    ///
    /// A new device lists the encrypted conversations in order to join them, and it must join the
    /// hidden ones too.
    pub(super) fn admits_hidden(&self) -> bool {
        *self == Self { encrypted: Some(true), ..Self::default() }
    }

    /// Returns the list indexes to read for this filter: the smallest ones that together contain
    /// all matching entries.
    ///
    /// The filter's tag is ignored here. If there is a tag, the caller reads that tag's index
    /// instead.
    fn indexes(&self) -> &'static [ListIndex] {
        match self {
            Self { pinned: Some(true), .. } => &[ListIndex::Pinned],
            Self { unread: Some(true), .. } => &[ListIndex::Unread],
            Self { encrypted: Some(true), .. } => &[ListIndex::Encrypted],
            Self { archived: Some(true), .. } => &[ListIndex::Archived],
            Self { archived: Some(false), .. } => &[ListIndex::Unarchived],
            Self { archived: None, .. } => &[ListIndex::Unarchived, ListIndex::Archived],
        }
    }
}

/// What a user's own shard knows of one of their conversations.
#[derive(Clone, Serialize, Deserialize)]
pub struct ListEntry {
    /// The listed conversation.
    pub id: ConversationId,
    /// The other user, or the group.
    pub to: ListTarget,
    /// Its last activity, as far as it is known.
    pub(super) at: Timestamp,
    /// When the entry was added.
    pub added_at: Timestamp,
    /// Whether the user has muted it.
    pub muted: bool,
    /// Whether only mentions notify the user.
    pub mentions_only: bool,
    /// Whether the user has pinned it.
    pub pinned: bool,
    /// Whether the user has archived it.
    pub archived: bool,
    pub(super) version: ListVersion,
    /// The unread count in the entry's summary.
    pub(super) unread: Unread,
    /// The mention count in the entry's summary.
    pub(super) mentions: u64,
    /// Whether the conversation was encrypted when its summary was stored in the entry.
    pub(super) encrypted: bool,
    /// Its tags as of its summary.
    pub(super) tags: BTreeSet<Tag>,
    /// See [`ConversationListEntry::notified`].
    pub notified: Seq,
    #[cfg(feature = "testing")]
    #[serde(skip_deserializing, skip_serializing_if = "SimulatedField::is_absent")]
    pub(super) simulated: SimulatedField,
}

impl ListEntry {
    /// Copies the fields that requests need from a stored list entry.
    pub fn new(id: ConversationId, entry: ConversationListEntry) -> Self {
        Self {
            id,
            at: entry.last_activity(),
            added_at: entry.at,
            muted: entry.muted,
            mentions_only: entry.mentions_only,
            mentions: entry.summary.map_or(0, |summary| summary.mentions),
            pinned: entry.pinned,
            archived: entry.archived,
            version: entry.version,
            unread: entry.summary.map(|summary| summary.unread).unwrap_or_default(),
            encrypted: entry.summary.is_some_and(|summary| summary.encrypted),
            notified: entry.notified,
            to: entry.to,
            tags: entry.tags,
            #[cfg(feature = "testing")]
            simulated: Default::default(),
        }
    }

    /// Returns which of the conversation's messages notify the user.
    pub fn notifications(&self) -> chat::NotificationLevel {
        chat::NotificationLevel::from_flags(self.muted, self.mentions_only)
    }

    pub(super) fn sort_key(&self) -> SortKey {
        (self.at, self.id)
    }
}

/// Selects which entries of the list a request reads in addition to the live entries.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Selection {
    Nothing,
    /// The first `limit` entries that are not live, most recently active first.
    Page {
        filter: ListFilter,
        after: Option<SortKey>,
        limit: usize,
    },
    /// The first `limit` entries, live or not, that changed after the given version, oldest change
    /// first.
    Changes {
        after: ListVersion,
        limit: usize,
    },
    /// The dormant entries, that is, those that are not live, which may need a push notification.
    Unnotified,
}

/// The part of a user's conversation list that one request reads from the user's shard.
#[derive(Serialize, Deserialize)]
pub(super) struct ListWindow {
    pub(super) head: ListHead,
    /// Whether any device is signed in.
    pub(super) has_session: bool,
    /// Whether the list is short, so that `live` has all entries.
    pub(super) is_whole_list: bool,
    /// In ascending order of conversation.
    pub(super) live: Vec<ListEntry>,
    pub(super) selected: Vec<ListEntry>,
    /// The conversations that the selected changes removed from the list, each with the list
    /// version of its removal.
    pub(super) removed: Vec<(ListVersion, ConversationId)>,
    /// If set, reading for the page stopped at this sort key. Older entries have not been read, so
    /// the selected entries are complete only down to this key.
    pub(super) page_end: Option<SortKey>,
    /// Set if there were more changes than the limit allowed. It is the list version of the last
    /// change that was selected.
    pub(super) changes_end: Option<ListVersion>,
    /// How up to date the request's later reads of conversations must be.
    ///
    /// A long list may hold a conversation summary that was stored after the request began. The
    /// later reads must not return a state that is older than that summary. This is `None` for a
    /// short list, which was read in full.
    #[serde(skip)]
    after_summaries: Option<Recency>,
}

impl ListWindow {
    /// Reads the part of the conversation list of `user` that one request needs. `timeout` is
    /// passed to [`query_within`].
    ///
    /// # Errors
    /// `unavailable` if the user's shard cannot be read.
    pub(super) async fn read(
        shards: &Shards,
        user: &UserId,
        selection: Selection,
        recency: Recency,
        timeout: Option<Duration>,
    ) -> Result<Self, Problem> {
        start_read_barriers(shards, user, recency);
        let query = ReadWindow { user: user.clone(), selection, active: Default::default() };
        let mut window = query_within(shards, query, recency, timeout).await?;
        // For a long list, read the conversations as of now, instead of as of the request's start.
        //
        // The list may hold a summary that was stored after this request began. Reading the
        // conversation as of the request's start could return a state that is older than that
        // summary. The client would then keep the outdated state, because no later change of the
        // list would correct it.
        window.after_summaries = (!window.is_whole_list).then(|| recency.renewed().pinned());
        if let Some(Recency::Since(since)) = window.after_summaries {
            let ids = window.selected.iter().map(|entry| entry.id);
            ids.for_each(|id| shards.router().start_read_barrier(id.slot(), since));
        }
        Ok(window)
    }

    /// Returns the recency at which the request must read the conversations, now that it has read
    /// the window. For a short list, this is `recency`. For a long list, the reads must be at least
    /// as recent as the window.
    pub(super) fn remaining(&self, recency: Recency) -> Recency {
        self.after_summaries.unwrap_or(recency)
    }

    /// Returns whether `entry` lies in the part of the list that has been read completely. That
    /// part goes from the newest entry down to the sort key `page_end`.
    pub(super) fn covers(&self, entry: &ListEntry) -> bool {
        self.page_end.is_none_or(|end| entry.sort_key() >= end)
    }

    pub(super) fn is_live(&self, id: ConversationId) -> bool {
        self.live.binary_search_by_key(&id, |entry| entry.id).is_ok()
    }
}

/// A query that reads a [`ListWindow`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadWindow {
    user: UserId,
    selection: Selection,
    active: ActiveConversations,
}

impl Query for ReadWindow {
    const NAME: &'static str = "list_window";
    type Output = ListWindow;

    fn slot(&self) -> u16 {
        self.user.slot()
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        let LiveEntries { head, entries, is_whole_list } = live_entries(shard, &self.user)?;
        let mut window = ListWindow {
            head,
            has_session: shard.has_devices(&self.user)?,
            is_whole_list,
            live: entries.into_iter().map(|(id, entry)| ListEntry::new(id, entry)).collect(),
            selected: Vec::new(),
            removed: Vec::new(),
            page_end: None,
            changes_end: None,
            after_summaries: None,
        };
        match self.selection {
            Selection::Changes { after, limit } => {
                self.select_changes(shard, after, limit, &mut window)?
            }
            _ if is_whole_list => {}
            Selection::Nothing => {}
            Selection::Page { ref filter, after, limit } => {
                self.select_page(shard, filter, after, limit, &mut window)?;
            }
            Selection::Unnotified => {
                let keys =
                    shard.list_index(&self.user, ListIndex::Unnotified, None, UNNOTIFIED_MAX)?;
                for (_, id) in keys {
                    window.selected.extend(self.dormant_entry(shard, id, &window)?);
                }
            }
        }
        Ok(window)
    }
}

impl ReadWindow {
    fn dormant_entry(
        &self,
        shard: &LocalShard,
        id: ConversationId,
        window: &ListWindow,
    ) -> Result<Option<ListEntry>, StoreError> {
        if window.is_live(id) {
            Ok(None)
        } else {
            Ok(shard.list_entry(&self.user, id)?.map(|entry| ListEntry::new(id, entry)))
        }
    }

    fn select_page(
        &self,
        shard: &LocalShard,
        filter: &ListFilter,
        mut after: Option<SortKey>,
        limit: usize,
        window: &mut ListWindow,
    ) -> Result<(), StoreError> {
        let step = limit + 1;
        let mut filtered = 0;
        loop {
            let mut keys = BTreeSet::new();
            if let Some(tag) = &filter.tag {
                let tagged = shard.list_tag_index(&self.user, tag, after, step)?;
                keys.extend(tagged.into_iter().map(Reverse));
            } else {
                for index in filter.indexes() {
                    let indexed = shard.list_index(&self.user, *index, after, step)?;
                    keys.extend(indexed.into_iter().map(Reverse));
                }
            }
            let is_last_step = keys.len() < step;
            for Reverse((at, id)) in keys.into_iter().take(step) {
                if window.selected.len() == limit || filtered == FILTERED_MAX {
                    window.page_end = after;
                    return Ok(());
                }
                after = Some((at, id));
                match self.dormant_entry(shard, id, window)? {
                    Some(entry) if filter.admits(&entry) => {
                        window.selected.push(ListEntry { at, ..entry });
                    }
                    Some(_) => filtered += 1,
                    None => {}
                }
            }
            if is_last_step {
                return Ok(());
            }
        }
    }

    fn select_changes(
        &self,
        shard: &LocalShard,
        after: ListVersion,
        limit: usize,
        window: &mut ListWindow,
    ) -> Result<(), StoreError> {
        let versions =
            ListVersion(after.0.saturating_add(1))..ListVersion(window.head.version.0 + 1);
        let mut changes =
            shard.list_changes(&self.user, versions, Direction::Ascending, limit + 1)?;
        if changes.len() > limit {
            changes.truncate(limit);
            window.changes_end = changes.last().map(|(version, _)| *version);
        }
        // An entry that was removed while the list was at version 0 left no row in the index of the
        // list's changes. So read those removals separately.
        if after == ListVersion(0) {
            let former = shard.former_list_entries(&self.user, FORMER_MAX)?;
            changes.splice(..0, former.into_iter().map(|id| (after, id)));
        }
        for (version, id) in changes {
            match shard.list_entry(&self.user, id)? {
                None => window.removed.push((version, id)),
                Some(entry) if entry.version == version && version > after => {
                    window.selected.push(ListEntry::new(id, entry));
                }
                // This change is outdated: the conversation has since been added to the list again.
                // A later change of the list will report the conversation.
                Some(_) => {}
            }
        }
        Ok(())
    }
}
