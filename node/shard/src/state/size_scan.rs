//! Measures the bytes of keys and values in each slot of a shard, in bounded steps.
//!
//! The default storage engine knows these sizes, but asking it costs a flush. So the first step
//! reads rows instead, which is enough to measure a tiny shard completely. Only if rows remain does
//! the second step ask the engine. With other engines, all rows are read. The scan holds no
//! snapshot, so each step sees the latest rows.

use std::ops::Range;

use bytes::Bytes;
use cluster_config::Halves;
use proto::keys;
use store::StoreError;
use store::tables::{Direction, KeyRange};

use super::reader::ShardReader;

/// A step ends after this many bytes.
const STEP_BYTES_MAX: usize = 256 << 10;
/// Rows per read. Few, because a row can be large.
const SCAN_ROWS: usize = 64;

/// A scan of all rows in a range of slots.
pub struct SizeScan {
    reader: ShardReader,
    first_slot: u16,
    slot_bytes: Vec<u64>,
    keys: KeyRange,
    /// The keys that are still to be read.
    remaining: KeyRange,
}

impl SizeScan {
    /// Prepares a scan of all rows in `slots`.
    pub fn new(reader: ShardReader, slots: Range<u16>) -> Self {
        let Range { start, end } = keys::slot_range(slots.start, slots.end);
        let remaining = KeyRange::new(start, end);
        Self {
            reader,
            first_slot: slots.start,
            slot_bytes: vec![0; slots.len()],
            keys: remaining.clone(),
            remaining,
        }
    }

    /// Reads the next rows and returns their bytes. Blocks on the disk.
    ///
    /// # Errors
    /// If the tables cannot be read, or the replica no longer holds the slots.
    pub fn step(&mut self) -> Result<usize, StoreError> {
        if self.remaining != self.keys
            && let Some(checkpoint) =
                self.reader.tables.checkpoint(std::slice::from_ref(&self.keys))
        {
            self.slot_bytes.fill(0);
            for (partition, summary) in checkpoint.wait()?.summaries() {
                self.add(partition.prefix(), summary.bytes);
            }
            self.remaining.start = self.remaining.end.clone();
        }
        let mut step_bytes = 0;
        while step_bytes < STEP_BYTES_MAX && !self.remaining.is_empty() {
            let range = self.remaining.clone();
            let rows = self.reader.tables.scan(range, Direction::Ascending, SCAN_ROWS)?;
            self.remaining.start = match rows.last().filter(|_| rows.len() == SCAN_ROWS) {
                Some((key, _)) => Bytes::from([&key[..], &[0][..]].concat()),
                None => self.remaining.end.clone(),
            };
            for (key, value) in rows {
                let bytes = key.len() + value.len();
                step_bytes += bytes;
                self.add(&key, bytes as u64);
            }
        }
        Ok(step_bytes)
    }

    fn add(&mut self, key: &[u8], bytes: u64) {
        let slot = key.first_chunk().map_or(0, |slot| u16::from_be_bytes(*slot));
        let index = usize::from(slot.saturating_sub(self.first_slot));
        if let Some(slot_bytes) = self.slot_bytes.get_mut(index) {
            *slot_bytes += bytes;
        }
    }

    /// Returns the result once all rows have been read.
    pub fn result(&self) -> Option<Halves> {
        let halves = || Halves::from_slot_bytes(self.first_slot, &self.slot_bytes);
        self.remaining.is_empty().then(halves)
    }
}

#[cfg(test)]
mod tests {
    use store::tables::{Batch, Engine, TablesOptions, open_tables};

    use super::*;

    #[test]
    fn default_engine_is_measured_exactly_without_reading_its_history() {
        for rows in [400_u16, 4000] {
            let dir = tempfile::tempdir().expect("a directory");
            let options =
                TablesOptions { layout: runtime::disk::ROW_LAYOUT, ..TablesOptions::default() };
            let tables = open_tables(Engine::Lsm, dir.path(), &options).expect("new");
            let mut batch = Batch::new();
            (0..rows).for_each(|slot| batch.put(slot.to_be_bytes().to_vec(), vec![0; 998]));
            tables.write(batch).expect("written");
            let mut scan = SizeScan::new(ShardReader::new(tables), 1..chat::SLOTS);
            let read = scan.step().expect("readable") + scan.step().expect("readable");
            assert_eq!(read, 5 * SCAN_ROWS * 1000);
            assert_eq!(
                scan.result().map(|halves| halves.total_bytes()),
                Some(u64::from(rows - 1) * 1000)
            );
        }
    }
}
