//! The backup repository: a directory of manifests and the content-addressed chunks that they
//! share. All calls block on the disk.
//!
//! Invariants:
//!
//! * A backup exists when its manifest does, and the manifest is written last.
//! * A chunk appears under its name only when it is complete and durable.
//! * A chunk is read back after it is written. If a chunk with the same name exists already but is
//!   corrupt, it is rewritten.
//! * A chunk that a backup or the scrub finds damaged is marked, and no later backup builds on it.
//! * No chunk that a manifest references is removed. No chunk at all is removed while any manifest
//!   cannot be read with the key, or has a damaged index or asset list.

mod paced;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::backup::{
    BackupId, BackupTotals, CHUNK_BYTES_MAX, Chunk, ChunkName, ChunkRef, DataChunkRef, IndexEntry,
    KIND_COMPRESSED, MANIFEST_BYTES_MAX, Manifest, StoredAsset, decode_chunk, decode_manifest,
    decode_stored_asset, encode_chunk, encode_manifest,
};
use ring::digest::{SHA256, digest};
use store::disk::Disk as _;
use store::encryption::ContentKey;
use store::{FileLock, FsDisk, NodeKey};

pub(crate) use self::paced::PacedRepository;
use super::Error;
use super::losses::Losses;

pub(crate) const CHUNKS_DIR: &str = "chunks";
/// The subdirectory of the log archive. It has its own chunks, so pruning backups and pruning
/// segments cannot affect each other.
pub(crate) const ARCHIVE_DIR: &str = "log";
const LOCK_FILE: &str = "LOCK";
pub(crate) const MANIFEST_FILE: &str = "manifest.json";
pub(crate) const MAC_FILE: &str = "manifest.mark";
/// Suffix of a file that is still being written.
const TEMP_SUFFIX: &str = ".part";
/// Suffix of an empty file that marks a chunk as damaged.
///
/// The damaged chunk itself is not deleted. If it were, the next synchronization with the mirror in
/// the object store would delete the mirror's intact copy too.
const DAMAGED_SUFFIX: &str = ".damaged";
const ZSTD_LEVEL: i32 = 1;
/// A backup must leave some space free, because the journal may be on the same disk. It leaves a
/// tenth of the disk or `MIN_FREE_BYTES`, whichever is less.
///
/// A tenth is twice the threshold at which the journal considers the disk low on space.
/// `MIN_FREE_BYTES`, 2 GiB, is the amount written in a busy hour.
const MIN_FREE_DIVISOR: u64 = 10;
const MIN_FREE_BYTES: u64 = 2 << 30;

/// A backup directory and its key. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BackupRepository {
    root: PathBuf,
    key: Arc<ContentKey>,
    marks_damage: bool,
    /// The record of what was lost. It is set only in a restore that skips damaged chunks.
    losses: Option<Arc<Mutex<Losses>>>,
    activity: Arc<Mutex<Activity>>,
}

/// What a repository handle and its clones have done.
#[derive(Default)]
struct Activity {
    /// Directories with new entries that have not been fsynced yet.
    unsynced_dirs: BTreeSet<PathBuf>,
    written: BTreeSet<ChunkName>,
    /// The bytes of chunks read since the last pause.
    bytes_read: usize,
    /// How many more files can be written before every write fails.
    #[cfg(test)]
    writes_left: Option<usize>,
}

/// An entry in the list of a directory's backups.
#[derive(Debug)]
pub struct ListedBackup {
    /// The backup's id.
    pub id: BackupId,
    /// The manifest, or the error from reading it.
    pub manifest: Result<Manifest, Error>,
}

/// Lists the backups in a directory, oldest first. Needs no key, so the manifests are not
/// authenticated.
///
/// # Errors
/// If the directory cannot be read.
pub fn list(root: &Path) -> Result<Vec<ListedBackup>, Error> {
    let mut listed = Vec::new();
    let mut started_at_ms = 0;
    for id in candidate_ids(root)? {
        let path = root.join(id.as_str()).join(MANIFEST_FILE);
        match read_bounded(&path, MANIFEST_BYTES_MAX) {
            Err(Error::Io { source, .. }) if is_absent(&source) => {}
            result => {
                let manifest = result
                    .and_then(|bytes| {
                        decode_manifest(&bytes).map_err(Error::from_manifest_decode(&path))
                    })
                    .and_then(|manifest| check_id(manifest, &id, &path));
                // An unreadable manifest has no start time. Sort it right after the backup that
                // precedes it by name.
                started_at_ms =
                    manifest.as_ref().map_or(started_at_ms, |readable| readable.started_at_ms);
                listed.push((started_at_ms, ListedBackup { id, manifest }));
            }
        }
    }
    // Sort by start time, not by name. A name may come from a clock that was ahead. Start times are
    // reliable for ordering, because they are taken from the log archive, whose times always
    // ascend.
    listed.sort_by_key(|(started_at_ms, _)| *started_at_ms);
    Ok(listed.into_iter().map(|(_, listed)| listed).collect())
}

/// Returns the directory entries that parse as backup ids, sorted. No manifest is read.
pub(crate) fn candidate_ids(root: &Path) -> Result<Vec<BackupId>, Error> {
    let entries = match fs::read_dir(root) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::io(root)(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(Error::io(root))?.file_name();
        names.extend(name.to_str().and_then(|name| name.parse::<BackupId>().ok()));
    }
    names.sort();
    Ok(names)
}

/// Returns the ids of the backups in a directory, oldest first.
pub(crate) fn list_ids(root: &Path) -> Result<Vec<BackupId>, Error> {
    Ok(list(root)?.into_iter().map(|listed| listed.id).collect())
}

/// Returns whether the error means that the file does not exist. That includes looking for a
/// manifest under an entry that is not a backup, as in `chunks/manifest.json` or
/// `LOCK/manifest.json`.
fn is_absent(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn or_empty<T>(result: Result<Vec<T>, Error>, errors: &mut Vec<Error>) -> Vec<T> {
    result.unwrap_or_else(|error| {
        errors.push(error);
        Vec::new()
    })
}

fn check_id(manifest: Manifest, id: &BackupId, path: &Path) -> Result<Manifest, Error> {
    if manifest.id == *id {
        Ok(manifest)
    } else {
        Err(Error::damaged(path, "it belongs to a different backup"))
    }
}

impl BackupRepository {
    /// Creates a handle for the directory `root` with the backup key `key`.
    pub(crate) fn new(root: PathBuf, key: &NodeKey) -> Self {
        Self::with_key(root, Arc::new(ContentKey::new(key)))
    }

    fn with_key(root: PathBuf, key: Arc<ContentKey>) -> Self {
        Self { root, key, marks_damage: false, losses: None, activity: Arc::default() }
    }

    /// Returns the repository of the log archive, which uses the same key.
    pub(crate) fn archive(&self) -> Self {
        let losses = self.losses.clone();
        Self { losses, ..Self::with_key(self.root.join(ARCHIVE_DIR), self.key.clone()) }
    }

    /// Returns a handle through which a restore skips damaged chunks.
    pub(crate) fn skipping_damage(self) -> Self {
        Self { losses: Some(Arc::default()), ..self }
    }

    /// Returns what has been lost so far, or `None` unless this handle skips damaged chunks.
    pub(crate) fn losses(&self) -> Option<&Mutex<Losses>> {
        self.losses.as_deref()
    }

    /// Returns whether a restore goes on after a read has failed with `error`.
    pub(crate) fn skips(&self, error: &Error) -> bool {
        self.losses.is_some() && error.is_damage()
    }

    /// If the restore [skips](Self::skips) `error`, records the loss, with `lost` as the
    /// description of what is missing. Otherwise returns the error.
    pub(crate) fn skip(&self, error: Error, lost: impl Into<String>) -> Result<(), Error> {
        let Some(losses) = self.losses().filter(|_| error.is_damage()) else { return Err(error) };
        losses.lock().add_file(&error, lost.into());
        Ok(())
    }

    /// Returns the key's id in hex.
    pub(crate) fn key_id(&self) -> String {
        hex::encode(self.key.id())
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the total size of a backup's chunks, and the size of those that were newly written
    /// through this handle.
    pub(crate) fn totals(&self, manifest: &Manifest) -> Result<BackupTotals, Error> {
        let mut sizes = BTreeMap::new();
        self.visit_chunks([manifest], |chunk| _ = sizes.insert(chunk.name, chunk.bytes))?;
        let activity = self.activity.lock();
        let new = activity.written.iter().filter_map(|name| sizes.get(name));
        Ok(BackupTotals {
            chunks: sizes.len() as u64,
            bytes: sizes.values().sum(),
            new_chunks: new.clone().count() as u64,
            new_bytes: new.sum(),
        })
    }

    /// Creates the directory if needed and locks it exclusively.
    pub(crate) fn lock(&self) -> Result<FileLock, Error> {
        fs::create_dir_all(&self.root).map_err(Error::io(&self.root))?;
        let path = self.root.join(LOCK_FILE);
        let mut options = OpenOptions::new();
        let file = options.create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(Error::io(&path))?;
        FileLock::try_acquire(file).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => Error::Busy,
            _ => Error::io(path)(error),
        })
    }

    /// Compresses, encrypts and stores a chunk, unless an intact copy exists.
    pub(crate) fn put(&self, chunk: &Chunk) -> Result<ChunkRef, Error> {
        let plaintext = compress(chunk).map_err(Error::io(&self.root))?;
        let name = ChunkName(self.key.chunk_id(&plaintext));
        let ciphertext = self.key.seal(&name.0, &plaintext);
        let bytes = ciphertext.len() as u64;
        assert!(bytes <= CHUNK_BYTES_MAX, "a chunk must not exceed the maximum size");
        let path = self.chunk_path(name);
        // Encryption is deterministic, so an intact file with this name must equal `ciphertext`. A
        // file with any other content is corrupt.
        let is_stored = || fs::read(&path).is_ok_and(|stored| stored == ciphertext);
        if !is_stored() {
            self.check_free_space()?;
            self.write_atomically(&path, &ciphertext)?;
            if !is_stored() {
                let error =
                    std::io::Error::other("it does not read back as written: check the disk");
                return Err(Error::io(&path)(error));
            }
            self.activity.lock().written.insert(name);
        }
        // Sync the chunk's directory even if the chunk was already stored. An earlier attempt may
        // have written the file and crashed before syncing the directory.
        self.activity.lock().unsynced_dirs.extend(path.parent().map(Path::to_owned));
        self.unmark(name)?;
        Ok(ChunkRef { name, bytes, sha256: sha256(&ciphertext) })
    }

    /// Reads a chunk. If that succeeds, removes the marker that flags the chunk as damaged.
    pub(crate) fn unmark_if_intact(&self, chunk: &DataChunkRef) -> Result<(), Error> {
        self.read(chunk)?;
        self.unmark(chunk.name)
    }

    fn unmark(&self, name: ChunkName) -> Result<(), Error> {
        let marker = self.marker_path(name);
        if marker.exists() {
            fs::remove_file(&marker).map_err(Error::io(&marker))?;
        }
        Ok(())
    }

    /// Fails unless a chunk exists with the right length and is not marked as damaged. Does not
    /// read it.
    pub(crate) fn check_chunk(&self, chunk: &DataChunkRef) -> Result<(), Error> {
        let path = self.chunk_path(chunk.name);
        if fs::metadata(&path).map_err(Error::io(&path))?.len() != chunk.bytes {
            return Err(Error::damaged(path, "its length has changed"));
        }
        if self.marker_path(chunk.name).exists() {
            return Err(Error::damaged(path, "an earlier read failed"));
        }
        Ok(())
    }

    fn check_free_space(&self) -> Result<(), Error> {
        let disk = FsDisk::open_allowing_network_fs(&self.root)?;
        let is_low = |space: store::disk::DiskSpace| {
            space.free_bytes < MIN_FREE_BYTES.min(space.total_bytes / MIN_FREE_DIVISOR)
        };
        if disk.space().is_some_and(is_low) {
            return Err(Error::DiskFull { path: self.root.clone() });
        }
        Ok(())
    }

    fn write_atomically(&self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        let dir = path.parent().expect("a backup file has a parent directory");
        fs::create_dir_all(dir).map_err(Error::io(dir))?;
        let temp_path = path.with_extension(&TEMP_SUFFIX[1..]);
        let written = File::create(&temp_path).and_then(|mut file| {
            #[cfg(test)]
            self.count_write()?;
            file.write_all(bytes)?;
            file.sync_data()
        });
        let renamed = written.and_then(|()| fs::rename(&temp_path, path));
        if let Err(error) = renamed {
            // Best effort: pruning removes a leftover file, and the original error is the one to
            // report.
            let _ = fs::remove_file(&temp_path);
            return Err(match error.kind() {
                ErrorKind::StorageFull => Error::DiskFull { path: self.root.clone() },
                _ => Error::io(path)(error),
            });
        }
        self.activity.lock().unsynced_dirs.insert(dir.to_owned());
        Ok(())
    }

    /// Fsyncs the directories of all files written so far.
    fn sync_dirs(&self) -> Result<(), Error> {
        let parents = [self.root.clone(), self.root.join(CHUNKS_DIR)];
        let dirs =
            std::mem::take(&mut self.activity.lock().unsynced_dirs).into_iter().chain(parents);
        for dir in dirs.filter(|dir| dir.exists()) {
            File::open(&dir).and_then(|file| file.sync_all()).map_err(Error::io(&dir))?;
        }
        Ok(())
    }

    /// Makes the chunks durable, then writes the manifest's MAC and the manifest. The backup exists
    /// from then on.
    pub(crate) fn publish(&self, manifest: &Manifest) -> Result<(), Error> {
        self.sync_dirs()?;
        let dir = self.root.join(manifest.id.as_str());
        let bytes = encode_manifest(manifest);
        if bytes.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(Error::Refused("the manifest exceeds the maximum size".into()));
        }
        let mac = hex::encode(self.key.mac(&bytes));
        self.write_atomically(&dir.join(MAC_FILE), mac.as_bytes())?;
        self.write_atomically(&dir.join(MANIFEST_FILE), &bytes)?;
        self.sync_dirs()
    }

    /// Reads a backup's manifest and authenticates it with the key.
    pub(crate) fn read_manifest(&self, id: &BackupId) -> Result<Manifest, Error> {
        let dir = self.root.join(id.as_str());
        let path = dir.join(MANIFEST_FILE);
        let bytes = match read_bounded(&path, MANIFEST_BYTES_MAX) {
            Err(Error::Io { source, .. }) if is_absent(&source) => {
                return Err(Error::NotFound { dir: self.root.clone(), wanted: id.to_string() });
            }
            result => result?,
        };
        let manifest = decode_manifest(&bytes).map_err(Error::from_manifest_decode(&path))?;
        let manifest = check_id(manifest, id, &path)?;
        if manifest.key != self.key_id() {
            let backup = id.to_string();
            let found = self.key_id();
            return Err(Error::WrongKey { backup, wanted: manifest.key, found });
        }
        let mac_path = dir.join(MAC_FILE);
        let stored_mac = match fs::read(&mac_path) {
            Err(error) if is_absent(&error) => return Err(Error::damaged(&mac_path, error)),
            result => result.map_err(Error::io(&mac_path))?,
        };
        let text = String::from_utf8_lossy(&stored_mac);
        let mac = text.trim().parse::<ChunkName>().map_err(|e| Error::damaged(&mac_path, e))?;
        if !self.key.verify_mac(&bytes, &mac.0) {
            return Err(Error::damaged(&path, "its MAC does not match"));
        }
        Ok(manifest)
    }

    /// Reads, verifies and decrypts a chunk that a manifest references directly.
    ///
    /// Unlike [`Self::read`], it also compares the chunk's SHA-256 with the one in the manifest.
    ///
    /// It never marks a chunk as damaged. That mark keeps later backups from reusing a damaged
    /// chunk without reading it. A chunk that a manifest references directly is always read before
    /// it is reused, so it needs no mark.
    pub(crate) fn get(&self, chunk: &ChunkRef) -> Result<Chunk, Error> {
        let ciphertext = self.read_ciphertext(chunk.name, chunk.bytes)?;
        if sha256(&ciphertext) != chunk.sha256 {
            return Err(Error::damaged(
                self.chunk_path(chunk.name),
                "its SHA-256 does not match the manifest",
            ));
        }
        self.decrypt(chunk.name, &ciphertext)
    }

    /// Reads, verifies and decrypts a chunk that another chunk references. Such a reference has no
    /// SHA-256.
    ///
    /// Later backups reuse such chunks without reading them, and would not notice any damage. So if
    /// this handle belongs to a `PacedRepository` and finds the chunk damaged, it marks the chunk.
    pub(crate) fn read(&self, chunk: &DataChunkRef) -> Result<Chunk, Error> {
        let ciphertext = self.read_ciphertext(chunk.name, chunk.bytes);
        let result = ciphertext.and_then(|ciphertext| self.decrypt(chunk.name, &ciphertext));
        // A missing chunk needs no mark, and its directory may be missing too.
        if self.marks_damage
            && result.as_ref().is_err_and(Error::is_damage)
            && self.chunk_path(chunk.name).exists()
        {
            let marker = self.marker_path(chunk.name);
            File::create(&marker).map_err(Error::io(&marker))?;
        }
        result
    }

    /// Reads a chunk of asset data.
    pub(crate) fn read_data_chunk(&self, chunk: &DataChunkRef) -> Result<Bytes, Error> {
        match self.read(chunk)? {
            Chunk::AssetData(bytes) => Ok(bytes),
            _ => Err(self.wrong_kind(chunk.name, "asset data")),
        }
    }

    /// Reads a part of a layer.
    pub(crate) fn read_changes(
        &self,
        chunk: &DataChunkRef,
    ) -> Result<Vec<(Bytes, Option<Bytes>)>, Error> {
        match self.read(chunk)? {
            Chunk::Changes(changes) => Ok(changes),
            _ => Err(self.wrong_kind(chunk.name, "rows")),
        }
    }

    /// Reads a part of a layer's index.
    pub(crate) fn read_index(&self, chunk: &ChunkRef) -> Result<Vec<IndexEntry>, Error> {
        match self.get(chunk)? {
            Chunk::Index(entries) => Ok(entries),
            _ => Err(self.wrong_kind(chunk.name, "an index")),
        }
    }

    /// Returns the chunks of a backup's asset list.
    pub(crate) fn asset_list_chunks(
        &self,
        manifest: &Manifest,
    ) -> Result<Vec<DataChunkRef>, Error> {
        let mut chunks: Vec<_> = manifest.assets.chunks.iter().copied().map(Into::into).collect();
        for index in manifest.assets.layers.iter().flatten() {
            chunks.extend(self.read_index(index)?.iter().map(|entry| entry.chunk));
        }
        Ok(chunks)
    }

    /// Reads a part of an asset list.
    pub(crate) fn read_assets(&self, chunk: &DataChunkRef) -> Result<Vec<StoredAsset>, Error> {
        match self.read(chunk)? {
            Chunk::Changes(entries) => {
                let values = entries.iter().filter_map(|(_, value)| value.as_deref());
                let assets: Result<_, _> = values.map(decode_stored_asset).collect();
                assets.map_err(|error| Error::damaged(self.chunk_path(chunk.name), error))
            }
            _ => Err(self.wrong_kind(chunk.name, "an asset list")),
        }
    }

    fn wrong_kind(&self, name: ChunkName, expected: &str) -> Error {
        Error::damaged(self.chunk_path(name), format!("it does not contain {expected}"))
    }

    fn read_ciphertext(&self, name: ChunkName, bytes: u64) -> Result<Vec<u8>, Error> {
        let path = self.chunk_path(name);
        let ciphertext = match read_bounded(&path, CHUNK_BYTES_MAX) {
            Err(Error::Io { source, .. }) if is_absent(&source) => {
                return Err(Error::Damaged { what: format!("{} is missing", path.display()) });
            }
            result => result?,
        };
        self.activity.lock().bytes_read += ciphertext.len();
        if ciphertext.len() as u64 != bytes {
            let found = format!("it has {} bytes instead of {bytes}", ciphertext.len());
            return Err(Error::damaged(path, found));
        }
        Ok(ciphertext)
    }

    fn decrypt(&self, name: ChunkName, ciphertext: &[u8]) -> Result<Chunk, Error> {
        let damaged = |what: &dyn std::fmt::Display| Error::damaged(self.chunk_path(name), what);
        let plaintext = self.key.open(&name.0, ciphertext).map_err(|error| damaged(&error))?;
        let encoded = decompress(plaintext).map_err(|error| damaged(&error))?;
        decode_chunk(encoded).map_err(|error| damaged(&error))
    }

    /// Removes backups that were made with this key until `keep` remain, and then removes every
    /// unreferenced chunk. Returns the number of backups removed. The caller must hold the lock.
    ///
    /// Backups are removed in this order:
    ///
    /// 1. Those dated after `now_ms`, which were taken while a clock was ahead. Until their date
    ///    arrives, they would count as the newest and displace backups that are really more recent.
    /// 2. The oldest one whose successor was taken less than `min_gap_ms` later, so that a burst of
    ///    backups does not displace a week of history.
    /// 3. The oldest.
    pub(crate) fn prune(&self, keep: usize, min_gap_ms: u64, now_ms: u64) -> Result<usize, Error> {
        let ids = list_ids(&self.root)?;
        let (mut readable, unreadable): (Vec<_>, Vec<_>) = ids
            .iter()
            .map(|id| (id, self.read_manifest(id)))
            .partition(|(_, result)| result.is_ok());
        let surplus = readable.len().saturating_sub(keep);
        readable.sort_by_key(|(_, result)| effective_time_ms(result) <= now_ms);
        let ahead = readable.partition_point(|(_, result)| effective_time_ms(result) > now_ms);
        let times: Vec<u64> =
            readable[ahead..].iter().map(|(_, result)| effective_time_ms(result)).collect();
        if let Some(crowded) = first_closely_followed(&times, min_gap_ms) {
            readable[ahead..=ahead + crowded].rotate_right(1);
        }
        for (id, _) in &readable[..surplus] {
            let dir = self.root.join(id.as_str());
            // Remove the manifest first, so a crash never leaves a backup without its chunks.
            let manifest = dir.join(MANIFEST_FILE);
            fs::remove_file(&manifest).map_err(Error::io(&manifest))?;
            fs::remove_dir_all(&dir).map_err(Error::io(&dir))?;
        }
        if !unreadable.is_empty() {
            tracing::warn!(
                backups = unreadable.len(),
                "the backup directory has backups that this key cannot read: not removing any \
                 chunks"
            );
            return Ok(surplus);
        }
        if surplus > 0 {
            let retained =
                readable[surplus..].iter().filter_map(|(_, result)| result.as_ref().ok());
            self.remove_unreferenced(retained)?;
        }
        Ok(surplus)
    }

    /// Like [`Self::prune`], for the backups that started before `before_ms`.
    pub(crate) fn prune_before(&self, before_ms: u64) -> Result<usize, Error> {
        let readable = self.readable_manifests()?;
        let kept = readable.iter().filter(|it| it.started_at_ms >= before_ms).count();
        // Remove unreferenced chunks even if no backup is pruned now. An earlier crash just after
        // the removal of a manifest may have left its chunks behind.
        if kept == list_ids(&self.root)?.len() && self.root.join(CHUNKS_DIR).exists() {
            self.remove_unreferenced(&readable)?;
        }
        self.prune(kept, 0, u64::MAX)
    }

    /// Returns the manifests that the key authenticates, oldest first.
    pub(crate) fn readable_manifests(&self) -> Result<Vec<Manifest>, Error> {
        Ok(list_ids(&self.root)?.iter().filter_map(|id| self.read_manifest(id).ok()).collect())
    }

    /// Returns the newest manifest that the key authenticates.
    pub(crate) fn newest_manifest(&self) -> Result<Option<Manifest>, Error> {
        Ok(list_ids(&self.root)?.iter().rev().find_map(|id| self.read_manifest(id).ok()))
    }

    /// Calls `visit` at least once for each chunk that these backups need. Reads only their indexes
    /// and asset lists.
    pub(crate) fn visit_chunks<'a>(
        &self,
        manifests: impl IntoIterator<Item = &'a Manifest>,
        visit: impl FnMut(DataChunkRef),
    ) -> Result<(), Error> {
        self.visit_reachable_chunks(manifests, visit).into_iter().next().map_or(Ok(()), Err)
    }

    /// Like [`Self::visit_chunks`], but skips an index or asset list that cannot be read, instead
    /// of failing. Returns the errors of those that it skipped.
    pub(crate) fn visit_reachable_chunks<'a>(
        &self,
        manifests: impl IntoIterator<Item = &'a Manifest>,
        mut visit: impl FnMut(DataChunkRef),
    ) -> Vec<Error> {
        let mut errors = Vec::new();
        let mut read = BTreeSet::new();
        for manifest in manifests {
            manifest.chunks().for_each(|chunk| visit((*chunk).into()));
            for index in manifest.shard_layers().flatten() {
                if read.insert(index.name) {
                    or_empty(self.read_index(index), &mut errors)
                        .iter()
                        .for_each(|entry| visit(entry.chunk));
                }
            }
            for list in or_empty(self.asset_list_chunks(manifest), &mut errors) {
                if read.insert(list.name) {
                    visit(list);
                    let assets = or_empty(self.read_assets(&list), &mut errors).into_iter();
                    assets.filter_map(|asset| asset.chunks).flatten().for_each(&mut visit);
                }
            }
        }
        errors
    }

    /// Returns the chunks that any backup needs. Fails if a manifest or an index is unreadable.
    pub(crate) fn referenced_chunks(&self) -> Result<BTreeSet<ChunkName>, Error> {
        let manifests: Result<Vec<Manifest>, Error> =
            list_ids(&self.root)?.iter().map(|id| self.read_manifest(id)).collect();
        let mut names = BTreeSet::new();
        self.visit_chunks(&manifests?, |chunk| _ = names.insert(chunk.name))?;
        Ok(names)
    }

    /// Returns the chunks that this handle has written. A chunk for which an intact copy already
    /// existed is not included.
    pub(crate) fn written_chunks(&self) -> BTreeSet<ChunkName> {
        self.activity.lock().written.clone()
    }

    /// Removes the chunks written since [`Self::written_chunks`] returned `earlier`.
    pub(crate) fn remove_written_since(&self, earlier: &BTreeSet<ChunkName>) -> Result<(), Error> {
        for name in self.written_chunks().difference(earlier) {
            let path = self.chunk_path(*name);
            fs::remove_file(&path).map_err(Error::io(&path))?;
            self.activity.lock().written.remove(name);
        }
        Ok(())
    }

    fn remove_unreferenced<'a>(
        &self,
        retained: impl IntoIterator<Item = &'a Manifest>,
    ) -> Result<(), Error> {
        let mut keep = BTreeSet::new();
        if let Err(error) = self.visit_chunks(retained, |chunk| _ = keep.insert(chunk.name)) {
            tracing::warn!(%error, "cannot tell which chunks a backup needs: not removing any chunks");
            return Ok(());
        }
        let root = self.root.join(CHUNKS_DIR);
        for dir in fs::read_dir(&root).map_err(Error::io(&root))? {
            let dir = dir.map_err(Error::io(&root))?.path();
            for file in fs::read_dir(&dir).map_err(Error::io(&dir))? {
                let path = file.map_err(Error::io(&dir))?.path();
                let name = path.file_name().and_then(|name| name.to_str());
                let is_garbage = name.is_some_and(|name| {
                    name.ends_with(TEMP_SUFFIX)
                        || name
                            .trim_end_matches(DAMAGED_SUFFIX)
                            .parse()
                            .is_ok_and(|name: ChunkName| !keep.contains(&name))
                });
                if is_garbage {
                    fs::remove_file(&path).map_err(Error::io(&path))?;
                }
            }
        }
        Ok(())
    }

    fn marker_path(&self, name: ChunkName) -> PathBuf {
        self.chunk_path(name).with_extension(&DAMAGED_SUFFIX[1..])
    }

    pub(crate) fn chunk_path(&self, name: ChunkName) -> PathBuf {
        let name = name.to_string();
        self.root.join(CHUNKS_DIR).join(&name[..2]).join(name)
    }
}

/// Returns when a backup was taken: the earlier of its start time and its end time.
///
/// The start time alone can be too late. It is taken from the log archive, whose times never go
/// back. If a clock was once ahead, the archive has times in the future, and later start times
/// continue from those, a millisecond apart. End times always come from the current clock.
fn effective_time_ms(result: &Result<Manifest, Error>) -> u64 {
    result.as_ref().map_or(0, |manifest| manifest.started_at_ms.min(manifest.ended_at_ms))
}

/// Picks a backup to prune from a burst: returns the index of the first of `times` (oldest first)
/// whose successor is less than `min_gap_ms` later.
///
/// Never selects one of the last two backups, because the log archive is retained for those.
fn first_closely_followed(times: &[u64], min_gap_ms: u64) -> Option<usize> {
    let (_, older) = times.split_last()?;
    older.windows(2).position(|pair| pair[1].abs_diff(pair[0]) < min_gap_ms)
}

/// Encodes a chunk and compresses it.
///
/// Two kinds of chunk are not compressed: asset data, because most of it is compressed already, and
/// log entries, because they are kept only briefly.
fn compress(chunk: &Chunk) -> std::io::Result<Bytes> {
    let encoded = encode_chunk(chunk);
    if matches!(chunk, Chunk::AssetData(_) | Chunk::Entries(_)) {
        return Ok(encoded);
    }
    let frame = zstd::bulk::compress(&encoded, ZSTD_LEVEL)?;
    Ok([&[KIND_COMPRESSED], &frame[..]].concat().into())
}

/// Decompresses a chunk. The output is cut off one byte past the maximum size of a chunk, so that
/// decoding then refuses an oversized one.
fn decompress(plaintext: Bytes) -> std::io::Result<Bytes> {
    let [KIND_COMPRESSED, frame @ ..] = &plaintext[..] else { return Ok(plaintext) };
    let mut encoded = Vec::new();
    zstd::Decoder::with_buffer(frame)?.take(CHUNK_BYTES_MAX + 1).read_to_end(&mut encoded)?;
    Ok(encoded.into())
}

fn sha256(bytes: &[u8]) -> ChunkName {
    ChunkName(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Reads a file, and reports it as damaged if it is longer than `bytes_max`.
fn read_bounded(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let result = File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes));
    result.map_err(Error::io(path))?;
    if bytes.len() as u64 > bytes_max {
        return Err(Error::damaged(path, "it exceeds the maximum file size"));
    }
    Ok(bytes)
}

#[cfg(test)]
pub(crate) mod tests;
