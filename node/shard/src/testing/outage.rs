//! A view of the fake cluster in which one shard is unavailable.

use std::sync::Arc;

use bytes::Bytes;
use chat::SLOTS;
use futures::future::BoxFuture;
use parking_lot::RwLock;

use super::FakeCluster;
use crate::read::query::{Shards, TestPlacement};
use crate::routing::router::{OutcomeFuture, RouteError, Router, RouterBackend, UNAVAILABLE};

/// What the unavailable shard lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Read barriers fail, but one replica answers.
    NoLeader,
    /// Every read fails.
    NoReplica,
}

/// A router for a cluster in which `slot` is a shard of its own, and that shard has no leader.
struct LeaderlessSlot {
    fake: Arc<FakeCluster>,
    slot: u16,
}

impl RouterBackend for LeaderlessSlot {
    fn submit(&self, slot: u16, command: Bytes) -> OutcomeFuture {
        if slot == self.slot {
            return Box::pin(async { Err(UNAVAILABLE) });
        }
        RouterBackend::submit(&*self.fake, slot, command)
    }

    fn read_barrier(&self, slot: u16) -> BoxFuture<'static, Result<(), RouteError>> {
        if slot == self.slot {
            return Box::pin(async { Err(UNAVAILABLE) });
        }
        RouterBackend::read_barrier(&*self.fake, slot)
    }

    fn shard_end(&self, slot: u16) -> u16 {
        [self.slot, self.slot + 1].into_iter().find(|end| slot < *end).unwrap_or(SLOTS)
    }
}

impl FakeCluster {
    /// Returns the shards of this cluster as they appear while one shard has an `outage`. The
    /// affected shard has only one slot, `slot`.
    pub fn shards_during(self: &Arc<Self>, outage: Outage, slot: u16) -> Shards {
        let mut local =
            vec![self.new_local_shard(1, 0..slot), self.new_local_shard(2, slot + 1..SLOTS)];
        if outage == Outage::NoLeader {
            local.push(self.new_local_shard(3, slot..slot + 1));
        }
        let placement = Arc::new(RwLock::new(TestPlacement { local, remote: Vec::new() }));
        let router = Router::new(Arc::new(LeaderlessSlot { fake: Arc::clone(self), slot }));
        Shards::with_test_placement(placement, router)
    }
}
