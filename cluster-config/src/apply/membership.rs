//! Applies the commands that change a group's voters.
//!
//! The config holds the target membership. The group's leader performs the Raft membership change
//! and then reports that the move has finished. The metadata group moves like any other group.

use std::collections::BTreeSet;

use super::{check_bound, forget_node};
use crate::config::{META_VOTERS_MAX, REPLICATION_MAX};
use crate::{Capacity, ClusterConfig, Event, GroupId, NodeId, NodeState, Refusal};

type CommandResult = Result<Option<Event>, Refusal>;

fn to_set(nodes: &[NodeId]) -> BTreeSet<NodeId> {
    nodes.iter().copied().collect()
}

/// Starts moving a group to the voters `to`, or changes the target of a move that is in progress.
///
/// The first voter is the preferred leader. So if `to` differs from the current voters only in
/// order, this just sets the preferred leader.
pub(super) fn move_shard(
    config: &mut ClusterConfig,
    group: GroupId,
    to: &[NodeId],
    if_epoch: u64,
) -> CommandResult {
    if config.epoch != if_epoch {
        return Err(Refusal::StalePlan { planned_at: if_epoch, epoch: config.epoch });
    }
    check_voters(config, group, to)?;
    if config.target_voters(group) == to {
        return Ok(None);
    }
    let leader = *to.first().expect("the voter count was checked to be odd");
    let moving = config.move_target_mut(group);
    if moving.is_none() && to_set(config.replicas(group)) == to_set(to) {
        *config.replicas_mut(group) = to.to_vec();
        return Ok(Some(Event::LeaderPreferred { group, node: leader }));
    }
    if config.shards.get(&group).is_some_and(|shard| shard.repair.is_some()) {
        return Err(Refusal::Frozen(group));
    }
    // A split gives the new group the same voters as the shard that is being split, so those voters
    // must not change during the split.
    if config.shards.get(&group).is_some_and(|shard| shard.splitting.is_some()) {
        return Err(Refusal::SplitInProgress(group));
    }
    *config.move_target_mut(group) = Some(to.to_vec());
    Ok(Some(Event::MoveStarted { group, to: to.to_vec() }))
}

fn check_voters(config: &ClusterConfig, group: GroupId, to: &[NodeId]) -> Result<(), Refusal> {
    let current = config.replicas(group);
    if current.is_empty() {
        return Err(Refusal::NoSuchGroup(group));
    }
    let max = if group.is_meta() { META_VOTERS_MAX } else { REPLICATION_MAX };
    check_bound(to.len() <= max as usize && to_set(to).len() == to.len(), "voters")?;
    for id in to {
        let node = config.nodes.get(id).ok_or(Refusal::NoSuchNode(*id))?;
        if !current.contains(id) && !node.state.accepts_replicas() {
            return Err(Refusal::NodeNotEligible { node: *id, state: node.state });
        }
    }
    // Checked last, so that problems with individual nodes are reported first.
    if to.len().is_multiple_of(2) {
        return Err(Refusal::EvenVoters);
    }
    Ok(())
}

/// Records the leader's report that `replicas` are now the voters. Returns `None` if that was
/// already recorded.
pub(super) fn finish_move(
    config: &mut ClusterConfig,
    group: GroupId,
    replicas: &[NodeId],
) -> CommandResult {
    if config.replicas(group).is_empty() {
        return Err(Refusal::NoSuchGroup(group));
    }
    match config.move_target(group).map(<[NodeId]>::to_vec) {
        Some(target) if to_set(&target) == to_set(replicas) => {
            *config.move_target_mut(group) = None;
            *config.replicas_mut(group) = target;
            if let Some(shard) = config.shards.get_mut(&group) {
                shard.moves += 1;
            }
            Ok(Some(Event::MoveFinished { group }))
        }
        None if to_set(config.replicas(group)) == to_set(replicas) => Ok(None),
        // The move was redirected or cancelled in the meantime.
        _ => Err(Refusal::NotMoving(group)),
    }
}

/// Cancels a move, so that the previous voters are the target again.
pub(super) fn cancel_move(config: &mut ClusterConfig, group: GroupId) -> CommandResult {
    if config.replicas(group).is_empty() {
        return Err(Refusal::NoSuchGroup(group));
    }
    let cancelled = config.move_target_mut(group).take();
    Ok(cancelled.map(|_| Event::MoveCancelled { group }))
}

pub(super) fn set_capacity(
    config: &mut ClusterConfig,
    node: NodeId,
    capacity: Capacity,
) -> CommandResult {
    let record = config.nodes.get_mut(&node).ok_or(Refusal::NoSuchNode(node))?;
    let changed = std::mem::replace(&mut record.capacity, capacity) != capacity;
    Ok(changed.then_some(Event::CapacityChanged { node, capacity }))
}

pub(super) fn set_failed_move(
    config: &mut ClusterConfig,
    node: NodeId,
    group: Option<GroupId>,
) -> CommandResult {
    let record = config.nodes.get_mut(&node).ok_or(Refusal::NoSuchNode(node))?;
    let changed = std::mem::replace(&mut record.failed_move, group) != group;
    Ok(changed.then_some(Event::FailedMoveChanged { node, group }))
}

/// Sets whether the planner skips this shard.
pub(super) fn freeze(config: &mut ClusterConfig, group: GroupId, frozen: bool) -> CommandResult {
    let shard = config.shards.get_mut(&group).ok_or(Refusal::NoSuchGroup(group))?;
    let changed = shard.frozen != frozen;
    shard.frozen = frozen;
    Ok(changed.then_some(Event::ShardFrozen { group, frozen }))
}

/// Removes a leaving or lost node that is not a voter of any group. Its id is never reused.
pub(super) fn remove_node(config: &mut ClusterConfig, id: NodeId) -> CommandResult {
    let node = config.nodes.get(&id).ok_or(Refusal::NoSuchNode(id))?;
    if !matches!(node.state, NodeState::Leaving | NodeState::Lost) {
        return Err(Refusal::NotDecommissioned { node: id, state: node.state });
    }
    if let Some(group) = config.voting_groups(id).first() {
        return Err(Refusal::StillVoter { node: id, group: *group });
    }
    check_bound(config.nodes.len() > 1, "nodes")?;
    forget_node(config, id);
    Ok(Some(Event::NodeRemoved { node: id }))
}
