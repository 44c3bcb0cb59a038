//! Deletes the rows that no replica on this node owns, in bounded steps.
//!
//! Such rows come from a removed replica, from an abandoned snapshot, or from split-off slots that
//! were left behind when a snapshot of the parent shard was installed.
//!
//! The collector does not persist its progress. After a restart it scans the unowned ranges again.

use std::time::Duration;

use bytes::Bytes;
use store::StoreError;
use store::tables::{Batch, Direction, KeyRange, Tables};

/// The pause between two steps. Together with the row and byte limits of a step, it bounds the rate
/// of deletion.
pub(super) const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// A step ends after this many rows. Small in tests, which inspect the state between steps.
const STEP_ROWS_MAX: usize = if cfg!(test) { 64 } else { 2048 };
/// A step ends after this many bytes of keys and values.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// The number of rows that one scan reads. It is small, because a row can be large.
const SCAN_ROWS: usize = 64;

/// The progress of deletion in each unowned range.
#[derive(Default)]
pub(super) struct RowCollector(Vec<UnownedRange>);

struct UnownedRange {
    keys: KeyRange,
    /// The key at which the next scan starts, or `None` once the range is empty. Resuming here
    /// saves the scan from skipping over the tombstones of the rows that were already deleted.
    next: Option<Bytes>,
}

impl RowCollector {
    /// Sets the ranges whose rows are to be deleted. A range that was already set keeps its
    /// progress.
    pub(super) fn set_ranges(&mut self, ranges: Vec<KeyRange>) {
        let before = std::mem::take(&mut self.0);
        for keys in ranges {
            let known = before.iter().find(|range| range.keys == keys);
            let next = known.map_or_else(|| Some(keys.start.clone()), |range| range.next.clone());
            self.0.push(UnownedRange { keys, next });
        }
    }

    /// Returns whether all ranges are empty.
    pub(super) fn is_done(&self) -> bool {
        self.0.iter().all(|range| range.next.is_none())
    }

    /// Deletes a bounded number of rows. Blocks on the disk.
    pub(super) fn step(&mut self, tables: &dyn Tables) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        let mut bytes = 0;
        for range in &mut self.0 {
            while batch.len() < STEP_ROWS_MAX && bytes < STEP_BYTES_MAX {
                let Some(start) = range.next.take() else { break };
                let rest = KeyRange::new(start, range.keys.end.clone());
                let rows = tables.scan(rest, Direction::Ascending, SCAN_ROWS)?;
                let last = rows.last().filter(|_| rows.len() == SCAN_ROWS);
                range.next = last.map(|(key, _)| key_after(key));
                for (key, value) in rows {
                    bytes += (key.len() + value.len()) as u64;
                    batch.delete(key);
                }
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        tables.write(batch)?;
        // Count the deleted bytes as garbage, so that the compactor later returns their space to
        // the file system.
        tables.note_erased(bytes);
        metrics::counter!("synod_replica_gc_bytes_total").increment(bytes);
        // Flush the tables' write buffer here if it is full, so that a Raft thread does not have to
        // block on it.
        if tables.would_block() {
            tables.flush()?;
        }
        Ok(())
    }
}

/// Returns the smallest key that is greater than `key`.
fn key_after(key: &[u8]) -> Bytes {
    let mut next = key.to_vec();
    next.push(0);
    next.into()
}
