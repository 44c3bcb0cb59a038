//! The task that removes events older than the `event_retention` setting from the shards that this
//! node leads.

use std::sync::Arc;
use std::time::Duration;

use chat::Timestamp;
use proto::{Command, Problem};
use runtime::clock::Clock;
use shard::meta::cluster_view::ClusterView;
use shard::problems;
use tokio::time::sleep;

use super::EventFeed;

/// Delay between passes that found nothing more to trim.
const IDLE_DELAY: Duration = Duration::from_secs(5);

/// Deletes old events of the shards that this node leads.
pub struct FeedTrimmer {
    /// Reads the event feed.
    pub feed: EventFeed,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
}

impl FeedTrimmer {
    /// Never returns.
    pub async fn run(self) {
        loop {
            sleep(IDLE_DELAY).await;
            if let Err(problem) = self.trim().await {
                tracing::debug!(?problem, "cannot trim the event feed; will retry");
            }
        }
    }

    /// Trims the shards in turn, until none has an event that was already too old when the pass
    /// began.
    ///
    /// Only one trim command is in flight at a time, and its work is limited. A message therefore
    /// never waits behind more than one such command.
    async fn trim(&self) -> Result<(), Problem> {
        let retention = self.feed.meta.config().settings.event_retention;
        let before = Timestamp(self.clock.now().0.saturating_sub(retention.as_secs() * 1000));
        let shards = &self.feed.shards;
        let store_error = |error| problems::from_store(&error);
        let mut has_trimmed = true;
        while std::mem::take(&mut has_trimmed) {
            for shard in shards.all_local() {
                let group = shard.group();
                let slot = shard.slots().start;
                if !self.cluster.is_leader(slot) {
                    continue;
                }
                let bounds = shard.feed(group, slot).map_err(store_error)?.bounds;
                if bounds.trimmed == bounds.last {
                    continue;
                }
                let oldest = shard.feed_rows(group, bounds.trimmed, 1).map_err(store_error)?;
                if oldest.iter().any(|(_, row)| row.at < before) {
                    let command = Command::TrimFeed { before }.encode();
                    has_trimmed |= shards.router().submit(slot, command).await.is_ok();
                }
            }
        }
        Ok(())
    }
}
