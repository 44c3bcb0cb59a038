//! A read-only view of the tables that refuses keys outside one shard.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use store::StoreError;
use store::tables::{Batch, Direction, KeyRange, PendingCheckpoint, Row, RowView, Tables};

/// A view of the tables that can read the rows of `slots` and the rows that belong to no slot. Once
/// `released` is set, all reads fail.
pub(super) struct LocalTables {
    tables: Arc<dyn Tables>,
    slots: Range<u16>,
    released: Arc<AtomicBool>,
}

impl LocalTables {
    pub(super) fn new(
        tables: Arc<dyn Tables>,
        slots: Range<u16>,
        released: Arc<AtomicBool>,
    ) -> Self {
        Self { tables, slots, released }
    }

    /// Returns `rows`, which were just read at `key`, if the shard holds `key` and has not been
    /// released.
    ///
    /// The check runs after the read. A replica is released before its rows are deleted, so if it
    /// is still not released after the read, the read cannot have seen the deletion.
    fn check<T>(&self, key: &[u8], rows: T) -> Result<T, StoreError> {
        let slot = slot_of(key);
        let is_local = self.slots.contains(&slot) || slot >= chat::SLOTS;
        if is_local && !self.released.load(Ordering::Acquire) {
            Ok(rows)
        } else {
            Err(StoreError::NotLocal { slot })
        }
    }

    fn check_range<T>(&self, range: &KeyRange, rows: T) -> Result<T, StoreError> {
        let end = self.slots.end;
        if slot_of(&range.start) < end && range.end[..] > end.to_be_bytes()[..] {
            return Err(StoreError::NotLocal { slot: end });
        }
        self.check(&range.start, rows)
    }
}

fn slot_of(key: &[u8]) -> u16 {
    key.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot))
}

impl Tables for LocalTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.check(key, self.tables.get(key)?)
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.check_range(&range, self.tables.scan(range.clone(), direction, rows_max)?)
    }

    fn first_occupied(&self, range: KeyRange) -> Result<Option<Bytes>, StoreError> {
        self.check_range(&range, self.tables.first_occupied(range.clone())?)
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        self.check_range(&range, self.tables.view(range.clone())?)
    }

    fn checkpoint(&self, ranges: &[KeyRange]) -> Option<PendingCheckpoint> {
        let checkpoint = self.tables.checkpoint(ranges)?;
        ranges
            .iter()
            .try_fold(checkpoint, |checkpoint, range| self.check_range(range, checkpoint))
            .ok()
    }

    /// Always fails, because only a shard's state machine may write the shard's rows.
    fn write(&self, _batch: Batch) -> Result<(), StoreError> {
        Err(StoreError::Closed)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.tables.flush()
    }
}
