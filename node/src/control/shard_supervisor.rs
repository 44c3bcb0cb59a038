//! Starts the Raft group of every shard on this node, at startup and whenever a split creates a new
//! shard.
//!
//! Invariant: a group starts only when no other local group holds any of its slots. For a group
//! created by a split, there are three cases:
//!
//! * This node applied the split: the new group starts from the state that the split left.
//! * The parent group installed a snapshot taken after the split: the new group starts empty and
//!   gets its state from its leader. It starts before the split is finished, because electing that
//!   leader may need its vote.
//! * The parent group lags behind the split: the new group does not start yet.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cluster_config::{ClusterConfig, GroupId, NodeId, SHARDS_MAX};
use proto::keys;
use raft::{FatalError, Raft};
use store::tables::{Direction, KeyRange, Tables};
use tokio_util::sync::CancellationToken;

use crate::control::membership::{MembershipController, start_mode};
use crate::runtime::tasks::TaskSet;
use crate::shard::config_watch::feature_level_source;
use crate::shard::local_shards::LocalShards;
use crate::shard::router::{Router, SlotOwners};
use crate::shard::state::{self as shard, Outbox, ShardListener, ShardStateMachine};

/// How often to check for groups to start when no change is signalled.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the shard groups of this node and their background tasks.
pub(crate) struct ShardSupervisor {
    pub(crate) raft: Raft,
    pub(crate) tables: Arc<dyn Tables>,
    /// The size of the state caches of all shards together.
    pub(crate) cache_bytes: u64,
    /// Receives the events that the shards' state machines emit.
    pub(crate) publish: Arc<dyn ShardListener>,
    /// Routes the outboxes' commands to other shards.
    pub(crate) router: Router,
    /// Which group owns which slots.
    pub(crate) owners: SlotOwners,
    /// Which shards this node serves.
    pub(crate) local: LocalShards,
    /// Reconciles each group's membership with the cluster config.
    pub(crate) membership: MembershipController,
    /// Stops the supervisor and the groups' tasks.
    pub(crate) stop: CancellationToken,
}

impl ShardSupervisor {
    /// Runs until `stop` is cancelled. `tasks` holds the tasks of the groups that are already
    /// running.
    pub(crate) async fn run(self, mut tasks: TaskSet) {
        let stop = self.stop.clone();
        stop.run_until_cancelled(self.supervise(&mut tasks)).await;
        tasks.abort_all().await;
    }

    async fn supervise(&self, tasks: &mut TaskSet) {
        let mut config_watch = self.membership.meta.watch_config();
        let mut owner_changes = self.owners.subscribe();
        config_watch.mark_changed();
        loop {
            if config_watch.has_changed().unwrap_or(false)
                && let Some(config) = config_watch.borrow_and_update().clone()
            {
                self.owners.apply_config(&config);
                self.local.apply_config(&config);
            }
            owner_changes.mark_unchanged();
            match self.start_groups(tasks).await {
                Ok(()) => {}
                Err(raft::Error::Fatal(fatal)) => self.raft.report_fatal(fatal),
                Err(error) => {
                    tracing::warn!(%error, "cannot start a shard's Raft group; will retry")
                }
            }
            let changed = async {
                tokio::select! {
                    changed = config_watch.changed() => changed.is_ok(),
                    changed = owner_changes.changed() => changed.is_ok(),
                }
            };
            // A watch closes only when the process is stopping.
            let _ = tokio::time::timeout(CHECK_INTERVAL, changed).await;
        }
    }

    /// Starts every group whose slots no other local group holds.
    ///
    /// # Errors
    /// If a group fails to start. Groups started before it keep running.
    pub(crate) async fn start_groups(&self, tasks: &mut TaskSet) -> Result<(), raft::Error> {
        let config = self.membership.meta.config();
        // In order of group id, so that a parent starts before the groups split off from it.
        for (group, slots) in self.pending_groups(&config)? {
            if self.owners.is_free(group, &slots) {
                self.start_group(&config, group, slots, tasks).await?;
            }
        }
        Ok(())
    }

    /// Returns the groups that are not running yet, with their slots: those in the cluster config,
    /// those of its unfinished splits, and those with applied state in the local tables.
    fn pending_groups(
        &self,
        config: &ClusterConfig,
    ) -> Result<BTreeMap<GroupId, Range<u16>>, FatalError> {
        let initial_slots = |id: &GroupId| Some((*id, config.initial_slots(*id)?));
        let mut pending: BTreeMap<_, _> = config.shards.keys().filter_map(initial_slots).collect();
        let splits = config.shards.values().filter_map(|shard| shard.splitting.as_ref());
        pending.extend(splits.map(|split| (split.to, split.slots.clone())));
        let range = keys::applied_range();
        let range = KeyRange::new(range.start, range.end);
        let rows = self.tables.scan(range, Direction::Ascending, 1 + SHARDS_MAX as usize)?;
        for (key, row) in rows {
            let group = keys::decode_applied(&key).map_err(|e| FatalError::new(e.to_string()))?;
            if let Some(slots) = shard::decode_owned_slots(&row)? {
                pending.insert(group, slots);
            }
        }
        pending.retain(|group, _| self.raft.group(*group).is_none());
        Ok(pending)
    }

    async fn start_group(
        &self,
        config: &ClusterConfig,
        id: GroupId,
        slots: Range<u16>,
        tasks: &mut TaskSet,
    ) -> Result<(), raft::Error> {
        let level = feature_level_source(self.membership.meta.watch_config());
        let outbox = Outbox::new(id, Arc::clone(&self.tables), self.router.clone(), level);
        let state_machine = ShardStateMachine::open(
            id,
            slots,
            Arc::clone(&self.tables),
            Arc::clone(&self.publish),
            outbox.handle(),
            self.owners.clone(),
        )?
        .with_cache_bytes(self.cache_bytes);
        let mode = start_mode(config, id, self.membership.node);
        let leader = preferred_leader(config, id).unwrap_or(self.membership.node);
        let group = self.raft.start(id, Box::new(state_machine), mode, leader).await?;
        let (membership, stop) = (self.membership.clone(), self.stop.clone());
        tasks.spawn_critical("outbox", outbox.run(group.clone(), self.stop.clone()));
        tasks.spawn_critical("voters", async move {
            stop.run_until_cancelled(membership.reconcile_group(group)).await;
        });
        self.owners.notify();
        Ok(())
    }
}

/// Returns the preferred leader of a group, or `None` if it is unknown. Also covers a group from an
/// unfinished split, which is not in the cluster config yet.
fn preferred_leader(config: &ClusterConfig, id: GroupId) -> Option<NodeId> {
    if let Some(first) = config.target_voters(id).first() {
        return Some(*first);
    }
    // Match what the cluster config will say: the parent's second voter. It learns of the split
    // after the parent's leader, so a majority has started the new group by the time it campaigns.
    let (group, _) = config.pending_split_into(id)?;
    let voters = config.target_voters(group);
    voters.get(1).or(voters.first()).copied()
}
