//! In-memory tables that count what is read and written.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::keys::{self, Key};
use store::StoreError;
use store::tables::{Batch, Direction, KeyRange, MemoryTables, Row, RowView, Tables};

use super::commands::{team, user};

/// Tables that count reads and record written keys.
#[derive(Default)]
pub struct CountingTables {
    pub(crate) inner: MemoryTables,
    pub(crate) gets: AtomicUsize,
    pub(crate) scans: AtomicUsize,
    /// The rows that scans returned.
    pub scanned: AtomicUsize,
    /// The start key of every scan and view.
    pub(crate) range_starts: Mutex<Vec<Bytes>>,
    pub(crate) written: Mutex<Vec<Bytes>>,
    /// Number of times a user's conversation list was read.
    pub lists_read: AtomicU64,
    /// Number of times the head of a conversation was read.
    pub heads_read: AtomicU64,
    /// Number of reads of a whole conversation or of its receipt summary.
    pub conversations_read: AtomicU64,
    /// Number of point reads of a membership.
    pub members_read: AtomicU64,
    /// Runs once, right after the next read that finds a membership.
    pub(super) after_member_read: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl CountingTables {
    /// Returns the number of rows read since the last call.
    pub fn take_rows_read(&self) -> usize {
        self.take_counts().0 + self.scanned.swap(0, Ordering::Relaxed)
    }

    /// Returns the number of point reads, the number of scans and the written keys since the last
    /// call.
    pub fn take_counts(&self) -> (usize, usize, Vec<Bytes>) {
        let gets = self.gets.swap(0, Ordering::Relaxed);
        let scans = self.scans.swap(0, Ordering::Relaxed);
        (gets, scans, std::mem::take(&mut *self.written.lock()))
    }

    fn on_member_found(&self) {
        let hook = self.after_member_read.lock().take();
        if let Some(hook) = hook {
            hook();
        }
    }
}

/// Returns whether `start` is where the conversation list of some user starts.
fn starts_list(start: &[u8]) -> bool {
    let alice = user("alice");
    let conversation =
        keys::list_entry(&alice, team()).slice(keys::list_entry_range(&alice).start.len()..);
    matches!(keys::parse(&[start, &conversation].concat()), Ok(Key::ListEntry(..)))
}

impl Tables for CountingTables {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.gets.fetch_add(1, Ordering::Relaxed);
        let value = self.inner.get(key)?;
        let counter = match keys::parse(key) {
            Ok(Key::Head(_)) => &self.heads_read,
            Ok(Key::Receipts(_)) => &self.conversations_read,
            Ok(Key::Member(..) | Key::ChannelMember(..)) => {
                if value.is_some() {
                    self.on_member_found();
                }
                &self.members_read
            }
            _ => return Ok(value),
        };
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(value)
    }
    fn scan(
        &self,
        range: KeyRange,
        direction: Direction,
        rows_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.scans.fetch_add(1, Ordering::Relaxed);
        self.range_starts.lock().push(range.start.clone());
        self.lists_read.fetch_add(starts_list(&range.start).into(), Ordering::Relaxed);
        let rows = self.inner.scan(range, direction, rows_max)?;
        self.scanned.fetch_add(rows.len(), Ordering::Relaxed);
        if let [(first, _), _, ..] = &rows[..]
            && matches!(keys::parse(first), Ok(Key::Head(_)))
        {
            self.conversations_read.fetch_add(1, Ordering::Relaxed);
            self.on_member_found();
        }
        Ok(rows)
    }
    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.written.lock().extend(batch.changes().iter().map(|change| change.key.clone()));
        self.inner.write(batch)
    }
    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }
    fn view(&self, range: KeyRange) -> Result<Box<dyn RowView>, StoreError> {
        self.range_starts.lock().push(range.start.clone());
        self.inner.view(range)
    }
}
