//! The manifest: which files make up the tables, and what is known about their contents.
//!
//! In memory it is immutable, so a reader that holds one has a consistent snapshot. On disk it is
//! one file in postcard, which a rename replaces atomically. A change to these types changes the
//! format of the tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::block::Generation;
use super::sst::SstFile;
use super::storage::Storage;
use crate::StoreError;
use crate::tables::{KeyRange, Partition, RowLayout, RowSummary};

pub(super) const MANIFEST_FILE: &str = "manifest";
const MANIFEST_TEMP_FILE: &str = "manifest.new";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The generation of the latest batch.
    pub(super) generation: Generation,
    /// A random id for each of the latest openings of the tables, by the first generation that it
    /// wrote. It tells a generation from the same one of another node, or of a restored disk.
    pub(super) incarnations: BTreeMap<Generation, u64>,
    /// Newest first: the first run that has a key has its current version.
    pub(super) runs: Vec<Run>,
    pub(super) partitions: Arc<BTreeMap<Partition, PartitionState>>,
    /// When a private key was last deleted, by its partition's prefix and its next byte. Its tombstone
    /// cannot stay, so an incremental reader must read all rows with that prefix again.
    pub(super) private_deletions: Arc<BTreeMap<Vec<u8>, Generation>>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct PartitionState {
    pub(super) summary: RowSummary,
    /// Tombstones up to this generation may be dropped. Later ones stay, even if they hide nothing,
    /// because they tell an incremental reader what was deleted.
    pub(super) tombstone_horizon: Generation,
    /// The bytes of the rows that were deleted after the horizon.
    pub(super) deleted_bytes: u64,
}

/// A sorted run: files with disjoint keys, in ascending order.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) files: Vec<RunFile>,
    /// If this run is the output of an unfinished merge: how many of the following runs are its inputs.
    pub(super) merge_inputs: usize,
    /// If it is such an input: the key that the merge has reached. Lower keys no longer count.
    pub(super) start: Vec<u8>,
}

/// A file, and what has become of its entries since it was written.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RunFile {
    pub(super) sst: Arc<SstFile>,
    pub(super) garbage: Garbage,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Garbage {
    /// Since when the file holds erased content, if it does.
    pub(super) erased_since: Option<Generation>,
    /// About how many of its entry bytes a rewrite would drop.
    pub(super) dead_bytes: u64,
    /// The bytes of its tombstones that were needed when it was written. They move to `dead_bytes`
    /// when a partition of the file gets a new tombstone horizon.
    pub(super) tombstone_bytes: u64,
}

impl Garbage {
    pub(super) fn mark_erased(&mut self, at: Generation) {
        self.erased_since = Some(self.erased_since.map_or(at, |since| since.min(at)));
    }
}

impl Run {
    pub(super) fn file_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.sst.file_bytes()).sum()
    }

    /// Returns the position of the first file that does not end before `key`.
    pub(super) fn lower_bound(&self, key: &[u8]) -> usize {
        self.files.partition_point(|file| &file.sst.last_key[..] < key)
    }

    pub(super) fn files_in(&self, range: &KeyRange) -> &[RunFile] {
        let rest = &self.files[self.lower_bound(&range.start)..];
        &rest[..rest.partition_point(|file| file.sst.first_key[..] < range.end[..])]
    }
}

impl Manifest {
    pub(super) fn files(&self) -> impl DoubleEndedIterator<Item = &RunFile> {
        self.runs.iter().flat_map(|run| &run.files)
    }

    pub(super) fn incarnation_of(&self, generation: Generation) -> Option<u64> {
        self.incarnations.range(..=generation).next_back().map(|(_, id)| *id)
    }

    /// Returns the partitions that lie wholly in `range`, including those that have become empty.
    pub(super) fn partitions_in<'a>(
        &'a self,
        layout: &RowLayout,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a Partition, &'a PartitionState)> + use<'a> {
        self.partitions
            .range(layout.partition(&range.start)..)
            .skip_while(|(partition, _)| partition.prefix() < &range.start[..])
            .take_while(|(partition, _)| partition.range().end <= range.end)
    }

    /// Returns `range` without the partitions at its start that have no rows. After a shard has been
    /// deleted, those may hold millions of tombstones.
    pub(super) fn skip_empty_partitions(&self, layout: &RowLayout, range: KeyRange) -> KeyRange {
        let first = self
            .partitions
            .range(layout.partition(&range.start)..)
            .take_while(|(partition, _)| partition.prefix() < &range.end[..])
            .find(|(_, state)| state.summary.rows > 0);
        let start = first.map_or(&range.end[..], |(partition, _)| partition.prefix());
        if start > &range.start[..] { KeyRange::new(start.to_vec(), range.end) } else { range }
    }

    pub(super) fn load(storage: &Storage) -> Result<Self, StoreError> {
        let stored = storage.disk.open(MANIFEST_FILE).and_then(|file| {
            let mut stored = vec![0; file.len()? as usize];
            file.read_at(&mut stored, 0).map(|()| stored)
        });
        let stored = stored.map_err(|error| storage.read_error(MANIFEST_FILE, 0, &error))?;
        postcard::from_bytes(&storage.unseal(MANIFEST_FILE, 0, &stored)?)
            .map_err(|error| storage.corrupt(MANIFEST_FILE, 0, error.to_string()))
    }

    /// Writes this manifest beside the current one, for [`Self::install_prepared`].
    pub(super) fn prepare(&self, storage: &Storage) -> Result<(), StoreError> {
        let mut contents = Vec::new();
        let plain = postcard::to_stdvec(self).expect("all lengths are known");
        storage.seal(MANIFEST_FILE, &plain, &mut contents);
        storage.write_file(MANIFEST_TEMP_FILE, &contents)
    }

    /// Replaces the manifest on disk. After an error, it may be the old or the new one.
    pub(super) fn install_prepared(storage: &Storage) -> Result<(), StoreError> {
        // The names of the new files must be durable before the manifest that lists them.
        storage.sync_dir()?;
        let renamed = storage.disk.rename(MANIFEST_TEMP_FILE, MANIFEST_FILE);
        renamed.map_err(|error| storage.io_error("replace", MANIFEST_FILE, &error))?;
        storage.sync_dir()
    }
}
