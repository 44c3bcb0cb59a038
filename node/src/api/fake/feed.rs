//! The event feed of the fake cluster. It stores webhooks, but records no events.

use std::sync::Arc;

use chat::{Outcome, WebhookCommand};
use proto::{keys, row, rows};
use raft::GroupId;
use store::tables::{Batch, MemoryTables, Tables};

use super::FakeCluster;
use crate::delivery::feed::EventFeed;
use crate::runtime::clock::Clock as _;
use crate::shard::query::{HeldShard, Shards};
use crate::shard::router::Router;
use crate::shard::state::ShardReader;

/// Returns the tables of one shard that owns all slots.
pub(super) fn empty_tables() -> Arc<dyn Tables> {
    let applied = rows::AppliedState { slots_end: chat::SLOTS.into(), ..Default::default() };
    let (tables, mut batch) = (MemoryTables::new(), Batch::new());
    batch.put(keys::applied(GroupId(1)), row::encode_applied(&applied));
    tables.write(batch).expect("in memory");
    Arc::new(tables)
}

pub(super) fn event_feed(fake: &Arc<FakeCluster>) -> EventFeed {
    let shard = HeldShard::for_test(fake.clone(), Arc::clone(&fake.feed_tables));
    EventFeed {
        shards: Shards::with_test_shard(shard, Router::new(fake.clone())),
        meta: fake.clone(),
        applied: tokio::sync::watch::channel(()).1,
    }
}

impl FakeCluster {
    pub(super) fn apply_webhook(&self, id: u64, command: WebhookCommand) -> Outcome {
        let reader = ShardReader::new(Arc::clone(&self.feed_tables));
        let (mut webhooks, mut batch) = (reader.webhooks().expect("in memory"), Batch::new());
        let outcome = chat::apply_webhook(&mut webhooks, id, self.clock.now(), command);
        batch.put(keys::webhooks(), row::encode_webhooks(&webhooks));
        self.feed_tables.write(batch).expect("in memory");
        outcome
    }
}
