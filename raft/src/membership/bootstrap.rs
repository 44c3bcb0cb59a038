//! Bootstraps a group from existing state, such as a backup or a shard split, instead of from an
//! empty log.
//!
//! The group starts as if a snapshot had been installed and the log before it purged. A replica
//! that joins later therefore receives a snapshot, rather than a log that would not reproduce the
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

use bytes::Bytes;
use openraft::EmptyNode;
use store::{Journal, LogPosition};

use crate::storage::state_machine_handle::to_applied_state;
use crate::type_config::{Membership, StoredMembership, log_id};
use crate::{AppliedState, Error, FatalError, GroupId, NodeId, Position, codec};

/// Returns the initial applied state for a new group of `members` whose state machine already has
/// rows. The result is the same on every bootstrap node.
///
/// The new log starts after `index`. If the rows came from another group, `index` must be above
/// every log index of that group. The state has term 0, so every elected leader has a higher term.
///
/// # Errors
/// If `members` is empty or otherwise not a valid membership.
pub fn bootstrap_state(members: &BTreeSet<NodeId>, index: u64) -> Result<AppliedState, Error> {
    let voters: BTreeSet<u64> = members.iter().map(|node| node.0).collect();
    let nodes: BTreeMap<u64, EmptyNode> = voters.iter().map(|node| (*node, EmptyNode {})).collect();
    if voters.is_empty() {
        return Err(Error::NotReady("a group needs at least one member".into()));
    }
    let membership = Membership::new(vec![voters], nodes)
        .map_err(|e| Error::NotReady(format!("invalid initial membership: {e}")))?;
    let at = Position { term: 0, node: 0, index };
    Ok(to_applied_state(at, &StoredMembership::new(Some(log_id(at)), membership)))
}

/// Returns the initial applied state of a group that is split off a parent group.
///
/// `index` is the index of the split in the parent's log, and `membership` is the parent's
/// [`AppliedState::membership`] at that entry. The returned state is at `index` with term 0. Every
/// replica computes the same result.
///
/// # Errors
/// If `membership` cannot be decoded.
pub fn split_state(membership: &Bytes, index: u64) -> Result<AppliedState, Error> {
    let members = codec::decode_membership(membership.clone())?;
    let at = Position { term: 0, node: 0, index };
    let members = StoredMembership::new(Some(log_id(at)), members.membership().clone());
    Ok(to_applied_state(at, &members))
}

/// Creates the log of `group` so that it starts after `state`, and blocks until that is durable.
/// The state machine must already hold `state` durably.
///
/// # Errors
/// If the group already has a log, `state` has no position, or the disk fails.
pub fn bootstrap_log(
    journal: &Journal,
    group: GroupId,
    state: &AppliedState,
) -> Result<(), FatalError> {
    let log = journal.group(group.0);
    if log.state() != store::GroupState::default() {
        return Err(FatalError::new(format!("group {group} already has a log")));
    }
    let at = state
        .position
        .ok_or_else(|| FatalError::new("the initial state of a group must have a log position"))?;
    let up_to = LogPosition { term: at.term, node: at.node, index: at.index };
    let (done, durable) = mpsc::channel();
    log.purge(up_to, Box::new(move |result| drop(done.send(result))));
    let result = durable.recv().unwrap_or(Err(store::StoreError::Closed));
    Ok(result?)
}

/// Returns the log position at which `node` restarts a group when the cluster is repaired after a
/// loss of quorum. `history_epoch` is the new history epoch that begins with this repair.
///
/// The position's term and index are higher than any that the group can have reached before, even
/// on nodes that are lost. Every older replica therefore accepts the restarted replica's state as
/// newer, and no log index is used twice.
pub fn repair_position(history_epoch: u64, node: NodeId) -> Position {
    const STRIDE: u64 = 1_000_000_000_000;
    Position { term: history_epoch * STRIDE, node: node.0, index: history_epoch * STRIDE }
}

/// Returns the applied state at a [`repair_position`]. The node named in that position is the only
/// voter.
pub fn repaired_state(at: Position) -> AppliedState {
    let nodes = BTreeMap::from([(at.node, EmptyNode {})]);
    let membership = Membership::new(vec![[at.node].into()], nodes).expect("the voter is a node");
    to_applied_state(at, &StoredMembership::new(Some(log_id(at)), membership))
}
