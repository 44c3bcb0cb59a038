//! Lets a reader that has reached the end of the feed wait for the next event of any shard.
//!
//! A local shard is checked for new events whenever this node has applied log entries. For a remote
//! shard, the node sends a long-polling request to one of its replicas, which checks in the same
//! way.

use std::future::pending;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, QueryError, QueryServer, Recency, ShardRequest};
use shard::state::ShardFeed;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::EventFeed;

/// The shortest time between two checks for a waiting reader. Checking after every log entry would
/// be wasteful, because most entries have no events.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How long a replica holds a long-polling request. The replica must answer before the node that
/// sent the request gives up on it.
const REMOTE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Waits up to [`REMOTE_WAIT_MAX`] for a shard to have new events or to be split, and answers
/// whether that has happened.
#[derive(Serialize, Deserialize)]
struct WaitForEvents {
    feed: ShardFeed,
}

impl ShardRequest for WaitForEvents {
    const NAME: &'static str = "wait_for_events";
    type Output = bool;

    fn target_slot(&self) -> u16 {
        self.feed.slots.start
    }
}

impl EventFeed {
    /// Lets the readers on other nodes wait for the events of this node's shards.
    pub fn register_waits(&self, server: &QueryServer) {
        let applied = self.applied.clone();
        server.register_with(move |request: WaitForEvents, shard| {
            wait_at_replica(applied.clone(), shard, request.feed)
        });
    }

    /// Waits until one of the shards has changed since `feeds` were read, or cannot be asked.
    pub(super) async fn wait_for_change(&self, feeds: Vec<ShardFeed>) {
        sleep(CHECK_INTERVAL_MIN).await;
        let mut local = Vec::new();
        let mut remote = FuturesUnordered::new();
        for feed in feeds {
            match self.shards.local_shard(feed.slots.start) {
                Some(_) => local.push(feed),
                None => remote.push(self.wait_for_remote_change(feed)),
            }
        }
        let has_local_change = || {
            local.iter().any(|feed| {
                self.shards
                    .local_shard(feed.slots.start)
                    .is_none_or(|shard| has_changed(&shard, feed))
            })
        };
        tokio::select! {
            biased;
            () = wait_until(self.applied.clone(), has_local_change) => {}
            Some(()) = remote.next() => {}
        }
    }

    async fn wait_for_remote_change(&self, feed: ShardFeed) {
        let request = WaitForEvents { feed };
        let answer = |shard| wait_at_replica(self.applied.clone(), shard, request.feed.clone());
        while let Ok(false) = self.shards.call(Recency::Monotonic, &request, answer).await {}
    }
}

async fn wait_at_replica(
    applied: watch::Receiver<()>,
    shard: LocalShard,
    known: ShardFeed,
) -> Result<bool, QueryError> {
    let change = wait_until(applied, move || has_changed(&shard, &known));
    Ok(timeout(REMOTE_WAIT_MAX, change).await.is_ok())
}

/// Waits until `condition` holds, checking it whenever this node has applied entries.
async fn wait_until(mut applied: watch::Receiver<()>, condition: impl Fn() -> bool) {
    loop {
        applied.mark_unchanged();
        if condition() {
            return;
        }
        if applied.changed().await.is_err() {
            // The node is stopping. This future can stay pending forever, because the shutdown also
            // ends the wait of the feed's reader.
            pending::<()>().await;
        }
        sleep(CHECK_INTERVAL_MIN).await;
    }
}

/// Returns whether the feed of `shard` differs from `known`. An error counts as a change, so that
/// the next read of the feed reports it.
fn has_changed(shard: &LocalShard, known: &ShardFeed) -> bool {
    let feed = shard.feed(shard.group(), known.slots.start);
    !feed.is_ok_and(|feed| feed.slots == known.slots && feed.bounds.last <= known.bounds.last)
}
