//! Exclusive advisory file lock. The operating system releases it when the process exits, for
//! whatever reason.

use std::fs::{File, TryLockError};
use std::io;

use super::DiskLock;

/// Guard for a locked file; unlocks it on drop.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Locks `file` without blocking.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if it is already locked, or any other I/O error.
    pub fn try_acquire(file: File) -> io::Result<Self> {
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl DiskLock for FileLock {}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Unlock explicitly: a forked child shares the descriptor until it calls exec, so closing
        // it here would not release the lock.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_unlocks_despite_a_duplicated_descriptor() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || File::create(dir.path().join("lock")).expect("writable");
        let file = open();
        let shared = file.try_clone().expect("another handle");
        let lock = FileLock::try_acquire(file).expect("free");
        let refused = FileLock::try_acquire(open()).expect_err("held");
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
        drop(lock);
        FileLock::try_acquire(open()).expect("free again");
        drop(shared);
    }
}
