//! Range scans. A scan keeps a cursor in each run and merges their entries in key order.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::block::{Block, Entry, Generation};
use super::filter::KeyHash;
use super::manifest::Run;
use super::sst::{Child, SstFile};
use super::storage::{Caching, Storage};
use crate::StoreError;
use crate::tables::{Direction, KeyRange, RowLayout};

/// The length of the path from a file's root, through a section's index, to a data block.
const DATA_DEPTH: usize = 3;

/// Which entries a scan returns, and how it reads them.
#[derive(Clone)]
pub(super) struct ScanSpec {
    pub(super) range: KeyRange,
    pub(super) direction: Direction,
    /// Entries written at or before this generation are skipped. Blocks that contain only such
    /// entries are not read.
    pub(super) after: Generation,
    pub(super) caching: Caching,
}

impl ScanSpec {
    /// A long scan of all entries in `range`.
    pub(super) fn sequential(range: KeyRange) -> Self {
        Self { range, direction: Direction::Ascending, after: 0, caching: Caching::Uncached }
    }
}

type Files<'a> = Box<dyn DoubleEndedIterator<Item = Arc<SstFile>> + Send + 'a>;

/// A depth-first walk through the files of one run.
struct RunCursor<'a> {
    spec: ScanSpec,
    later_files: Files<'a>,
    /// The file that is being read. Holding it keeps the file from being deleted.
    file: Option<Arc<SstFile>>,
    /// The blocks from the root down, each with the positions that are still to be visited.
    path: Vec<(Arc<Block>, Range<usize>)>,
    /// The position of the current entry in the last block of `path`.
    position: usize,
    /// In an uncached scan, the filter of the current section.
    filter: Bytes,
}

/// Returns whether the Bloom filter `filter` matches every key of `block`, and also each key's
/// prefix if it has one. Lookups rely on this.
fn is_in_filter(layout: &RowLayout, block: &Block, filter: &[u8]) -> bool {
    let passes = |key: &[u8]| KeyHash::new(key).may_be_in(filter);
    block.entries().all(|entry| passes(entry.key) && layout.prefix(entry.key).is_none_or(passes))
}

fn step<T>(items: &mut impl DoubleEndedIterator<Item = T>, direction: Direction) -> Option<T> {
    match direction {
        Direction::Ascending => items.next(),
        Direction::Descending => items.next_back(),
    }
}

impl RunCursor<'_> {
    fn key(&self) -> &[u8] {
        self.path[DATA_DEPTH - 1].0.key(self.position)
    }

    fn entry(&self) -> Entry<'_> {
        self.path[DATA_DEPTH - 1].0.entry(self.position)
    }

    /// Moves to the next entry. Returns false at the end.
    fn advance(&mut self, storage: &Storage) -> Result<bool, StoreError> {
        let ScanSpec { direction, after, caching, .. } = self.spec;
        loop {
            let depth = self.path.len();
            let Some((block, positions)) = self.path.last_mut() else {
                self.file = step(&mut self.later_files, direction);
                match &self.file {
                    None => return Ok(false),
                    Some(file) if file.newest <= after => {}
                    Some(file) if caching == Caching::Cached => {
                        self.enter(Arc::clone(file.root(storage)?))
                    }
                    Some(file) => self.enter(file.read_root(storage)?),
                }
                continue;
            };
            let Some(position) = step(positions, direction) else {
                self.path.pop();
                continue;
            };
            let entry = block.entry(position);
            if entry.written <= after {
                continue;
            }
            if depth == DATA_DEPTH {
                self.position = position;
                return Ok(true);
            }
            let file = self.file.as_ref().expect("a path starts in a file");
            let child = Child::decode(storage, file.id(), entry)?;
            let block = storage.block(child.block, caching)?;
            // Long, uncached scans also serve to scrub the files for damage. So verify the indexes
            // and filters here too, although only lookups rely on them.
            if caching == Caching::Uncached {
                if !block.matches_index(entry.key, entry.written) {
                    return Err(storage.invalid(child.block, "a block contradicts its index"));
                }
                if depth == 1 {
                    self.filter = storage.filter(child.filter(), caching)?;
                } else if !is_in_filter(&storage.layout, &block, &self.filter) {
                    return Err(storage.invalid(child.block, "a key is missing from its filter"));
                }
            }
            self.enter(block);
        }
    }

    fn enter(&mut self, block: Arc<Block>) {
        let KeyRange { start, end } = &self.spec.range;
        let is_data = self.path.len() + 1 == DATA_DEPTH;
        // An index entry holds the last key of its child. The first child that ends after the range
        // may still begin inside the range, so include it.
        let end = if is_data { block.lower_bound(end) } else { block.nearest(end) + 1 };
        let positions = block.lower_bound(start)..end;
        self.path.push((block, positions));
    }
}

/// Yields the newest entry of each key in several runs, including tombstones.
pub(super) struct MergedScan<'a> {
    direction: Direction,
    /// Newest run first.
    cursors: Vec<RunCursor<'a>>,
    /// The cursors that are positioned at an entry, sorted so that the cursor with the next entry
    /// to return is at the end.
    ready: Vec<usize>,
    /// The cursors that must advance before the next entry is chosen.
    behind: Vec<usize>,
}

impl<'a> MergedScan<'a> {
    /// Prepares a scan of `runs`, which are given newest first. Reads nothing yet.
    pub(super) fn new(runs: impl IntoIterator<Item = &'a Run>, spec: &ScanSpec) -> Self {
        let cursor = |run: &'a Run| {
            let mut spec = spec.clone();
            if spec.range.start[..] < run.start[..] {
                spec.range.start = Bytes::copy_from_slice(&run.start);
            }
            let files = if spec.range.is_empty() { &[] } else { run.files_in(&spec.range) };
            let later_files = Box::new(files.iter().map(|file| Arc::clone(&file.sst)));
            RunCursor {
                spec,
                later_files,
                file: None,
                path: Vec::new(),
                position: 0,
                filter: Bytes::new(),
            }
        };
        let cursors: Vec<_> = runs.into_iter().map(cursor).collect();
        let behind = (0..cursors.len()).collect();
        Self { direction: spec.direction, cursors, ready: Vec::new(), behind }
    }

    /// Makes the scan independent of the manifest. It keeps only the files that it has yet to read.
    pub(super) fn into_owned(self) -> MergedScan<'static> {
        let own = |RunCursor { spec, later_files, file, path, position, filter }: RunCursor<'a>| {
            let later_files = Box::new(Vec::from_iter(later_files).into_iter());
            RunCursor { spec, later_files, file, path, position, filter }
        };
        let Self { direction, cursors, ready, behind } = self;
        MergedScan { direction, cursors: cursors.into_iter().map(own).collect(), ready, behind }
    }

    pub(super) fn next(&mut self, storage: &Storage) -> Result<Option<Entry<'_>>, StoreError> {
        while let Some(cursor) = self.behind.pop() {
            if self.cursors[cursor].advance(storage)? {
                let later = self.ready.iter().rposition(|other| self.order(cursor, *other).is_lt());
                self.ready.insert(later.map_or(0, |later| later + 1), cursor);
            }
        }
        let Some(first) = self.ready.pop() else { return Ok(None) };
        let entry = self.cursors[first].entry();
        while let Some(older) = self.ready.pop_if(|other| self.cursors[*other].key() == entry.key) {
            self.behind.push(older);
        }
        self.behind.push(first);
        Ok(Some(entry))
    }

    fn order(&self, one: usize, other: usize) -> Ordering {
        let by_key = self.cursors[one].key().cmp(self.cursors[other].key());
        let by_key = if self.direction == Direction::Ascending { by_key } else { by_key.reverse() };
        by_key.then(one.cmp(&other))
    }
}
