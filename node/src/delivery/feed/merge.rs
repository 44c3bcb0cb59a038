//! Merges the feeds of the shards, oldest event first, so that a busy shard cannot starve another.

use std::collections::VecDeque;

use chat::{FeedEvent, Timestamp};
use proto::Problem;
use raft::GroupId;

use super::{PageQuery, covers_all_slots, cursor};
use crate::shard::problems;
use crate::shard::state::{ShardFeed, ShardReader};

/// Rows per scan of one shard's feed.
const SCAN_ROWS_MAX: usize = 32;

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
    /// Whether events may be taken yet. They wait for the parent's events from before the split.
    is_open: bool,
    buffer: VecDeque<NumberedEvent>,
}

impl ShardStream<'_> {
    /// Reads ahead if the buffer is empty.
    fn fill(&mut self, reader: &ShardReader, limit: usize) -> Result<(), Problem> {
        if !self.is_open || !self.buffer.is_empty() || self.position >= self.end {
            return Ok(());
        }
        let (group, wanted) = (self.feed.group, self.position + 1..=self.end);
        let rows = reader.feed_rows(group, self.position, limit.min(SCAN_ROWS_MAX));
        for (last, row) in rows.map_err(|error| problems::from_store(&error))? {
            let numbers = (last + 1).saturating_sub(row.events.len() as u64)..;
            let events = numbers.zip(row.events).filter(|(number, _)| wanted.contains(number));
            let numbered = |(number, event)| NumberedEvent { group, number, at: row.at, event };
            self.buffer.extend(events.map(numbered));
        }
        // Numbers have no gaps, so a missing event was trimmed since the bounds were read.
        let is_dense = self.buffer.iter().zip(wanted).all(|(event, number)| event.number == number);
        if is_dense && !self.buffer.is_empty() { Ok(()) } else { Err(cursor::trimmed()) }
    }
}

/// Returns up to `query.limit` events of `feeds`, which must be up to date and ordered by group.
pub(super) fn next_events(
    reader: &ShardReader,
    feeds: &[ShardFeed],
    query: &PageQuery<'_>,
) -> Result<Vec<NumberedEvent>, Problem> {
    let mut streams = Vec::new();
    for feed in feeds {
        let until = query.until.map_or(u64::MAX, |until| until.position(feed.group));
        let (position, end) = (query.after.position(feed.group), feed.bounds.last.min(until));
        let is_open = position > 0 || feed.bounds.parent.is_none();
        streams.push(ShardStream { feed, position, end, is_open, buffer: VecDeque::new() });
    }
    // An event from before a split may refer to rows of a shard that was left out.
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
            // A parent has a lower id than its children, so it comes first.
            let (earlier, rest) = streams.split_at_mut(index);
            rest[0].is_open = rest[0].is_open || has_passed_split(earlier, rest[0].feed, query);
            rest[0].fill(reader, query.limit)?;
        }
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

/// Returns whether every event that precedes the split which created `child` has been taken.
fn has_passed_split(streams: &[ShardStream<'_>], child: &ShardFeed, query: &PageQuery<'_>) -> bool {
    let Some((parent, split_after)) = child.bounds.parent else { return true };
    if planted::bug(planted::Bug::FeedOmitsNewShards) {
        return false;
    }
    match streams.iter().find(|stream| stream.feed.group == parent) {
        Some(stream) => stream.is_open && stream.position >= split_after,
        // The parent was left out. A position above 0 shows that it had been opened.
        None => query.after.position(parent) >= split_after.max(1),
    }
}
