//! Runs the replicas that belong on this node, and deletes those of shards that have moved away.
//!
//! Invariants:
//! * No two replicas on this node have the same slot. `inventory` decides which may start, and with
//!   which slots.
//! * A replica with state runs until it is proven that its group no longer needs it (`removal`).
//! * A replica without state starts on empty slots. `row_collector` first deletes all rows that no
//!   replica owns. The same task deletes rows and starts replicas, so it never deletes the rows of
//!   a replica that has started.
//!
//! See `docs/decisions/0070-replica-removal.md`.

mod inventory;
mod removal;
mod repair;
mod row_collector;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use cluster_config::{ClusterConfig, GroupId, NodeId};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all, join3, ready};
use raft::{FatalError, Raft, ThreadingMode};
use runtime::blocking::blocking;
use runtime::tasks::TaskSet;
use shard::routing::local_shards::LocalShards;
use shard::routing::router::{Router, SlotOwners};
use shard::routing::rpc::RpcHandlers;
use shard::state::{Outbox, ShardListener, ShardStateMachine};
use store::tables::{Tables, discard_lost_rows};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::membership::MembershipController;
use inventory::{Inventory, StartPlan};
use row_collector::RowCollector;

/// How often to check for groups to start when no change is signalled.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Resolves to the background tasks of a group once it has started.
type GroupStart = BoxFuture<'static, Result<TaskSet, raft::Error>>;

/// Starts and removes the shard groups of this node and their background tasks.
#[derive(Clone)]
pub struct ShardSupervisor {
    /// This node's Raft groups.
    pub raft: Raft,
    /// The applied state of this node's groups.
    pub tables: Arc<dyn Tables>,
    /// The size of the state caches of all shards together.
    pub cache_bytes: u64,
    /// Receives the events that the shards' state machines emit.
    pub publish: Arc<dyn ShardListener>,
    /// Routes the outboxes' commands to other shards.
    pub router: Router,
    /// Which group owns which slots.
    pub owners: SlotOwners,
    /// Which shards this node serves.
    pub local: LocalShards,
    /// Reconciles each group's membership with the cluster config.
    pub membership: MembershipController,
    /// Stops the supervisor and the groups' tasks.
    pub stop: CancellationToken,
}

impl ShardSupervisor {
    /// Starts the groups that can start without help from another node. The supervisor then
    /// continues as a task in `tasks` until `stop` is cancelled.
    ///
    /// # Errors
    /// If a group fails to start.
    pub async fn start(
        self,
        tasks: &mut TaskSet,
        handlers: &RpcHandlers,
    ) -> Result<(), FatalError> {
        removal::register_handler(handlers, self.raft.clone());
        self.apply_config(&self.membership.meta.config());
        let mut replicas = tasks.sibling();
        let mut collector = RowCollector::default();
        unless_damage(self.run_round(&mut replicas, &mut collector).await)?;
        tasks.spawn_critical("groups", async move {
            let supervise = self.supervise(&mut replicas, &mut collector);
            let repair = async {
                if let Err(error) = self.run_repairs().await {
                    self.raft.report_fatal(to_fatal(error));
                }
            };
            self.stop.run_until_cancelled(join3(self.follow_config(), supervise, repair)).await;
            replicas.abort_all().await;
        });
        Ok(())
    }

    async fn follow_config(&self) {
        let mut config_watch = self.membership.meta.watch_config();
        config_watch.mark_changed();
        // The watch closes only when the process is stopping.
        while config_watch.changed().await.is_ok() {
            self.apply_config(&self.membership.meta.config());
        }
    }

    fn apply_config(&self, config: &ClusterConfig) {
        self.raft.add_known_nodes(config.nodes.keys().copied());
        self.raft.raise_entry_level(config.level().0);
        self.owners.apply_config(config);
        self.local.apply_config(config);
    }

    /// Runs a round whenever the slot owners or the cluster config change, and at regular
    /// intervals. Never returns.
    async fn supervise(&self, replicas: &mut TaskSet, collector: &mut RowCollector) {
        // This watch also fires when the cluster config changes.
        let mut owner_changes = self.owners.subscribe();
        loop {
            owner_changes.mark_unchanged();
            replicas.reap();
            if let Err(fatal) = unless_damage(self.run_round(replicas, collector).await) {
                self.raft.report_fatal(fatal);
                return std::future::pending().await;
            }
            if collector.is_done() {
                // `self` holds the sender, so the watch stays open.
                let _ = timeout(CHECK_INTERVAL, owner_changes.changed()).await;
            } else {
                sleep(row_collector::STEP_INTERVAL).await;
            }
        }
    }

    /// Runs one round: starts the replicas that have state, and deletes some of the rows that no
    /// replica owns. Once no such rows are left, also starts the replicas without state.
    async fn run_round(
        &self,
        replicas: &mut TaskSet,
        collector: &mut RowCollector,
    ) -> Result<(), FatalError> {
        let config = self.membership.meta.config();
        let node = self.membership.node;
        // Read the pending repairs first, and the inventory second, because a repair may finish
        // between the two reads. In the opposite order, both reads could miss that repair: the
        // inventory would not show its result yet, and it would no longer be listed as pending.
        let repairs = repair::pending_repairs(&config, node, &*self.tables)?;
        let mut inventory = Inventory::read(&config, &self.owners, &*self.tables, &self.raft)?;
        inventory.active.extend(repairs.into_iter().map(|(group, repair)| (group, repair.slots)));
        self.start_replicas(&config, inventory.stored_starts(&config, node), replicas).await?;
        let unowned = inventory.unowned_ranges(&config);
        if self.tables.has_damage() {
            let tables = Arc::clone(&self.tables);
            let ranges = unowned.clone();
            let discard = move || {
                ranges.iter().try_for_each(|range| discard_lost_rows(&*tables, range).map(drop))
            };
            self.run_blocking(discard).await?;
        }
        collector.set_ranges(unowned);
        if !collector.is_done() {
            let mut moved = std::mem::take(collector);
            let tables = Arc::clone(&self.tables);
            *collector = self.run_blocking(move || moved.step(&*tables).map(|()| moved)).await?;
        }
        if !collector.is_done() {
            return Ok(());
        }
        let plans = inventory.empty_starts(&config, node);
        if !plans.is_empty() {
            // Reset the collector, because the new replicas will write to ranges that it remembers
            // as empty.
            *collector = RowCollector::default();
        }
        self.start_replicas(&config, plans, replicas).await
    }

    /// Starts the planned replicas. For each one, also spawns a task that runs until the replica is
    /// removed.
    ///
    /// The groups replay their logs concurrently. This function waits until they have started,
    /// except for those that need a snapshot from another node.
    async fn start_replicas(
        &self,
        config: &ClusterConfig,
        plans: Vec<StartPlan>,
        replicas: &mut TaskSet,
    ) -> Result<(), FatalError> {
        let mut starts = Vec::new();
        for plan in plans {
            let id = plan.group;
            let needs_snapshot = plan.needs_snapshot;
            let start = self.open_replica(config, plan)?;
            starts.push(async move {
                let start = if needs_snapshot { start } else { ready(Ok(start.await?)).boxed() };
                Ok((id, start))
            });
        }
        for started in join_all(starts).await {
            let (id, start) = started.map_err(to_fatal)?;
            let supervisor = self.clone();
            replicas.spawn_finite("replica", async move {
                if let Err(error) = supervisor.run_until_removed(id, start).await {
                    supervisor.raft.report_fatal(to_fatal(error));
                }
            });
        }
        Ok(())
    }

    /// Opens a replica's state machine. From then on, the replica holds the slots in `plan`.
    fn open_replica(
        &self,
        config: &ClusterConfig,
        plan: StartPlan,
    ) -> Result<GroupStart, FatalError> {
        let StartPlan { group: id, slots, mode, needs_snapshot } = plan;
        let outbox = Outbox::new(id, Arc::clone(&self.tables), self.router.clone());
        let state_machine = ShardStateMachine::open(
            id,
            slots,
            Arc::clone(&self.tables),
            Arc::clone(&self.publish),
            outbox.handle(),
            self.owners.clone(),
        )?
        .with_cache_bytes(self.cache_bytes);
        if needs_snapshot {
            // Do not serve reads from this replica yet. Its rows may come from an old copy of the
            // disk, and contain text that has since been erased.
            self.local.release(id);
        }
        let leader = preferred_leader(config, id).unwrap_or(self.membership.node);
        let Self { raft, owners, membership, stop, .. } = self.clone();
        Ok(Box::pin(async move {
            let group = raft.start(id, Box::new(state_machine), mode, leader).await?;
            let mut tasks = TaskSet::new(&raft, &stop);
            tasks.spawn_critical("outbox", outbox.run(group.clone(), stop.clone()));
            tasks.spawn_until_stopped("voters", membership.reconcile_group(group));
            owners.notify();
            Ok::<_, raft::Error>(tasks)
        }))
    }

    /// Runs `work` on the blocking pool, or inline in a simulation.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        match self.raft.threading() {
            ThreadingMode::Simulation => work(),
            ThreadingMode::Dedicated(_) | ThreadingMode::Shared => blocking(work).await,
        }
    }
}

/// Turns the error of a round into success if the round failed on a damaged block of the tables.
///
/// Such an error is temporary. If the damaged rows record which replicas exist, the tables soon
/// restore them. If no replica owns the rows, a later round discards them.
fn unless_damage(round: Result<(), FatalError>) -> Result<(), FatalError> {
    round.or_else(|error| if error.is_damage() { Ok(()) } else { Err(error) })
}

fn to_fatal(error: raft::Error) -> FatalError {
    match error {
        raft::Error::Fatal(fatal) => fatal,
        other => FatalError::new(format!("cannot start or remove a shard's replica: {other}")),
    }
}

/// Returns the preferred leader of a group, or `None` if it is unknown. Also covers a group from an
/// unfinished split, which is not in the cluster config yet.
fn preferred_leader(config: &ClusterConfig, id: GroupId) -> Option<NodeId> {
    if let Some(first) = config.target_voters(id).first() {
        return Some(*first);
    }
    // The group is being split off, so the cluster config does not list it yet. Choose the parent's
    // second voter, which the config will also prefer once the split is finished.
    //
    // The second voter learns of the split later than the parent's leader does. So by the time that
    // this voter starts an election, a majority of the nodes has started the new group.
    let (group, _) = config.pending_split_into(id)?;
    let voters = config.target_voters(group);
    voters.get(1).or(voters.first()).copied()
}
