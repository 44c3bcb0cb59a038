//! Holds a starting node back until its cluster is at [`FeatureLevel::MIN`].
//!
//! A cluster is below that level if it is new, if an earlier release wrote its data or the backup
//! that it was restored from, or if its last upgrade was never finished. This build cannot write
//! the formats of such a level, so it must not run a shard there.
//!
//! Every waiting node asks the others for their levels, and proposes to raise the level as soon as
//! all support it. That is not left to the metadata group's leader, which may run the previous
//! release and wait for an operator. Nor is there a grace period, because the node serves nobody
//! meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_config::{ClusterConfig, Command, FeatureLevel, NodeId};
use runtime::upgrade::SupportedLevels;
use shard::meta::MetaClient;
use shard::routing::peers::PeerClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{max_levels, query_supported_levels};

/// The pause between two attempts to raise the level.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Waits for [`FeatureLevel::MIN`], and raises the cluster to it.
pub struct LevelGate {
    /// This node.
    pub node: NodeId,
    /// Asks the other nodes for their levels.
    pub peers: PeerClient,
    /// Reads and changes the cluster config.
    pub meta: MetaClient,
    /// Says what the node is waiting for, once it has waited for [`Self::USUAL_WAIT`].
    pub reason: watch::Sender<Option<String>>,
}

impl LevelGate {
    /// The time within which a cluster whose nodes all run normally elects a leader and raises its
    /// level. A shorter wait is not reported.
    pub const USUAL_WAIT: Duration = Duration::from_secs(2);

    /// Returns once the cluster is at [`FeatureLevel::MIN`] or above. Sends nothing if it already
    /// is.
    pub async fn wait(self) {
        tokio::select! {
            biased;
            () = self.wait_for_level() => {}
            () = self.keep_raising() => {}
        }
        if self.reason.send_replace(None).is_some() {
            let level = self.meta.config().level();
            tracing::info!(%level, "the cluster's feature level has risen; starting the shards");
        }
    }

    async fn wait_for_level(&self) {
        let mut config_watch = self.meta.watch_config();
        while self.meta.config().level() < FeatureLevel::MIN {
            if config_watch.changed().await.is_err() {
                // The metadata state machine is gone, so the process is already stopping.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Proposes to raise the level whenever all nodes support it. Never returns.
    async fn keep_raising(&self) {
        let started_at = Instant::now();
        loop {
            let config = self.meta.config();
            let supported = query_supported_levels(self.node, &self.peers, &config).await;
            let max_levels = max_levels(&config, &supported);
            let blockers = config.nodes_not_supporting(FeatureLevel::MIN, &max_levels);
            if started_at.elapsed() >= Self::USUAL_WAIT {
                self.report(describe_wait(&config, &blockers, &supported));
            }
            if blockers.is_empty() {
                let from = config.level();
                let release = SupportedLevels::local().release;
                let raise =
                    Command::RaiseLevel { from, to: FeatureLevel::MIN, release, max_levels };
                let outcome = self.meta.propose("system", &raise).await;
                tracing::debug!(?outcome, "proposed to raise the feature level");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn report(&self, reason: String) {
        if self.reason.borrow().as_ref() != Some(&reason) {
            tracing::warn!("this node starts no shard and serves no client: {reason}");
            self.reason.send_replace(Some(reason));
        }
    }
}

/// Says why the level has not risen. `blockers` are the nodes that have not reported support.
fn describe_wait(
    config: &ClusterConfig,
    blockers: &[NodeId],
    supported: &BTreeMap<NodeId, SupportedLevels>,
) -> String {
    let describe = |node: &NodeId| match supported.get(node) {
        Some(SupportedLevels { max, .. }) => {
            format!("node {node} supports only up to level {max} (upgrade it)")
        }
        None => {
            format!("node {node} does not respond (start this release on it, or decommission it)")
        }
    };
    let cause = if blockers.is_empty() {
        "the metadata group has not raised it yet".to_owned()
    } else {
        Vec::from_iter(blockers.iter().map(describe)).join("; ")
    };
    let level = config.level();
    let needed = FeatureLevel::MIN;
    format!(
        "the cluster is at feature level {level}, and this release needs level {needed}; {cause}"
    )
}
