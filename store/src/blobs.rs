//! Blob store: large immutable files, addressed by name, written as a stream and read by range, so
//! that no blob is ever held in memory in full.
//!
//! Invariant: a blob appears under its name only after all its bytes are durable. Until then it is
//! a partial file under another name, which a restart discards unless the write was paused.
//!
//! A blob is stored in segments. Each segment is encrypted or, if there is no cipher, protected by
//! a CRC. The authentication tag or CRC also covers the blob's name and the segment's index. A
//! range can therefore be read on its own, and moved, modified or truncated data is detected.
//!
//! Blobs are spread over directories by the first two characters of their names, which keeps each
//! directory small enough to list.

mod dirs;
mod format;
mod writer;

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

pub use dirs::{BlobDirs, FsBlobDirs, SingleBlobDir};
pub use format::SEGMENT_BYTES;
pub use writer::BlobWriter;

use crate::disk::{Disk, DiskFile, ExecutionMode};
use crate::error::StoreError;
use crate::journal::RecordCipher;
use format::{BlobLayout, SegmentCodec, SegmentRole};
use writer::ActiveWrites;

/// Suffix of a partial file that is discarded after a restart.
const PARTIAL_SUFFIX: &str = ".part";
/// Suffix of a partial file that can be paused and resumed.
const RESUMABLE_SUFFIX: &str = ".paused";
/// Number of leading characters of a blob's name that select its directory.
const DIR_PREFIX_CHARS: usize = 2;

/// All blobs of a node. Cheap to clone. Methods may block on the disk: see
/// [`BlobStore::execution_mode`].
#[derive(Clone)]
pub struct BlobStore {
    dirs: Arc<dyn BlobDirs>,
    cipher: Option<Arc<dyn RecordCipher>>,
    next_writer_id: Arc<std::sync::atomic::AtomicU64>,
    active_writes: Arc<ActiveWrites>,
}

/// A finished blob, open for reading.
#[derive(Clone)]
pub struct Blob {
    file: Arc<dyn DiskFile>,
    codec: SegmentCodec,
    layout: BlobLayout,
}

impl BlobStore {
    /// Creates a store over `dirs`. Blobs are encrypted if a `cipher` is given.
    #[must_use]
    pub fn new(dirs: Arc<dyn BlobDirs>, cipher: Option<Arc<dyn RecordCipher>>) -> Self {
        Self { dirs, cipher, next_writer_id: Arc::default(), active_writes: Arc::default() }
    }

    /// Returns the disk's execution mode, which tells whether calls may block and so belong on a
    /// blocking thread.
    #[must_use]
    pub fn execution_mode(&self) -> ExecutionMode {
        self.dirs.execution_mode()
    }

    /// Opens a blob, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// If the disk fails or the file is not a valid blob.
    pub fn open(&self, name: &str) -> Result<Option<Blob>, StoreError> {
        let dir = self.dir_for(name)?;
        let file = match dir.open(name) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error("open", name, &error)),
        };
        let codec = self.codec_for(name);
        let length = file.len().map_err(|error| io_error("inspect", name, &error))?;
        let layout = codec.layout(length)?;
        codec.check_header(&*file)?;
        Ok(Some(Blob { file, codec, layout }))
    }

    /// Starts writing a blob. Several writers may write the same name concurrently; each publishes
    /// its blob atomically.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn create(&self, name: &str) -> Result<BlobWriter, StoreError> {
        let number = self.next_writer_id.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let file = format!("{name}.{number}{PARTIAL_SUFFIX}");
        BlobWriter::create(self.dir_for(name)?, self.codec_for(name), file, &self.active_writes)
    }

    /// Starts writing a blob that can be paused, and continued with [`BlobStore::resume`] even
    /// after a restart.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn create_resumable(&self, name: &str) -> Result<BlobWriter, StoreError> {
        let file = format!("{name}{RESUMABLE_SUFFIX}");
        BlobWriter::create(self.dir_for(name)?, self.codec_for(name), file, &self.active_writes)
    }

    /// Resumes a paused write, or returns `None` if there is none. Passes the data written so far
    /// to `on_data`, in order, and discards anything after the last intact segment.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn resume(
        &self,
        name: &str,
        on_data: impl FnMut(&[u8]),
    ) -> Result<Option<BlobWriter>, StoreError> {
        let file = format!("{name}{RESUMABLE_SUFFIX}");
        BlobWriter::resume(
            self.dir_for(name)?,
            self.codec_for(name),
            file,
            &self.active_writes,
            on_data,
        )
    }

    /// Removes a blob and any paused write of it. Succeeds if neither exists.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove(&self, name: &str) -> Result<(), StoreError> {
        let dir = self.dir_for(name)?;
        let paused = format!("{name}{RESUMABLE_SUFFIX}");
        for file in [name.to_owned(), writer::tail_file_name(&paused), paused] {
            match dir.remove(&file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(io_error("remove", name, &error));
                }
                _ => {}
            }
        }
        dir.sync_dir().map_err(|error| io_error("sync the directory of", name, &error))
    }

    /// Returns the names of all blobs, sorted. If there may be millions, iterate over
    /// [`BlobStore::dir_names`] instead.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn names(&self) -> Result<Vec<String>, StoreError> {
        let dirs = self.dir_names()?;
        let lists = dirs.iter().map(|dir| self.names_in(dir));
        Ok(lists.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Returns the names of the blob directories, sorted, for listing blobs one directory at a time
    /// with [`BlobStore::names_in`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn dir_names(&self) -> Result<Vec<String>, StoreError> {
        let mut dirs = self.dirs.names().map_err(|error| io_error("list", "", &error))?;
        dirs.retain(|name| name.len() == DIR_PREFIX_CHARS);
        Ok(dirs)
    }

    /// Returns the names of the blobs in one directory, sorted.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn names_in(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        let mut names = self.files_in(dir)?;
        names.retain(|name| !name.contains('.'));
        Ok(names)
    }

    /// Removes the partial files that earlier processes left behind and returns their number. If
    /// there may be millions of blobs, use [`BlobStore::remove_abandoned_in`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove_abandoned(&self) -> Result<usize, StoreError> {
        self.dir_names()?.iter().map(|dir| self.remove_abandoned_in(dir)).sum()
    }

    /// Removes the abandoned partial files in one directory and returns their number. Skips files
    /// that this store or its clones are still writing.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove_abandoned_in(&self, dir: &str) -> Result<usize, StoreError> {
        let disk = self.dirs.open_dir(dir).map_err(|error| io_error("open", dir, &error))?;
        let mut removed = 0;
        for name in self.files_in(dir)?.iter().filter(|name| name.ends_with(PARTIAL_SUFFIX)) {
            let result = self.active_writes.remove_if_abandoned(&*disk, name);
            removed += usize::from(result.map_err(|error| io_error("remove", name, &error))?);
        }
        Ok(removed)
    }

    fn files_in(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let listed = self.dirs.open_dir(prefix).and_then(|dir| dir.list());
        let mut names = listed.map_err(|error| io_error("list", prefix, &error))?;
        names.retain(|name| name.starts_with(prefix));
        Ok(names)
    }

    fn dir_for(&self, name: &str) -> Result<Arc<dyn Disk>, StoreError> {
        let is_valid_name =
            name.len() >= DIR_PREFIX_CHARS && name.bytes().all(|b| b.is_ascii_alphanumeric());
        assert!(
            is_valid_name,
            "blob names are alphanumeric and at least two characters long, got {name:?}"
        );
        self.dirs
            .open_dir(&name[..DIR_PREFIX_CHARS])
            .map_err(|error| io_error("open", name, &error))
    }

    fn codec_for(&self, name: &str) -> SegmentCodec {
        SegmentCodec { name: name.into(), cipher: self.cipher.clone() }
    }
}

impl Blob {
    /// Returns the blob's size in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.layout.bytes
    }

    /// Reads `length` bytes at `offset`.
    ///
    /// # Errors
    /// If the disk fails or the data is corrupt.
    ///
    /// # Panics
    /// If the range extends past the end of the blob.
    pub fn read(&self, offset: u64, length: usize) -> Result<Bytes, StoreError> {
        let end = offset + length as u64;
        assert!(
            end <= self.bytes(),
            "range {offset}..{end} exceeds the blob's {} bytes",
            self.bytes()
        );
        let mut buffer = BytesMut::with_capacity(length);
        let segment_bytes = SEGMENT_BYTES as u64;
        let mut position = offset;
        while position < end {
            let index = position / segment_bytes;
            let is_last = index + 1 == self.layout.segments;
            let role = if is_last { SegmentRole::Last } else { SegmentRole::Middle };
            let segment =
                self.codec.read(&*self.file, index, self.layout.segment_len(index), role)?;
            let from =
                usize::try_from(position % segment_bytes).expect("less than the segment size");
            let remaining = usize::try_from(end - position).unwrap_or(usize::MAX);
            let to = segment.len().min(from.saturating_add(remaining));
            buffer.extend_from_slice(&segment[from..to]);
            position += (to - from) as u64;
        }
        assert_eq!(buffer.len(), length, "read exactly the requested length");
        Ok(buffer.freeze())
    }
}

fn io_error(action: &'static str, name: &str, error: &io::Error) -> StoreError {
    StoreError::io_during(action, format!("assets/{name}"), error)
}

#[cfg(test)]
mod tests;
