//! Applies `Recover`, which restarts a cluster from a single surviving node after a permanent loss
//! of quorum.
//!
//! The state machine cannot tell what data was lost with the other nodes. The operator accepts that
//! loss by confirming the command with the cluster's name.

use crate::{ClusterConfig, Event, NodeId, NodeState, Refusal};

/// Removes all other nodes, marks the survivor as ready, and makes it the only voter of every
/// group.
///
/// The ids of the removed nodes are not reused. Any entries that the survivor's logs lack are lost,
/// so the history epoch is incremented.
pub(super) fn recover(
    config: &mut ClusterConfig,
    survivor: NodeId,
) -> Result<Option<Event>, Refusal> {
    if !config.nodes.contains_key(&survivor) {
        return Err(Refusal::NoSuchNode(survivor));
    }
    let newest = config.nodes.keys().next_back().copied().unwrap_or_default();
    config.last_node = config.last_node.max(newest);
    let lost: Vec<NodeId> = config.nodes.keys().copied().filter(|id| *id != survivor).collect();
    lost.iter().for_each(|id| super::forget_node(config, *id));
    config.nodes.get_mut(&survivor).expect("checked above").state = NodeState::Ready;
    config.voters = vec![survivor];
    config.voters_moving = None;
    for shard in config.shards.values_mut() {
        shard.replicas = vec![survivor];
        shard.moving = None;
        shard.repair = None;
        shard.moves += 1;
    }
    config.history_epoch += 1;
    Ok(Some(Event::Recovered { survivor, lost }))
}
