//! An in-memory disk with simulated fsync latency. It does not sleep, but advances its own clock
//! instead.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use store::{
    Disk, MemoryDisk,
    disk::{DiskFile, DiskLock, DiskSpace, DiskThread, ExecutionMode, ThreadTask},
};
use tokio::time::Instant;

/// Controls the simulated fsync latency of one disk.
pub(crate) struct FsyncLatency {
    started: Instant,
    /// The total simulated latency so far, which is added to the disk's clock.
    simulated_us: AtomicU64,
    per_fsync_us: AtomicU64,
}

impl FsyncLatency {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            simulated_us: Default::default(),
            per_fsync_us: Default::default(),
        })
    }

    /// Sets the latency of all further fsyncs.
    pub(crate) fn set(&self, latency: Duration) {
        self.per_fsync_us.store(latency.as_micros() as u64, Ordering::Relaxed);
    }

    fn now(&self) -> Duration {
        self.started.elapsed() + Duration::from_micros(self.simulated_us.load(Ordering::Relaxed))
    }
}

/// A [`MemoryDisk`] whose fsyncs appear to take time.
pub(crate) struct SlowDisk {
    pub(crate) disk: MemoryDisk,
    pub(crate) latency: Arc<FsyncLatency>,
}

struct SlowFile {
    file: Arc<dyn DiskFile>,
    latency: Arc<FsyncLatency>,
}

impl DiskFile for SlowFile {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(into, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let latency_us = self.latency.per_fsync_us.load(Ordering::Relaxed);
        self.latency.simulated_us.fetch_add(latency_us, Ordering::Relaxed);
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}

impl SlowDisk {
    fn wrap_file(&self, wrap_file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(SlowFile { file: wrap_file, latency: self.latency.clone() })
    }
}

impl Disk for SlowDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(self.disk.open(name)?))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(self.disk.create(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(name)
    }

    fn space(&self) -> Option<DiskSpace> {
        self.disk.space()
    }

    fn location(&self) -> String {
        self.disk.location()
    }

    fn now(&self) -> Duration {
        self.latency.now()
    }

    fn execution_mode(&self) -> ExecutionMode {
        self.disk.execution_mode()
    }

    fn spawn(&self, name: &str, work: ThreadTask) -> io::Result<Box<dyn DiskThread>> {
        self.disk.spawn(name, work)
    }
}
