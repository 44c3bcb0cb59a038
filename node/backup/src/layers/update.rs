//! Derives new layers from existing ones: adds a layer of changes, rewrites the chunks that hold
//! erased rows, and merges layers of similar size.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::backup::{Chunk, IndexEntry};
use store::tables::{KeyRange, RowChange};

use super::{Entry, Layers, MergedLayers};
use crate::Error;
use crate::chunker::RowChunker;
use crate::repository::BackupRepository;

/// A layer is merged with all newer layers, unless it is more than this many times as large as
/// those layers together.
const SIZE_RATIO: u64 = 2;
/// Bytes of rows that one step of a compaction merges.
const STEP_BYTES: usize = 1 << 20;

/// Applies changes to layers. The changes must arrive in ascending key order.
pub(crate) struct LayerUpdate {
    older: Vec<LayerEraser>,
    added: LayerWriter,
}

impl LayerUpdate {
    pub(crate) fn new(repo: &BackupRepository, layers: Layers) -> Self {
        let eraser = |layer: Vec<IndexEntry>| LayerEraser {
            output: LayerWriter::new(repo),
            open: None,
            unvisited: layer.into(),
        };
        Self { older: layers.0.into_iter().map(eraser).collect(), added: LayerWriter::new(repo) }
    }

    /// Removes the existing rows in `range` from the chunks. New rows in that range may be written
    /// afterwards.
    pub(crate) fn erase(&mut self, range: &KeyRange) -> Result<(), Error> {
        self.older.iter_mut().try_for_each(|layer| layer.erase(range))
    }

    /// Writes or deletes a row. If `erases` is set, the row's earlier values are also removed from
    /// the chunks.
    pub(crate) fn write(&mut self, row: RowChange, erases: bool) -> Result<(), Error> {
        if erases {
            self.erase(&KeyRange::new(row.key.clone(), [&row.key[..], &[0]].concat()))?;
            if row.value.is_none() {
                // The earlier values were just erased, so no tombstone is needed.
                return Ok(());
            }
        }
        self.added.push((row.key, row.value))
    }

    pub(crate) fn finish(self) -> Result<Layers, Error> {
        let mut layers = Vec::new();
        for layer in self.older {
            layers.push(layer.finish()?);
        }
        layers.push(self.added.finish()?);
        layers.retain(|layer| !layer.is_empty());
        Ok(Layers(layers))
    }
}

/// Merges the newest layers into one, in steps between which the caller can pause.
pub(crate) struct Compaction {
    kept: Layers,
    input: MergedLayers,
    output: LayerWriter,
}

impl Compaction {
    /// Selects the layers to merge, which may be none.
    pub(crate) fn new(repo: &BackupRepository, mut layers: Layers) -> Self {
        let mut first = layers.0.len();
        let mut newer_bytes = 0;
        for (position, layer) in layers.0.iter().enumerate().rev() {
            let bytes: u64 = layer.iter().map(|entry| entry.chunk.bytes).sum();
            if bytes <= SIZE_RATIO * newer_bytes {
                first = position;
            }
            newer_bytes += bytes;
        }
        let input = MergedLayers::new(repo, layers.0.split_off(first));
        Self { kept: layers, input, output: LayerWriter::new(repo) }
    }

    /// Returns whether this compaction merges all layers into one.
    pub(crate) fn is_full(&self) -> bool {
        self.kept.0.is_empty()
    }

    /// Merges some rows, and returns whether more may be left.
    pub(crate) fn step(&mut self) -> Result<bool, Error> {
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let Some((key, value)) = self.input.next_entry()? else { return Ok(false) };
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            if value.is_some() || !self.kept.0.is_empty() {
                self.output.push((key, value))?;
            }
        }
        Ok(true)
    }

    /// Merges what is left.
    pub(crate) fn finish(mut self) -> Result<Layers, Error> {
        while self.step()? {}
        let merged = self.output.finish()?;
        if !merged.is_empty() {
            self.kept.0.push(merged);
        }
        Ok(self.kept)
    }
}

/// Builds a layer from entries and existing chunks, in key order.
struct LayerWriter {
    repo: BackupRepository,
    chunker: RowChunker<Option<Bytes>>,
    index: Vec<IndexEntry>,
}

impl LayerWriter {
    fn new(repo: &BackupRepository) -> Self {
        Self { repo: repo.clone(), chunker: RowChunker::default(), index: Vec::new() }
    }

    fn push(&mut self, entry: Entry) -> Result<(), Error> {
        let value_bytes = entry.1.as_ref().map_or(0, Bytes::len);
        let full = self.chunker.push(entry, value_bytes);
        full.map_or(Ok(()), |entries| self.write(entries))
    }

    fn reuse(&mut self, chunk: IndexEntry) -> Result<(), Error> {
        self.flush()?;
        self.index.push(chunk);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.chunker.finish().map_or(Ok(()), |entries| self.write(entries))
    }

    fn write(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        // Copy the keys. A key may be a slice of a whole chunk's buffer, and would keep that buffer
        // in memory.
        let first_key = Bytes::copy_from_slice(&entries[0].0);
        let last_key = Bytes::copy_from_slice(&entries[entries.len() - 1].0);
        let chunk = self.repo.put(&Chunk::Changes(entries))?.into();
        self.index.push(IndexEntry { chunk, first_key, last_key });
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<IndexEntry>, Error> {
        self.flush()?;
        Ok(self.index)
    }
}

/// Removes key ranges, given in ascending order, from one layer. It reads only the chunks that a
/// range partly covers, and rewrites only those that lose an entry.
struct LayerEraser {
    output: LayerWriter,
    open: Option<OpenChunk>,
    unvisited: VecDeque<IndexEntry>,
}

/// A chunk from which entries are being erased. It stays in memory because the next range may
/// affect it too.
struct OpenChunk {
    stored: IndexEntry,
    entries: Vec<Entry>,
    is_changed: bool,
}

impl LayerEraser {
    fn erase(&mut self, range: &KeyRange) -> Result<(), Error> {
        loop {
            if let Some(open) = &mut self.open {
                let start = open.entries.partition_point(|(key, _)| *key < range.start);
                let count = open.entries[start..].partition_point(|(key, _)| *key < range.end);
                open.entries.drain(start..start + count);
                open.is_changed |= count > 0;
                if open.stored.last_key >= range.end {
                    return Ok(());
                }
                self.close()?;
            }
            let Some(next) = self.unvisited.pop_front_if(|next| next.first_key < range.end) else {
                return Ok(());
            };
            if next.last_key < range.start {
                self.output.reuse(next)?;
            } else if !range.contains(&next.first_key) || !range.contains(&next.last_key) {
                let entries = self.output.repo.read_changes(&next.chunk)?;
                self.open = Some(OpenChunk { stored: next, entries, is_changed: false });
            }
        }
    }

    fn close(&mut self) -> Result<(), Error> {
        match self.open.take() {
            Some(open) if open.is_changed => {
                open.entries.into_iter().try_for_each(|entry| self.output.push(entry))
            }
            Some(open) => self.output.reuse(open.stored),
            None => Ok(()),
        }
    }

    fn finish(mut self) -> Result<Vec<IndexEntry>, Error> {
        self.close()?;
        let mut index = self.output.finish()?;
        index.extend(self.unvisited);
        Ok(index)
    }
}
