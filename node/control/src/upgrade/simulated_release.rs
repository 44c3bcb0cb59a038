//! The task that writes the commands of the simulated next release; see
//! [`runtime::upgrade::simulated_release`].

use std::time::Duration;

use bytes::Bytes;
use cluster_config::FeatureLevel;
use raft::Raft;
use runtime::upgrade::simulated_release::{ENV_VAR, FUTURE_COMMAND, level};
use shard::meta::MetaClient;

/// How often each leader proposes the command.
const PROPOSE_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until the cluster reaches the next feature level, then keeps proposing the new command
/// to every shard that this node leads.
pub(crate) async fn propose_simulated_commands(raft: Raft, meta: MetaClient) {
    let Some(next) = level() else { return };
    let mut configured = meta.watch_config();
    let early = std::env::var_os(ENV_VAR).is_some_and(|mode| mode == "early");
    let is_reached = |level: FeatureLevel| early || level >= next;
    if configured
        .wait_for(|config| config.as_ref().is_some_and(|config| is_reached(config.level())))
        .await
        .is_err()
    {
        return;
    }
    tracing::info!(level = %next, "something new is written from here on");
    loop {
        let groups = raft.groups().into_iter().filter(|group| !group.is_meta());
        for group in groups.filter_map(|group| raft.group(group)) {
            if group.status().is_leader
                && let Ok(_) = group.propose(Bytes::from_static(FUTURE_COMMAND)).await
            {
                tracing::debug!(group = %group.id(), "simulated release: proposed a command of the next feature level");
            }
        }
        tokio::time::sleep(PROPOSE_INTERVAL).await;
    }
}
