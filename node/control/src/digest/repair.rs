//! Repairs a diverged local replica from another replica while the node keeps running.
//!
//! A replica is repaired at most once a day, and only if it is clearly the wrong one: every voter
//! has sent a digest, and all replicas except this one agree. All replicas must also run the same
//! release. Otherwise, two replicas whose release has a new bug could outvote a correct replica.
//! Other divergences are only reported.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use raft::{Group, GroupId, NodeId, Raft};
use runtime::upgrade::SupportedLevels;
use shard::routing::peers::PeerClient;
use tokio::time::{Instant, sleep};

use super::divergence::Divergence;
use super::replica::DigestService;

/// The delay after a failed repair.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The task that repairs this node's diverged replicas, one at a time.
pub(super) struct RepairTask {
    node: NodeId,
    raft: Raft,
    peers: PeerClient,
    digests: DigestService,
    /// The earliest time at which each group may be repaired again.
    not_before: BTreeMap<GroupId, Instant>,
}

impl RepairTask {
    pub(super) fn new(node: NodeId, raft: Raft, peers: PeerClient, digests: DigestService) -> Self {
        Self { node, raft, peers, digests, not_before: BTreeMap::new() }
    }

    /// Repairs each local replica that has diverged and is eligible for repair. Never returns.
    pub(super) async fn run(mut self) {
        let schedule = *self.digests.schedule();
        let Some(cooldown) = schedule.repair_cooldown else { return std::future::pending().await };
        loop {
            sleep(schedule.poll_interval).await;
            for divergence in self.digests.divergences() {
                let Some(group) = self.repairable_group(&divergence) else { continue };
                let id = divergence.group;
                let delay = match self.repair(&group, &divergence).await {
                    Ok(()) => {
                        tracing::warn!(group = %id, "repaired a diverged replica from another one");
                        cooldown
                    }
                    Err(reason) => {
                        tracing::warn!(group = %id, %reason, "cannot repair a diverged replica; will retry");
                        RETRY_INTERVAL
                    }
                };
                self.not_before.insert(id, Instant::now() + delay);
            }
        }
    }

    /// Returns the group if its local replica may be repaired now. All of these must hold:
    ///
    /// - The local replica is the only one whose digest differs from that of the majority.
    /// - Another node leads the group.
    /// - The group is not in joint consensus.
    /// - The delay after the group's previous repair attempt has passed.
    fn repairable_group(&self, divergence: &Divergence) -> Option<Group> {
        let is_cooling_down =
            self.not_before.get(&divergence.group).is_some_and(|until| Instant::now() < *until);
        let group = self.raft.group(divergence.group).filter(|_| !is_cooling_down)?;
        let status = group.status();
        let is_wrong = divergence.sole_outlier(&status.voters) == Some(self.node);
        let other_leads = status.leader.is_some_and(|leader| leader != self.node);
        (is_wrong && other_leads && !status.in_joint_consensus).then_some(group)
    }

    async fn repair(&self, group: &Group, divergence: &Divergence) -> Result<(), String> {
        let others = divergence.digests.keys().filter(|node| **node != self.node);
        let versions = join_all(others.map(|node| self.peers.query_supported_levels(node.0))).await;
        let own_version = SupportedLevels::local();
        if versions.iter().any(|versions| versions.as_ref() != Some(&own_version)) {
            return Err("not all replicas are known to run this release".to_owned());
        }
        tracing::warn!(group = %group.id(), "the local replica has diverged; requesting the rows that differ");
        group.repair().await.map_err(|error| error.to_string())
    }
}
