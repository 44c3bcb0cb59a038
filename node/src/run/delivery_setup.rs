//! Connects the events of all shards, local and remote, to this node's sessions.

use std::sync::Arc;

use super::RunningNode;
use super::shard_access::ShardAccess;
use crate::delivery::changefeed::{
    ClusterTopology, EventBuffer, FeedFollower, FeedSource, ServedEvents, Topology,
};
use crate::delivery::fanout::Fanout;
use crate::node_handle::NodeHandle;
use crate::session;
use crate::shard::config_watch::ClusterConfigWatch;
use crate::shard::state::ShardListener;

impl RunningNode {
    /// Starts both sides of the changefeed. Returns the listener for this node's replicas.
    pub(super) fn start_delivery(
        &mut self,
        access: &ShardAccess,
        config: ClusterConfigWatch,
    ) -> Box<dyn ShardListener> {
        let NodeHandle { id: node, raft, peers, session_registry: sessions, changefeed, .. } =
            self.node.clone();
        session::register_queries(&access.queries, &self.node.recent_changes);
        // The fan-out comes last, so that a session that it wakes finds the others up to date.
        let listeners: Vec<Box<dyn ShardListener>> =
            vec![Box::new(self.node.watches.clone()), Box::new(Fanout::new(sessions.clone()))];
        let sink: Arc<dyn ShardListener> = Arc::new(listeners);
        let (remote, local) = (access.remote.clone(), access.remote.local().clone());
        let topology: Arc<dyn Topology> =
            Arc::new(ClusterTopology { node, raft, peers, remote, config });
        let buffer = EventBuffer::default();
        FeedSource::new(buffer.clone(), Arc::clone(&topology)).register(&self.node.handlers);
        let follower = FeedFollower {
            feed: changefeed.clone(),
            topology,
            buffer: buffer.clone(),
            sink: Arc::clone(&sink),
            sessions,
            entropy: Arc::clone(&self.entropy),
        };
        let (follower, stop) = (follower.run(local.subscribe()), self.stop.clone());
        self.tasks.spawn_critical("changefeed", async move {
            stop.run_until_cancelled(follower).await;
        });
        let served = Box::new(move || local.served_slots());
        let listeners: Vec<Box<dyn ShardListener>> =
            vec![Box::new(ServedEvents { feed: changefeed, sink, served }), Box::new(buffer)];
        Box::new(listeners)
    }
}
