//! The simulated operator's commands to the metadata group: shard moves, the size at which shards
//! are split, and the repair of a node that is permanently lost.

use std::time::Duration;

use cluster_config::{ClusterConfig, Command, GroupId, NodeId, SHARD_SPLIT_BYTES_MIN, Setting};

use super::World;
use crate::faults::ShardMove;
use crate::network::{MS, Time};
use crate::rng::SeededRng;
use crate::server::{Server, ServerState};

/// How often the operator retries a command that it could not propose.
const RETRY_INTERVAL: Time = 20 * MS;
/// How often the operator proposes the size at which shards are split. It does so rarely, because
/// each such proposal changes the cluster config, which makes a pending move stale.
const THRESHOLD_RETRY_INTERVAL: Time = 250 * MS;
/// The shortest allowed delay before the cluster replaces the replicas of an unreachable node.
const REPAIR_AFTER: Duration = Duration::from_secs(10);

/// A shard, and the voters that it should have after a move.
type MoveTarget = (GroupId, Vec<NodeId>);

#[derive(Default)]
pub(super) struct Operator {
    /// The moves that are still to be proposed, each with the time at which it is given up.
    pub(super) pending_moves: Vec<(Time, ShardMove)>,
    /// The shard that was last asked to move, and the voters that it had before that move.
    previous: Option<MoveTarget>,
    next_at: Time,
    next_threshold_at: Time,
}

impl World {
    /// Proposes the pending shard moves.
    ///
    /// If a node is permanently lost, this also shortens the `repair_after` setting. The lost
    /// node's replicas are then replaced sooner, provided that other nodes can take them.
    pub(super) fn run_operator(&mut self) {
        let has_formed = self.monitor.placement.config().is_some();
        if !self.settings.is_partially_replicated()
            || !has_formed
            || self.now < self.operator.next_at
        {
            return;
        }
        self.operator.next_at = self.now + RETRY_INTERVAL;
        if self.servers.iter().any(Server::is_lost)
            && self.cluster_config().settings.repair_after != REPAIR_AFTER
        {
            self.propose(&Command::ChangeSetting(Setting::RepairAfter(REPAIR_AFTER)));
        }
        let now = self.now;
        if let Some(bytes) = self.pending_split_threshold()
            && now >= self.operator.next_threshold_at
        {
            self.operator.next_threshold_at = now + THRESHOLD_RETRY_INTERVAL;
            self.propose(&Command::ChangeSetting(Setting::ShardSplitBytes(bytes)));
        }
        self.operator.pending_moves.retain(|(until, _)| *until > now);
        // Propose one move at a time. Each move changes the cluster config, so other moves based on
        // the same config would be stale.
        let mut pending = self.operator.pending_moves.iter().enumerate();
        let next = pending.find_map(|(position, (_, choice))| {
            let previous = self.operator.previous.as_ref();
            Some((position, choose_target(self.cluster_config(), *choice, previous)?))
        });
        let Some((position, (group, to))) = next else { return };
        let from = self.cluster_config().target_voters(group).to_vec();
        if self.propose_move(group, to) {
            self.operator.pending_moves.remove(position);
            self.operator.previous = Some((group, from));
        }
    }

    /// Returns the split threshold that the cluster should have, or `None` if it already has it.
    ///
    /// The threshold is low only while the workload runs, so that no split starts during the final
    /// checks.
    pub(super) fn pending_split_threshold(&self) -> Option<u64> {
        let current = self.monitor.placement.config()?.settings.shard_split_bytes;
        let wanted = if self.settings.splits_by_size && self.workload_active {
            SHARD_SPLIT_BYTES_MIN
        } else {
            cluster_config::Settings::default().shard_split_bytes
        };
        (wanted != current).then_some(wanted)
    }

    /// Proposes to move a shard; see [`Self::propose`].
    pub(super) fn propose_move(&self, group: GroupId, to: Vec<NodeId>) -> bool {
        self.propose(&Command::MoveShard { group, to, if_epoch: self.cluster_config().epoch })
    }

    /// Proposes a command on the leader of the metadata group, and ignores its outcome. Returns
    /// whether a running node was that leader.
    pub(super) fn propose(&self, command: &Command) -> bool {
        let up = self.servers.iter().filter(|server| server.state == ServerState::Up);
        let leaders = up.filter_map(|server| {
            let view = server.view()?;
            let meta = view.groups().into_iter().find(|it| it.group == GroupId::META.0)?;
            meta.is_leader.then_some((meta.term, server, view))
        });
        let Some((_, server, view)) = leaders.max_by_key(|(term, ..)| *term) else { return false };
        self.trace(&format!("the operator proposes {command:?}"));
        server.spawn(view.propose(command));
        true
    }
}

/// Returns the shard to move and its new voters, or `None` if the move is not possible yet.
fn choose_target(
    config: &ClusterConfig,
    choice: ShardMove,
    previous: Option<&MoveTarget>,
) -> Option<MoveTarget> {
    let (seed, groups) = match choice {
        ShardMove::Back => {
            return previous.filter(|(group, _)| config.shards[group].splitting.is_none()).cloned();
        }
        ShardMove::Away(seed) => (seed, config.shards.keys().copied().collect()),
        ShardMove::AfterSplit(_) if config.shard_groups().count() > config.shards.len() => {
            return None;
        }
        ShardMove::AfterSplit(seed) => {
            let (newest, shard) = config.shards.last_key_value()?;
            (seed, vec![*newest, shard.parent?])
        }
    };
    let mut rng = SeededRng::new(seed, "move");
    let group: GroupId = *rng.pick(&groups);
    let mut to = config.target_voters(group).to_vec();
    let mut others: Vec<_> = config.nodes.keys().copied().filter(|id| !to.contains(id)).collect();
    let replaced = (*rng.pick(&[1_usize, 1, 1, 2, 3])).min(others.len());
    let first = rng.index(to.len());
    let count = to.len();
    for step in 0..replaced {
        let chosen = rng.index(others.len());
        to[(first + step) % count] = others.swap_remove(chosen);
    }
    config.shards[&group].splitting.is_none().then_some((group, to))
}
