//! Streaming writer for a blob. It buffers the last segment (up to 64 KiB) in memory until it knows
//! whether more data follows.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use parking_lot::Mutex;

use super::PARTIAL_SUFFIX;
use super::format::{BlobLayout, SEGMENT_BYTES, SegmentCodec, SegmentRole};
use crate::disk::{Disk, DiskFile, DiskSpace};
use crate::error::StoreError;

/// The number of segments written between two fsyncs (16 MiB). Without these periodic fsyncs, a
/// large blob would be flushed in one burst at its end, delaying all other fsyncs on the disk.
const SEGMENTS_PER_SYNC: u64 = 256;

/// Writes one blob to a partial file. Dropping a new writer without calling [`BlobWriter::finish`]
/// or [`BlobWriter::pause`] removes the file.
pub struct BlobWriter {
    dir: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    codec: SegmentCodec,
    name: String,
    /// Number of full segments written to the file.
    segments: u64,
    tail: Vec<u8>,
    keep_on_drop: bool,
    guard: ActiveWriteGuard,
}

/// The partial files that this process is writing. Any other partial file was abandoned by an
/// earlier process.
#[derive(Default)]
pub(super) struct ActiveWrites(Mutex<BTreeSet<String>>);

/// Protects a partial file from being removed as abandoned.
struct ActiveWriteGuard {
    active_writes: Arc<ActiveWrites>,
    file: String,
}

impl ActiveWrites {
    /// Records that this process is writing `file`. Call it before creating the file, because an
    /// unregistered partial file counts as abandoned and may be removed.
    fn register(self: &Arc<Self>, file: &str) -> ActiveWriteGuard {
        self.0.lock().insert(file.to_owned());
        ActiveWriteGuard { active_writes: Arc::clone(self), file: file.to_owned() }
    }

    /// Removes `file` unless this process is writing it. Returns whether it was removed.
    pub(super) fn remove_if_abandoned(&self, dir: &dyn Disk, file: &str) -> io::Result<bool> {
        // Hold the lock until the file is gone: a writer with this name could start concurrently.
        let active = self.0.lock();
        if active.contains(file) {
            return Ok(false);
        }
        match dir.remove(file) {
            // The file is gone because its write finished after the caller listed the directory.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            removed => removed.map(|()| true),
        }
    }
}

impl Drop for ActiveWriteGuard {
    fn drop(&mut self) {
        self.active_writes.0.lock().remove(&self.file);
    }
}

impl BlobWriter {
    pub(super) fn create(
        dir: Arc<dyn Disk>,
        codec: SegmentCodec,
        name: String,
        active_writes: &Arc<ActiveWrites>,
    ) -> Result<Self, StoreError> {
        let guard = active_writes.register(&name);
        let file = dir.create(&name).map_err(|error| codec.io_error("create", &error))?;
        file.write_at(&codec.header(), 0).map_err(|error| codec.io_error("write", &error))?;
        Ok(Self {
            dir,
            file,
            codec,
            name,
            segments: 0,
            tail: Vec::new(),
            keep_on_drop: false,
            guard,
        })
    }

    pub(super) fn resume(
        dir: Arc<dyn Disk>,
        codec: SegmentCodec,
        name: String,
        active_writes: &Arc<ActiveWrites>,
        mut on_data: impl FnMut(&[u8]),
    ) -> Result<Option<Self>, StoreError> {
        let guard = active_writes.register(&name);
        let file = match dir.open(&name) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(codec.io_error("open", &error)),
        };
        let length = file.len().map_err(|error| codec.io_error("inspect", &error))?;
        let mut writer = Self {
            dir,
            file,
            codec,
            name,
            segments: 0,
            tail: Vec::new(),
            keep_on_drop: true,
            guard,
        };
        // A file whose header never reached the disk counts as empty.
        if writer.codec.check_header(&*writer.file).is_err() {
            let header = writer.codec.header();
            writer
                .file
                .write_at(&header, 0)
                .map_err(|error| writer.codec.io_error("write", &error))?;
        }
        while let Some(segment) = writer.read_next_segment(length) {
            on_data(&segment);
            writer.segments += 1;
        }
        writer.tail = writer.read_paused_tail()?;
        on_data(&writer.tail);
        let end = writer.codec.segment_offset(writer.segments);
        writer.file.set_len(end).map_err(|error| writer.codec.io_error("truncate", &error))?;
        Ok(Some(writer))
    }

    /// Reads the next full segment, or returns `None` if it is incomplete or corrupt.
    fn read_next_segment(&self, length: u64) -> Option<Vec<u8>> {
        let end = self.codec.segment_offset(self.segments + 1);
        let read =
            || self.codec.read(&*self.file, self.segments, SEGMENT_BYTES, SegmentRole::Middle);
        if end <= length { read().ok() } else { None }
    }

    /// Reads the partial last segment that [`BlobWriter::pause`] saved. Returns no data if the main
    /// file has since grown past that segment.
    fn read_paused_tail(&self) -> Result<Vec<u8>, StoreError> {
        let failed = |error| self.codec.io_error("read", &error);
        let file = match self.dir.open(&tail_file_name(&self.name)) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(failed(error)),
        };
        let file_len = usize::try_from(file.len().map_err(failed)?).unwrap_or(usize::MAX);
        let length = file_len.saturating_sub(self.codec.overhead()).min(SEGMENT_BYTES);
        // The tail file may be a stale one from an earlier pause. A tail's tag or checksum covers
        // its segment index, so a stale tail fails verification and is treated as empty.
        Ok(self.codec.read_tail(&*file, self.segments, length).unwrap_or_default())
    }

    /// Returns the number of bytes written so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments * SEGMENT_BYTES as u64 + self.tail.len() as u64
    }

    /// Appends `bytes` to the blob.
    ///
    /// # Errors
    /// If the disk fails. The caller must not append after an error.
    pub fn append(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            if self.tail.len() == SEGMENT_BYTES {
                self.codec.write(&*self.file, self.segments, &self.tail, SegmentRole::Middle)?;
                self.segments += 1;
                self.tail.clear();
                if self.segments.is_multiple_of(SEGMENTS_PER_SYNC) {
                    self.file.sync_data().map_err(|error| self.codec.io_error("sync", &error))?;
                }
            }
            let available = SEGMENT_BYTES - self.tail.len();
            let (head, rest) = bytes.split_at(available.min(bytes.len()));
            self.tail.extend_from_slice(head);
            bytes = rest;
        }
        Ok(())
    }

    /// Like [`BlobWriter::append`], but fails while disk space is low. Meant for data that can be
    /// retried later, so that the remaining space is left for writes the node cannot postpone.
    ///
    /// # Errors
    /// If the disk fails or is low on space. The caller must not append after an error.
    pub fn append_unless_disk_low(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        if !bytes.is_empty() && self.dir.space().is_some_and(DiskSpace::is_low) {
            return Err(self.codec.io_error("write", &ErrorKind::StorageFull.into()));
        }
        self.append(bytes)
    }

    /// Makes everything written so far durable, so that the write can be resumed later, even after
    /// a restart.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn pause(&mut self) -> Result<(), StoreError> {
        self.sync()?;
        // Save the partial last segment (the tail) in a separate file, which is replaced
        // atomically. If the tail were saved in the main file, later appends would overwrite it.
        let name = tail_file_name(&self.name);
        let part = format!("{}{PARTIAL_SUFFIX}", tail_file_name(&self.name));
        let failed = |error| self.codec.io_error("write", &error);
        let _guard = self.guard.active_writes.register(&part);
        let file = self.dir.create(&part).map_err(failed)?;
        self.codec.write_tail(&*file, self.segments, &self.tail)?;
        file.sync_data().map_err(failed)?;
        self.dir.rename(&part, &name).map_err(failed)?;
        self.dir.sync_dir().map_err(failed)?;
        self.keep_on_drop = true;
        Ok(())
    }

    /// Makes the blob durable, publishes it under its name and returns its size in bytes.
    ///
    /// # Errors
    /// If the disk fails. The blob then does not count as stored.
    pub fn finish(mut self) -> Result<u64, StoreError> {
        self.write_last_segment()?;
        self.file.sync_data().map_err(|error| self.codec.io_error("sync", &error))?;
        self.publish()?;
        let synced = self.dir.sync_dir();
        synced.map_err(|error| self.codec.io_error("sync the directory of", &error))?;
        // A tail file exists only if the write was paused. Leaving it behind is harmless.
        let _ = self.dir.remove(&tail_file_name(&self.name));
        Ok(self.bytes())
    }

    /// Publishes the blob without making it durable. Only for a cache that is deleted at each start.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn finish_without_sync(mut self) -> Result<(), StoreError> {
        self.write_last_segment()?;
        self.publish()
    }

    fn write_last_segment(&self) -> Result<(), StoreError> {
        let end = self.codec.write(&*self.file, self.segments, &self.tail, SegmentRole::Last)?;
        let truncated = self.file.set_len(end);
        truncated.map_err(|error| self.codec.io_error("truncate", &error))?;
        assert_eq!(
            self.codec.layout(end)?,
            BlobLayout { bytes: self.bytes(), segments: self.segments + 1 },
            "the file length matches what was written"
        );
        Ok(())
    }

    fn publish(&mut self) -> Result<(), StoreError> {
        let renamed = self.dir.rename(&self.name, &self.codec.name);
        renamed.map_err(|error| self.codec.io_error("rename", &error))?;
        self.keep_on_drop = true;
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let synced = self.file.sync_data().and_then(|()| self.dir.sync_dir());
        synced.map_err(|error| self.codec.io_error("sync", &error))
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        if !self.keep_on_drop {
            // If this fails, the file is removed as abandoned after the next start.
            let _ = self.dir.remove(&self.name);
        }
    }
}

/// Returns the name of the file that holds the partial last segment of a paused write.
pub(super) fn tail_file_name(partial_file: &str) -> String {
    format!("{partial_file}.tail")
}
