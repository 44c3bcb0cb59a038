//! The task that removes events older than the `event_retention` setting from the shards that this
//! node leads.

use std::sync::Arc;
use std::time::Duration;

use chat::Timestamp;
use proto::{Command, Problem};
use tokio::time::sleep;

use super::EventFeed;
use crate::delivery::push::IsSlotLeader;
use crate::runtime::clock::Clock;
use crate::shard::problems;

/// Delay between passes that found nothing more to trim.
const IDLE_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct FeedTrimmer {
    pub(crate) feed: EventFeed,
    pub(crate) is_leader: IsSlotLeader,
    pub(crate) clock: Arc<dyn Clock>,
}

impl FeedTrimmer {
    /// Never returns.
    pub(crate) async fn run(self) {
        loop {
            sleep(IDLE_DELAY).await;
            if let Err(problem) = self.trim().await {
                tracing::debug!(?problem, "cannot trim the event feed; will retry");
            }
        }
    }

    /// Trims the shards in turn until none has an event that was too old when the pass began. One
    /// bounded command is in flight at a time, so a message queues behind at most one.
    async fn trim(&self) -> Result<(), Problem> {
        let retention = self.feed.meta.config().settings.event_retention;
        let before = Timestamp(self.clock.now().0.saturating_sub(retention.as_secs() * 1000));
        let (reader, store_error) = (&self.feed.reader, |error| problems::from_store(&error));
        let mut has_trimmed = true;
        while std::mem::take(&mut has_trimmed) {
            for feed in reader.feeds().map_err(store_error)? {
                if feed.bounds.trimmed == feed.bounds.last || !(self.is_leader)(feed.slots.start) {
                    continue;
                }
                let oldest = reader.feed_rows(feed.group, feed.bounds.trimmed, 1);
                if oldest.map_err(store_error)?.iter().any(|(_, row)| row.at < before) {
                    let command = Command::TrimFeed { before }.encode();
                    has_trimmed |= self.feed.router.submit(feed.slots.start, command).await.is_ok();
                }
            }
        }
        Ok(())
    }
}
