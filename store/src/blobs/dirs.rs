//! The [`BlobDirs`] trait, which provides the directories that hold blobs, and its implementations
//! for a real and a simulated disk.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::DIR_PREFIX_CHARS;
use crate::disk::{Disk, ExecutionMode, FsDisk};

/// A set of named directories. They may share storage, so listing one can also return the files of
/// others.
pub trait BlobDirs: Send + Sync + 'static {
    /// Opens the directory `name`, creating it if necessary.
    ///
    /// # Errors
    /// If it cannot be created.
    fn open_dir(&self, name: &str) -> io::Result<Arc<dyn Disk>>;

    /// Returns the names of all existing directories.
    ///
    /// # Errors
    /// If they cannot be listed.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Returns the execution mode of the underlying disk, which tells whether calls may block.
    fn execution_mode(&self) -> ExecutionMode;
}

/// Subdirectories of a root directory on a real file system.
pub struct FsBlobDirs {
    root: PathBuf,
    /// Cache of opened directories. It needs no size limit, because the number of possible
    /// two-character directory names is bounded.
    open: Mutex<BTreeMap<String, Arc<dyn Disk>>>,
}

impl FsBlobDirs {
    /// Uses subdirectories of `root`. `root` itself is created when the first subdirectory is.
    #[must_use]
    pub fn new(root: PathBuf) -> Self {
        Self { root, open: Mutex::default() }
    }
}

impl BlobDirs for FsBlobDirs {
    fn open_dir(&self, name: &str) -> io::Result<Arc<dyn Disk>> {
        if let Some(disk) = self.open.lock().get(name) {
            return Ok(Arc::clone(disk));
        }
        let disk = FsDisk::open(self.root.join(name)).map_err(io::Error::other)?;
        let disk: Arc<dyn Disk> = Arc::new(disk);
        self.open.lock().insert(name.to_owned(), Arc::clone(&disk));
        Ok(disk)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let entries = match std::fs::read_dir(&self.root) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn execution_mode(&self) -> ExecutionMode {
        ExecutionMode::Threads
    }
}

/// Maps every directory to the same [`Disk`]. For simulations.
pub struct SingleBlobDir(pub Arc<dyn Disk>);

impl BlobDirs for SingleBlobDir {
    fn open_dir(&self, _name: &str) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::clone(&self.0))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let files = self.0.list()?;
        let mut names: Vec<String> = files
            .iter()
            .filter_map(|file| file.get(..DIR_PREFIX_CHARS).map(str::to_owned))
            .collect();
        names.dedup();
        Ok(names)
    }

    fn execution_mode(&self) -> ExecutionMode {
        ExecutionMode::Inline
    }
}
