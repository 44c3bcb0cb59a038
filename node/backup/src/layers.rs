//! Stores a set of rows as layers of chunks, so that a backup writes only its changes (decision
//! 0095). All calls block on the disk.
//!
//! This is a log-structured merge tree in the backup directory. A *layer* is a sorted run of rows
//! and tombstones, with an index of each chunk's first and last key. The newest layer that has a
//! key decides its value. Chunks are immutable, so nothing here affects an earlier backup.
//!
//! Invariants:
//!
//! * After an [update](LayerUpdate) has erased a key, no chunk of the resulting layers contains an
//!   older value of that key.
//! * After a [compaction](Compaction), each layer is more than twice as large as all newer ones
//!   together. There are thus few layers, and all layers together take less than 1.5 times the
//!   space of the oldest one.

mod update;

use std::vec;

use bytes::Bytes;
use proto::backup::{Chunk, IndexEntry, LayerRef};
use store::tables::{KeyRange, Row};

pub(crate) use self::update::{Compaction, LayerUpdate};
use crate::Error;
use crate::repository::BackupRepository;

/// The average number of entries in an index chunk.
///
/// A layer's index lists the layer's data chunks, and is itself split into chunks. The names of the
/// data chunks determine where the index is split. So when a data chunk is rewritten, only the
/// index chunk that lists it changes.
const INDEX_ENTRIES: u16 = 1024;
/// The maximum number of entries in an index chunk.
const INDEX_ENTRIES_MAX: usize = 4096;

/// A key with its value, or with `None` for a tombstone.
pub(crate) type Entry = (Bytes, Option<Bytes>);

/// A stack of layers, oldest first. Each layer is represented by its index entries.
#[derive(Clone, Default)]
pub(crate) struct Layers(Vec<Vec<IndexEntry>>);

/// A chunk that was left out of a layer because it is damaged.
pub(crate) struct SkippedChunk {
    pub(crate) error: Error,
    /// The range of keys that the chunk may have contained.
    pub(crate) keys: KeyRange,
    /// Whether an older layer may have earlier values of those keys.
    pub(crate) has_older_rows: bool,
}

impl Layers {
    /// Like [`Self::load`], but if `repo` is set to skip damaged files, this also reads every chunk
    /// and leaves out the damaged ones.
    pub(crate) fn load_for_restore(
        repo: &BackupRepository,
        stored: &[LayerRef],
    ) -> Result<(Self, Vec<SkippedChunk>), Error> {
        if repo.losses().is_none() {
            return Ok((Self::load(repo, stored)?, Vec::new()));
        }
        let mut layers = Vec::new();
        let mut skipped = Vec::new();
        for layer in stored {
            let has_older_rows = !layers.is_empty();
            let mut skip = |error, keys| {
                if !repo.skips(&error) {
                    return Err(error);
                }
                skipped.push(SkippedChunk { error, keys, has_older_rows });
                Ok(())
            };
            let mut intact = Vec::new();
            // It is unknown which keys a damaged index chunk covered. But they lie between the keys
            // of the readable index chunks before and after it.
            let mut damaged_indexes = Vec::new();
            let mut start = Bytes::new();
            for index in layer {
                let entries = repo.read_index(index).unwrap_or_else(|error| {
                    damaged_indexes.push(error);
                    Vec::new()
                });
                for entry in entries {
                    for error in damaged_indexes.drain(..) {
                        skip(error, KeyRange::new(start.clone(), entry.first_key.clone()))?;
                    }
                    start = [&entry.last_key[..], &[0]].concat().into();
                    match repo.read_changes(&entry.chunk) {
                        Ok(_) => intact.push(entry),
                        Err(error) => skip(error, KeyRange::new(entry.first_key, start.clone()))?,
                    }
                }
            }
            for error in damaged_indexes {
                skip(error, KeyRange::new(start.clone(), proto::keys::reserved_range().end))?;
            }
            layers.push(intact);
        }
        Ok((Self(layers), skipped))
    }

    /// Reads the index of each layer in `stored`.
    pub(crate) fn load(repo: &BackupRepository, stored: &[LayerRef]) -> Result<Self, Error> {
        let mut layers = Vec::new();
        for layer in stored {
            let mut entries = Vec::new();
            for index in layer {
                entries.extend(repo.read_index(index)?);
            }
            layers.push(entries);
        }
        Ok(Self(layers))
    }

    /// Writes the index of each layer. Index chunks that the repository already has are not written
    /// again.
    pub(crate) fn save(&self, repo: &BackupRepository) -> Result<Vec<LayerRef>, Error> {
        let is_boundary = |entry: &IndexEntry| {
            let [high, low, ..] = entry.chunk.name.0;
            u16::from_be_bytes([high, low]).is_multiple_of(INDEX_ENTRIES)
        };
        let save_layer = |layer: &Vec<IndexEntry>| {
            let parts =
                layer.split_inclusive(is_boundary).flat_map(|it| it.chunks(INDEX_ENTRIES_MAX));
            parts.map(|entries| repo.put(&Chunk::Index(entries.to_vec()))).collect()
        };
        self.0.iter().map(save_layer).collect()
    }

    /// Fails if a chunk is missing or known to be damaged. It does not read any chunk.
    pub(crate) fn check_chunks(&self, repo: &BackupRepository) -> Result<(), Error> {
        self.0.iter().flatten().try_for_each(|entry| repo.check_chunk(&entry.chunk))
    }

    /// Leaves out the chunks that are missing or known to be damaged. If one of their keys is also
    /// in an older layer, the older value becomes visible again.
    pub(crate) fn drop_damaged_chunks(&mut self, repo: &BackupRepository) {
        for layer in &mut self.0 {
            layer.retain(|entry| repo.check_chunk(&entry.chunk).is_ok());
        }
    }

    /// Returns the current rows in key order, with one chunk of each layer in memory.
    pub(crate) fn rows(&self, repo: &BackupRepository) -> MergedLayers {
        MergedLayers::new(repo, self.0.clone())
    }
}

/// A k-way merge of layers.
pub(crate) struct MergedLayers {
    repo: BackupRepository,
    /// One cursor for each layer, oldest layer first.
    cursors: Vec<LayerCursor>,
}

struct LayerCursor {
    entries: vec::IntoIter<Entry>,
    unread: vec::IntoIter<IndexEntry>,
}

impl LayerCursor {
    fn key(&self) -> Option<&Bytes> {
        self.entries.as_slice().first().map(|(key, _)| key)
    }
}

impl MergedLayers {
    fn new(repo: &BackupRepository, layers: Vec<Vec<IndexEntry>>) -> Self {
        let cursor = |layer: Vec<IndexEntry>| LayerCursor {
            entries: Default::default(),
            unread: layer.into_iter(),
        };
        Self { repo: repo.clone(), cursors: layers.into_iter().map(cursor).collect() }
    }

    /// Returns the next row that is not deleted.
    pub(crate) fn next_row(&mut self) -> Result<Option<Row>, Error> {
        while let Some((key, value)) = self.next_entry()? {
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }

    /// Returns the entry for the next key in order. If several layers have that key, the entry of
    /// the newest layer is returned.
    fn next_entry(&mut self) -> Result<Option<Entry>, Error> {
        for cursor in &mut self.cursors {
            while cursor.key().is_none()
                && let Some(next) = cursor.unread.next()
            {
                cursor.entries = self.repo.read_changes(&next.chunk)?.into_iter();
            }
        }
        let lowest = self.cursors.iter().filter_map(LayerCursor::key).min().cloned();
        let mut newest = None;
        for cursor in &mut self.cursors {
            if cursor.key() == lowest.as_ref() {
                newest = cursor.entries.next();
            }
        }
        Ok(newest)
    }
}
