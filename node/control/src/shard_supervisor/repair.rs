//! Restarts the lost shards that a repair has assigned to this node.
//!
//! ```text
//! 1. The old replica stops, and `inventory` keeps its slots reserved.
//! 2. The node waits until the leases of the removed nodes have run out.
//! 3. It applies the rest of its log, or replaces its rows with those of its backup.
//! 4. It writes an applied state at the repair's position, with itself as the only voter.
//! ```
//!
//! Step 4 is the commit point: if the node crashes before that step, all steps are repeated. The
//! repair's log position is beyond every earlier entry of the group. So no other replica can catch
//! up from its own log, and Raft replaces the state of each with a snapshot.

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

/// How often to check that the old replicas have stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A lost shard that a repair has assigned to this node, and that the node has not restarted yet.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PendingRepair {
    pub(super) slots: Range<u16>,
    source: RepairSource,
    position: Position,
}

/// Returns the lost shards that a repair has assigned to `node`, and that `node` has not restarted
/// yet.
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

    /// Waits until the pending repairs satisfy `condition`, and returns them.
    pub(super) async fn wait_for_repairs(
        &self,
        condition: impl Fn(&BTreeMap<GroupId, PendingRepair>) -> bool,
    ) -> Result<BTreeMap<GroupId, PendingRepair>, FatalError> {
        let mut config_watch = self.membership.meta.watch_config();
        loop {
            let pending = self.pending_repairs()?;
            if condition(&pending) {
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
                seconds = MembershipLease::FENCING_DELAY.as_secs(),
                "repairing lost shards; waiting until the removed nodes can acknowledge nothing"
            );
            sleep(MembershipLease::FENCING_DELAY).await;
            let overlaps = |a: &Range<u16>, b: &Range<u16>| a.start < b.end && b.start < a.end;
            let overlaps_repair =
                |slots| pending.values().any(|repair| overlaps(&repair.slots, &slots));
            while self.owners.local_slots().into_values().any(overlaps_repair) {
                sleep(POLL_INTERVAL).await;
            }
            // Flush the tables, so that the cluster config that orders this repair is durable
            // before any row is changed. Otherwise the node could crash, forget the repair, and
            // restart the old replica on half-replaced rows.
            let tables = Arc::clone(&self.tables);
            self.run_blocking(move || tables.flush()).await.map_err(FatalError::from)?;
            // Repair the shards that do not need the backup first, so that an unreadable backup
            // does not hold them up.
            let (from_backup, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
                pending.into_iter().partition(|(_, it)| it.source == RepairSource::Backup);
            for (group, repair) in others {
                self.commit_repair(group, repair).await?;
            }
            if !from_backup.is_empty() && self.restore_from_backup(&from_backup).await {
                for (group, repair) in from_backup {
                    self.commit_repair(group, repair).await?;
                }
            }
        }
    }

    /// Replaces the rows of `shards` with those from the backup. Returns `false` if the backup
    /// cannot be read. The next attempt then uses whichever repair plan is current at that time.
    async fn restore_from_backup(&self, shards: &BTreeMap<GroupId, PendingRepair>) -> bool {
        let slots = shards.iter().map(|(group, repair)| (*group, repair.slots.clone())).collect();
        let Err(error) = self.membership.backups.restore_shards(slots).await else { return true };
        tracing::error!(
            error,
            "cannot restore the lost shards from the backup; replace it, or move it away and run \
             the same `synod shard repair` command again"
        );
        false
    }

    /// Completes the repair of a lost shard on this node.
    ///
    /// Depending on the repair's source, this applies the rest of the local replica's log, deletes
    /// the shard's rows, or keeps the rows from a backup. It then writes the applied state from
    /// which the group starts again.
    async fn commit_repair(
        &self,
        group: GroupId,
        repair: PendingRepair,
    ) -> Result<(), raft::Error> {
        let PendingRepair { slots, source, position } = repair;
        if source != RepairSource::Replica {
            self.raft.discard_log(group, position).await?;
        }
        let tables = Arc::clone(&self.tables);
        let journal = self.raft.journal().clone();
        let restarted = self.run_blocking(move || {
            match source {
                RepairSource::Replica => {
                    offline::apply_log(&journal, &tables, group, slots.clone())?
                }
                RepairSource::Empty => offline::delete_replica(&*tables, group, slots.clone())?,
                RepairSource::Backup => {}
            }
            let keeps_feed = source == RepairSource::Replica;
            offline::restart_at(&*tables, group, slots, &raft::repaired_state(position), keeps_feed)
        });
        // The old log needs no cleanup here. The group purges it when it starts, as it does after
        // the installation of a snapshot.
        restarted.await?;
        tracing::warn!(%group, index = position.index, "restarted a lost shard on this node");
        self.owners.notify();
        Ok(())
    }
}
