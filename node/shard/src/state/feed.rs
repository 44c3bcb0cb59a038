//! Stores a shard's part of the event feed, and the state of the webhooks.
//!
//! A shard numbers its events from 1 without gaps, and writes one row for each log entry that has
//! any events. The rows belong to the Raft group and not to a slot, so a split leaves them with the
//! parent. The new shard starts its own feed, and records the position in the parent's feed at
//! which the split happened.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use chat::{CommitInfo, FeedEvent, Outcome, Timestamp, WebhookCommand, Webhooks};
use proto::row::{self, FeedRow};
use proto::{DecodeError, keys};
use raft::{FatalError, GroupId};
use serde::{Deserialize, Serialize};
use store::StoreError;
use store::tables::{Batch, Direction, KeyRange, Row, Tables};

use super::applied::{self, FeedBounds};
use super::executor::{CommandExecutor, decode_failure};
use super::load::corrupt_row;
use super::pending_batch::PendingBatch;
use super::reader::ShardReader;

/// The most rows that one command trims from the feed. The limit keeps a trim from holding up the
/// messages that follow it in the log.
const TRIM_ROWS_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// What one apply batch changes in the feed and the webhooks.
#[derive(Default)]
pub(super) struct PendingFeed {
    /// The events of the log entry that is being applied.
    pub(super) events: Vec<FeedEvent>,
    /// New rows, by the number of their last event.
    rows: BTreeMap<u64, Bytes>,
    /// The keys of trimmed rows.
    trimmed: Vec<Bytes>,
    webhooks: Option<Webhooks>,
}

impl PendingFeed {
    /// Adds the changed rows of `group` to `batch`.
    pub(super) fn write_rows(self, group: GroupId, batch: &mut Batch) {
        self.rows.into_iter().for_each(|(last, row)| batch.put(keys::feed(group, last), row));
        self.trimmed.into_iter().for_each(|key| batch.delete(key));
        if let Some(webhooks) = self.webhooks {
            batch.put(keys::webhooks(), row::encode_webhooks(&webhooks));
        }
    }
}

impl CommandExecutor {
    /// Returns the number of the newest event, counting those of the entry being applied.
    pub(super) fn last_event(&self, pending: &PendingBatch) -> u64 {
        self.feed.last + pending.feed.events.len() as u64
    }

    /// Turns the events of the entry that was just applied into one row.
    pub(super) fn append_feed_row(&mut self, at: Timestamp, pending: &mut PendingBatch) {
        if pending.feed.events.is_empty() {
            return;
        }
        self.feed.last = self.last_event(pending);
        let row = FeedRow { at, events: std::mem::take(&mut pending.feed.events) };
        pending.feed.rows.insert(self.feed.last, row::encode_feed(&row));
    }

    /// Trims the feed: deletes up to [`TRIM_ROWS_MAX`] of its oldest rows. Only rows that are older
    /// than the time `before` are deleted.
    pub(super) fn apply_trim_feed(
        &mut self,
        at: Timestamp,
        before: Timestamp,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let group = self.group;
        let trimmed = self.feed.trimmed;
        let stored = scan_feed(&*self.tables, group, trimmed, TRIM_ROWS_MAX)?;
        let in_batch = pending.feed.rows.range(trimmed + 1..);
        let in_batch = in_batch.map(|(last, row)| (keys::feed(group, *last), row.clone()));
        for (key, value) in stored.into_iter().chain(in_batch).take(TRIM_ROWS_MAX) {
            if row::decode_feed(&value).map_err(decode_failure)?.at >= before {
                break;
            }
            (_, self.feed.trimmed) = keys::decode_feed(&key).map_err(decode_failure)?;
            pending.feed.trimmed.push(key);
        }
        Ok(Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() }))
    }

    pub(super) fn apply_webhook_command(
        &self,
        id: u64,
        at: Timestamp,
        command: WebhookCommand,
        pending: &mut PendingBatch,
    ) -> Result<Outcome, FatalError> {
        let mut webhooks = match &pending.feed.webhooks {
            Some(webhooks) => webhooks.clone(),
            None => read_webhooks(&*self.tables)?,
        };
        let outcome = chat::apply_webhook(&mut webhooks, id, at, command);
        if matches!(outcome, Outcome::Accepted(_)) {
            pending.feed.webhooks = Some(webhooks);
        }
        Ok(outcome)
    }
}

/// A shard's feed as one replica has applied it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardFeed {
    /// The shard's Raft group.
    pub group: GroupId,
    /// The slots that the shard owns now. Its older events may refer to slots that it no longer
    /// owns.
    pub slots: Range<u16>,
    /// The range of events in the feed. Installing a snapshot updates the bounds last, so all
    /// events within them are always present.
    pub bounds: FeedBounds,
}

impl ShardReader {
    /// Returns the feed of `group`. Fails with `NotLocal` unless that shard has `slot`.
    pub fn feed(&self, group: GroupId, slot: u16) -> Result<ShardFeed, StoreError> {
        let value = self.tables.get(&keys::applied(group))?;
        let feed = value.map(|value| decode_shard_feed(group, &value)).transpose()?.flatten();
        feed.filter(|feed| feed.slots.contains(&slot)).ok_or(StoreError::NotLocal { slot })
    }

    /// Returns the events numbered `after + 1 ..= end` with their times, reading at most `rows_max`
    /// rows. Returns `None` if some of the events were trimmed.
    pub fn feed_events(
        &self,
        group: GroupId,
        after: u64,
        end: u64,
        rows_max: usize,
    ) -> Result<Option<Vec<(Timestamp, FeedEvent)>>, StoreError> {
        let mut events = Vec::new();
        if after >= end {
            return Ok(Some(events));
        }
        for (last, row) in self.feed_rows(group, after, rows_max)? {
            let numbers = (last + 1).saturating_sub(row.events.len() as u64)..;
            let numbered = numbers.zip(row.events);
            for (number, event) in numbered.filter(|(number, _)| after < *number && *number <= end)
            {
                // Event numbers have no gaps. If the next expected event is missing, it must have
                // been trimmed.
                if number != after + 1 + events.len() as u64 {
                    return Ok(None);
                }
                events.push((row.at, event));
            }
        }
        Ok((!events.is_empty()).then_some(events))
    }

    /// Returns up to `limit` rows of the event feed, starting with the first row that has an event
    /// numbered above `after`. Each row comes with the number of its last event.
    pub fn feed_rows(
        &self,
        group: GroupId,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, FeedRow)>, StoreError> {
        let decode = |(key, value): &Row| Ok((keys::decode_feed(key)?.1, row::decode_feed(value)?));
        let rows = scan_feed(&*self.tables, group, after, limit)?;
        rows.iter().map(decode).collect::<Result<_, DecodeError>>().map_err(corrupt_row)
    }

    /// Returns the reason that was given in the report with this `number`, or `None` if the report
    /// was deleted.
    pub fn report_reason(&self, number: u64) -> Result<Option<String>, StoreError> {
        let Some(value) = self.tables.get(&keys::report(number))? else { return Ok(None) };
        Ok(Some(row::decode_report(&value).map_err(corrupt_row)?.0.reason))
    }

    /// Reads the stored state of the webhooks.
    pub fn webhooks(&self) -> Result<Webhooks, StoreError> {
        read_webhooks(&*self.tables)
    }
}

/// Decodes an applied-state row. Returns `None` for the metadata group, which has no slots.
fn decode_shard_feed(group: GroupId, value: &[u8]) -> Result<Option<ShardFeed>, StoreError> {
    let row =
        applied::decode(value).map_err(|error| DecodeError::new("applied", error.to_string()));
    let row = row.map_err(corrupt_row)?;
    Ok(row.slots.map(|slots| ShardFeed { group, slots, bounds: row.feed }))
}

fn scan_feed(
    tables: &dyn Tables,
    group: GroupId,
    after: u64,
    limit: usize,
) -> Result<Vec<Row>, StoreError> {
    let start = keys::feed(group, after.saturating_add(1));
    tables.scan(KeyRange::new(start, keys::feed_range(group).end), Direction::Ascending, limit)
}

fn read_webhooks(tables: &dyn Tables) -> Result<Webhooks, StoreError> {
    let value = tables.get(&keys::webhooks())?.unwrap_or_default();
    row::decode_webhooks(&value).map_err(corrupt_row)
}
