//! Makes conversation lists correct on the data of earlier versions, and beside nodes of 0.3.
//!
//! Below feature level 3, a conversation that changed did not wake its members' list entries. It
//! only wrote an *activity mark*, and requests asked every shard for the marked conversations.
//! Requests no longer do that, so a long list shows a marked conversation as of its last summary.
//!
//! [`replace_marks`] therefore has each marked conversation wake its members' entries, and
//! [`WakeGate`] keeps clients away until that is done.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, ConversationListEntry, Role, SLOTS, UserId};
use futures::future::join_all;
use proto::{ActivityStep, Command, keys};
use raft::GroupId;
use serde::{Deserialize, Serialize};
use store::StoreError;
use store::tables::Tables;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::meta::cluster_view::ClusterView;
use crate::read::query::{LocalShard, Query, QueryError, QueryServer, Recency, Shards};
use crate::state::{ShardReader, WAKING_LEVEL, marked_conversations};

/// The pause between two checks of which shards this node leads, or of whether marks are left.
const INTERVAL: Duration = Duration::from_millis(500);
/// Roughly how many list entries one shard wakes concurrently.
const CONCURRENT_ENTRIES: usize = 256;
/// How many slots are searched for marks before other tasks may run.
const SLOTS_PER_YIELD: usize = 64;
/// The longest time for which a node keeps clients away because marks are left.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The time that the wakes of a conversation are given to arrive after its mark is deleted.
const WAKE_TIME: Duration = Duration::from_secs(1);

/// Replaces the marks by wakes in the shards that this node leads. Runs until it is dropped.
///
/// A shard is searched once in each term. That finds every mark, because this node proposes no
/// entry that writes one. An earlier leader may have done so even at level 3, if it ran 0.3 and had
/// not learnt of that level yet.
pub async fn replace_marks(shards: &Shards, cluster: &ClusterView) {
    let mut sweeps: BTreeMap<GroupId, Sweep> = BTreeMap::new();
    loop {
        let mut before = std::mem::take(&mut sweeps);
        for shard in shards.all_local() {
            let Some(term) = cluster.leader_term(&shard) else { continue };
            let group = shard.group();
            let known = before.remove(&group);
            let known = known.filter(|sweep| sweep.term == term && !sweep.shard.is_released());
            sweeps.insert(group, known.unwrap_or(Sweep { shard, term, slots: None }));
        }
        join_all(sweeps.values_mut().map(|sweep| sweep.advance(shards, cluster))).await;
        sleep(INTERVAL).await;
    }
}

/// The search of one shard for marks, during one term of this node as its leader.
struct Sweep {
    shard: LocalShard,
    term: u64,
    /// The slots that may still have a mark. `None` stands for all of them.
    slots: Option<Vec<u16>>,
}

impl Sweep {
    /// Wakes the marked conversations of the remaining slots. A slot remains until it is found
    /// without marks, so the next call repeats any read or proposal that has failed.
    async fn advance(&mut self, shards: &Shards, cluster: &ClusterView) {
        let shard = &self.shard;
        let slots = if let Some(slots) = self.slots.take() {
            slots
        } else {
            // Entries of earlier terms may write marks, so they must be applied first.
            if shards.router().read_barrier(shard.slots().start).await.is_err() {
                return;
            }
            shard.occupied_slots(shard.slots())
        };
        let mut remaining = Vec::new();
        let mut batch = Vec::new();
        let mut entries = 0;
        for (index, slot) in slots.into_iter().enumerate() {
            if index % SLOTS_PER_YIELD == 0 {
                yield_now().await;
            }
            let marked = marked_conversations(shard, slot);
            if !marked.as_ref().is_ok_and(Vec::is_empty) {
                remaining.push(slot);
            }
            for id in marked.unwrap_or_default() {
                // A conversation with damaged rows has to wait for their repair.
                let Ok(members) = shard.members(id) else { continue };
                batch.push(id);
                entries += members.len().max(1);
                if entries >= CONCURRENT_ENTRIES {
                    wake_members(shards, std::mem::take(&mut batch)).await;
                    entries = 0;
                    if cluster.leader_term(shard) != Some(self.term) {
                        return;
                    }
                }
            }
        }
        wake_members(shards, batch).await;
        self.slots = Some(remaining);
    }
}

async fn wake_members(shards: &Shards, conversations: Vec<ConversationId>) {
    let command = |id| Command::SetActivity { id, step: ActivityStep::Activate }.encode();
    let submit = |id: ConversationId| shards.router().submit(id.slot(), command(id));
    join_all(conversations.into_iter().map(submit)).await;
}

/// Keeps clients away from a node that has started below level 3, until its lists are correct.
#[derive(Clone, Copy)]
pub struct WakeGate {
    is_closed: bool,
}

impl WakeGate {
    /// Reads the feature level at which the node has stopped. Call it before the metadata group
    /// starts, which will also report a cluster config that cannot be read.
    pub fn new(tables: &dyn Tables) -> Self {
        let row = tables.get(&keys::cluster_config()).ok().flatten();
        let stored = row.and_then(|row| proto::cluster::decode_cluster_level(&row).ok());
        let is_closed =
            stored.is_some_and(|raised| raised.is_none_or(|it| it.level.0 < WAKING_LEVEL));
        Self { is_closed }
    }

    /// Waits until the leaders have replaced all marks by wakes.
    ///
    /// It gives up after 30 s, so that an unavailable shard or a large backlog does not keep the
    /// whole cluster down. Long lists then catch up as they do after any late wake.
    pub async fn wait(self, shards: &Shards) {
        if self.is_closed {
            wait_for_wakes(shards).await;
        }
    }
}

async fn wait_for_wakes(shards: &Shards) {
    let all_replaced = async {
        let mut slot = 0;
        while slot < SLOTS {
            match shards.query_with(Recency::Linearizable, ReadNoneActive { slot }).await {
                Ok(Some(slots_end)) => slot = slots_end.max(slot + 1),
                Ok(None) | Err(_) => sleep(INTERVAL).await,
            }
        }
    };
    if timeout(WAIT_MAX, all_replaced).await.is_ok() {
        sleep(WAKE_TIME).await;
    } else {
        tracing::warn!(
            "serving clients while conversations of the previous version are still being \
             converted; long conversation lists may lag until that is done"
        );
    }
}

/// Registers the queries that a node of 0.3 sends after each start, even at level 3. Without their
/// answers, it would report the long lists of its clients as incomplete.
pub(super) fn register_queries(server: &QueryServer) {
    server.register::<ReadNoneActive>();
    server.register::<ReadActive>();
}

/// Checks that the shard of `slot` has no marks. If it has none, returns the end of the shard's slot
/// range (exclusive).
#[derive(Serialize, Deserialize)]
struct ReadNoneActive {
    slot: u16,
}

impl Query for ReadNoneActive {
    const NAME: &'static str = "no_active_conversations";
    const IS_BACKGROUND: bool = true;
    type Output = Option<u16>;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<Option<u16>, QueryError> {
        for slot in shard.occupied_slots(shard.slots()) {
            if !marked_conversations(shard, slot)?.is_empty() {
                return Ok(None);
            }
        }
        Ok(Some(shard.slots().end))
    }
}

/// Asks for the marked conversations of `user`. The answer is always that there are none, so the
/// node of 0.3 relies on the wakes, as this one does.
#[derive(Serialize, Deserialize)]
struct ReadActive {
    user: UserId,
    slot: u16,
}

#[derive(Serialize, Deserialize)]
struct ActiveInShard {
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
        Ok(ActiveInShard { ids: Vec::new(), slots_end: shard.slots().end })
    }
}

/// The field of a query for a list that names the user's marked conversations. This version sends
/// an empty one and never reads it. Without the field, a node of 0.3 does not return a long list.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ActiveConversations(Option<Vec<ConversationId>>);

impl Default for ActiveConversations {
    fn default() -> Self {
        Self(Some(Vec::new()))
    }
}

/// Returns whether `entry`, which names no adder, may be a channel to which someone added the user
/// below level 3, when entries did not record that. The entry of a channel is always live.
pub(super) fn may_have_unrecorded_adder(entry: &ConversationListEntry) -> bool {
    entry.is_live()
}

/// Returns whether `user` is taken to be the adder of an entry for `id` that names none. That holds
/// for the owner of a channel.
pub(super) fn is_presumed_adder(
    replica: &ShardReader,
    id: ConversationId,
    user: &UserId,
) -> Result<bool, StoreError> {
    Ok(replica.head(id)?.is_some_and(|head| head.is_channel())
        && replica.member(id, user)?.is_some_and(|member| member.role == Role::Owner))
}
