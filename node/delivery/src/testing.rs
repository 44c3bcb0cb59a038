//! Delivery on a single node, for tests.

use std::sync::Arc;

use chat::UserId;
use futures::future::BoxFuture;
use shard::read::query::Shards;
use shard::testing::FakeCluster;

use super::fanout::{Fanout, PartialMessage, SessionRegistry, TypingEvent};
use super::presence::{Presence, RemotePresence};

/// The parts of a node that deliver to its sessions.
pub struct DeliveryState {
    /// Reads and writes any shard.
    pub shards: Shards,
    /// The sessions on this node.
    pub session_registry: SessionRegistry,
    /// Knows who is online, on any node.
    pub presence: Presence,
}

/// Creates a fake cluster and a node that it publishes events to.
pub fn fake_delivery_node() -> (Arc<FakeCluster>, DeliveryState) {
    let fake = FakeCluster::new();
    let session_registry = SessionRegistry::default();
    fake.add_listener(Fanout::new(session_registry.clone()));
    let shards = fake.shards();
    let clock = Arc::clone(&fake.clock);
    let presence =
        Presence::new(session_registry.clone(), Arc::new(NoOtherNodes), shards.clone(), clock);
    (fake, DeliveryState { shards, session_registry, presence })
}

/// A `RemotePresence` for a single-node cluster.
pub struct NoOtherNodes;

impl RemotePresence for NoOtherNodes {
    fn any_online(&self, _user: &UserId, _foreground_only: bool) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    fn register(&self, _user: &UserId) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn send_partial(
        &self,
        _partial: &PartialMessage,
        _recipients: &[UserId],
    ) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn send_typing(&self, _typing: &TypingEvent, _recipients: &[UserId]) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}
