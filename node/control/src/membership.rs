//! Reconciles the membership of every Raft group with the cluster config.
//!
//! The cluster config in the metadata group names each group's target voters. Each group's leader
//! moves its group towards that target (`reconciler`), and the metadata group's leader plans the
//! next target (`controller`).
//!
//! Every node is a voter or a learner of the metadata group. A shard has only its voters, and
//! learners while they catch up to become voters. The tasks persist nothing: they compare actual
//! with target state, so a new leader continues where the previous one stopped. The
//! `cluster-config` crate decides the target, and the `raft` crate carries out each membership
//! change.

mod backups;
mod capacity;
mod controller;
pub mod explain;
mod feature_level;
mod reconciler;
mod split;
mod stuck_moves;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_config::{ClusterConfig, Command, NodeState, Outcome, PlanLimits, Shard, plan};
use futures::future::BoxFuture;
use raft::{GroupId, NodeId, Raft, StartMode, TargetMembership};
use runtime::tasks::TaskSet;
use shard::meta::MetaClient;
use shard::routing::peers::PeerClient;
use shard::routing::router::SlotOwners;
use tokio_util::sync::CancellationToken;

pub use backups::{BackupState, LocalBackups};
pub use controller::DRAIN_PERIOD;

use crate::upgrade;

/// How often to compare actual with target state when the cluster config has not changed.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// The handles that the membership tasks share. Cheap to clone.
#[derive(Clone)]
pub struct MembershipController {
    /// This node.
    pub node: NodeId,
    /// This node's Raft groups.
    pub raft: Raft,
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// Reads and changes the cluster config.
    pub meta: MetaClient,
    /// Which group owns which slots.
    pub owners: SlotOwners,
    /// Tells whether a leaving node is still needed for the assets that it stores.
    pub assets: Arc<dyn AssetInventory>,
    /// This node's backups.
    pub backups: Arc<dyn LocalBackups>,
    /// This node's `storage.snapshot_bytes_per_s`.
    pub snapshot_bytes_per_s: u64,
}

/// Tells whether a leaving node is still needed for the assets that it stores.
pub trait AssetInventory: Send + Sync {
    /// Returns whether `node` may hold an asset that is stored on too few other nodes. The scan
    /// starts at `next_slot` and advances it, so a cancelled call can be resumed.
    fn depends_on_node<'a>(&'a self, node: NodeId, next_slot: &'a mut u16) -> BoxFuture<'a, bool>;
}

/// Returns how `group` must be started on `node` if the node has no log for it yet.
///
/// A group that is missing from the cluster config has just been split off from another shard, so
/// it starts in split mode.
///
/// Bootstrapping a shard writes its first log entry, which must be identical on all nodes that
/// bootstrap it. Therefore only the shard's original voters may bootstrap it, and only if the shard
/// has never moved to other nodes.
pub fn start_mode(cluster: &ClusterConfig, group: GroupId, node: NodeId) -> StartMode {
    let Some(shard) = cluster.shards.get(&group) else { return StartMode::Split };
    if shard.parent.is_some() {
        return StartMode::Split;
    }
    match Some(shard).filter(|shard| shard.moves == 0 && shard.replicas.contains(&node)) {
        Some(shard) => StartMode::Bootstrap(shard.replicas.iter().copied().collect()),
        None => StartMode::Join,
    }
}

/// Returns the group's target membership: its voters from the cluster config and, in the metadata
/// group, all other nodes as learners.
fn target_membership(config: &ClusterConfig, group: GroupId) -> TargetMembership {
    let voters: BTreeSet<NodeId> = config.target_voters(group).iter().copied().collect();
    let is_learner = |id: &NodeId| group.is_meta() && !voters.contains(id);
    let learners = config.nodes.keys().copied().filter(is_learner).collect();
    TargetMembership { voters, learners }
}

/// Returns the addresses to which `node` redirects its clients. They are the addresses of the ready
/// nodes, or of all other nodes if none is ready.
pub fn redirect_addresses(config: &ClusterConfig, node: NodeId) -> Vec<String> {
    let others = || config.nodes.iter().filter(|(id, _)| **id != node);
    let ready: Vec<String> = others()
        .filter(|(_, other)| other.state == NodeState::Ready)
        .map(|(_, other)| other.addresses.client.clone())
        .collect();
    if !ready.is_empty() {
        return ready;
    }
    others().map(|(_, other)| other.addresses.client.clone()).collect()
}

/// Returns whether `node` should redirect its clients to other nodes.
///
/// It should if it is draining or leaving, and some other reachable node will stay in the cluster
/// longer than it does. The second condition keeps nodes that are all on their way out from
/// redirecting clients to each other in a loop.
pub fn should_redirect_clients(
    config: &ClusterConfig,
    node: NodeId,
    is_reachable: impl Fn(NodeId) -> bool,
) -> bool {
    let stay_rank = |state: NodeState| match state {
        NodeState::Ready => 2,
        NodeState::Joining | NodeState::Draining => 1,
        NodeState::Leaving | NodeState::Lost => 0,
    };
    let Some(own_state) = config.nodes.get(&node).map(|own_state| own_state.state) else {
        return false;
    };
    let mut others = config.nodes.iter().filter(|(id, _)| **id != node);
    matches!(own_state, NodeState::Draining | NodeState::Leaving)
        && others
            .any(|(id, other)| stay_rank(other.state) > stay_rank(own_state) && is_reachable(*id))
}

/// Returns how many shards have a single voter although they should have more, and the CLI command
/// that the operator should run next.
///
/// The command depends on the cause: an operator has frozen the shard or paused rebalancing, a move
/// is still pending, or the cluster has too few nodes.
pub fn single_voter_advice(config: &ClusterConfig) -> (usize, String) {
    let is_single = |shard: &Shard| shard.replicas.len() == 1;
    // With a replication factor of two or less, a shard is meant to have only one voter.
    let count = if config.replication > 2 {
        config.shards.values().filter(|shard| is_single(shard)).count()
    } else {
        0
    };
    if count == 0 {
        return (0, String::new());
    }
    let mut unfrozen = config.clone();
    unfrozen.shards.values_mut().for_each(|shard| shard.frozen = false);
    let mut moves = plan(&unfrozen, PlanLimits { moves_per_node: usize::MAX }).into_iter();
    let adds_voters = |command| match command {
        Command::MoveShard { group, to, .. } if to.len() > 1 => {
            config.shards.get(&group).filter(|shard| is_single(shard)).map(|shard| (group, shard))
        }
        _ => None,
    };
    let is_moving = |shard: &Shard| is_single(shard) && shard.moving.is_some();
    let next = match moves.find_map(adds_voters) {
        Some((group, shard)) if shard.frozen => format!("synod shard freeze {group} --off"),
        Some(_) if !config.settings.rebalance => "synod rebalance pause --off".to_owned(),
        None if !config.shards.values().any(is_moving) => "synod node join-token".to_owned(),
        Some(_) | None => "synod rebalance status".to_owned(),
    };
    (count, next)
}

impl MembershipController {
    /// Starts the node-wide membership tasks. The task for each shard is started separately,
    /// together with the shard's Raft group.
    ///
    /// `bootstrapped` says whether this process bootstrapped the cluster. `stop` is cancelled if
    /// this node is removed from the cluster.
    pub fn start_tasks(self, tasks: &mut TaskSet, bootstrapped: bool, stop: &CancellationToken) {
        if let Some(group) = self.raft.group(GroupId::META) {
            let this = self.clone();
            tasks.spawn_until_stopped("metadata group membership", this.reconcile_group(group));
        }
        tasks.spawn_until_stopped("planner", self.clone().run_controller());
        tasks.spawn_until_stopped("capacity", self.clone().report_capacity());
        let grace =
            if bootstrapped { Duration::ZERO } else { feature_level::ROLLBACK_GRACE_PERIOD };
        tasks.spawn_until_stopped("feature level", self.clone().run_level_upgrades(grace));
        let simulation = upgrade::propose_simulated_commands(self.raft.clone(), self.meta.clone());
        tasks.spawn_finite("simulated-release", tasks.until_stopped(simulation));
        let stop = stop.clone();
        tasks.spawn_finite("removal", async move {
            let removed = stop.run_until_cancelled(self.wait_until_removed()).await;
            if removed.is_some() {
                tracing::info!(node = %self.node, "this node was removed from the cluster; stopping");
                for group in self.raft.groups() {
                    self.raft.stop_group(group).await;
                }
                stop.cancel();
            }
        });
    }

    async fn wait_until_removed(&self) {
        let mut config_watch = self.meta.watch_config();
        let removed = |config: &Option<Arc<ClusterConfig>>| {
            config.as_ref().is_some_and(|config| config.is_removed(self.node))
        };
        if config_watch.wait_for(removed).await.is_err() {
            // The metadata state machine is gone, so the process is already stopping for another
            // reason.
            std::future::pending::<()>().await;
        }
    }

    /// Proposes a command to the metadata group. Returns `None` if the outcome is unknown; it is
    /// safe to retry.
    async fn propose(&self, command: &Command) -> Option<Outcome> {
        let outcome = self.meta.propose("system", command).await;
        outcome
            .inspect_err(|error| tracing::debug!(%error, "proposal to the metadata group failed"))
            .ok()
    }
}
