//! Restarts the lost shards that a repair has assigned to this node.
//!
//! ```text
//! 1. The old replica stops, and `inventory` keeps its slots reserved.
//! 2. The node waits until the leases of the removed nodes have run out.
//! 3. It applies the rest of its log, or replaces its rows with those of its backup.
//! 4. It writes an applied state at the repair's position, with itself as the only voter.
//! ```
//!
//! Step 4 is the commit point: after a crash before it, all steps are repeated. The position is beyond
//! every earlier entry of the group, so Raft replaces all other replicas with snapshots.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cluster_config::{ClusterConfig, GroupId, NodeId, RepairSource};
use raft::{FatalError, Position};
use shard::routing::lease::MembershipLease;
use shard::state::offline;
use store::tables::Tables;
use tokio::time::sleep;

use super::ShardSupervisor;
use super::removal::delete_applied_state;

/// How often to check that the old replicas have stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after the backup could not be read.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A shard that this node has yet to restart.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PendingRepair {
    pub(super) slots: Range<u16>,
    source: RepairSource,
    position: Position,
}

/// Returns the shards that `node` has yet to restart.
pub(super) fn pending_repairs(
    config: &ClusterConfig,
    node: NodeId,
    tables: &dyn Tables,
) -> Result<BTreeMap<GroupId, PendingRepair>, FatalError> {
    let mut pending = BTreeMap::new();
    for (group, shard) in &config.shards {
        let Some(repair) = shard.repair.filter(|_| shard.replicas == [node]) else { continue };
        let position = raft::repair_position(repair.history_epoch, node);
        if offline::stored_state(tables, *group)?.position < Some(position) {
            let slots = shard.slots.clone();
            pending.insert(*group, PendingRepair { slots, source: repair.source, position });
        }
    }
    Ok(pending)
}

impl ShardSupervisor {
    fn pending_repairs(&self) -> Result<BTreeMap<GroupId, PendingRepair>, FatalError> {
        pending_repairs(&self.membership.meta.config(), self.membership.node, &*self.tables)
    }

    /// Waits until the pending repairs satisfy `is_awaited`, and returns them.
    pub(super) async fn wait_for_repairs(
        &self,
        is_awaited: impl Fn(&BTreeMap<GroupId, PendingRepair>) -> bool,
    ) -> Result<BTreeMap<GroupId, PendingRepair>, FatalError> {
        let mut config_watch = self.membership.meta.watch_config();
        loop {
            let pending = self.pending_repairs()?;
            if is_awaited(&pending) {
                return Ok(pending);
            }
            if config_watch.changed().await.is_err() {
                // The process is stopping.
                return std::future::pending().await;
            }
        }
    }

    /// Carries out each repair. Returns only on a fatal error.
    pub(super) async fn run_repairs(&self) -> Result<(), raft::Error> {
        loop {
            let pending = self.wait_for_repairs(|pending| !pending.is_empty()).await?;
            tracing::warn!(
                shards = pending.len(),
                seconds = MembershipLease::EXPIRED_AFTER.as_secs(),
                "repairing lost shards; waiting until the removed nodes can acknowledge nothing"
            );
            sleep(MembershipLease::EXPIRED_AFTER).await;
            let overlaps = |a: &Range<u16>, b: &Range<u16>| a.start < b.end && b.start < a.end;
            let is_needed = |slots| pending.values().any(|repair| overlaps(&repair.slots, &slots));
            while self.owners.local_slots().into_values().any(is_needed) {
                sleep(POLL_INTERVAL).await;
            }
            // After a crash, the stored cluster config must still keep the old replicas stopped.
            let tables = Arc::clone(&self.tables);
            self.run_blocking(move || tables.flush()).await.map_err(FatalError::from)?;
            self.restore_rows(&pending).await?;
            for (group, repair) in pending {
                self.restart(group, repair).await?;
            }
        }
    }

    /// Replaces the rows of those shards that do not continue from this node's replica.
    async fn restore_rows(
        &self,
        pending: &BTreeMap<GroupId, PendingRepair>,
    ) -> Result<(), raft::Error> {
        let mut from_backup = BTreeMap::new();
        for (&group, repair) in pending.iter().filter(|(_, it)| it.source != RepairSource::Replica)
        {
            let (tables, slots) = (Arc::clone(&self.tables), repair.slots.clone());
            let deleted = self.run_blocking(move || {
                delete_applied_state(&*tables, group)?;
                offline::delete_rows(&*tables, group, slots)
            });
            deleted.await?;
            self.raft.discard_log(group, repair.position).await?;
            if repair.source == RepairSource::Backup {
                from_backup.insert(group, repair.slots.clone());
            }
        }
        while !from_backup.is_empty()
            && let Err(error) = self.membership.backups.restore_shards(from_backup.clone()).await
        {
            tracing::error!(error, "cannot restore the lost shards from the backup; retrying");
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    async fn restart(&self, group: GroupId, repair: PendingRepair) -> Result<(), raft::Error> {
        let PendingRepair { slots, source, position } = repair;
        let (tables, journal) = (Arc::clone(&self.tables), self.raft.journal().clone());
        let restarted = self.run_blocking(move || {
            let is_replica = source == RepairSource::Replica;
            if is_replica {
                offline::apply_log(&journal, &tables, group, slots.clone())?;
            }
            let state = raft::repaired_state(position);
            offline::restart_at(&*tables, (group, slots), &state, is_replica)
        });
        // The group purges its log when it starts, as after the installation of a snapshot.
        restarted.await?;
        tracing::warn!(%group, index = position.index, "restarted a lost shard on this node");
        self.owners.notify();
        Ok(())
    }
}
