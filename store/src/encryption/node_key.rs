//! The node key: a 32-byte key-encryption key in a file that the operator keeps apart from the
//! data.
//!
//! It only wraps data keys, so changing it rewrites just the key ring file.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use super::Entropy;
use crate::StoreError;

/// Size of an AES-256 key.
pub(super) const KEY_BYTES: usize = 32;

/// The key that wraps data keys. `Debug` output omits the key material.
#[derive(Clone)]
pub struct NodeKey {
    bytes: [u8; KEY_BYTES],
}

impl NodeKey {
    /// Creates a key from raw bytes.
    pub fn from_bytes(bytes: [u8; KEY_BYTES]) -> Self {
        Self { bytes }
    }

    /// Reads a key file of exactly 32 bytes.
    ///
    /// # Errors
    /// If the file is missing, unreadable or of another length.
    pub fn load(path: &Path) -> Result<Self, StoreError> {
        let file = File::open(path).map_err(|error| StoreError::io(path, error))?;
        warn_if_accessible_to_others(&file, path);
        // Read at most one byte more than a key has. That is enough to notice a longer file without
        // reading all of it.
        let mut contents = Vec::with_capacity(KEY_BYTES + 1);
        file.take(KEY_BYTES as u64 + 1)
            .read_to_end(&mut contents)
            .map_err(|error| StoreError::io(path, error))?;
        let bytes = contents.try_into().map_err(|_| {
            StoreError::corrupt(path, 0, "a node key file must hold exactly 32 bytes")
        })?;
        Ok(Self { bytes })
    }

    /// Reads the key file, first generating it if it does not exist. A new file is readable only by
    /// its owner and is durable before the key is used.
    ///
    /// # Errors
    /// Those of [`NodeKey::load`], or if the file cannot be written.
    pub fn load_or_create(path: &Path, entropy: &dyn Entropy) -> Result<Self, StoreError> {
        let created = match path.try_exists() {
            Ok(true) => Ok(()),
            Ok(false) => create_key_file(path, entropy),
            Err(error) => Err(error),
        };
        created.map_err(|error| StoreError::io(path, error))?;
        Self::load(path)
    }

    pub(super) fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.bytes
    }
}

impl std::fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeKey(..)")
    }
}

/// Creates the key file atomically, so an interrupted start leaves no partial key. If another
/// process created it first, that key is kept.
fn create_key_file(path: &Path, entropy: &dyn Entropy) -> io::Result<()> {
    let mut key = [0; KEY_BYTES];
    let mut suffix = [0; 8];
    entropy.fill(&mut key);
    entropy.fill(&mut suffix);
    let temp_path = path.with_extension(format!("{:016x}.new", u64::from_be_bytes(suffix)));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp_path)?;
    file.write_all(&key)?;
    file.sync_all()?;
    match std::fs::hard_link(&temp_path, path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            // The file system does not support hard links, so fall back to renaming.
            std::fs::rename(&temp_path, path)?;
        }
        _ => std::fs::remove_file(&temp_path)?,
    }
    super::key_ring::sync_parent(path)
}

/// Warns if other users can access the key file. This is not an error, because orchestrators mount
/// credentials with permissions of their own.
fn warn_if_accessible_to_others(file: &File, path: &Path) {
    if let Ok(metadata) = file.metadata()
        && metadata.permissions().mode() & 0o077 != 0
    {
        tracing::warn!(path = %path.display(), "the node key file is accessible to other users; restrict it to mode 600");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encryption::SystemEntropy;

    #[test]
    fn key_is_created_with_mode_600_and_reused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("node.key");
        let first = NodeKey::load_or_create(&path, &SystemEntropy).expect("created");
        let mode = std::fs::metadata(&path).expect("exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let second = NodeKey::load_or_create(&path, &SystemEntropy).expect("found");
        assert_eq!(first.bytes(), second.bytes());
        assert_ne!(first.bytes(), &[0; KEY_BYTES]);
    }

    /// Simulates a crash while the key is being generated.
    struct PanickingEntropy;

    impl Entropy for PanickingEntropy {
        fn fill(&self, _: &mut [u8]) {
            panic!("killed");
        }
    }

    #[test]
    fn interrupted_creation_leaves_no_partial_key() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("node.key");
        let killed = std::panic::catch_unwind(|| NodeKey::load_or_create(&path, &PanickingEntropy));
        assert!(killed.is_err() && !path.exists(), "the key file is created atomically");
        let first =
            NodeKey::load_or_create(&path, &SystemEntropy).expect("the next start creates it");
        // If two processes race to create the key, both end up with the key of the one that won.
        create_key_file(&path, &SystemEntropy).expect("losing the race is not an error");
        assert_eq!(NodeKey::load(&path).expect("found").bytes(), first.bytes());
        let file_count = std::fs::read_dir(dir.path()).expect("readable").count();
        assert_eq!(file_count, 1, "no temporary file is left");
    }

    #[test]
    fn key_file_of_wrong_length_is_rejected() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("node.key");
        for length in [0, 31, 33, 4096] {
            std::fs::write(&path, vec![7; length]).expect("written");
            assert!(NodeKey::load(&path).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn missing_key_error_names_the_file() {
        let error = NodeKey::load(Path::new("no/such/node.key")).expect_err("absent");
        assert!(error.to_string().contains("no/such/node.key"), "{error}");
    }

    #[test]
    fn debug_output_hides_the_bytes() {
        assert_eq!(format!("{:?}", NodeKey::from_bytes([9; 32])), "NodeKey(..)");
    }
}
