//! Checkpoints, which allow long reads of one fixed state of the tables.
//!
//! A checkpoint can provide all rows, the size and checksum (*summary*) of each partition's rows,
//! or the changes since an earlier checkpoint.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::block::Generation;
use super::lookup;
use super::manifest::{Manifest, Run};
use super::scan::{MergedScan, ScanSpec};
use super::storage::Storage;
use crate::StoreError;
use crate::tables::{KeyRange, Partition, Row, RowChange, RowSummary, RowView};

/// A [`Checkpoint`] whose rows may still be on their way from the write buffer to the disk.
pub struct PendingCheckpoint(Receiver<Checkpoint>);

impl PendingCheckpoint {
    pub(in crate::tables) fn channel() -> (Sender<Checkpoint>, Self) {
        let (sender, receiver) = channel();
        (sender, Self(receiver))
    }

    /// Blocks until the rows are on disk.
    ///
    /// # Errors
    /// [`StoreError::Closed`] if the tables have failed or were closed before that.
    pub fn wait(self) -> Result<Checkpoint, StoreError> {
        self.0.recv().or(Err(StoreError::Closed))
    }
}

/// Identifies a state of one node's tables. It stays valid across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointId {
    /// A random number that distinguishes these tables from other tables, including a restored copy
    /// of the same tables.
    pub incarnation: u64,
    /// The number of batches that the engine had written.
    pub generation: u64,
}

/// A durable state of some key ranges.
///
/// It keeps all files of that state on disk, so convert it into [rows](Self::into_rows) or
/// [changes](Self::into_changes) soon. Those readers release each file once they have read it.
#[derive(Clone)]
pub struct Checkpoint {
    pub(super) storage: Arc<Storage>,
    pub(super) manifest: Arc<Manifest>,
    pub(super) ranges: Vec<KeyRange>,
}

impl Checkpoint {
    /// Returns this checkpoint's id. Given this id, a later checkpoint can list what has changed
    /// since this one.
    pub fn id(&self) -> CheckpointId {
        let generation = self.manifest.generation;
        CheckpointId {
            incarnation: self.manifest.incarnation_of(generation).unwrap_or(0),
            generation,
        }
    }

    /// Returns whether `id` names this state or an earlier one of the same tables.
    pub fn descends_from(&self, id: CheckpointId) -> bool {
        id.generation <= self.manifest.generation
            && self.manifest.incarnation_of(id.generation) == Some(id.incarnation)
    }

    /// Returns the summary of each partition that has rows, in key order. Reads nothing.
    pub fn summaries(&self) -> Vec<(Partition, RowSummary)> {
        self.ranges
            .iter()
            .flat_map(|range| self.manifest.partitions_in(&self.storage.layout, range))
            .filter(|(_, state)| state.summary.rows > 0)
            .map(|(partition, state)| (*partition, state.summary))
            .collect()
    }

    /// Returns the key ranges that the checkpoint was taken of.
    pub fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Returns the summary of the partitions that lie wholly in `range`. Reads nothing.
    ///
    /// The summary still includes the rows that were [lost](Self::lost_in), with the values that
    /// they had when they were lost. See [`Self::has_outdated_summaries`].
    pub fn summary_of(&self, range: &KeyRange) -> RowSummary {
        let mut sum = RowSummary::default();
        for (_, state) in self.manifest.partitions_in(&self.storage.layout, range) {
            sum += state.summary;
        }
        sum
    }

    /// Returns whether a lost row may have been replaced or deleted after it was lost.
    ///
    /// The summary of its partition is then wrong, and may equal the summary of an older state. For
    /// example, deleting a lost message leaves the summary unchanged.
    pub fn has_outdated_summaries(&self) -> bool {
        let mut changed = self.manifest.lost.iter().filter(|lost| lost.is_changed);
        changed.any(|lost| self.ranges.iter().any(|range| range.overlaps(&lost.keys)))
    }

    /// Returns the parts of `range` that cannot be read, ascending and disjoint.
    pub fn lost_in(&self, range: &KeyRange) -> Vec<KeyRange> {
        self.manifest.lost_in(range)
    }

    /// Returns the rows in `range`, like [`Self::into_rows`].
    pub fn rows_in(&self, range: KeyRange) -> Box<dyn RowView> {
        let parts = [self.part(range, None)].into();
        Box::new(AllRows(Changes { storage: Arc::clone(&self.storage), parts }))
    }

    /// Returns the rows that the files still have in a [lost](Self::lost_in) range, up to about
    /// `bytes_max`.
    ///
    /// **Any of these rows may be outdated or deleted,** because the lost block may have held a
    /// newer version or a tombstone. Use them only if a summary proves that they are correct.
    ///
    /// # Errors
    /// If the disk fails or the files are corrupt.
    pub fn unverified_rows_in(
        &self,
        range: KeyRange,
        bytes_max: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let mut scan = MergedScan::new(&self.manifest.runs, &ScanSpec::sequential(range));
        let mut rows = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(entry) = scan.next(&self.storage)?
        {
            if let Some(value) = entry.value {
                bytes += entry.key.len() + value.len();
                rows.push((Bytes::copy_from_slice(entry.key), Bytes::copy_from_slice(value)));
            }
        }
        Ok(rows)
    }

    /// Returns the value of `key`, if any.
    ///
    /// # Errors
    /// If the disk fails or the files are corrupt.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        lookup::get(&self.storage, &self.manifest, key)
    }

    /// Returns every row version that the files hold, decrypted, including replaced values and
    /// tombstones. It is meant for checking, on small tables, that content was really erased.
    pub fn stored_versions(&self) -> Result<Vec<RowChange>, StoreError> {
        let mut versions = Vec::new();
        for file in self.manifest.files() {
            let run = Run { files: vec![file.clone()], ..Run::default() };
            let mut scan = MergedScan::new([&run], &ScanSpec::sequential(KeyRange::all()));
            while let Some(entry) = scan.next(&self.storage)? {
                versions.push(entry.to_change());
            }
        }
        Ok(versions)
    }

    /// Returns a view of all rows. Reading from the view fails if the rows of a partition do not
    /// match the partition's summary.
    pub fn into_rows(self) -> Box<dyn RowView> {
        let parts = self.ranges.iter().map(|range| self.part(range.clone(), None)).collect();
        Box::new(AllRows(Changes { storage: self.storage, parts }))
    }

    /// Returns the changes that turn the rows at `since` into the rows of this checkpoint. Only the
    /// blocks that contain changes are read.
    ///
    /// If this checkpoint does not [descend from](Self::descends_from) `since`, the result for each
    /// range is a [`Change::Reset`] followed by all its rows.
    pub fn into_changes(self, since: CheckpointId) -> Changes {
        let mut parts = VecDeque::new();
        for range in &self.ranges {
            let mut start = range.start.clone();
            for reset in self.ranges_to_reset(range, since) {
                let before = KeyRange::new(start, reset.start.clone());
                parts.push_back(self.part(before, Some(since.generation)));
                start = reset.end.clone();
                parts.push_back(self.part(reset, None));
            }
            parts.push_back(
                self.part(KeyRange::new(start, range.end.clone()), Some(since.generation)),
            );
        }
        Changes { storage: self.storage, parts }
    }

    /// Returns the parts of `range` in which tombstones written after `since` may already have been
    /// dropped. Deletions there cannot be listed, so the reader needs a `Change::Reset` and all
    /// current rows.
    fn ranges_to_reset(&self, range: &KeyRange, since: CheckpointId) -> Vec<KeyRange> {
        if !self.descends_from(since) {
            return vec![range.clone()];
        }
        let mut resets: Vec<KeyRange> = Vec::new();
        let mut follows_reset = false;
        for (partition, state) in self.manifest.partitions_in(&self.storage.layout, range) {
            let is_reset = state.tombstone_horizon > since.generation;
            match resets.last_mut() {
                Some(last) if is_reset && follows_reset => last.end = partition.range().end,
                _ if is_reset => resets.push(partition.range()),
                _ => {
                    let KeyRange { start, end } = partition.range();
                    let deletions =
                        self.manifest.private_deletions.range(start.to_vec()..end.to_vec());
                    let later = deletions.filter(|(_, at)| **at > since.generation);
                    resets.extend(later.map(|(prefix, _)| KeyRange::with_prefix(prefix)));
                }
            }
            follows_reset = is_reset;
        }
        resets
    }

    fn part(&self, range: KeyRange, since: Option<Generation>) -> Part {
        if let Some(lost) = self.lost_in(&range).first() {
            return Part::Lost(self.storage.lost_rows(&lost.start));
        }
        let spec = ScanSpec { after: since.unwrap_or(0), ..ScanSpec::sequential(range.clone()) };
        let scan = MergedScan::new(&self.manifest.runs, &spec).into_owned();
        if let Some(since) = since {
            return Part::Changed { scan, since };
        }
        let partitions = self.manifest.partitions_in(&self.storage.layout, &range);
        let unread = partitions.map(|(partition, state)| (*partition, state.summary)).collect();
        Part::Whole { reset: Some(range), rows: VerifiedScan { scan, unread } }
    }
}

/// One difference between two checkpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The reader must discard all earlier rows in the range, which may hold erased content. The
    /// range's current rows follow.
    Reset(KeyRange),
    /// A row was written or deleted.
    Row {
        /// Its key and current value.
        row: RowChange,
        /// Whether earlier values of the row hold erased content, so that any copies of them must
        /// be deleted too.
        erases: bool,
    },
}

/// The differences between two checkpoints, in ascending key order.
pub struct Changes {
    storage: Arc<Storage>,
    parts: VecDeque<Part>,
}

enum Part {
    Changed { scan: MergedScan<'static>, since: Generation },
    Whole { reset: Option<KeyRange>, rows: VerifiedScan },
    Lost(StoreError),
}

impl Changes {
    /// Returns the next change, or `None` at the end. Blocks on the disk.
    ///
    /// # Errors
    /// If the disk fails or the files are corrupt.
    pub fn next_change(&mut self) -> Result<Option<Change>, StoreError> {
        while let Some(part) = self.parts.front_mut() {
            let change = match part {
                Part::Lost(error) => return Err(error.clone()),
                Part::Changed { scan, since } => scan.next(&self.storage)?.map(|entry| {
                    Change::Row { row: entry.to_change(), erases: entry.erased > *since }
                }),
                Part::Whole { reset: reset @ Some(_), .. } => reset.take().map(Change::Reset),
                Part::Whole { rows, .. } => rows.next(&self.storage)?.map(|(key, value)| {
                    Change::Row { row: RowChange { key, value: Some(value) }, erases: false }
                }),
            };
            if change.is_some() {
                return Ok(change);
            }
            self.parts.pop_front();
        }
        Ok(None)
    }
}

struct AllRows(Changes);

impl RowView for AllRows {
    fn next(&mut self) -> Result<Option<Row>, StoreError> {
        while let Some(change) = self.0.next_change()? {
            if let Change::Row { row: RowChange { key, value: Some(value) }, .. } = change {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}

/// Reads all rows of a range, and checks each whole partition against its summary.
///
/// Block checksums only detect corruption by the disk. This check also detects a row that a merge
/// has wrongly dropped or altered.
struct VerifiedScan {
    scan: MergedScan<'static>,
    /// For each partition, the expected summary of the rows that have not been read yet.
    unread: VecDeque<(Partition, RowSummary)>,
}

impl VerifiedScan {
    fn next(&mut self, storage: &Storage) -> Result<Option<Row>, StoreError> {
        let row = loop {
            let Some(entry) = self.scan.next(storage)? else { break None };
            if let Some(value) = entry.value {
                break Some((Bytes::copy_from_slice(entry.key), Bytes::copy_from_slice(value)));
            }
        };
        while let Some((partition, unread)) = self.unread.front_mut() {
            if let Some((key, value)) = &row {
                if key.starts_with(partition.prefix()) {
                    *unread -= RowSummary::of_row(key, value);
                    break;
                }
                if &key[..] < partition.prefix() {
                    break;
                }
            }
            if *unread != RowSummary::default() {
                storage.found_damage.lock().partitions.insert(*partition);
                return Err(storage.lost_rows(partition.prefix()));
            }
            self.unread.pop_front();
        }
        Ok(row)
    }
}
