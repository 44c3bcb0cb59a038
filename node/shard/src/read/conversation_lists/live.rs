//! Finds the *live* entries of a list: those whose conversation must be looked up, because the entry
//! has no summary or the conversation is active. The summaries of all others are exact.
//!
//! A long list is read after the active conversations of all shards. A conversation becomes dormant only
//! once the lists have its summary, so one of the two reads sees every acknowledged message. In a short
//! list every entry counts as live, which spares small accounts the shards that they do not use.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use chat::{ConversationId, ConversationListEntry, ListHead, ListIndex, SLOTS, UserId};
use futures::future::join_all;
use proto::{Problem, ProblemCode};
use runtime::cost::paced_timeout;
use serde::{Deserialize, Serialize};
use store::StoreError;

use crate::problems;
use crate::read::query::{LocalShard, Query, QueryError, Recency, Shards};
use crate::routing::router::UNAVAILABLE;

/// The longest list whose entries all count as live.
pub const SHORT_LIST_MAX: usize = 32;

/// The result of [`live_entries`].
pub struct LiveEntries {
    /// Read before `entries`, which may therefore be newer.
    pub head: ListHead,
    /// In ascending order of conversation.
    pub entries: Vec<(ConversationId, ConversationListEntry)>,
    /// Whether the list is short, and so has no other entries.
    pub is_whole_list: bool,
}

/// Reads the live entries of the list of `user`, given the result of [`find_active`]. Without that, it
/// returns `None` for a long list.
///
/// # Errors
/// On a storage error.
pub fn live_entries(
    shard: &LocalShard,
    user: &UserId,
    active: Option<&[ConversationId]>,
) -> Result<Option<LiveEntries>, StoreError> {
    let Some(active) = active else {
        let head = shard.list_head(user)?;
        let entries = shard.list_entries(user, None, shard.short_list_max() + 1)?;
        let is_short = entries.len() <= shard.short_list_max();
        return Ok(is_short.then_some(LiveEntries { head, entries, is_whole_list: true }));
    };
    // Before the head, so that an entry that gets its first summary meanwhile is newer than that.
    let without_summary = shard.list_index(user, ListIndex::WithoutSummary, None, usize::MAX)?;
    let head = shard.list_head(user)?;
    let ids = without_summary.into_iter().map(|(_, id)| id).chain(active.iter().copied());
    let mut entries = Vec::new();
    for id in BTreeSet::from_iter(ids) {
        entries.extend(shard.list_entry(user, id)?.map(|entry| (id, entry)));
    }
    Ok(Some(LiveEntries { head, entries, is_whole_list: false }))
}

/// Starts the read barriers that a request for the list of `user` will probably need, so that they share
/// one round trip. It guesses from this node's replica of the list, and does nothing without one.
pub fn start_read_barriers(shards: &Shards, user: &UserId, recency: Recency) {
    let (Recency::Since(since), Some(shard)) = (recency, shards.local_shard(user.slot())) else {
        return;
    };
    // The request's own read reports a storage error.
    let Ok(entries) = shard.list_entries(user, None, shard.short_list_max() + 1) else { return };
    let is_long = entries.len() > shard.short_list_max();
    for local in shards.all_local() {
        let slots = local.slots();
        if is_long || entries.iter().any(|(id, _)| slots.contains(&id.slot())) {
            shards.router().start_read_barrier(slots.start, since);
        }
    }
}

/// A user's active conversations.
#[derive(Default)]
pub struct ActiveConversations {
    /// It may include some that the user has left.
    pub ids: Vec<ConversationId>,
    /// The slots that could not be read.
    pub unavailable: Vec<Range<u16>>,
}

/// Asks all shards concurrently for the active conversations of `user`.
///
/// With a `timeout`, a shard that gives no linearizable answer in that time is read from any replica,
/// and counts as unavailable if that takes as long.
///
/// # Errors
/// On a storage error.
pub async fn find_active(
    shards: &Shards,
    user: &UserId,
    recency: Recency,
    timeout: Option<Duration>,
) -> Result<ActiveConversations, Problem> {
    let mut reads = Vec::new();
    let mut start = 0;
    while start < SLOTS {
        let end = shards.router().shard_end(start);
        reads.push(find_in_slots(shards, user, start..end, recency, timeout));
        start = end;
    }
    let mut all = ActiveConversations::default();
    for found in join_all(reads).await {
        let ActiveConversations { ids, unavailable } = found?;
        all.ids.extend(ids);
        all.unavailable.extend(unavailable);
    }
    Ok(all)
}

/// Reads `slots`, which were one shard when they were chosen. It may have been split since.
async fn find_in_slots(
    shards: &Shards,
    user: &UserId,
    mut slots: Range<u16>,
    recency: Recency,
    timeout: Option<Duration>,
) -> Result<ActiveConversations, Problem> {
    let mut found = ActiveConversations::default();
    while !slots.is_empty() {
        let query = ReadActive { user: user.clone(), slot: slots.start };
        match query_within(shards, query, recency, timeout).await {
            Ok(ActiveInShard { ids, slots_end }) => {
                found.ids.extend(ids.into_iter().filter(|id| slots.contains(&id.slot())));
                slots.start = slots_end.max(slots.start + 1);
            }
            Err(problem) if problem.code == ProblemCode::Internal => return Err(problem),
            Err(_) => {
                found.unavailable.push(slots);
                break;
            }
        }
    }
    Ok(found)
}

/// Runs `query`, with the `timeout` of [`find_active`].
pub(super) async fn query_within<Q: Query + Clone>(
    shards: &Shards,
    query: Q,
    recency: Recency,
    timeout: Option<Duration>,
) -> Result<Q::Output, Problem> {
    let Some(timeout) = timeout else { return shards.query_with(recency, query).await };
    if let Ok(Ok(output)) = paced_timeout(timeout, shards.query_with(recency, query.clone())).await
    {
        return Ok(output);
    }
    let stale = paced_timeout(timeout, shards.query(query)).await;
    stale.unwrap_or_else(|_| Err(problems::from_route(&UNAVAILABLE)))
}

/// Reads a user's active conversations in the shard of `slot`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReadActive {
    user: UserId,
    slot: u16,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ActiveInShard {
    ids: Vec<ConversationId>,
    /// The slot after the shard's last one.
    slots_end: u16,
}

impl Query for ReadActive {
    const NAME: &'static str = "active_conversations";
    type Output = ActiveInShard;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<ActiveInShard, QueryError> {
        let ids = shard.active_index()?.of_member(&self.user);
        // The index of a released handle is no longer updated.
        if shard.is_released() {
            return Err(StoreError::NotLocal { slot: self.slot }.into());
        }
        Ok(ActiveInShard { ids, slots_end: shard.slots().end })
    }
}
