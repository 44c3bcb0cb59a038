//! Mirrors the backup directory to an object store, so backups survive the loss of the machine.
//!
//! As in the directory, a backup exists in the mirror when its manifest does: the manifest is
//! uploaded last and deleted first. Files that are already there are not sent again, because chunks
//! are content-addressed and manifests are immutable. A fetched copy is checked by `verify` like
//! any other directory.
//!
//! Each node has its own backup directory and therefore its own mirror. Unrelated objects are never
//! touched. The log archive has the same layout as a backup directory and is mirrored in the same
//! way.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use assets::objects::{self, ObjectStoreClient};
use bytes::Bytes;
use futures::stream::StreamExt as _;
use proto::backup::{BackupId, CHUNK_BYTES_MAX, ChunkName, DataChunkRef, MANIFEST_BYTES_MAX};
use runtime::blocking::blocking;
use runtime::config::ObjectStoreConfig;

use super::Error;
use super::repository::{
    ARCHIVE_DIR, BackupRepository, CHUNKS_DIR, MAC_FILE, MANIFEST_FILE, list_ids,
};

/// The result of a transfer to or from the mirror.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransferStats {
    /// Number of files uploaded or downloaded.
    pub files: usize,
    /// Their total size in bytes.
    pub bytes: u64,
    /// Number of files deleted from the mirror.
    pub removed: usize,
}

/// File sizes by relative path.
pub(crate) type FileIndex = BTreeMap<String, u64>;

/// The kinds of file in a backup directory, in upload order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FileKind {
    Chunk,
    Mac,
    Manifest,
}

/// Classifies a relative path. Returns `None` if it is not a backup file.
fn file_kind(name: &str) -> Option<FileKind> {
    let mut parts = name.split('/');
    let kind = match (parts.next()?, parts.next()?, parts.next()) {
        (CHUNKS_DIR, prefix, Some(chunk)) => {
            let is_valid = chunk.parse::<ChunkName>().is_ok()
                && chunk.starts_with(prefix)
                && prefix.len() == 2;
            is_valid.then_some(FileKind::Chunk)
        }
        (id, file, None) if id != CHUNKS_DIR => {
            id.parse::<BackupId>().ok()?;
            match file {
                MAC_FILE => Some(FileKind::Mac),
                MANIFEST_FILE => Some(FileKind::Manifest),
                _ => None,
            }
        }
        _ => None,
    };
    kind.filter(|_| parts.next().is_none())
}

fn chunk_name(path: &str) -> Option<ChunkName> {
    path.rsplit_once('/')?.1.parse().ok()
}

/// Lists the backup files under `root`. Skips the log archive, which is mirrored separately and may
/// change concurrently.
fn list_local(root: &Path) -> Result<FileIndex, Error> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        let path = root.join(&dir);
        for entry in fs::read_dir(&path).map_err(Error::io(&path))? {
            let entry = entry.map_err(Error::io(&path))?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let name = if dir.is_empty() { name } else { format!("{dir}/{name}") };
            let metadata = entry.metadata().map_err(Error::io(entry.path()))?;
            if metadata.is_dir() {
                dirs.extend((name != ARCHIVE_DIR).then_some(name));
            } else if file_kind(&name).is_some() {
                found.insert(name, metadata.len());
            }
        }
    }
    Ok(found)
}

/// Lists the backup files in the mirror.
async fn list_remote(objects: &ObjectStoreClient) -> Result<FileIndex, Error> {
    let mut listing = objects.list();
    let mut index = BTreeMap::new();
    while let Some(object) = listing.next().await {
        let object = object.map_err(from_object_error)?;
        if file_kind(&object.name).is_some() {
            index.insert(object.name, object.bytes);
        }
    }
    Ok(index)
}

/// Sorts names so that each file comes after the files it depends on.
fn in_upload_order<'a>(names: impl Iterator<Item = &'a String>) -> Vec<&'a String> {
    let mut names: Vec<_> = names.collect();
    names.sort_by_key(|name| file_kind(name));
    names
}

/// Synchronizes the mirror with `repo`. The caller must hold the directory's lock.
///
/// If a backup needs a chunk that is damaged or missing locally, the mirror's copy of that chunk is
/// kept.
///
/// `cached` lists the files that the mirror had after the previous call. If it is `None`, the
/// object store is asked for a listing, which is slow for a large mirror.
pub(crate) async fn push(
    repo: &BackupRepository,
    objects: &ObjectStoreClient,
    cached: &mut Option<FileIndex>,
) -> Result<TransferStats, Error> {
    let root = repo.root().to_owned();
    let local_root = root.clone();
    let local = blocking(move || list_local(&local_root)).await?;
    // Move the listing out of `cached`. If this call fails, `cached` stays empty, and the next call
    // lists the object store again.
    let mut remote = match cached.take() {
        Some(cached) => cached,
        None => list_remote(objects).await?,
    };
    let mut stats = TransferStats::default();
    for name in in_upload_order(local.keys().filter(|name| remote.get(*name) != local.get(*name))) {
        // Check a chunk before uploading it, because a damaged copy in the mirror would never be
        // replaced. The mirror compares files only by length, and a later repair of the local chunk
        // does not change its length.
        if let Some(chunk) = chunk_name(name) {
            let chunk = DataChunkRef { name: chunk, bytes: local[name] };
            let is_mirrored = remote.contains_key(name);
            let repo = repo.clone();
            if let Err(error) = blocking(move || check_upload(&repo, &chunk, is_mirrored)).await {
                tracing::warn!(%error, "not copying an unreadable chunk to the object store");
                continue;
            }
        }
        let path = root.join(name);
        let bytes = blocking(move || fs::read(&path).map_err(Error::io(&path))).await?;
        let length = bytes.len() as u64;
        let bytes = futures::stream::iter([Ok(Bytes::from(bytes))]).boxed();
        objects.put(name, length, bytes).await.map_err(from_object_error)?;
        remote.insert(name.clone(), length);
        stats.files += 1;
        stats.bytes += length;
    }
    let obsolete = in_upload_order(remote.keys().filter(|name| !local.contains_key(*name)));
    let mut obsolete: Vec<String> = obsolete.into_iter().rev().cloned().collect();
    if obsolete.iter().any(|name| chunk_name(name).is_some()) {
        let repo = repo.clone();
        let needed = blocking(move || repo.referenced_chunks()).await;
        if let Err(error) = &needed {
            tracing::warn!(%error, "cannot tell which chunks are needed: the mirror keeps all");
        }
        let is_unused = |chunk: ChunkName| needed.as_ref().is_ok_and(|it| !it.contains(&chunk));
        obsolete.retain(|name| chunk_name(name).is_none_or(is_unused));
    }
    for name in obsolete {
        objects.remove(&name).await.map_err(from_object_error)?;
        remote.remove(&name);
        stats.removed += 1;
    }
    *cached = Some(remote);
    Ok(stats)
}

/// Checks a chunk before it is uploaded, and fails if it is damaged.
///
/// A chunk that cannot be read with the repository's key is not necessarily damaged: it may belong
/// to a backup that uses another key. An unreadable chunk therefore passes the check if both of
/// these hold:
///
/// - The directory has a backup whose manifest cannot be read either.
/// - The mirror has no copy of the chunk yet, so the upload overwrites nothing.
fn check_upload(
    repo: &BackupRepository,
    chunk: &DataChunkRef,
    is_mirrored: bool,
) -> Result<(), Error> {
    let Err(error) = repo.read(chunk) else { return Ok(()) };
    let has_unreadable_backup = repo.readable_manifests()?.len() < list_ids(repo.root())?.len();
    if has_unreadable_backup && !is_mirrored { Ok(()) } else { Err(error) }
}

/// Downloads the mirror at `url` into `root`, which must be empty or absent.
///
/// # Errors
/// If the object store cannot be read or holds no backup, or if `root` is not empty or cannot be
/// written.
pub async fn fetch(
    url: &str,
    settings: &ObjectStoreConfig,
    root: &Path,
) -> Result<TransferStats, Error> {
    let objects = ObjectStoreClient::open(url, settings).map_err(from_object_error)?;
    pull_all(objects, root).await
}

/// Downloads the backups and their log archive.
async fn pull_all(objects: ObjectStoreClient, root: &Path) -> Result<TransferStats, Error> {
    let backups = pull(&objects, root).await?;
    let archive = match pull(&objects.with_prefix(ARCHIVE_DIR), &root.join(ARCHIVE_DIR)).await {
        // There is no log archive.
        Err(Error::NotFound { .. }) => TransferStats::default(),
        archive => archive?,
    };
    Ok(TransferStats {
        files: backups.files + archive.files,
        bytes: backups.bytes + archive.bytes,
        removed: 0,
    })
}

async fn pull(objects: &ObjectStoreClient, root: &Path) -> Result<TransferStats, Error> {
    if fs::read_dir(root).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Error::NotEmpty { path: root.to_owned() });
    }
    let remote = list_remote(objects).await?;
    if remote.is_empty() {
        return Err(Error::NotFound {
            dir: root.to_owned(),
            wanted: "in the object store".to_owned(),
        });
    }
    let mut stats = TransferStats::default();
    for name in in_upload_order(remote.keys()) {
        let bytes = download(objects, name, remote[name]).await?;
        stats.files += 1;
        stats.bytes += bytes.len() as u64;
        let path = root.join(name);
        blocking(move || write_durably(&path, &bytes)).await?;
    }
    Ok(stats)
}

async fn download(objects: &ObjectStoreClient, name: &str, length: u64) -> Result<Vec<u8>, Error> {
    if length > CHUNK_BYTES_MAX.max(MANIFEST_BYTES_MAX) {
        return Err(Error::damaged(name, "it exceeds the maximum file size"));
    }
    let mut chunks = objects.read(name, 0..length).await.map_err(from_object_error)?;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        bytes.extend_from_slice(&chunk.map_err(from_object_error)?);
    }
    Ok(bytes)
}

fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let dir = path.parent().expect("a backup file has a parent directory");
    fs::create_dir_all(dir).map_err(Error::io(dir))?;
    fs::write(path, bytes).map_err(Error::io(path))?;
    fs::File::open(path).and_then(|file| file.sync_all()).map_err(Error::io(path))
}

fn from_object_error(error: objects::ObjectStoreError) -> Error {
    match error {
        objects::ObjectStoreError::InvalidConfig(what) => Error::Refused(what),
        error => Error::Unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: &str =
        "chunks/ab/abababababababababababababababababababababababababababababababab";
    const MAC_PATH: &str = "20261123T040000Z-n1/manifest.mark";
    const MANIFEST_PATH: &str = "20261123T040000Z-n1/manifest.json";

    fn write(root: &Path, name: &str, text: &str) {
        write_durably(&root.join(name), text.as_bytes()).expect("written");
    }

    async fn names(objects: &ObjectStoreClient) -> Vec<String> {
        list_remote(objects).await.expect("listed").into_keys().collect()
    }

    fn repo(root: &Path) -> BackupRepository {
        BackupRepository::new(root.to_owned(), &store::NodeKey::from_bytes([1; 32]))
    }

    #[tokio::test]
    async fn local_damage_does_not_reach_the_mirror() {
        let dir = tempfile::tempdir().unwrap();
        let repo = repo(dir.path());
        let chunk = repo.put(&proto::backup::Chunk::AssetData(vec![1].into())).unwrap();
        crate::repository::tests::backup_at(&repo, "1", vec![chunk], 1, 2);
        let objects = ObjectStoreClient::in_memory();
        push(&repo, &objects, &mut None).await.unwrap();
        fs::write(repo.chunk_path(chunk.name), [0; 20]).unwrap();
        assert_eq!(push(&repo, &objects, &mut None).await.unwrap().files, 0);
        fs::remove_file(repo.chunk_path(chunk.name)).unwrap();
        assert_eq!(push(&repo, &objects, &mut None).await.unwrap().removed, 0);
    }

    #[tokio::test]
    async fn chunk_that_is_damaged_before_its_upload_is_mirrored_once_it_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let repo = repo(dir.path());
        let data = proto::backup::Chunk::AssetData(vec![1].into());
        let chunk = repo.put(&data).unwrap();
        crate::repository::tests::backup_at(&repo, "1", vec![chunk], 1, 2);
        fs::write(repo.chunk_path(chunk.name), vec![0; chunk.bytes as usize]).unwrap();
        let objects = ObjectStoreClient::in_memory();
        push(&repo, &objects, &mut None).await.unwrap();
        repo.put(&data).unwrap();
        push(&repo, &objects, &mut None).await.unwrap();
        let fetched = tempfile::tempdir().unwrap();
        pull(&objects, fetched.path()).await.unwrap();
        assert_eq!(self::repo(fetched.path()).get(&chunk).unwrap(), data);
    }

    #[test]
    fn only_backup_files_are_mirrored_and_the_manifest_goes_last() {
        let all = [MANIFEST_PATH.to_owned(), MAC_PATH.to_owned(), CHUNK.to_owned()];
        assert_eq!(in_upload_order(all.iter()), [CHUNK, MAC_PATH, MANIFEST_PATH]);
        for name in ["LOCK", "chunks/ab", "chunks/ab/x.part", "a/b/c/d", "../x/manifest.json", ""] {
            assert_eq!(file_kind(name), None, "{name}");
        }
        assert_eq!(file_kind(&format!("{CHUNK}/more")), None);
        assert_eq!(file_kind(&CHUNK.replace("/ab/", "/cd/")), None);
    }

    #[tokio::test]
    async fn mirror_follows_the_directory_and_round_trips() {
        let dir = tempfile::tempdir().expect("one");
        let fetched_dir = tempfile::tempdir().expect("one");
        let root = dir.path();
        let objects = ObjectStoreClient::in_memory();
        for (name, text) in
            [(CHUNK, "chunk"), (MAC_PATH, "mark"), (MANIFEST_PATH, "list"), ("LOCK", "")]
        {
            write(root, name, text);
        }
        let archive = root.join(ARCHIVE_DIR);
        write(&archive, MANIFEST_PATH, "stretch");
        let archive_objects = objects.clone().with_prefix(ARCHIVE_DIR);
        push(&repo(&archive), &archive_objects, &mut None).await.expect("copied");
        let mut cached = None;
        let stats = push(&repo(root), &objects, &mut cached).await.expect("copied");
        assert_eq!(stats, TransferStats { files: 3, bytes: 13, removed: 0 });
        for mut cached in [None, cached.clone()] {
            let again = push(&repo(root), &objects, &mut cached).await.expect("again");
            assert_eq!(again, TransferStats::default());
        }
        let fetched = pull_all(objects.clone(), fetched_dir.path()).await.expect("fetched");
        assert_eq!(fetched, TransferStats { files: 4, bytes: 20, removed: 0 });
        for name in [CHUNK, MAC_PATH, MANIFEST_PATH, &format!("{ARCHIVE_DIR}/{MANIFEST_PATH}")] {
            let read = |root: &Path| fs::read(root.join(name)).expect("present");
            assert_eq!(read(fetched_dir.path()), read(root));
        }
        let error =
            pull(&objects, fetched_dir.path()).await.expect_err("the directory is not empty");
        assert!(matches!(error, Error::NotEmpty { .. }), "{error}");

        let other = futures::stream::iter([Ok(Bytes::from_static(b"x"))]).boxed();
        objects.put("somebody/else", 1, other).await.expect("put");
        fs::remove_file(root.join(MANIFEST_PATH)).expect("removed");
        fs::remove_file(root.join(MAC_PATH)).expect("removed");
        let stats = push(&repo(root), &objects, &mut cached).await.expect("copied");
        assert_eq!(stats, TransferStats { files: 0, bytes: 0, removed: 2 });
        assert_eq!(names(&objects).await, [CHUNK]);
        assert_eq!(objects.list().count().await, 3, "unrelated objects and the log archive remain");
    }
}
