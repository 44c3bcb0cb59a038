//! A lazy view of a shard's complete state, used to send a Raft snapshot.
//!
//! The view yields the rows of four key ranges, in key order:
//!
//! 1. the rows of the shard's slots
//! 2. the applied-state row, which includes the outbox counters
//! 3. the outbox
//! 4. the feed
//!
//! If the storage engine has no checkpoints, each range gets its own view, and these are opened one
//! after another. They are still consistent with each other. The state machine that opens them is
//! the only writer of these rows, and it writes nothing in between.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use proto::keys;
use raft::{FatalError, GroupId, RowReader};
use store::tables::{KeyRange, PendingCheckpoint, Row, RowView, Tables};

/// Returns the keys of all rows of a shard, in ascending order.
pub fn shard_ranges(group: GroupId, slots: Range<u16>) -> [KeyRange; 4] {
    [
        keys::slot_range(slots.start, slots.end).into(),
        KeyRange::with_prefix(&keys::applied(group)),
        keys::outbox_range(group).into(),
        keys::feed_range(group).into(),
    ]
}

/// A lazy iterator over all rows of a shard.
pub(super) struct SnapshotView {
    /// The pending checkpoint, if the storage engine supports checkpoints. The first read waits
    /// until it is ready, and then makes it the only element of `parts`.
    checkpoint: Option<PendingCheckpoint>,
    parts: VecDeque<Box<dyn RowView>>,
}

impl SnapshotView {
    pub(super) fn open(
        group: GroupId,
        slots: Range<u16>,
        tables: &dyn Tables,
    ) -> Result<Self, FatalError> {
        let ranges = shard_ranges(group, slots);
        let checkpoint = tables.checkpoint(&ranges);
        let parts = match checkpoint {
            Some(_) => VecDeque::new(),
            None => ranges.into_iter().map(|range| tables.view(range)).collect::<Result<_, _>>()?,
        };
        Ok(Self { checkpoint, parts })
    }

    /// Returns the next row in key order. Blocks on the disk.
    pub(super) fn next(&mut self) -> Result<Option<Row>, FatalError> {
        if let Some(checkpoint) = self.checkpoint.take() {
            self.parts.push_back(checkpoint.wait()?.into_rows());
        }
        while let Some(part) = self.parts.front_mut() {
            if let Some(row) = part.next()? {
                return Ok(Some(row));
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

    fn take_checkpoint(&mut self) -> Option<PendingCheckpoint> {
        self.checkpoint.take()
    }
}
