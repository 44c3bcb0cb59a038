//! Merges the feeds of the shards, oldest event first, so that a busy shard cannot starve another.
//!
//! A split moves slots from a parent shard to a new child. To keep each conversation's events in
//! order, the child's feed is read only after the parent's events from before the split. `feeds`
//! may lack a shard that did not answer in time; the others are merged without it.

use std::collections::VecDeque;

use chat::{FeedEvent, Timestamp};
use futures::future::try_join_all;
use proto::Problem;
use raft::GroupId;
use serde::{Deserialize, Serialize};
use shard::read::query::{LocalShard, Query, QueryError, Shards};
use shard::state::ShardFeed;

use super::{PageQuery, covers_all_slots, cursor, unavailable};

/// Rows per scan of a local shard's feed.
const LOCAL_ROWS_MAX: usize = 32;
/// Rows per scan of a remote shard's feed, where each scan costs a round trip.
const REMOTE_ROWS_MAX: usize = 512;
/// The most events per scan. This limits the size of a response.
const SCAN_EVENTS_MAX: u64 = 4096;

/// Reads the events numbered `after + 1 ..= end` of the shard `group`, or as many as fit in one
/// scan. `slot` is any slot of that shard, and only routes the query.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadEvents {
    slot: u16,
    group: GroupId,
    after: u64,
    end: u64,
    rows_max: usize,
}

impl Query for ReadEvents {
    const NAME: &'static str = "feed_events";
    const IS_BACKGROUND: bool = true;
    type Output = Vec<(Timestamp, FeedEvent)>;

    fn slot(&self) -> u16 {
        self.slot
    }

    fn run(&self, shard: &LocalShard) -> Result<Self::Output, QueryError> {
        // The slot may have been split off into another group after the feed's bounds were read.
        // This query has then reached the wrong shard.
        if shard.group() != self.group {
            return Err(unavailable().into());
        }
        let end = self.end.min(self.after.saturating_add(SCAN_EVENTS_MAX));
        let rows_max = self.rows_max.min(REMOTE_ROWS_MAX);
        let events = shard.feed_events(self.group, self.after, end, rows_max)?;
        Ok(events.ok_or_else(cursor::trimmed)?)
    }
}

/// An event with its place in the feed.
pub(super) struct NumberedEvent {
    pub(super) group: GroupId,
    pub(super) number: u64,
    pub(super) at: Timestamp,
    pub(super) event: FeedEvent,
}

/// The unread events of one shard.
struct ShardStream<'a> {
    feed: &'a ShardFeed,
    /// The number of the last event taken.
    position: u64,
    /// The number of the last event that may be taken.
    end: u64,
    /// Whether the parent shard's events from before the split have all been taken, or there is no
    /// parent. Until then, this shard's events are held back.
    is_unblocked: bool,
    buffer: VecDeque<NumberedEvent>,
}

impl ShardStream<'_> {
    fn needs_events(&self) -> bool {
        self.is_unblocked && self.buffer.is_empty() && self.position < self.end
    }

    /// Reads the shard's next events into the buffer. It reads at most `limit` events, which is the
    /// space left in the page that is being built.
    async fn fill(&mut self, shards: &Shards, limit: usize) -> Result<(), Problem> {
        let slot = self.feed.slots.start;
        let group = self.feed.group;
        let after = self.position;
        let rows_max =
            if shards.local_shard(slot).is_some() { LOCAL_ROWS_MAX } else { REMOTE_ROWS_MAX };
        let end = self.end.min(after.saturating_add(limit as u64));
        let query = ReadEvents { slot, group, after, end, rows_max: rows_max.min(limit) };
        let events = shards.query(query).await?;
        for (number, (at, event)) in (after + 1..=end).zip(events) {
            self.buffer.push_back(NumberedEvent { group, number, at, event });
        }
        if self.buffer.is_empty() { Err(unavailable()) } else { Ok(()) }
    }
}

/// Returns up to `query.limit` events of `feeds`, which must be up to date and ordered by group.
pub(super) async fn next_events(
    shards: &Shards,
    feeds: &[ShardFeed],
    query: &PageQuery<'_>,
) -> Result<Vec<NumberedEvent>, Problem> {
    let mut streams = Vec::new();
    for feed in feeds {
        let until = query.until.map_or(u64::MAX, |until| until.position(feed.group));
        let position = query.after.position(feed.group);
        let end = feed.bounds.last.min(until);
        let is_unblocked = position > 0 || feed.bounds.parent.is_none();
        streams.push(ShardStream { feed, position, end, is_unblocked, buffer: VecDeque::new() });
    }
    // An event from before a split may refer to rows that are now in another shard. If that shard
    // is missing from `feeds`, the event cannot be rendered now.
    let is_complete = covers_all_slots(feeds);
    let is_readable = |next: &NumberedEvent| {
        is_complete || {
            let slot = next.event.subject.slot();
            feeds.iter().any(|feed| feed.slots.contains(&slot))
        }
    };
    let mut events = Vec::new();
    while events.len() < query.limit {
        for index in 0..streams.len() {
            // A shard that was split off another always has a higher group id than that parent. The
            // streams are ordered by group id, so the parent's stream is in `earlier`.
            let (earlier, rest) = streams.split_at_mut(index);
            rest[0].is_unblocked =
                rest[0].is_unblocked || has_passed_split(earlier, rest[0].feed, query);
        }
        let mut fills = Vec::new();
        for stream in &mut streams {
            if stream.needs_events() {
                fills.push(stream.fill(shards, query.limit - events.len()));
            }
        }
        try_join_all(fills).await?;
        let ready = streams.iter_mut().filter_map(|stream| {
            let next = stream.buffer.front().filter(|next| is_readable(next))?;
            Some((next.at, stream))
        });
        let Some((_, oldest)) = ready.min_by_key(|(at, _)| *at) else { break };
        oldest.position += 1;
        events.extend(oldest.buffer.pop_front());
    }
    Ok(events)
}

/// Returns whether the events of the shard `child` may be served yet. That is the case once all of
/// its parent's events from before the split have been taken.
fn has_passed_split(streams: &[ShardStream<'_>], child: &ShardFeed, query: &PageQuery<'_>) -> bool {
    let Some((parent, split_after)) = child.bounds.parent else { return true };
    planted::bug!(FeedOmitsNewShards => return false);
    match streams.iter().find(|stream| stream.feed.group == parent) {
        Some(stream) => stream.is_unblocked && stream.position >= split_after,
        // The parent is missing from `feeds`, so use its position in the cursor.
        //
        // The position must be at least 1, even if `split_after` is 0. The parent may itself have
        // been split off, and may still be waiting for the events of its own parent. Only an event
        // that was served from the parent proves that this wait is over.
        None => query.after.position(parent) >= split_after.max(1),
    }
}
