//! A tantivy `Directory` that buffers files in memory and periodically persists a consistent state
//! as encrypted blobs.
//!
//! The index is derived data, so whatever a crash loses is indexed again from the tables. Index
//! updates therefore do not wait for an fsync or compete with the journal for one.
//! [`DirectorySnapshot::persist`] writes the new files first and the metadata files last. Most small
//! files are merged away before they are ever written.
//!
//! Invariant: everything on disk is encrypted like the node's other data, bound to its file name
//! and offset.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lru::LruCache;
use parking_lot::{Condvar, Mutex};
use store::{Blob, BlobStore, StoreError, blobs};
use tantivy::HasLen;
use tantivy::directory::error::{DeleteError, LockError, OpenReadError, OpenWriteError};
use tantivy::directory::{
    AntiCallToken, Directory, DirectoryLock, FileHandle, Lock, OwnedBytes, TerminatingWrite,
    WatchCallback, WatchCallbackList, WatchHandle, WritePtr,
};

/// A file that grows beyond this size is spilled to disk while it is written.
const MEMORY_FILE_BYTES_MAX: usize = 4 << 20;
/// Size limit of the read cache, which holds the ranges that every query starts with.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// A read within one such block fetches all of it, since the blob store decrypts that much anyway.
const BLOCK_BYTES: usize = 64 << 10;
/// Maximum number of ranges in the read cache.
const CACHE_ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");
/// Tantivy's list of the segments that make up the index.
const META_FILE: &str = "meta.json";
/// Tantivy's list of all files that it has created.
const MANAGED_FILE: &str = ".managed.json";

/// Where the contents of an index file are.
#[derive(Clone)]
enum FileData {
    Memory(OwnedBytes),
    Disk(Blob),
}

#[derive(Default)]
struct FileTable {
    current: BTreeMap<PathBuf, FileData>,
    /// The files that exist on disk.
    persisted: BTreeSet<PathBuf>,
    /// Whether the disk differs from `current`.
    dirty: bool,
}

struct Inner {
    blobs: BlobStore,
    files: Mutex<FileTable>,
    cache: Mutex<ReadCache>,
    watchers: WatchCallbackList,
    /// The lock files that are currently held.
    held_locks: Mutex<BTreeSet<PathBuf>>,
    /// Signalled when a lock is released.
    lock_released: Condvar,
}

/// The files of a search index. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BlobDirectory(Arc<Inner>);

impl std::fmt::Debug for BlobDirectory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BlobDirectory")
    }
}

impl BlobDirectory {
    /// Opens the files persisted in `blobs`, if any.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn open(blobs: BlobStore) -> Result<Self, StoreError> {
        let mut files = FileTable::default();
        for name in blobs.names()? {
            let Some(path) = parse_blob_name(&name) else { continue };
            if let Some(blob) = blobs.open(&name)? {
                files.current.insert(path.clone(), FileData::Disk(blob));
                files.persisted.insert(path);
            }
        }
        let dir = Self(Arc::new(Inner {
            blobs,
            files: Mutex::new(files),
            cache: Mutex::default(),
            watchers: WatchCallbackList::default(),
            held_locks: Mutex::default(),
            lock_released: Condvar::new(),
        }));
        dir.drop_orphans();
        Ok(dir)
    }

    /// Drops files that were on disk but not yet in tantivy's file list when the node stopped.
    fn drop_orphans(&self) {
        let managed = self.atomic_read(Path::new(MANAGED_FILE)).ok();
        let managed =
            managed.and_then(|list| proto::json::from_slice::<BTreeSet<PathBuf>>(&list).ok());
        let managed = managed.unwrap_or_default();
        let mut files = self.0.files.lock();
        // The next [`DirectorySnapshot::persist`] deletes them from the disk.
        files.current.retain(|path, _| is_metadata_file(path) || managed.contains(path));
    }

    /// Deletes everything in `blobs` and returns an empty directory.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn create_empty(blobs: BlobStore) -> Result<Self, StoreError> {
        blobs.names()?.iter().try_for_each(|name| blobs.remove(name))?;
        Self::open(blobs)
    }

    /// Returns the number of bytes that exist only in memory; 0 if the disk is up to date.
    pub(crate) fn unpersisted_bytes(&self) -> usize {
        let files = self.0.files.lock();
        if !files.dirty {
            return 0;
        }
        let memory = files.current.values().map(|file| match file {
            FileData::Memory(bytes) => bytes.len(),
            FileData::Disk(_) => 0,
        });
        memory.sum()
    }

    /// Returns whether a file whose name starts with `prefix` exists only in memory.
    pub(crate) fn has_memory_files(&self, prefix: &str) -> bool {
        let files = self.0.files.lock();
        let from_prefix = files.current.range(PathBuf::from(prefix)..);
        from_prefix
            .take_while(|(path, _)| path.to_string_lossy().starts_with(prefix))
            .any(|(_, file)| matches!(file, FileData::Memory(_)))
    }

    /// Returns the current state, or `None` if the disk already has it. The caller must persist it
    /// before it takes another.
    pub(crate) fn snapshot(&self) -> Option<DirectorySnapshot> {
        let mut files = self.0.files.lock();
        std::mem::take(&mut files.dirty).then(|| DirectorySnapshot {
            dir: self.clone(),
            current: files.current.clone(),
            persisted: files.persisted.clone(),
        })
    }

    fn persist_files(
        &self,
        current: &BTreeMap<PathBuf, FileData>,
        persisted: &BTreeSet<PathBuf>,
    ) -> Result<(), StoreError> {
        let (metadata_files, segment_files): (Vec<_>, Vec<_>) =
            current.iter().partition(|(path, _)| is_metadata_file(path));
        let new = segment_files.into_iter().filter(|(path, _)| !persisted.contains(*path));
        // Write the metadata last, so that the previous state stays complete until then.
        for (path, file) in new.chain(metadata_files) {
            if let FileData::Memory(bytes) = file {
                self.persist_file(path, bytes)?;
            }
        }
        for path in persisted.iter().filter(|path| !current.contains_key(*path)) {
            self.0.blobs.remove(&blob_name(path))?;
            self.0.files.lock().persisted.remove(path);
        }
        Ok(())
    }

    fn persist_file(&self, path: &Path, bytes: &OwnedBytes) -> Result<(), StoreError> {
        let name = blob_name(path);
        let mut draft = self.0.blobs.create(&name)?;
        draft.append(bytes)?;
        draft.finish()?;
        let blob = self.0.blobs.open(&name)?.expect("the blob was just written");
        let mut files = self.0.files.lock();
        files.persisted.insert(path.to_owned());
        // In the meantime, a metadata file may have been replaced and any file may have been
        // deleted.
        if !is_metadata_file(path)
            && let Some(file) = files.current.get_mut(path)
        {
            *file = FileData::Disk(blob);
        }
        Ok(())
    }
}

/// The files of a [`BlobDirectory`] at one moment.
pub(crate) struct DirectorySnapshot {
    dir: BlobDirectory,
    current: BTreeMap<PathBuf, FileData>,
    persisted: BTreeSet<PathBuf>,
}

impl DirectorySnapshot {
    /// Makes this state durable and deletes the files that are no longer part of it.
    ///
    /// # Errors
    /// If the disk fails. The previously persisted state remains valid.
    pub(crate) fn persist(self) -> Result<(), StoreError> {
        let result = self.dir.persist_files(&self.current, &self.persisted);
        if result.is_err() {
            self.dir.0.files.lock().dirty = true;
        }
        result
    }
}

/// Returns whether `path` is a metadata file. Those are overwritten; all others are written once.
fn is_metadata_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "json")
}

/// Hex-encodes a path, because blob names may contain only letters and digits.
fn blob_name(path: &Path) -> String {
    hex::encode(path.to_string_lossy().as_bytes())
}

fn parse_blob_name(name: &str) -> Option<PathBuf> {
    Some(PathBuf::from(String::from_utf8(hex::decode(name).ok()?).ok()?))
}

fn to_io_error(error: &StoreError) -> io::Error {
    io::Error::other(error.to_string())
}

impl Directory for BlobDirectory {
    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        let file = self.0.files.lock().current.get(path).cloned();
        match file {
            Some(FileData::Memory(bytes)) => Ok(Arc::new(bytes)),
            Some(FileData::Disk(blob)) => {
                let dir = self.clone();
                Ok(Arc::new(BlobFileHandle { path: path.to_owned(), blob, dir }))
            }
            None => Err(OpenReadError::FileDoesNotExist(path.to_owned())),
        }
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        let mut files = self.0.files.lock();
        files.dirty = true;
        let removed = files.current.remove(path);
        drop(files);
        match removed {
            Some(FileData::Memory(_)) => Ok(()),
            Some(FileData::Disk(_)) => {
                // A merge reads its input files through the cache just before it deletes them.
                self.0.cache.lock().remove_file(path);
                Ok(())
            }
            None => Err(DeleteError::FileDoesNotExist(path.to_owned())),
        }
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        Ok(self.0.files.lock().current.contains_key(path))
    }

    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        if self.0.files.lock().current.contains_key(path) {
            return Err(OpenWriteError::FileAlreadyExists(path.to_owned()));
        }
        let file =
            FileWriter { dir: self.clone(), path: path.to_owned(), buffer: WriteBuffer::default() };
        Ok(WritePtr::new(Box::new(file)))
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        let handle = self.get_file_handle(path)?;
        let read = handle.read_bytes(0..handle.len());
        let wrapped = |error| OpenReadError::wrap_io_error(error, path.to_owned());
        read.map(|bytes| bytes.to_vec()).map_err(wrapped)
    }

    fn atomic_write(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        let file = FileData::Memory(OwnedBytes::new(data.to_vec()));
        let mut files = self.0.files.lock();
        files.dirty = true;
        files.current.insert(path.to_owned(), file);
        drop(files);
        if path == Path::new(META_FILE) {
            drop(self.0.watchers.broadcast());
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    /// Locks only within this process, which owns the data directory exclusively. The lock keeps
    /// one thread from deleting merged segments while another opens them.
    fn acquire_lock(&self, lock: &Lock) -> Result<DirectoryLock, LockError> {
        let mut held = self.0.held_locks.lock();
        while held.contains(&lock.filepath) {
            if !lock.is_blocking {
                return Err(LockError::LockBusy);
            }
            self.0.lock_released.wait(&mut held);
        }
        held.insert(lock.filepath.clone());
        let held = LockGuard { dir: self.clone(), path: lock.filepath.clone() };
        Ok(DirectoryLock::from(Box::new(held)))
    }

    fn watch(&self, callback: WatchCallback) -> tantivy::Result<WatchHandle> {
        Ok(self.0.watchers.subscribe(callback))
    }
}

/// Releases a directory lock when dropped.
struct LockGuard {
    dir: BlobDirectory,
    path: PathBuf,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.dir.0.held_locks.lock().remove(&self.path);
        self.dir.0.lock_released.notify_all();
    }
}

/// An LRU cache of byte ranges read from files on disk.
struct ReadCache {
    entries: LruCache<(PathBuf, usize, usize), OwnedBytes>,
    bytes: usize,
}

impl Default for ReadCache {
    fn default() -> Self {
        Self { entries: LruCache::new(CACHE_ENTRIES_MAX), bytes: 0 }
    }
}

impl ReadCache {
    fn put(&mut self, key: (PathBuf, usize, usize), bytes: OwnedBytes) {
        self.bytes += bytes.len();
        if let Some((_, evicted)) = self.entries.push(key, bytes) {
            self.bytes -= evicted.len();
        }
        while self.bytes > CACHE_BYTES_MAX
            && let Some((_, evicted)) = self.entries.pop_lru()
        {
            self.bytes -= evicted.len();
        }
    }

    fn remove_file(&mut self, path: &Path) {
        let keys = self.entries.iter().map(|(key, _)| key);
        let keys: Vec<_> = keys.filter(|key| key.0.as_path() == path).cloned().collect();
        for key in keys {
            self.bytes -= self.entries.pop(&key).map_or(0, |removed| removed.len());
        }
    }
}

/// A read handle to an index file that is stored as a blob.
struct BlobFileHandle {
    path: PathBuf,
    blob: Blob,
    dir: BlobDirectory,
}

impl std::fmt::Debug for BlobFileHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("BlobFileHandle").field(&self.path).finish()
    }
}

impl HasLen for BlobFileHandle {
    fn len(&self) -> usize {
        usize::try_from(self.blob.bytes()).expect("an index file's size fits in usize")
    }
}

impl FileHandle for BlobFileHandle {
    fn read_bytes(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        let start = range.start - range.start % BLOCK_BYTES;
        let end = (start + BLOCK_BYTES).min(self.len());
        if range.is_empty() || range.end > end {
            return self.read_cached(range);
        }
        Ok(self.read_cached(start..end)?.slice(range.start - start..range.end - start))
    }
}

impl BlobFileHandle {
    fn read_cached(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        let key = (self.path.clone(), range.start, range.end);
        if let Some(bytes) = self.dir.0.cache.lock().entries.get(&key) {
            return Ok(bytes.clone());
        }
        let read = self.blob.read(range.start as u64, range.len());
        let bytes = OwnedBytes::new(read.map_err(|error| to_io_error(&error))?.to_vec());
        self.dir.0.cache.lock().put(key, bytes.clone());
        Ok(bytes)
    }
}

/// Writes a new index file.
struct FileWriter {
    dir: BlobDirectory,
    path: PathBuf,
    buffer: WriteBuffer,
}

/// The data written to a file so far.
enum WriteBuffer {
    Memory(Vec<u8>),
    Disk(Box<blobs::BlobWriter>),
    Closed,
}

impl Default for WriteBuffer {
    fn default() -> Self {
        Self::Memory(Vec::new())
    }
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let WriteBuffer::Memory(memory) = &mut self.buffer {
            if memory.len() + bytes.len() <= MEMORY_FILE_BYTES_MAX {
                memory.extend_from_slice(bytes);
                return Ok(bytes.len());
            }
            let draft = self.dir.0.blobs.create(&blob_name(&self.path));
            let mut draft = draft.map_err(|error| to_io_error(&error))?;
            draft.append(memory).map_err(|error| to_io_error(&error))?;
            self.buffer = WriteBuffer::Disk(Box::new(draft));
        }
        let WriteBuffer::Disk(draft) = &mut self.buffer else {
            return Err(io::Error::other("the index file is already closed"));
        };
        draft.append(bytes).map_err(|error| to_io_error(&error))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TerminatingWrite for FileWriter {
    fn terminate_ref(&mut self, _: AntiCallToken) -> io::Result<()> {
        let file = match std::mem::replace(&mut self.buffer, WriteBuffer::Closed) {
            WriteBuffer::Memory(memory) => FileData::Memory(OwnedBytes::new(memory)),
            WriteBuffer::Disk(draft) => {
                let name = blob_name(&self.path);
                draft.finish().map_err(|error| to_io_error(&error))?;
                let blob = self.dir.0.blobs.open(&name).map_err(|error| to_io_error(&error))?;
                FileData::Disk(blob.expect("the blob was just written"))
            }
            WriteBuffer::Closed => {
                return Err(io::Error::other("the index file is already closed"));
            }
        };
        let mut files = self.dir.0.files.lock();
        if let FileData::Disk(_) = file {
            files.persisted.insert(self.path.clone());
        }
        files.dirty = true;
        files.current.insert(self.path.clone(), file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use store::{ExecutionMode, MemoryDisk, SingleBlobDir};

    use super::*;

    #[test]
    fn deleting_a_file_removes_its_ranges_from_the_cache() {
        let disk = Arc::new(MemoryDisk::new(ExecutionMode::Inline));
        let blobs = BlobStore::new(Arc::new(SingleBlobDir(disk)), None);
        let dir = BlobDirectory::open(blobs).expect("memory");
        let (deleted, kept) = (Path::new("deleted.idx"), Path::new("kept.idx"));
        dir.atomic_write(deleted, &[1; 100]).expect("memory");
        dir.atomic_write(kept, &[2; 10]).expect("memory");
        dir.snapshot().expect("it has new files").persist().expect("memory");
        dir.atomic_read(deleted).expect("memory");
        dir.atomic_read(kept).expect("memory");
        assert_eq!(dir.0.cache.lock().bytes, 110);
        dir.delete(deleted).expect("it exists");
        assert_eq!(dir.0.cache.lock().bytes, 10);
    }
}
