//! The event feed: what happened in the cluster, for an application's backend to follow.
//!
//! Each shard records references to what its log entries changed (`shard::state::feed`). Any node
//! can serve a page, in three steps:
//! 1. It reads, linearizably, which range of events each shard has.
//! 2. It reads each shard's events after the position in the [`FeedCursor`], and merges them by
//!    time.
//! 3. It reads the data that the events refer to.
//!
//! See `docs/reference/events.md`.
//!
//! Invariants:
//! * A cursor moves only over events that were served or filtered out, one at a time, so none is
//!   skipped or repeated.
//! * A shard's events are served only after those that its parent recorded before the split, so a
//!   conversation's events stay in order.
//! * A shard that cannot confirm a linearizable read is left out of the page, and its position in
//!   the cursor does not change. An empty page is returned only if no shard was left out.

mod batch_sizer;
mod cursor;
mod merge;
mod render;
mod trimmer;
mod wait;
mod webhooks;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chat::{ConversationId, EventType, WEBHOOK_SLOT, Webhooks};
use cluster_config::ClusterConfig;
use futures::stream::{FuturesUnordered, StreamExt as _};
use proto::{Problem, ProblemCode};
use raft::GroupId;
use serde::{Deserialize, Serialize};
use shard::meta::MetaGroup;
use shard::read::query::{LocalShard, Query, QueryError, QueryServer, Recency, Shards};
use shard::state::{ShardFeed, ShardListener};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

pub use cursor::FeedCursor;
pub use trimmer::FeedTrimmer;
pub use webhooks::WebhookSender;

/// How long to wait for a shard that is slow to confirm its linearizable read, if the other shards
/// have enough events to fill the page.
const SLOW_SHARD_TIMEOUT: Duration = Duration::from_millis(250);
/// Delay before a shard without a leader is tried again. It is about one failover.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Which events to read.
pub struct PageQuery<'a> {
    /// The page starts after this position.
    pub after: &'a FeedCursor,
    /// If set, the page does not go beyond this position.
    pub until: Option<&'a FeedCursor>,
    /// The event types to serve; empty for all. The cursor also advances past the events of other
    /// types.
    pub types: &'a BTreeSet<EventType>,
    /// The most events that the cursor advances over, including those that `types` filters out.
    pub limit: usize,
    /// The most bytes of JSON in a page. An event that is longer than this gets a page of its own.
    pub bytes_max: usize,
}

/// A page of the feed.
pub struct FeedPage {
    /// The events as JSON objects, separated by commas.
    pub events: String,
    /// The number of events.
    pub count: usize,
    /// The position after the page.
    pub cursor: FeedCursor,
}

/// Reads the event feed from all shards. Cheap to clone.
#[derive(Clone)]
pub struct EventFeed {
    /// Reads and writes any shard.
    pub shards: Shards,
    /// Reads and changes the cluster config.
    pub meta: Arc<dyn MetaGroup>,
    /// Changes whenever a local shard has applied entries; see [`FeedListener`].
    pub applied: watch::Receiver<()>,
}

impl EventFeed {
    /// Returns the position after every event that was acknowledged before the call.
    ///
    /// # Errors
    /// `unavailable` if a shard has no leader.
    pub async fn end(&self) -> Result<FeedCursor, Problem> {
        let config = self.meta.config();
        let mut cursor = FeedCursor::start(&config);
        for feed in self.catch_up_all(&config).await? {
            cursor.set_position(feed.group, feed.bounds.last);
        }
        Ok(cursor)
    }

    /// Returns the webhooks, including every change that was acknowledged before the call.
    ///
    /// # Errors
    /// `unavailable` if their shard has no leader.
    pub async fn webhooks(&self) -> Result<Webhooks, Problem> {
        self.shards.query_with(Recency::Linearizable, ReadWebhooks {}).await
    }

    /// Returns the valid position that is nearest to an expired `cursor`.
    async fn nearest(&self, cursor: &FeedCursor) -> Result<FeedCursor, Problem> {
        let config = self.meta.config();
        let mut nearest = FeedCursor::start(&config);
        for ShardFeed { group, bounds, .. } in self.catch_up_all(&config).await? {
            nearest
                .set_position(group, cursor.position(group).min(bounds.last).max(bounds.trimmed));
        }
        Ok(nearest)
    }

    /// Reads a page. If there are no new events, waits for some until `give_up` completes.
    ///
    /// # Errors
    /// `cursor_expired` if events after the cursor are gone, `invalid_request` if the cursor is
    /// beyond the end, and `unavailable` if there are no events but a shard could not be asked.
    pub async fn next_page(
        &self,
        query: &PageQuery<'_>,
        give_up: impl Future<Output = ()>,
    ) -> Result<FeedPage, Problem> {
        let mut give_up = std::pin::pin!(give_up);
        loop {
            match self.read_page(query).await {
                Ok((page, feeds)) if page.cursor == *query.after => tokio::select! {
                    biased;
                    () = &mut give_up => return Ok(page),
                    () = Box::pin(self.wait_for_change(feeds)) => {}
                },
                Err(problem) if problem.code == ProblemCode::Unavailable => tokio::select! {
                    biased;
                    () = &mut give_up => return Err(problem),
                    () = sleep(RETRY_DELAY) => {}
                },
                result => return result.map(|(page, _)| page),
            }
        }
    }

    /// Returns a page and the feeds that it was read from.
    async fn read_page(
        &self,
        query: &PageQuery<'_>,
    ) -> Result<(FeedPage, Vec<ShardFeed>), Problem> {
        let config = self.meta.config();
        query.after.check_history(&config)?;
        let fills_page = |feeds: &[ShardFeed]| query.after.backlog(feeds) >= query.limit as u64;
        let feeds = self.catch_up(&config, fills_page).await?;
        let is_complete = covers_all_slots(&feeds);
        query.after.check_positions(&feeds, is_complete)?;
        let events = merge::next_events(&self.shards, &feeds, query).await?;
        if events.is_empty() && !is_complete {
            return Err(unavailable());
        }
        let page = render::page(&self.shards, &feeds, config.history_epoch, query, &events).await?;
        Ok((page, feeds))
    }

    async fn catch_up_all(&self, config: &ClusterConfig) -> Result<Vec<ShardFeed>, Problem> {
        let feeds = self.catch_up(config, |_| false).await?;
        if covers_all_slots(&feeds) { Ok(feeds) } else { Err(unavailable()) }
    }

    /// Runs a linearizable read on the shards, and returns the feeds of those that confirmed it,
    /// ordered by group.
    ///
    /// Once `enough` returns `true` for the feeds that have arrived, this function waits only
    /// briefly for the remaining shards.
    async fn catch_up(
        &self,
        config: &ClusterConfig,
        enough: impl Fn(&[ShardFeed]) -> bool,
    ) -> Result<Vec<ShardFeed>, Problem> {
        let mut pending = FuturesUnordered::new();
        for shard in config.shards.values() {
            pending.push(self.catch_up_slots(shard.slots.clone()));
        }
        let mut feeds = Vec::new();
        let deadline = Instant::now() + SLOW_SHARD_TIMEOUT;
        loop {
            let next = if enough(&feeds) {
                timeout_at(deadline, pending.next()).await.unwrap_or(None)
            } else {
                pending.next().await
            };
            let Some(confirmed) = next else { break };
            feeds.extend(confirmed?);
        }
        feeds.sort_by_key(|feed| feed.group);
        Ok(feeds)
    }

    /// Reads the feeds of the shards that hold `slots`. There are several such shards if the
    /// original shard was split and this node's cluster config does not show the split yet.
    async fn catch_up_slots(&self, mut slots: Range<u16>) -> Result<Vec<ShardFeed>, Problem> {
        let mut feeds = Vec::new();
        while !slots.is_empty() {
            let query = ReadFeedBounds { slot: slots.start };
            match self.shards.query_with(Recency::Linearizable, query).await {
                Ok(feed) if feed.slots.contains(&slots.start) => {
                    slots.start = feed.slots.end;
                    feeds.push(feed);
                }
                Err(problem) if problem.code == ProblemCode::Internal => return Err(problem),
                Ok(_) | Err(_) => break,
            }
        }
        Ok(feeds)
    }
}

/// Registers the feed's queries with `server`, so that this node answers them for other nodes. See
/// also [`EventFeed::register_waits`].
pub fn register_queries(server: &QueryServer) {
    server.register::<ReadFeedBounds>();
    server.register::<ReadWebhooks>();
    server.register::<merge::ReadEvents>();
    server.register::<render::RenderEvents>();
}

/// Reads the range of event numbers that the shard of a slot has in its feed.
#[derive(Serialize, Deserialize)]
struct ReadFeedBounds {
    slot: u16,
}

impl Query for ReadFeedBounds {
    const NAME: &'static str = "feed_bounds";
    type Output = ShardFeed;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<ShardFeed, QueryError> {
        Ok(shard.feed(shard.group(), self.slot)?)
    }
}

#[derive(Serialize, Deserialize)]
struct ReadWebhooks {}

impl Query for ReadWebhooks {
    const NAME: &'static str = "webhooks";
    type Output = Webhooks;

    fn slot(&self) -> u16 {
        WEBHOOK_SLOT
    }

    fn run(&self, shard: &LocalShard) -> Result<Webhooks, QueryError> {
        Ok(shard.webhooks()?)
    }
}

fn covers_all_slots(feeds: &[ShardFeed]) -> bool {
    feeds.iter().map(|feed| feed.slots.len()).sum::<usize>() == usize::from(chat::SLOTS)
}

fn unavailable() -> Problem {
    let detail = "a shard has no leader, so its events cannot be read; retry the same request";
    Problem::new(ProblemCode::Unavailable, detail).with_retry_after(RETRY_DELAY)
}

/// Wakes the readers that wait for events.
pub struct FeedListener(pub watch::Sender<()>);

impl ShardListener for FeedListener {
    fn on_applied(&self, _group: GroupId, _index: u64, _conversations: &BTreeSet<ConversationId>) {
        self.0.send_replace(());
    }

    fn on_started(&self, _group: GroupId, _slots: Range<u16>, _index: u64) {
        self.0.send_replace(());
    }

    fn on_removed(&self, _group: GroupId, _slots: Range<u16>) {
        self.0.send_replace(());
    }
}

#[cfg(test)]
mod tests;
