//! [`Disk`] implementation for one directory of a real file system, with real threads.
//!
//! It never retries a failed operation. It rejects network file systems by default, because their
//! fsync and locking guarantees are unreliable.

use super::{Disk, DiskFile, DiskLock, DiskSpace, DiskThread, ExecutionMode, FileLock, ThreadTask};
use crate::error::StoreError;
use crate::stats::{SYNC_SECONDS, monotonic_now, timed};
use parking_lot::Mutex;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// The statfs(2) magic numbers of network file systems.
const NETWORK_FILE_SYSTEMS: [u64; 6] = [
    0x6969,      // NFS
    0x517b,      // SMB
    0xfe53_4d42, // SMB 2
    0xff53_4d42, // CIFS
    0x00c3_6400, // Ceph
    0x0102_1997, // 9P
];

/// How long a measurement of the free space is cached.
///
/// Caching is needed because every append checks the free space. A value this old is still safe to
/// use, because no disk can fill the space that is kept in reserve so quickly.
const SPACE_AGE_MAX: Duration = Duration::from_millis(50);

/// A directory on a real file system.
#[derive(Clone, Debug)]
pub struct FsDisk {
    dir: PathBuf,
    /// If false, files are opened read-only and no lock file is created.
    writable: bool,
    /// Whether its fsyncs count in `synod_disk_sync_seconds`.
    is_timed: bool,
    /// The last reading of the free space, and its time.
    space: Arc<Mutex<Option<(DiskSpace, Duration)>>>,
}

impl FsDisk {
    /// Opens `dir`, creating it and its parents if necessary.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the directory cannot be created or is on a network file system.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, StoreError> {
        let disk = Self::open_allowing_network_fs(dir)?;
        let status = rustix::fs::statfs(&disk.dir)
            .map_err(|error| StoreError::io_during("inspect", &disk.dir, &error.into()))?;
        if NETWORK_FILE_SYSTEMS.contains(&(status.f_type as u64)) {
            let error = io::Error::new(
                io::ErrorKind::Unsupported,
                "it is on a network file system, where fsync is unreliable; use a local disk",
            );
            return Err(StoreError::io_during("use", &disk.dir, &error));
        }
        Ok(disk)
    }

    /// Like [`FsDisk::open`], but accepts any file system. Durability after a power loss then
    /// depends on the file server.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the directory cannot be created.
    pub fn open_allowing_network_fs(dir: impl Into<PathBuf>) -> Result<Self, StoreError> {
        let dir = dir.into();
        let failed = |error| StoreError::io_during("create", &dir, &error);
        let missing: Vec<_> = dir.ancestors().take_while(|path| !path.exists()).collect();
        if !missing.is_empty() {
            std::fs::create_dir_all(&dir).map_err(failed)?;
        }
        // A new directory is durable only once its parent is synced.
        for parent in missing.iter().filter_map(|path| path.parent()) {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            File::open(parent).and_then(|parent| parent.sync_all()).map_err(failed)?;
        }
        Ok(Self { dir, writable: true, is_timed: true, space: Arc::default() })
    }

    /// Uses `dir` for inspection: does not create it, and opens files read-only.
    #[must_use]
    pub fn read_only(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), writable: false, is_timed: true, space: Arc::default() }
    }

    /// Excludes this disk's fsyncs from the latency metric, which should only cover the fsyncs that
    /// a client waits for.
    pub(crate) fn for_background_writes(self) -> Self {
        Self { is_timed: false, ..self }
    }

    fn path(&self, name: &str) -> PathBuf {
        debug_assert!(!name.contains('/'), "file names must not contain path separators");
        self.dir.join(name)
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

struct FsFile {
    file: File,
    is_timed: bool,
}

impl DiskFile for FsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_without_waiting(&self, buffer: &mut [u8], offset: u64) -> bool {
        use rustix::io::{ReadWriteFlags, preadv2};

        let len = buffer.len();
        // The call fails if a page is not cached, and also if the file system does not support
        // `NOWAIT`.
        preadv2(&self.file, &mut [io::IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)
            == Ok(len)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let sync = || self.file.sync_data();
        if self.is_timed { timed(&SYNC_SECONDS, sync) } else { sync() }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}

struct FsThread(JoinHandle<()>);

impl DiskThread for FsThread {
    fn join(self: Box<Self>) {
        if self.0.thread().id() == std::thread::current().id() {
            return; // A completion callback on this very thread dropped the last handle.
        }
        if let Err(panic) = self.0.join() {
            std::panic::resume_unwind(panic);
        }
    }
}

impl Disk for FsDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(self.writable).open(self.path(name))?;
        Ok(Arc::new(FsFile { file, is_timed: self.is_timed }))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let file =
            options.read(true).write(true).create(true).truncate(true).open(self.path(name))?;
        Ok(Arc::new(FsFile { file, is_timed: self.is_timed }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLock>> {
        let mut options = OpenOptions::new();
        options.read(true).write(self.writable).create(self.writable).truncate(false);
        Ok(Box::new(FileLock::try_acquire(options.open(self.path(name))?)?))
    }

    fn space(&self) -> Option<DiskSpace> {
        let now = monotonic_now();
        let last = *self.space.lock();
        if let Some((space, _)) = last.filter(|(_, at)| now < *at + SPACE_AGE_MAX) {
            return Some(space);
        }
        let status = rustix::fs::statvfs(&self.dir).ok()?;
        let space = DiskSpace {
            free_bytes: status.f_bavail.saturating_mul(status.f_frsize),
            total_bytes: status.f_blocks.saturating_mul(status.f_frsize),
        };
        *self.space.lock() = Some((space, now));
        Some(space)
    }

    fn location(&self) -> String {
        self.dir.display().to_string()
    }

    fn now(&self) -> Duration {
        monotonic_now()
    }

    #[expect(clippy::disallowed_methods, reason = "the real disk may block its thread")]
    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn execution_mode(&self) -> ExecutionMode {
        ExecutionMode::Threads
    }

    #[expect(clippy::disallowed_methods, reason = "the real disk starts the journal's threads")]
    fn spawn(&self, name: &str, work: ThreadTask) -> io::Result<Box<dyn DiskThread>> {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(work)?;
        Ok(Box::new(FsThread(thread)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_without_waiting_fills_the_whole_buffer_or_reports_that_it_did_not() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = FsDisk::open(dir.path()).expect("a local disk");
        let file = disk.create("file").expect("created");
        file.write_at(b"0123456789", 0).expect("written");
        let mut buffer = [0; 4];
        // The read is allowed to fail, because some file systems, such as tmpfs, do not support
        // non-blocking reads.
        assert!(!file.read_without_waiting(&mut buffer, 3) || buffer == *b"3456");
        assert!(!file.read_without_waiting(&mut buffer, 8), "the file ends after two bytes");
    }
}
