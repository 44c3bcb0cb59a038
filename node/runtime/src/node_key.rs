//! The node key: where its file is, and how it is replaced.
//!
//! The node key encrypts the data keys in `data.keys`, which encrypt everything else. Rotation
//! therefore rewrites one small file. It also adds a data key, so that the old node key and an old
//! copy of `data.keys` do not decrypt what is written afterwards.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use store::disk::{Disk as _, run_and_restore_ownership};
use store::{DataCipher, FsDisk, NodeKey, StoreError, SystemEntropy};

use crate::config::{Config, StorageConfig};
use crate::disk::JOURNAL_DIR;

/// The key ring's file in the data directory.
pub(crate) const DATA_KEYS: &str = "data.keys";
/// The file in the journal's directory that a running node holds a lock on.
const JOURNAL_LOCK: &str = "LOCK";

/// The node key's file: `storage.node_key`, or `node.key` in the data directory.
#[must_use]
pub fn path(data: &Path, storage: &StorageConfig) -> PathBuf {
    storage.node_key.clone().unwrap_or_else(|| data.join("node.key"))
}

/// Whether a copy of the data directory includes the node key.
#[must_use]
pub fn is_in_data_directory(config: &Config) -> bool {
    is_inside(&path(&config.data, &config.storage), &config.data)
}

/// Whether the data directory is encrypted and the node key's file does not exist.
#[must_use]
pub fn is_missing(config: &Config) -> bool {
    let is_absent = matches!(path(&config.data, &config.storage).try_exists(), Ok(false));
    is_absent && config.data.join(DATA_KEYS).exists()
}

/// Checks the node key's file, if it exists. A missing file is not an error, because a service
/// manager may provide the file only while the node runs.
///
/// # Errors
/// If the file cannot be read, or does not contain a key.
pub fn check(config: &Config) -> Result<(), StoreError> {
    let file = path(&config.data, &config.storage);
    if file.exists() { NodeKey::load(&file).map(drop) } else { Ok(()) }
}

/// Whether `file` is below `directory` after resolving symbolic links. Neither has to exist.
#[must_use]
pub fn is_inside(file: &Path, directory: &Path) -> bool {
    resolve(file).starts_with(resolve(directory))
}

/// Canonicalizes `path`, which need not exist. The longest prefix that does exist is canonicalized,
/// and the rest is appended unchanged.
fn resolve(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|prefix| {
        let rest = path.strip_prefix(prefix).ok()?;
        Some(prefix.canonicalize().ok()?.components().chain(rest.components()).collect())
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

/// The result of [`rotate`].
#[derive(Debug)]
pub struct KeyRotation {
    /// The file that holds the node key now.
    pub key: PathBuf,
    /// False if the data directory already used that key.
    pub changed: bool,
}

/// Replaces the node key of a stopped node.
///
/// The new key is the one in the file `new_key`, which is created if it is missing. Without
/// `new_key`, the current key file is replaced with one that has a random key. If the old key file
/// is inside the data directory, it is deleted. If the rotation is interrupted, repeating the same
/// call completes it.
///
/// # Errors
/// [`StoreError::Locked`] while the node runs, [`StoreError::WrongKey`] if neither key opens the
/// data directory, [`StoreError::IncompatibleDirectory`] if no node was started there, or an I/O
/// error.
pub fn rotate(config: &Config, new_key: Option<&Path>) -> Result<KeyRotation, StoreError> {
    let data = &config.data;
    let old = path(&config.data, &config.storage);
    let ring = data.join(DATA_KEYS);
    if !ring.try_exists().map_err(|error| StoreError::io(&ring, error))? {
        let what = "it has no data keys yet: start the node once before rotating its key";
        let path = data.display().to_string();
        let what = what.to_owned();
        return Err(StoreError::IncompatibleDirectory { path, detail: what });
    }
    let new_key = new_key.filter(|new| resolve(new) != resolve(&old));
    run_and_restore_ownership(data, || {
        let lock = FsDisk::open(data.join(JOURNAL_DIR))?.lock(JOURNAL_LOCK);
        let _lock = lock.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => StoreError::Locked { path: data.display().to_string() },
            _ => StoreError::io(data, error),
        })?;
        let Some(new) = new_key else {
            let staged = old.with_added_extension("next");
            reencrypt(&ring, &old, &staged)?;
            let renamed = fs::rename(&staged, &old).and_then(|()| sync_parent(&old));
            renamed.map_err(|error| StoreError::io(&old, error))?;
            return Ok(KeyRotation { key: old.clone(), changed: true });
        };
        let changed = reencrypt(&ring, &old, new)?;
        if is_inside(&old, data) && old.exists() {
            fs::remove_file(&old).map_err(|error| StoreError::io(&old, error))?;
        }
        Ok(KeyRotation { key: new.to_owned(), changed })
    })
}

/// Re-encrypts `ring`, the file with the data keys, with the node key in the file `new`. Returns
/// `false` if `ring` was already encrypted with that key.
fn reencrypt(ring: &Path, old: &Path, new: &Path) -> Result<bool, StoreError> {
    let open = |key: &Path| DataCipher::open(ring, NodeKey::load(key)?, Box::new(SystemEntropy));
    let existed = new.exists();
    if existed && open(new).is_ok() {
        return Ok(false);
    }
    let sealer = open(old)?;
    let key = NodeKey::load_or_create(new, &SystemEntropy)?;
    if !existed {
        // Give the new key file the same owner as the old one, because root may run this for a node
        // that runs as another user.
        let owner = fs::metadata(old).map_err(|error| StoreError::io(old, error))?.uid();
        match chown(new, Some(owner), None) {
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => {
                return Err(StoreError::io(new, error));
            }
            _ => {}
        }
    }
    // Add the new data key before changing the node key, in case the rotation is interrupted
    // between the two steps. Once the node key has changed, calling this function again does
    // nothing. So in the opposite order, the data key would never be added.
    sealer.rotate()?;
    sealer.change_node_key(key)?;
    Ok(true)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
