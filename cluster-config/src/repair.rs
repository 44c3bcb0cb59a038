//! Repairs shards that have permanently lost their quorum, while the metadata group still works.
//!
//! One command removes the lost nodes and makes one node the only voter of each lost shard. That
//! node then restarts the shard, and the references between shards are repaired. Until both are
//! done, the shard is *pinned*: the planner does not change its voters. See
//! `docs/decisions/0081-repair-in-place.md`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::apply::{check_bound, forget_node};
use crate::{ClusterConfig, Event, GroupId, NodeId, Refusal};

/// Where the rows of a repaired shard come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairSource {
    /// The node's own replica, with all entries of its log.
    Replica,
    /// The node's newest backup, with its log archive.
    Backup,
    /// Nowhere: the shard starts empty.
    Empty,
}

/// A repair in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// The history epoch that began with this repair.
    pub history_epoch: u64,
    /// When it started, in Unix milliseconds.
    pub started_at_ms: u64,
    /// The source from which the shard's only voter restarts the shard.
    pub source: RepairSource,
}

pub(crate) fn start(
    config: &mut ClusterConfig,
    removed: &BTreeSet<NodeId>,
    shards: &BTreeMap<GroupId, (NodeId, RepairSource)>,
    if_epoch: u64,
    started_at_ms: u64,
) -> Result<Option<Event>, Refusal> {
    if config.epoch != if_epoch {
        return Err(Refusal::StalePlan { planned_at: if_epoch, epoch: config.epoch });
    }
    check(config, removed, shards)?;
    config.history_epoch += 1;
    for (group, (node, source)) in shards {
        let shard = config.shards.get_mut(group).expect("checked above");
        let history_epoch = config.history_epoch;
        shard.repair = Some(Repair { history_epoch, started_at_ms, source: *source });
        shard.replicas = vec![*node];
        shard.moving = None;
        shard.moves += 1;
    }
    // Take the removed nodes out of the groups that are not being repaired, and cancel the moves of
    // those groups. The proposer has checked that these groups can still commit, so their leaders
    // can drop the removed voters with an ordinary membership change.
    for group in
        removed.iter().flat_map(|node| config.voting_groups(*node)).collect::<BTreeSet<_>>()
    {
        config.replicas_mut(group).retain(|node| !removed.contains(node));
        *config.move_target_mut(group) = None;
        config.shards.entry(group).and_modify(|shard| shard.moves += 1);
    }
    removed.iter().for_each(|node| forget_node(config, *node));
    let lost = removed.iter().copied().collect();
    let shards = shards.keys().copied().collect();
    Ok(Some(Event::RepairStarted { lost, shards }))
}

fn check(
    config: &ClusterConfig,
    removed: &BTreeSet<NodeId>,
    shards: &BTreeMap<GroupId, (NodeId, RepairSource)>,
) -> Result<(), Refusal> {
    check_bound(!shards.is_empty(), "shards")?;
    let mut named = removed.iter().chain(shards.values().map(|(node, _)| node));
    if let Some(node) = named.find(|node| !config.nodes.contains_key(node)) {
        return Err(Refusal::NoSuchNode(*node));
    }
    for (group, (node, _)) in shards {
        let shard = config.shards.get(group).ok_or(Refusal::NoSuchGroup(*group))?;
        check_bound(!removed.contains(node), "shards")?;
        if shard.splitting.is_some() {
            return Err(Refusal::SplitInProgress(*group));
        }
    }
    for group in config.groups().filter(|group| !shards.contains_key(group)) {
        if let voters @ [node, ..] = config.replicas(group)
            && voters.iter().all(|node| removed.contains(node))
        {
            return Err(Refusal::StillVoter { node: *node, group });
        }
    }
    Ok(())
}

/// Finishes the repair that began in `history_epoch`, so that the planner may change the repaired
/// shards' voters again.
///
/// If another repair has started since then, this does nothing. The shards are then released when
/// that later repair finishes.
pub(crate) fn finish(config: &mut ClusterConfig, history_epoch: u64) -> Option<Event> {
    if config.history_epoch != history_epoch || !config.is_repairing() {
        return None;
    }
    for shard in config.shards.values_mut() {
        shard.repair = None;
    }
    Some(Event::RepairFinished)
}

impl ClusterConfig {
    /// Returns whether the repair of any shard is unfinished.
    pub fn is_repairing(&self) -> bool {
        self.shards.values().any(|shard| shard.repair.is_some())
    }
}
