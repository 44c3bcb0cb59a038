//! Applies the commands that split a shard in two.
//!
//! The config records which slots are to become a new group. The split takes effect at an entry of
//! the shard's own log, and the new group's leader then reports that it is serving. A split cannot
//! be cancelled: after a leader change, the next leader continues it.

use std::ops::Range;

use super::check_bound;
use crate::config::{SHARDS_MAX, is_prefix_or_suffix};
use crate::{ClusterConfig, Event, GroupId, Refusal, Shard, Split};

type CommandResult = Result<Option<Event>, Refusal>;

/// Starts splitting `slots` off into a new group. Returns `None` if that split is already in
/// progress or finished, so retries are safe.
pub(super) fn start_split(
    config: &mut ClusterConfig,
    group: GroupId,
    slots: &Range<u16>,
    if_epoch: u64,
) -> CommandResult {
    if config.split_child(group, slots).is_some() {
        return Ok(None);
    }
    if config.epoch != if_epoch {
        return Err(Refusal::StalePlan { planned_at: if_epoch, epoch: config.epoch });
    }
    let to = config.next_group_id();
    let groups = config.planned_shard_count();
    let shard = config.shards.get_mut(&group).ok_or(Refusal::NoSuchGroup(group))?;
    if shard.splitting.is_some() {
        return Err(Refusal::SplitInProgress(group));
    }
    if shard.moving.is_some() {
        return Err(Refusal::MoveInProgress(group));
    }
    if shard.frozen || shard.repair.is_some() {
        return Err(Refusal::Frozen(group));
    }
    check_bound(is_prefix_or_suffix(slots, &shard.slots), "slots")?;
    check_bound(groups < SHARDS_MAX as usize, "shards")?;
    shard.splitting = Some(Split { to, slots: slots.clone() });
    Ok(Some(Event::SplitStarted { group, to, slots: slots.clone() }))
}

/// Records that the new group is serving. Returns `None` if that was already recorded.
pub(super) fn finish_split(
    config: &mut ClusterConfig,
    group: GroupId,
    to: GroupId,
) -> CommandResult {
    let is_done = config.shards.get(&to).is_some_and(|new| new.parent == Some(group));
    let shard = config.shards.get_mut(&group).ok_or(Refusal::NoSuchGroup(group))?;
    let Some(split) = shard.splitting.take_if(|split| split.to == to) else {
        return if is_done { Ok(None) } else { Err(Refusal::NotSplitting(group)) };
    };
    let mut replicas = shard.replicas.clone();
    // The first replica is the preferred leader. Give the new group a different one, so that two
    // nodes share the load of a hot shard.
    replicas.rotate_left(1);
    let new = Shard {
        parent: Some(group),
        moves: shard.moves,
        size: shard.size.of_part(&shard.slots, &split.slots),
        ..Shard::new(split.slots.clone(), replicas)
    };
    let rest = if split.slots.start == shard.slots.start {
        split.slots.end..shard.slots.end
    } else {
        shard.slots.start..split.slots.start
    };
    shard.size = shard.size.of_part(&shard.slots, &rest);
    shard.slots = rest;
    shard.load = None;
    let before = config.shards.insert(to, new);
    assert!(before.is_none(), "group ids are never reused");
    Ok(Some(Event::SplitFinished { group, to }))
}
