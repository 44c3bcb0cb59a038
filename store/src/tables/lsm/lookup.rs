//! Point lookups.

use std::sync::Arc;

use bytes::Bytes;

use super::block::{Block, Entry};
use super::filter::KeyHash;
use super::manifest::{Manifest, Run};
use super::sst::Child;
use super::storage::{Caching, Extent, Storage};
use crate::StoreError;

/// Looks up keys in one run, in ascending order. It keeps the last filter and the last block that
/// it read, so looking up a sorted batch of keys reads no filter or block twice.
pub(super) struct RunLookup<'a> {
    storage: &'a Storage,
    run: &'a Run,
    /// How data blocks use the cache. Filters and indexes are always cached.
    caching: Caching,
    section: Option<Section<'a>>,
    block: Option<Arc<Block>>,
}

struct Section<'a> {
    file: usize,
    last_key: &'a [u8],
    filter: Bytes,
    index: Extent,
}

/// An entry, and the position of its file in the run.
pub(super) struct Found<'a> {
    pub(super) file: usize,
    pub(super) entry: Entry<'a>,
}

impl<'a> RunLookup<'a> {
    pub(super) fn new(storage: &'a Storage, run: &'a Run, caching: Caching) -> Self {
        Self { storage, run, caching, section: None, block: None }
    }

    /// Returns a lookup for each of `runs`, for a batch of keys.
    pub(super) fn for_batch(storage: &'a Storage, runs: &'a [Run]) -> Vec<Self> {
        runs.iter().map(|run| Self::new(storage, run, Caching::IfPresent)).collect()
    }

    /// Returns the run's entry for `key`.
    pub(super) fn find(
        &mut self,
        key: &[u8],
        hash: KeyHash,
    ) -> Result<Option<Found<'_>>, StoreError> {
        let is_merged = !self.run.start.is_empty() && key < &self.run.start[..];
        if is_merged {
            return Ok(None);
        }
        self.find_stored(key, hash)
    }

    /// Like [`Self::find`], but also finds an entry that is now ignored because an unfinished merge
    /// has already copied it to its output.
    pub(super) fn find_stored(
        &mut self,
        key: &[u8],
        hash: KeyHash,
    ) -> Result<Option<Found<'_>>, StoreError> {
        if !self.run.contents.may_include(&self.storage.layout, key) {
            return Ok(None);
        }
        let section = self.seek(key)?.filter(|section| hash.may_be_in(&section.filter));
        let Some(&Section { file, index, .. }) = section else { return Ok(None) };
        let block = match self.block.take().filter(|block| key <= block.last_key()) {
            Some(block) => block,
            None => {
                let file_id = index.file;
                let index = self.storage.block(index, Caching::Cached)?;
                let child = Child::decode(self.storage, file_id, index.entry(index.nearest(key)))?;
                self.storage.block(child.block, self.caching)?
            }
        };
        let block = self.block.insert(block);
        let entry = block.entry(block.nearest(key));
        Ok((entry.key == key).then_some(Found { file, entry }))
    }

    /// Returns whether the run may have a key at or after `start` with the same prefix as `start`.
    /// The caller passes the hash of that prefix. A result of false is definite.
    pub(super) fn may_have_prefix(
        &mut self,
        start: &[u8],
        prefix: KeyHash,
    ) -> Result<bool, StoreError> {
        if !self.run.contents.may_include(&self.storage.layout, start) {
            return Ok(false);
        }
        Ok(self.seek(start)?.is_some_and(|section| prefix.may_be_in(&section.filter)))
    }

    /// Moves to the first section that does not end before `key`.
    fn seek(&mut self, key: &[u8]) -> Result<Option<&Section<'a>>, StoreError> {
        if self.section.as_ref().is_none_or(|section| section.last_key < key) {
            let file = self.run.lower_bound(key);
            let Some(listed) = self.run.files.get(file) else { return Ok(None) };
            let root = listed.sst.root(self.storage)?;
            let entry = root.entry(root.nearest(key));
            let child = Child::decode(self.storage, listed.sst.id(), entry)?;
            let filter = self.storage.filter(child.filter(), Caching::Cached)?;
            self.section = Some(Section { file, last_key: entry.key, filter, index: child.block });
        }
        Ok(self.section.as_ref())
    }
}

/// Returns the newest entry for `key`, and the position of its run in `lookups`.
pub(super) fn find_newest<'a>(
    lookups: &'a mut [RunLookup<'_>],
    key: &[u8],
    hash: KeyHash,
) -> Result<Option<(usize, Found<'a>)>, StoreError> {
    for (run, lookup) in lookups.iter_mut().enumerate() {
        if let Some(found) = lookup.find(key, hash)? {
            return Ok(Some((run, found)));
        }
    }
    Ok(None)
}

/// Returns the current value of `key`.
pub(super) fn get(
    storage: &Storage,
    manifest: &Manifest,
    key: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    match get_from_files(storage, manifest, key) {
        Err(error) if error.is_damage() && (storage.layout.is_vital)(key) => {
            Ok(manifest.vital_rows.get(key).map(|value| Bytes::copy_from_slice(value)))
        }
        result => result,
    }
}

fn get_from_files(
    storage: &Storage,
    manifest: &Manifest,
    key: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    if manifest.lost.iter().any(|lost| lost.keys.contains(key)) {
        return Err(storage.lost_rows(key));
    }
    let hash = KeyHash::new(key);
    for run in &manifest.runs {
        if let Some(found) = RunLookup::new(storage, run, Caching::Cached).find(key, hash)? {
            return Ok(found.entry.value.map(Bytes::copy_from_slice));
        }
    }
    Ok(None)
}
