//! Carries out shard splits. The parent's leader proposes the split to its own log, and the new
//! group's leader then reports to the metadata group that it is serving.
//!
//! Both steps are idempotent, so any later leader can repeat them. The metadata group's leader
//! decides which shard is split.

use std::time::Duration;

use cluster_config::{ClusterConfig, Command, Outcome, Split, plan_split};
use futures::future::join_all;
use raft::{Group, GroupStatus, NodeId};

use super::MembershipController;
use super::reconciler::STEP_RETRY_INTERVAL;

/// Returns the next automatic split, unless a reachable node is taking a backup.
///
/// A split forces a running backup to restart, and a backup has a limited number of attempts.
/// Shards grow at the same rate, so they all become due for a split at about the same time. That
/// series of splits would use up all of the backup's attempts.
pub(super) async fn plan_split_between_backups<F: Future<Output = bool>>(
    config: &ClusterConfig,
    is_reachable: impl Fn(NodeId) -> bool,
    is_taking_backup: impl Fn(NodeId) -> F,
) -> Option<Command> {
    let split = plan_split(config, &is_reachable)?;
    let mut answers = Vec::new();
    for node in config.nodes.keys().filter(|node| is_reachable(**node)) {
        answers.push(is_taking_backup(*node));
    }
    (!join_all(answers).await.contains(&true)).then_some(split)
}

impl MembershipController {
    /// Returns the split that the cluster config requests for `group`, provided that the local
    /// replica still holds the slots to split off.
    pub(super) fn pending_split(&self, group: &Group, config: &ClusterConfig) -> Option<Split> {
        let split = config.shards.get(&group.id())?.splitting.as_ref()?;
        self.owners.holds(group.id(), &split.slots).then(|| split.clone())
    }

    /// Proposes the split to the group's log. The request may come from a stale copy of the cluster
    /// config. That is safe, because a requested split is never withdrawn.
    pub(super) async fn propose_split(&self, group: &Group, split: &Split) -> Duration {
        let proposed = group.propose(proto::encode_split(split.to, &split.slots)).await;
        if let Err(error) = &proposed {
            tracing::info!(group = %group.id(), %error, "cannot propose a shard split; will retry");
            return STEP_RETRY_INTERVAL;
        }
        // Propose one more entry. Replicating it tells the followers that the split is committed,
        // so they need not wait for a heartbeat.
        if let Err(error) = group.propose(proto::encode_outbox_done(0)).await {
            tracing::debug!(group = %group.id(), %error, "cannot propose the entry after a split; followers learn of the commit from \
                 the next heartbeat");
        }
        STEP_RETRY_INTERVAL
    }

    /// If this node leads `group`, which was created by a split, reports to the metadata group that
    /// `group` is serving.
    pub(super) async fn finish_split(&self, group: &Group, status: &GroupStatus) -> Duration {
        let to = group.id();
        if status.is_leader
            && let Some(config) = self.latest_config().await
            && let Some((group, _)) = config.pending_split_into(to)
            && let Some(Outcome::Refused(refusal)) =
                self.propose(&Command::FinishSplit { group, to }).await
        {
            tracing::warn!(%group, %to, %refusal, "the metadata group refused to finish a split");
        }
        STEP_RETRY_INTERVAL
    }
}
