//! Snapshot views built from before-images, for an engine that has no snapshots. Before a writer
//! changes a row, it saves the old value for every open view that has not read the row yet.
//!
//! The alternative is to copy the whole range under the write lock. That would block all writers
//! for as long as it takes to read a shard, and would hold the shard in memory. With before-images,
//! opening a view is free. A write costs one extra read for each changed row that a view has yet to
//! reach, and a view keeps only those rows in memory.
//!
//! The engine must not let a writer run concurrently with another writer or with a view's reads. It
//! must call [`OpenViews::save_before_images`] before each write.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Batch, Direction, KeyRange, Row, RowView, successor_key};
use crate::StoreError;

/// The number of rows that a view reads in one step. Writers are blocked during a step, which takes
/// about 100 microseconds.
const CHUNK_ROWS: usize = 256;

/// Access to the engine's current rows.
pub(super) trait LiveRows: Send + Sync + 'static {
    /// Runs `read` while writers are locked out.
    fn without_writers<R>(&self, read: impl FnOnce(&Self) -> R) -> R;

    /// Scans the current rows. Must be called inside [`LiveRows::without_writers`].
    fn scan_live(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError>;
}

/// The open views of an engine.
#[derive(Default)]
pub(super) struct OpenViews {
    open: Mutex<Vec<Weak<UnreadRange>>>,
}

/// The part of a view's range that it has not read yet.
struct UnreadRange {
    range: KeyRange,
    state: Mutex<UnreadState>,
}

struct UnreadState {
    /// The view has already read all keys that sort before this key.
    from: Bytes,
    /// Original values of the unread rows that changed since the view was opened. `None` means that
    /// the row did not exist.
    before_images: BTreeMap<Bytes, Option<Bytes>>,
}

impl OpenViews {
    /// Opens a view of `range` as it is now.
    pub(super) fn open<L: LiveRows>(&self, live: Arc<L>, range: KeyRange) -> Box<dyn RowView> {
        let from = range.start.clone();
        let state = Mutex::new(UnreadState { from, before_images: BTreeMap::new() });
        let unread = Arc::new(UnreadRange { range, state });
        live.without_writers(|_| self.open.lock().push(Arc::downgrade(&unread)));
        Box::new(BeforeImageView { live, unread, buffered: Vec::new().into_iter() })
    }

    /// Saves the current values of the rows in `batch` for the views that have yet to read them.
    /// The caller holds the write lock and has not applied the batch. `get` reads a current row.
    pub(super) fn save_before_images(
        &self,
        batch: &Batch,
        get: impl Fn(&[u8]) -> Result<Option<Bytes>, StoreError>,
    ) -> Result<(), StoreError> {
        let mut open = self.open.lock();
        open.retain(|view| view.strong_count() > 0);
        for unread in open.iter().filter_map(Weak::upgrade) {
            let mut state = unread.state.lock();
            for change in batch.changes() {
                let is_unread = change.key >= state.from && unread.range.contains(&change.key);
                if is_unread && !state.before_images.contains_key(&change.key) {
                    state.before_images.insert(change.key.clone(), get(&change.key)?);
                }
            }
        }
        Ok(())
    }
}

struct BeforeImageView<L> {
    live: Arc<L>,
    unread: Arc<UnreadRange>,
    buffered: std::vec::IntoIter<Row>,
}

impl<L: LiveRows> BeforeImageView<L> {
    /// Buffers the next chunk of rows. Returns false at the end of the range.
    fn read_chunk(&mut self) -> Result<bool, StoreError> {
        let unread = &self.unread;
        let rows = self.live.without_writers(|live| {
            let mut state = unread.state.lock();
            let rest = KeyRange::new(state.from.clone(), unread.range.end.clone());
            if rest.is_empty() {
                return Ok(None);
            }
            let live_rows = live.scan_live(rest, Direction::Ascending, CHUNK_ROWS)?;
            let until = match live_rows.last() {
                Some((last, _)) if live_rows.len() == CHUNK_ROWS => successor_key(last),
                _ => unread.range.end.clone(),
            };
            let later = state.before_images.split_off(&until);
            let before_images = std::mem::replace(&mut state.before_images, later);
            state.from = until;
            Ok(Some(apply_before_images(live_rows, before_images)))
        })?;
        match rows {
            None => Ok(false),
            Some(rows) => {
                self.buffered = rows.into_iter();
                Ok(true)
            }
        }
    }
}

impl<L: LiveRows> RowView for BeforeImageView<L> {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        loop {
            if let Some(row) = self.buffered.next() {
                return Ok(Some(row));
            }
            if !self.read_chunk()? {
                return Ok(None);
            }
        }
    }
}

/// Reverts the changed rows of a chunk to their original values.
fn apply_before_images(live: Vec<Row>, before_images: BTreeMap<Bytes, Option<Bytes>>) -> Vec<Row> {
    if before_images.is_empty() {
        return live;
    }
    let mut rows: BTreeMap<Bytes, Option<Bytes>> =
        live.into_iter().map(|(key, value)| (key, Some(value))).collect();
    rows.extend(before_images);
    rows.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}
