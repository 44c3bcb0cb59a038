//! Creates SST files, and removes those that nothing uses any more.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::block::{BlockOptions, Entry};
use super::filter::KeyHash;
use super::manifest::{Garbage, Manifest, RunContents, RunFile};
use super::sst::{SstBuilder, SstFile};
use super::storage::{FileId, Storage, file_name, parse_file_name};
use crate::StoreError;
use crate::tables::TablesOptions;

/// The SST files in the directory.
pub(super) struct FileSet {
    /// A weak reference to each file. A file counts as in use while a manifest or a scan holds a
    /// strong reference to it.
    files: BTreeMap<FileId, Weak<SstFile>>,
    pub(super) next_id: FileId,
    /// The target size of a new file, measured before compression. A file is finished when it
    /// reaches this size.
    pub(super) target_bytes: u64,
}

impl FileSet {
    /// Builds the file set of a directory that contains the files `names`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if a file that the manifest lists is missing, and the tables have no
    /// replicas on other nodes.
    pub(super) fn new(
        storage: &Storage,
        names: &[String],
        manifest: &Manifest,
        options: &TablesOptions,
    ) -> Result<Self, StoreError> {
        let ids = names.iter().filter_map(|name| parse_file_name(name));
        let mut files: BTreeMap<_, _> = ids.map(|id| (id, Weak::new())).collect();
        for RunFile { sst, .. } in manifest.files() {
            if files.insert(sst.id(), Arc::downgrade(sst)).is_some() {
                continue;
            }
            if !options.has_replicas {
                let path = storage.path(&file_name(sst.id()));
                return Err(StoreError::corrupt(path, 0, "the file is missing"));
            }
            storage.found_damage.lock().files.insert(sst.id());
        }
        files.extend(manifest.damaged_files.iter().map(|sst| (sst.id(), Arc::downgrade(sst))));
        let next_id = files.last_key_value().map_or(1, |(id, _)| id.saturating_add(1));
        Ok(Self { files, next_id, target_bytes: options.file_bytes })
    }

    pub(super) fn ids(&self) -> impl ExactSizeIterator<Item = FileId> {
        self.files.keys().copied()
    }

    pub(super) fn contains(&self, id: FileId) -> bool {
        self.files.contains_key(&id)
    }

    pub(super) fn remove_unused(&mut self, storage: &Storage) -> Result<(), StoreError> {
        let unused = self.files.iter().filter(|(_, file)| file.strong_count() == 0);
        let unused: Vec<FileId> = unused.map(|(id, _)| *id).collect();
        storage.remove_files(&unused)?;
        for id in unused {
            self.files.remove(&id);
        }
        Ok(())
    }
}

/// Writes entries, in ascending order of their keys, to as many new files as they need.
pub(super) struct RunWriter<'a> {
    storage: &'a Storage,
    file_set: &'a mut FileSet,
    block_options: BlockOptions,
    builder: Option<SstBuilder<'a>>,
    garbage: Garbage,
    written: Vec<RunFile>,
}

impl<'a> RunWriter<'a> {
    /// Creates a writer for the files of a new sorted run. `contents` is the kind of rows in the
    /// run, and decides whether its blocks are tuned for lookups or for size.
    pub(super) fn new(
        storage: &'a Storage,
        file_set: &'a mut FileSet,
        contents: RunContents,
    ) -> Self {
        let block_options = match contents {
            RunContents::State => BlockOptions::FOR_LOOKUPS,
            RunContents::History | RunContents::Mixed => BlockOptions::FOR_SIZE,
        };
        Self {
            storage,
            file_set,
            block_options,
            builder: None,
            garbage: Garbage::default(),
            written: Vec::new(),
        }
    }

    /// Returns whether the next entry would start another file.
    pub(super) fn is_file_full(&self) -> bool {
        self.builder.as_ref().is_some_and(|it| it.entry_bytes() >= self.file_set.target_bytes)
    }

    pub(super) fn add(&mut self, entry: Entry<'_>, hash: KeyHash) -> Result<(), StoreError> {
        if self.is_file_full() {
            self.finish_file()?;
        }
        let new_file = || SstBuilder::new(self.storage, self.file_set.next_id, self.block_options);
        self.builder.get_or_insert_with(new_file).add(entry, hash);
        if entry.value.is_none() {
            self.garbage.tombstone_bytes += entry.byte_len();
            if (self.storage.layout.is_key_private)(entry.key) {
                self.garbage.mark_erased(entry.written);
            }
        }
        Ok(())
    }

    /// Moves the bytes of `tombstone`, which must be the entry that was added last, from the file's
    /// count of needed tombstones to its count of dead bytes.
    pub(super) fn count_as_dead(&mut self, tombstone: Entry<'_>) {
        self.garbage.tombstone_bytes -= tombstone.byte_len();
        self.garbage.dead_bytes += tombstone.byte_len();
    }

    /// Returns the files, which are synced.
    pub(super) fn finish(mut self) -> Result<Vec<RunFile>, StoreError> {
        self.finish_file()?;
        Ok(self.written)
    }

    fn finish_file(&mut self) -> Result<(), StoreError> {
        let Some((sst, contents)) = self.builder.take().and_then(SstBuilder::finish) else {
            return Ok(());
        };
        let sst = Arc::new(sst);
        // Register the file before writing it, so that it is also removed if the write fails
        // partway.
        self.file_set.files.insert(sst.id(), Arc::downgrade(&sst));
        self.file_set.next_id += 1;
        self.storage.write_file(&file_name(sst.id()), &contents)?;
        self.written.push(RunFile { sst, garbage: std::mem::take(&mut self.garbage) });
        Ok(())
    }
}
