//! The manifest: which files make up the tables, and what is known about their contents.
//!
//! In memory the manifest is immutable, so a reader that holds one has a consistent snapshot. On
//! disk it is one file in postcard, which a rename replaces atomically. No row can be read without
//! the manifest, so it is stored twice. A change to these types changes the format of the tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::block::Generation;
use super::migration;
use super::sst::SstFile;
use super::storage::Storage;
use crate::StoreError;
use crate::tables::{KeyRange, Partition, RowLayout, RowSummary};

pub(in crate::tables) const MANIFEST_FILE: &str = "manifest";
/// The file names of the manifest and of its copy. Each is paired with the temporary name under
/// which its next version is written.
pub(super) const MANIFEST_FILES: [(&str, &str); 2] =
    [(MANIFEST_FILE, "manifest.new"), ("manifest-copy", "manifest-copy.new")];

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The generation of the latest batch.
    pub(super) generation: Generation,
    /// The recent *incarnations*. An incarnation is a random id that the tables get each time they
    /// are opened. Each id is keyed by the first generation that was written after that opening.
    ///
    /// Another node, or a restored disk, can use the same generation number for different data. The
    /// incarnation tells such generations apart.
    pub(super) incarnations: BTreeMap<Generation, u64>,
    /// Newest first: the first run that has a key has its current version.
    pub(super) runs: Vec<Run>,
    pub(super) partitions: Arc<BTreeMap<Partition, PartitionState>>,
    /// For each key prefix, the generation in which a private key with that prefix was last
    /// deleted. The prefix is the key's partition prefix plus the next byte.
    ///
    /// A key is *private* if the key itself must be erased from the disk. Its tombstone contains
    /// the key, so the tombstone cannot be kept. To learn of the deletion, an incremental reader
    /// (such as a backup) must instead read all rows with that prefix again.
    pub(super) private_deletions: Arc<BTreeMap<Vec<u8>, Generation>>,
    /// A copy of the [vital](RowLayout::is_vital) rows.
    #[serde(skip)]
    pub(super) vital_rows: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
    /// The keys that must not be read. The ranges are in no order, and may overlap.
    #[serde(skip)]
    pub(super) lost: Vec<LostRange>,
    /// The damaged files that caused the ranges in `lost`. Nothing reads these files, but they stay
    /// on disk until every range is repaired, because they may hold the last trace of some rows.
    #[serde(skip)]
    pub(super) damaged_files: Vec<Arc<SstFile>>,
}

/// A range of keys whose newest versions may have been in a damaged block that was dropped.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct LostRange {
    pub(super) keys: KeyRange,
    /// Whether it is confirmed that some of the range's rows are wrong. That is confirmed by
    /// comparing the rows with the recorded size and checksum of their partitions.
    pub(super) is_confirmed: bool,
    /// The kind of run that contained the damaged block. Rows in runs of the other kind are not
    /// affected, even if their keys are within the range.
    pub(super) contents: RunContents,
    /// Whether a batch may have replaced or deleted a lost row. The partition's summary cannot be
    /// updated correctly for such a change, because the old value is unknown.
    pub(super) is_changed: bool,
}

/// A [`LostRange`] as it is stored: its start, its end, and its other fields.
type StoredLostRange = (Vec<u8>, Vec<u8>, bool, RunContents, bool);

/// The second part of a stored manifest: the fields of [`Manifest`] and [`Run`] that are marked
/// `serde(skip)`.
#[derive(Serialize, Deserialize)]
struct Extension {
    run_contents: Vec<RunContents>,
    vital_rows: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
    lost: Vec<StoredLostRange>,
    damaged_files: Vec<Arc<SstFile>>,
}

/// Which kind of rows a run holds. In the manifest's list of runs, the `State` runs come before all
/// others. They are merged only with each other.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RunContents {
    /// All rows that are not [history](RowLayout::is_history).
    State,
    History,
    /// Rows of either kind. Only migrated tables have such runs.
    #[default]
    Mixed,
}

impl RunContents {
    pub(super) fn may_include(self, layout: &RowLayout, key: &[u8]) -> bool {
        self == Self::Mixed || (self == Self::History) == (layout.is_history)(key)
    }

    /// Returns the key ranges of `partition` in which a run of this kind may have rows, ascending
    /// and disjoint.
    pub(super) fn ranges_in(self, layout: &RowLayout, partition: Partition) -> Vec<KeyRange> {
        if self == Self::Mixed {
            return vec![partition.range()];
        }
        let prefix = partition.prefix();
        let prefix_alone = KeyRange::new(prefix.to_vec(), [prefix, &[0]].concat());
        let longer = (0..=u8::MAX).map(|byte| KeyRange::with_prefix(&[prefix, &[byte]].concat()));
        let ranges = std::iter::once(prefix_alone).chain(longer);
        KeyRange::union(ranges.filter(|range| self.may_include(layout, &range.start)))
    }
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct PartitionState {
    pub(super) summary: RowSummary,
    /// Tombstones written up to this generation may be dropped. A later tombstone is kept even if
    /// there is no older version of the row left to hide, because it tells an incremental reader,
    /// such as a backup, that the row was deleted.
    pub(super) tombstone_horizon: Generation,
    /// The total size of the rows that were deleted after `tombstone_horizon`.
    pub(super) deleted_bytes: u64,
}

/// A sorted run: files with disjoint keys, in ascending order.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) files: Vec<RunFile>,
    /// If this run is the output of an unfinished merge: how many of the following runs are its inputs.
    pub(super) merge_inputs: usize,
    /// If this run is an input of an unfinished merge: the key that the merge has reached. This
    /// run's entries with lower keys are ignored.
    pub(super) start: Vec<u8>,
    #[serde(skip)]
    pub(super) contents: RunContents,
}

/// A file of a run, with statistics on how much of it has become garbage since it was written.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RunFile {
    pub(super) sst: Arc<SstFile>,
    pub(super) garbage: Garbage,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Garbage {
    /// The generation since which the file has held erased content, or `None` if it holds none.
    pub(super) erased_since: Option<Generation>,
    /// An estimate of how many bytes of the file's entries a rewrite of the file would drop.
    pub(super) dead_bytes: u64,
    /// The bytes of the tombstones in this file that were still needed when the file was written.
    ///
    /// A partition's tombstone horizon is the generation up to which its tombstones may be dropped.
    /// When a partition in this file gets a new horizon, these bytes are moved to `dead_bytes`.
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

    /// Returns how many runs at the start of the list hold [`RunContents::State`].
    pub(super) fn state_runs(&self) -> usize {
        self.runs.iter().take_while(|run| run.contents == RunContents::State).count()
    }

    /// Returns the lost parts of `range`, ascending and disjoint.
    pub(super) fn lost_in(&self, range: &KeyRange) -> Vec<KeyRange> {
        let lost = self.lost.iter().filter(|lost| lost.keys.overlaps(range));
        KeyRange::union(lost.map(|lost| lost.keys.intersection(range)))
    }

    /// Returns the partitions that have, or have had, rows and that overlap `range`.
    pub(super) fn partitions_overlapping(
        &self,
        layout: &RowLayout,
        range: &KeyRange,
    ) -> Vec<Partition> {
        let later = self.partitions.range(layout.partition(&range.start)..);
        let later = later.map(|(partition, _)| *partition);
        later.take_while(|partition| partition.prefix() < &range.end[..]).collect()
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

    /// Returns `range` without the empty partitions at its start. Skipping them matters after a
    /// shard has been deleted, because its empty partitions may hold millions of tombstones.
    pub(super) fn skip_empty_partitions(&self, layout: &RowLayout, range: KeyRange) -> KeyRange {
        if !self.lost.is_empty() {
            // Skip no partition. A partition with lost rows may have a wrong summary, so the
            // summaries cannot be trusted to show which partitions are empty.
            return range;
        }
        let first = self
            .partitions
            .range(layout.partition(&range.start)..)
            .take_while(|(partition, _)| partition.prefix() < &range.end[..])
            .find(|(_, state)| state.summary.rows > 0);
        let start = first.map_or(&range.end[..], |(partition, _)| partition.prefix());
        if start > &range.start[..] { KeyRange::new(start.to_vec(), range.end) } else { range }
    }

    /// Reads the manifest, or its copy if it is damaged.
    pub(super) fn load(storage: &Storage) -> Result<LoadedManifest, StoreError> {
        let [first, copy] = MANIFEST_FILES.map(|(name, _)| read_file(storage, name));
        let are_copies_equal = first.is_ok() && first == copy;
        let plain = match (first, copy) {
            (Err(error @ StoreError::Corrupt { .. }), Ok(copy)) => {
                tracing::warn!(%error, "the tables' manifest is damaged; using its copy");
                copy
            }
            (first, _) => first?,
        };
        let invalid = || storage.corrupt(MANIFEST_FILE, 0, "invalid manifest");
        let manifest = match Self::decode(&plain) {
            Some(manifest) => manifest,
            None => migration::convert_manifest(storage, &plain)?.ok_or_else(invalid)?,
        };
        Ok(LoadedManifest { manifest, are_copies_equal })
    }

    /// Decodes the first part of a stored manifest, and also returns the bytes that follow it.
    pub(super) fn decode_without_extension(plain: &[u8]) -> Option<(Self, &[u8])> {
        let (manifest, rest) = postcard::take_from_bytes::<Self>(plain).ok()?;
        let has_its_inputs =
            |(position, run): (usize, &Run)| run.merge_inputs < manifest.runs.len() - position;
        let is_valid = manifest.runs.iter().enumerate().all(has_its_inputs);
        is_valid.then_some((manifest, rest))
    }

    /// Returns the manifest, or `None` if `plain` is invalid.
    pub(super) fn decode(plain: &[u8]) -> Option<Self> {
        let (mut manifest, rest) = Self::decode_without_extension(plain)?;
        let extension: Extension = postcard::from_bytes(rest).ok()?;
        for (run, contents) in manifest.runs.iter_mut().zip(extension.run_contents) {
            run.contents = contents;
        }
        for (start, end, is_confirmed, contents, is_changed) in extension.lost {
            let keys = KeyRange::new(start, end);
            manifest.lost.push(LostRange { keys, is_confirmed, contents, is_changed });
        }
        manifest.vital_rows = extension.vital_rows;
        manifest.damaged_files = extension.damaged_files;
        Some(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let encode_lost = |lost: &LostRange| {
            let LostRange { keys, is_confirmed, contents, is_changed } = lost.clone();
            (keys.start.to_vec(), keys.end.to_vec(), is_confirmed, contents, is_changed)
        };
        let extension = Extension {
            run_contents: self.runs.iter().map(|run| run.contents).collect(),
            vital_rows: Arc::clone(&self.vital_rows),
            lost: self.lost.iter().map(encode_lost).collect(),
            damaged_files: self.damaged_files.clone(),
        };
        postcard::to_stdvec(&(self, extension)).expect("all lengths are known")
    }

    /// Writes this manifest beside the current one, for [`Self::install_prepared`].
    pub(super) fn prepare(&self, storage: &Storage) -> Result<(), StoreError> {
        let plain = self.encode();
        for (name, temporary_name) in MANIFEST_FILES {
            let mut contents = Vec::new();
            storage.seal(name, &plain, &mut contents);
            storage.write_file(temporary_name, &contents)?;
        }
        Ok(())
    }

    /// Replaces the manifest on disk. After an error, it may be the old or the new one.
    pub(super) fn install_prepared(storage: &Storage) -> Result<(), StoreError> {
        // The names of the new files must be durable before the manifest that lists them.
        storage.sync_dir()?;
        for (name, temporary_name) in MANIFEST_FILES {
            let renamed = storage.disk.rename(temporary_name, name);
            renamed.map_err(|error| storage.io_error("replace", name, &error))?;
        }
        storage.sync_dir()
    }
}

/// The manifest as loaded from disk, and whether its two copies are equal.
pub(super) struct LoadedManifest {
    pub(super) manifest: Manifest,
    pub(super) are_copies_equal: bool,
}

fn read_file(storage: &Storage, name: &str) -> Result<Bytes, StoreError> {
    let stored = storage.disk.open(name).and_then(|file| {
        let mut stored = vec![0; file.len()? as usize];
        file.read_at(&mut stored, 0).map(|()| stored)
    });
    let stored = stored.map_err(|error| storage.read_error(name, 0, &error))?;
    storage.unseal(name, 0, &stored)
}
