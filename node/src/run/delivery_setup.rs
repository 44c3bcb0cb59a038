//! Connects the events of all shards, local and remote, to this node's sessions.

use std::sync::Arc;
use std::time::Duration;

use delivery::fanout::Fanout;
use delivery::remote_events::{
    ClusterTopology, RemoteEventPoller, RemoteEventSource, ServedEvents, Topology,
};
use operator::operations::AdminBackend as _;
use raft::{GroupId, NodeId};
use shard::meta::config_watch::ClusterConfigWatch;
use shard::routing::replica_status;
use shard::state::ShardListener;
use tokio::time::sleep;

use super::RunningNode;
use super::shard_access::ShardAccess;
use crate::node_handle::NodeHandle;

/// The pause between two polls of the status of remote shards.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two polls while a remote shard has no known leader.
const LEADERLESS_STATUS_INTERVAL: Duration = Duration::from_millis(250);

impl RunningNode {
    /// Starts the exchange of shard events with other nodes, in both directions. Returns the
    /// listener to which this node's replicas must publish their events.
    pub(super) fn start_delivery(
        &mut self,
        access: &ShardAccess,
        config: ClusterConfigWatch,
    ) -> Box<dyn ShardListener> {
        let NodeHandle { id: node, raft, peers, session_registry: sessions, remote_events, .. } =
            self.node.clone();
        session::register_queries(&access.queries, &self.node.recent_changes);
        workers::push::register_queries(&access.queries, self.node.event_buffer.clone());
        // The fan-out must be the last listener, so that the other listeners have already processed
        // the events by the time it wakes a session.
        let listeners: Vec<Box<dyn ShardListener>> =
            vec![Box::new(self.node.watches.clone()), Box::new(Fanout::new(sessions.clone()))];
        let sink: Arc<dyn ShardListener> = Arc::new(listeners);
        let remote = access.remote.clone();
        let local = access.remote.local().clone();
        self.tasks
            .spawn_until_stopped("remote shard status", poll_remote_shards(self.node.clone()));
        let reports = self.node.remote_reports.clone();
        let topology: Arc<dyn Topology> =
            Arc::new(ClusterTopology { node, raft, peers, remote, config, reports });
        let buffer = self.node.event_buffer.clone();
        RemoteEventSource::new(buffer.clone(), Arc::clone(&topology)).register(&self.node.handlers);
        let poller = RemoteEventPoller {
            feed: remote_events.clone(),
            topology,
            buffer: buffer.clone(),
            sink: Arc::clone(&sink),
            sessions,
            entropy: Arc::clone(&self.entropy),
        };
        self.tasks.spawn_until_stopped("remote_events", poller.run(local.subscribe()));
        let served = Box::new(move || local.served_slots());
        let listeners: Vec<Box<dyn ShardListener>> =
            vec![Box::new(ServedEvents { feed: remote_events, sink, served }), Box::new(buffer)];
        Box::new(listeners)
    }
}

/// Keeps [`NodeHandle::remote_reports`] current, for the remote event stream and for health checks. Never
/// returns.
async fn poll_remote_shards(node: NodeHandle) {
    loop {
        let mut replicas = Vec::new();
        for shard in node.remote_shards() {
            let others = shard.replicas.iter().filter(|id| **id != node.id.0);
            replicas.extend(others.map(|id| (NodeId(*id), GroupId(shard.group))));
        }
        let reports = replica_status::fetch_all(&node.peers, replicas).await;
        node.remote_reports.record(reports);
        let is_settled = node.remote_shards().iter().all(|shard| shard.leader.is_some());
        sleep(if is_settled { STATUS_INTERVAL } else { LEADERLESS_STATUS_INTERVAL }).await;
    }
}
