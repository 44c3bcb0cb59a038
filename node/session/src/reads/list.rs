//! Finds the conversations that a new connection must check for anything to deliver
//! (`docs/design/inbox.md`).
//!
//! If the user's conversation list is short, the connection checks all of it. If the list is long,
//! it checks only three kinds of list entry:
//!
//! * Live entries, whose state must be read from the conversation's shard.
//! * Dormant entries in whose conversation the device is behind. A dormant entry holds a summary of
//!   an idle conversation. These entries are the device's *backlog*.
//! * Entries in whose conversation the client may have missed status updates.
//!
//! In every other conversation, the device already has everything. The connection starts to track
//! such a conversation when it is first notified of an event in it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use auth::tokens::Identity;
use chat::{ConversationId, Device, ListIndex, ListVersion, Seq, Timestamp};
use delivery::resume::{AppliedIndexes, RecentChanges};
use proto::Problem;
use serde::{Deserialize, Serialize};
use shard::read::conversation_lists::migration::ActiveConversations;
use shard::read::conversation_lists::{SortKey, live_entries, start_read_barriers};
use shard::read::query::{LocalShard, QueryError, QueryServer, Recency, ShardRequest};
use store::StoreError;
use store::tables::Direction;

use super::batch;
use crate::SessionContext;
use crate::setup::RECENT_CONVERSATIONS_MAX;

/// The most conversations that one request takes from each index of the list.
const PAGE_ENTRIES: usize = 4096;
/// The number of conversation list changes to read at a time, when looking for the changes that
/// were made since a resume token was issued.
const CHANGES_PER_STEP: usize = 64;

pub(super) fn register_queries(server: &QueryServer, recent: &RecentChanges) {
    let recent = recent.clone();
    server.register_with(move |read: ReadList, shard| ready(read.answer(&shard, &recent)));
}

/// The conversations that one device's connection must check, as read from the user's shard.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ConversationList {
    pub(crate) conversations: BTreeMap<ConversationId, Candidate>,
    pub(crate) signed_in_at: Timestamp,
    /// Whether the client has a resume token, and the shard still knows everything that has changed
    /// since that token was issued.
    pub(crate) is_tracked: bool,
    /// Whether `conversations` has the whole list.
    pub(crate) is_whole_list: bool,
    /// Whether the user's conversation list records that the device has confirmed a change, such as
    /// an edit, in any conversation.
    ///
    /// The list learns of this only when it stores the summary of that conversation.
    pub(crate) confirms_changes: bool,
    /// The cursor of the next page of the device's backlog, if there is one.
    more: Option<BacklogCursor>,
    /// Whether the read of the user's shard was linearizable.
    #[serde(skip)]
    pub(crate) is_fresh: bool,
}

/// The details of one conversation that the connection must check for messages to deliver.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Candidate {
    /// Only the messages after this seq are delivered to the device in this conversation. It comes
    /// from [`Device::start_seq`].
    pub(crate) start: Seq,
    /// Whether the conversation's list entry may have changed since the resume token was issued.
    pub(crate) may_be_new: bool,
}

/// How far a device's backlog has been read. The backlog comes from two indexes of the conversation
/// list, and each field is the position in one of them.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct BacklogCursor {
    behind: Option<ConversationId>,
    undelivered: Option<SortKey>,
}

/// A query that reads a [`ConversationList`].
#[derive(Serialize, Deserialize)]
struct ReadList {
    identity: Identity,
    since: Option<Arc<AppliedIndexes>>,
    /// Conversations to include in any case.
    required: BTreeSet<ConversationId>,
    backlog: BacklogCursor,
    active: ActiveConversations,
}

impl ShardRequest for ReadList {
    const NAME: &'static str = "session_conversation_list";
    type Output = ConversationList;

    fn target_slot(&self) -> u16 {
        self.identity.user.slot()
    }
}

impl ReadList {
    fn answer(
        &self,
        shard: &LocalShard,
        recent: &RecentChanges,
    ) -> Result<ConversationList, QueryError> {
        let user = &self.identity.user;
        let live = live_entries(shard, user)?;
        let device = shard.device(user, self.identity.device)?;
        let since = self.since.as_deref();
        let has_changed =
            |id| since.and_then(|since| recent.has_changed(shard.group(), since, id, user));
        let mut list = ConversationList {
            signed_in_at: device.as_ref().map(|device| device.created_at).unwrap_or_default(),
            is_tracked: since.is_some_and(|since| recent.covers(shard.group(), since)),
            is_whole_list: live.is_whole_list,
            confirms_changes: live.head.confirms_changes.contains(&self.identity.device),
            ..ConversationList::default()
        };
        let mut others = self.required.clone();
        if !live.is_whole_list {
            list.more = self.find_backlog(shard, device.as_ref(), &mut others)?;
            list.is_tracked = list.is_tracked
                && self.find_changed(shard, |id| has_changed(id) == Some(true), &mut others)?;
            // Unless the connection resumes from a token, add the most recently active
            // conversations, because it will be sent their delivery status. A connection that
            // resumes from a token is sent only the statuses that have changed.
            if !list.is_tracked {
                self.find_recent(shard, &mut others)?;
            }
        }
        let mut entries: BTreeMap<_, _> =
            live.entries.into_iter().map(|(id, it)| (id, Some(it))).collect();
        for id in others {
            if let Entry::Vacant(vacant) = entries.entry(id)
                && let entry = shard.list_entry(user, id)?
                && (entry.is_some() || self.required.contains(&id))
            {
                vacant.insert(entry);
            }
        }
        for (id, entry) in entries {
            let start = device.as_ref().map_or(Seq(0), |it| it.start_seq(id, entry.as_ref()));
            let may_be_new = has_changed(id) != Some(false) || self.required.contains(&id);
            list.conversations.insert(id, Candidate { start, may_be_new });
        }
        Ok(list)
    }

    /// Adds to `found` one page of the conversations in which the device may have missed something,
    /// looking only at the dormant entries of the user's list. Returns the cursor of the next page.
    fn find_backlog(
        &self,
        shard: &LocalShard,
        device: Option<&Device>,
        found: &mut BTreeSet<ConversationId>,
    ) -> Result<Option<BacklogCursor>, StoreError> {
        let user = &self.identity.user;
        let behind =
            shard.device_backlog(user, self.identity.device, self.backlog.behind, PAGE_ENTRIES)?;
        // The index that was just read lists the conversations whose summary says that this device
        // is behind. A summary that was written before the device signed in does not mention the
        // device, so the index misses that conversation.
        //
        // This matters if the device was the user's only one when it signed in, because such a
        // device must be sent the messages that the user's earlier devices did not receive. So in
        // that case, also read the list's index of entries with undelivered messages.
        let is_only_device =
            device.and_then(|it| it.list_start.as_ref()).is_some_and(|start| start.is_only_device);
        let undelivered = if is_only_device {
            shard.list_index(
                user,
                ListIndex::Undelivered,
                self.backlog.undelivered,
                PAGE_ENTRIES,
            )?
        } else {
            Vec::new()
        };
        let next = BacklogCursor {
            behind: behind.last().copied().or(self.backlog.behind),
            undelivered: undelivered.last().copied().or(self.backlog.undelivered),
        };
        let has_more = behind.len().max(undelivered.len()) == PAGE_ENTRIES;
        found.extend(behind.into_iter().chain(undelivered.into_iter().map(|(_, id)| id)));
        Ok(has_more.then_some(next))
    }

    /// Adds the user's most recently active conversations to `found`. They are needed because a new
    /// connection is sent the delivery status of these conversations.
    fn find_recent(
        &self,
        shard: &LocalShard,
        found: &mut BTreeSet<ConversationId>,
    ) -> Result<(), StoreError> {
        let mut keys = BTreeSet::new();
        for index in [ListIndex::Unarchived, ListIndex::Archived] {
            keys.extend(shard.list_index(
                &self.identity.user,
                index,
                None,
                RECENT_CONVERSATIONS_MAX,
            )?);
        }
        found.extend(keys.into_iter().rev().take(RECENT_CONVERSATIONS_MAX).map(|(_, id)| id));
        Ok(())
    }

    /// Adds the list entries that have changed since the resume token was issued. Goes through the
    /// list's changes from the latest one backwards, and returns `false` if there are too many.
    fn find_changed(
        &self,
        shard: &LocalShard,
        has_changed: impl Fn(ConversationId) -> bool,
        found: &mut BTreeSet<ConversationId>,
    ) -> Result<bool, StoreError> {
        let mut end = ListVersion(u64::MAX);
        for _ in 0..PAGE_ENTRIES / CHANGES_PER_STEP {
            let versions = ListVersion(0)..end;
            let step = shard.list_changes(
                &self.identity.user,
                versions,
                Direction::Descending,
                CHANGES_PER_STEP,
            )?;
            let changed = step.iter().take_while(|(_, id)| has_changed(*id)).count();
            found.extend(step[..changed].iter().map(|(_, id)| *id));
            match step.last().filter(|_| changed == CHANGES_PER_STEP) {
                Some((oldest, _)) => end = *oldest,
                None => return Ok(true),
            }
        }
        Ok(false)
    }
}

/// Reads which conversations a connection must check. The read uses the recency `wanted` if
/// possible.
///
/// If the client has a resume token, `since` holds the log indexes in that token, and `required`
/// holds the conversations that the token names.
///
/// # Errors
/// If no replica of the user's shard can be read.
pub(crate) async fn read_list(
    context: &SessionContext,
    identity: &Identity,
    wanted: Recency,
    since: Option<Arc<AppliedIndexes>>,
    required: BTreeSet<ConversationId>,
) -> Result<ConversationList, Problem> {
    let backlog = BacklogCursor::default();
    let active = ActiveConversations::default();
    let mut read = ReadList { identity: identity.clone(), since, required, backlog, active };
    start_read_barriers(&context.shards, &identity.user, wanted);
    let mut recency = wanted;
    let mut list = call(context, &mut recency, &read).await?;
    while let Some(cursor) = list.more {
        read.backlog = cursor;
        let page = call(context, &mut Recency::Monotonic, &read).await?;
        list.conversations.extend(page.conversations);
        list.more = page.more;
    }
    let is_fresh = recency != Recency::Monotonic;
    Ok(ConversationList { is_fresh, ..list })
}

async fn call(
    context: &SessionContext,
    recency: &mut Recency,
    read: &ReadList,
) -> Result<ConversationList, Problem> {
    let answer = |shard: LocalShard| ready(read.answer(&shard, &context.recent_activity));
    batch::call(context, recency, read, answer).await
}
