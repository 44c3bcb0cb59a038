//! A lazy view of a shard's complete state, used to send a Raft snapshot.
//!
//! It yields, in key order, the rows of the shard's slots, the applied-state row with the outbox
//! counters, the outbox and the feed. The parts are opened one after another but are consistent,
//! because the state machine that opens them is their only writer.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use proto::keys;
use raft::{FatalError, GroupId, RowReader};
use store::tables::{KeyRange, Row, RowView, Tables};

/// A lazy iterator over all rows of a shard.
pub(super) struct SnapshotView {
    parts: VecDeque<ViewPart>,
}

enum ViewPart {
    Range(Box<dyn RowView>),
    Row(Option<Row>),
}

impl SnapshotView {
    pub(super) fn open(
        group: GroupId,
        slots: Range<u16>,
        tables: &dyn Tables,
    ) -> Result<Self, FatalError> {
        let range = |range: Range<Bytes>| tables.view(KeyRange::new(range.start, range.end));
        let applied = keys::applied(group);
        let counters = tables.get(&applied)?.map(|value| (applied, value));
        Ok(Self {
            parts: VecDeque::from([
                ViewPart::Range(range(keys::slot_range(slots.start, slots.end))?),
                ViewPart::Row(counters),
                ViewPart::Range(range(keys::outbox_range(group))?),
                ViewPart::Range(range(keys::feed_range(group))?),
            ]),
        })
    }

    /// Returns the next row in key order.
    pub(super) fn next(&mut self) -> Result<Option<Row>, FatalError> {
        while let Some(part) = self.parts.front_mut() {
            let row = match part {
                ViewPart::Range(view) => view.next()?,
                ViewPart::Row(row) => row.take(),
            };
            if row.is_some() {
                return Ok(row);
            }
            self.parts.pop_front();
        }
        Ok(None)
    }
}

impl RowReader for SnapshotView {
    fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<(Bytes, Bytes)>>, FatalError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max || rows.is_empty() {
            let Some((key, value)) = self.next()? else {
                break;
            };
            bytes += key.len() + value.len();
            rows.push((key, value));
        }
        Ok((!rows.is_empty()).then_some(rows))
    }
}
