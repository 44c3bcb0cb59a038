//! Compatibility with the way that version 0.2 read long conversation lists. It is used until no
//! conversation relies on it any more (decision 0096).
//!
//! An entry of a conversation list can hold a summary of an idle conversation. When that
//! conversation changes, it normally *wakes* its members' entries, so that their outdated summary
//! is no longer used.
//!
//! Below feature level 3, a conversation that changes is only marked as *active*. It does not wake
//! its members' list entries. A request for a long list must therefore first ask every shard for
//! the user's active conversations.
//!
//! Once the feature level has risen, [`finish_upgrade`] makes each active conversation wake its
//! members' entries instead. When a node finds no active conversation in any shard, it stops asking
//! the shards.

use std::ops::Range;
use std::time::Duration;

use chat::{ConversationId, SLOTS, UserId};
use cluster_config::FeatureLevel;
use futures::future::join_all;
use proto::{ActivityStep, Command, Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use store::StoreError;

use super::live::query_within;
use crate::meta::cluster_view::ClusterView;
use crate::read::query::{LocalShard, Query, QueryError, Recency, Shards};

/// Roughly how many list entries one shard wakes concurrently.
///
/// The upgrade first removes the mark that says that a conversation is active, and only then wakes
/// its members' list entries. Between the two steps, the lists show an outdated summary of the
/// conversation. This limit keeps that period down to about one commit.
const CONCURRENT_ENTRIES: usize = 256;

/// Removes the active marks that version 0.2 put on conversations, and wakes the list entries of
/// those conversations' members instead. It does so in the shards that this node leads, once the
/// cluster has reached feature level 3.
///
/// Call it regularly, because a restore also writes such marks. It costs nothing once there are
/// none.
pub async fn finish_upgrade(shards: &Shards, cluster: &ClusterView) {
    let is_due = cluster.level() >= FeatureLevel::THIRD;
    for shard in shards.all_local() {
        let slot = shard.slots().start;
        // Load the index of active conversations on followers too, so that no request has to wait
        // for it to load.
        let index = match shard.active_index() {
            Err(_) if cluster.placement(slot).len() == 1 => shard.active_index_without_lost_rows(),
            index => index,
        };
        // The error can be ignored here. A request that needs the index will report it, and
        // `synod health` reports damaged data.
        let Ok(index) = index else { continue };
        let mut after = None;
        while let page = index.page(after, CONCURRENT_ENTRIES)
            && !page.is_empty()
            && is_due
            && cluster.is_leader(slot)
        {
            after = page.last().copied();
            let wake_all = |id| Command::SetActivity { id, step: ActivityStep::Activate }.encode();
            join_all(page.into_iter().map(|id| shards.router().submit(id.slot(), wake_all(id))))
                .await;
        }
    }
    if is_due && shards.may_have_active_conversations() && is_none_active(shards).await {
        shards.record_no_active_conversations();
    }
}

async fn is_none_active(shards: &Shards) -> bool {
    let mut slot = 0;
    while slot < SLOTS {
        match shards.query_with(Recency::Linearizable, ReadNoneActive { slot }).await {
            Ok(Some(slots_end)) => slot = slots_end.max(slot + 1),
            Ok(None) | Err(_) => return false,
        }
    }
    true
}

/// Checks that the shard of `slot` has no active conversation. If it has none, returns the end of
/// the shard's slot range (exclusive).
#[derive(Serialize, Deserialize)]
pub(super) struct ReadNoneActive {
    slot: u16,
}

impl Query for ReadNoneActive {
    const NAME: &'static str = "no_active_conversations";
    type Output = Option<u16>;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<u16>, QueryError> {
        let is_empty = shard.active_index()?.page(None, 1).is_empty();
        // Once the shard has been split, replaced or moved away, the index of this `shard` handle
        // is no longer updated. So trust an empty index only if none of that has happened since the
        // handle was obtained.
        Ok((is_empty && !shard.is_released()).then(|| shard.slots().end))
    }
}

/// A user's active conversations.
#[derive(Default)]
pub struct ActiveConversations {
    /// The active conversations. They may include some that the user has left.
    pub ids: Vec<ConversationId>,
    /// The slots that could not be read.
    pub unavailable: Vec<Range<u16>>,
}

/// Asks all shards concurrently for the active conversations of `user`.
///
/// With a `timeout`, a shard that gives no linearizable answer in that time is read from any
/// replica instead. If that read also exceeds `timeout`, the shard counts as unavailable.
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

/// Finds the user's active conversations in `slots`. The caller took that range from one shard, but
/// the shard may have been split since, so several queries may be needed.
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

/// A query that reads which of a user's conversations in the shard of `slot` are marked as active.
/// The module documentation explains that mark.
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
        // If the shard has been split, replaced or moved away since this handle was obtained, the
        // handle's index is no longer updated. The result may then be stale.
        if shard.is_released() {
            return Err(StoreError::NotLocal { slot: self.slot }.into());
        }
        Ok(ActiveInShard { ids, slots_end: shard.slots().end })
    }
}
