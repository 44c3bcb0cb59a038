//! In-memory table engine for tests and simulation: a sorted map. It is deterministic, and
//! simulates crashes by undoing batches written since the last flush.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use super::{Batch, Direction, KeyRange, Row, RowView, Tables, assert_bounds, successor_key};
use crate::StoreError;

/// Maximum number of batches that can be undone. Older ones count as written back by the operating
/// system, as on a real disk. This bounds memory in tests that never flush.
const UNFLUSHED_BATCHES_MAX: usize = 65_536;

/// `Tables` held in memory. Clones share the rows.
#[derive(Clone)]
pub struct MemoryTables {
    shared: Arc<MemoryShared>,
    /// The number of simulated crashes before this handle was created. After another crash,
    /// operations on this handle fail.
    incarnation: u64,
}

struct MemoryShared {
    incarnation: AtomicU64,
    state: RwLock<MemoryState>,
}

#[derive(Default)]
struct MemoryState {
    /// The rows, in a copy-on-write map. Views share the map, and the first write while a view is
    /// open copies it. Keys and values are reference-counted, so the copy costs about 100 ns per
    /// row.
    rows: Arc<BTreeMap<Bytes, Bytes>>,
    /// The undo log of each unflushed batch, oldest first.
    unflushed: VecDeque<Vec<(Bytes, Option<Bytes>)>>,
}

impl Default for MemoryTables {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryTables {
    /// Creates empty tables.
    pub fn new() -> Self {
        let shared = MemoryShared { incarnation: AtomicU64::new(0), state: RwLock::default() };
        Self { shared: Arc::new(shared), incarnation: 0 }
    }

    /// Simulates a crash and returns the reopened tables. The oldest `surviving` unflushed batches
    /// are kept and the rest are undone. All existing handles fail with [`StoreError::Poisoned`]
    /// from now on.
    pub fn crash(&self, surviving: usize) -> Self {
        let mut state = self.shared.state.write();
        let incarnation = self.shared.incarnation.fetch_add(1, Ordering::SeqCst) + 1;
        while state.unflushed.len() > surviving {
            let undo = state.unflushed.pop_back().expect("the queue is not empty");
            let rows = Arc::make_mut(&mut state.rows);
            for (key, value) in undo.into_iter().rev() {
                set_row(rows, key, value);
            }
        }
        state.unflushed.clear();
        drop(state);
        Self { shared: Arc::clone(&self.shared), incarnation }
    }

    /// Returns the number of batches that a crash could lose now.
    pub fn unflushed(&self) -> usize {
        self.shared.state.read().unflushed.len()
    }

    /// Fails if the tables have crashed since this handle was created. The caller must hold the
    /// state lock, so that no crash can happen after the check.
    fn check_alive(&self) -> Result<(), StoreError> {
        if self.shared.incarnation.load(Ordering::SeqCst) == self.incarnation {
            Ok(())
        } else {
            Err(StoreError::Poisoned { reason: "these tables crashed".into() })
        }
    }
}

fn set_row(rows: &mut BTreeMap<Bytes, Bytes>, key: Bytes, value: Option<Bytes>) -> Option<Bytes> {
    match value {
        Some(value) => rows.insert(key, value),
        None => rows.remove(&key),
    }
}

impl Tables for MemoryTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let state = self.shared.state.read();
        self.check_alive()?;
        Ok(state.rows.get(key).cloned())
    }

    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let state = self.shared.state.read();
        self.check_alive()?;
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let rows = state.rows.range(range.start..range.end);
        let clone_row = |(key, value): (&Bytes, &Bytes)| (key.clone(), value.clone());
        Ok(match direction {
            Direction::Ascending => rows.take(rows_max).map(clone_row).collect(),
            Direction::Descending => rows.rev().take(rows_max).map(clone_row).collect(),
        })
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        assert_bounds(&batch);
        let mut state = self.shared.state.write();
        self.check_alive()?;
        let rows = Arc::make_mut(&mut state.rows);
        let mut undo = Vec::with_capacity(batch.len());
        for change in batch.into_changes() {
            let before = set_row(rows, change.key.clone(), change.value);
            undo.push((change.key, before));
        }
        state.unflushed.push_back(undo);
        if state.unflushed.len() > UNFLUSHED_BATCHES_MAX {
            state.unflushed.pop_front();
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), StoreError> {
        let mut state = self.shared.state.write();
        self.check_alive()?;
        state.unflushed.clear();
        Ok(())
    }

    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        let state = self.shared.state.read();
        self.check_alive()?;
        let rows = Arc::clone(&state.rows);
        Ok(Box::new(MemoryView { rows, remaining: range, buffered: Vec::new().into_iter() }))
    }
}

/// Rows that a view copies out at a time.
const CHUNK_ROWS: usize = 256;

struct MemoryView {
    rows: Arc<BTreeMap<Bytes, Bytes>>,
    remaining: KeyRange,
    buffered: std::vec::IntoIter<Row>,
}

impl RowView for MemoryView {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        if let Some(row) = self.buffered.next() {
            return Ok(Some(row));
        }
        if self.remaining.is_empty() {
            return Ok(None);
        }
        let range = self.remaining.start.clone()..self.remaining.end.clone();
        let found = self.rows.range(range).take(CHUNK_ROWS);
        let found: Vec<Row> = found.map(|(key, value)| (key.clone(), value.clone())).collect();
        self.remaining.start = match found.last() {
            Some((last, _)) if found.len() == CHUNK_ROWS => successor_key(last),
            _ => self.remaining.end.clone(),
        };
        self.buffered = found.into_iter();
        Ok(self.buffered.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(tables: &MemoryTables, key: &'static str, value: &'static str) {
        let mut batch = Batch::new();
        batch.put(key, value);
        tables.write(batch).expect("alive");
    }

    fn value(tables: &MemoryTables, key: &str) -> Option<Bytes> {
        tables.get(key.as_bytes()).expect("alive")
    }

    #[test]
    fn crash_undoes_unflushed_batches_newest_first() {
        let tables = MemoryTables::new();
        put(&tables, "a", "1");
        tables.flush().expect("alive");
        put(&tables, "a", "2");
        let mut batch = Batch::new();
        batch.put("a", "3");
        batch.delete("a");
        batch.put("b", "3");
        tables.write(batch).expect("alive");
        assert_eq!(tables.unflushed(), 2);

        let tables = tables.crash(1);
        assert_eq!(value(&tables, "a").as_deref(), Some(b"2".as_slice()), "one batch survived");
        assert_eq!(value(&tables, "b"), None);
        put(&tables, "a", "4");
        let tables = tables.crash(0);
        assert_eq!(value(&tables, "a").as_deref(), Some(b"2".as_slice()), "a survivor is durable");
    }

    #[test]
    fn handles_from_before_a_crash_fail() {
        let before = MemoryTables::new();
        let after = before.crash(0);
        let mut batch = Batch::new();
        batch.put("a", "1");
        assert!(matches!(before.write(batch), Err(StoreError::Poisoned { .. })));
        assert!(matches!(before.get(b"a"), Err(StoreError::Poisoned { .. })));
        put(&after, "a", "1");
    }
}
