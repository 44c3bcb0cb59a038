//! Reads and writes the file that holds a copy of the backup key.
//!
//! The key itself is in the metadata group's state. The file is the copy that the operator stores
//! elsewhere and passes to `restore` (decision 0058).

use std::io;
use std::path::Path;

use cluster_config::{BackupKey, ClusterConfig};
use runtime::clock::Entropy;
use runtime::config::Config;
use runtime::node_key;

use super::{IdentityError, write_private};

/// Reads a key file of exactly 32 bytes.
///
/// # Errors
/// When the file is missing, unreadable or of another length.
pub fn read(path: &Path) -> Result<BackupKey, IdentityError> {
    let bytes = std::fs::read(path)
        .map_err(|source| IdentityError::File { path: path.to_owned(), source })?;
    bytes.into_boxed_slice().try_into().map(BackupKey).map_err(|_| IdentityError::Malformed {
        path: path.to_owned(),
        problem: "a backup key file must hold exactly 32 bytes".to_owned(),
    })
}

fn read_if_present(path: &Path) -> Result<Option<BackupKey>, IdentityError> {
    match read(path) {
        Err(IdentityError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Returns the backup key for a new cluster. If this node has a key file, the key is read from it.
/// Otherwise a random key is generated.
///
/// # Errors
/// When the file exists and cannot be used.
pub(crate) fn for_new_cluster(
    config: &Config,
    entropy: &dyn Entropy,
) -> Result<BackupKey, IdentityError> {
    let existing = read_if_present(&config.backup.key_file(&config.data))?;
    Ok(existing.unwrap_or_else(|| {
        let mut bytes = [0; 32];
        entropy.fill(&mut bytes);
        BackupKey(Box::new(bytes))
    }))
}

/// Writes `key` to this node's key file unless that exists. Returns whether it was written.
///
/// # Errors
/// When the file cannot be written.
pub(super) fn export(config: &Config, key: &BackupKey) -> Result<bool, IdentityError> {
    let path = config.backup.key_file(&config.data);
    if path.exists() {
        return Ok(false);
    }
    write_private(&path, key.0.as_slice()).map(|()| true)
}

/// Returns the key that this node encrypts backups with. If `backup.key` names an existing file,
/// the key is read from it. Otherwise the cluster's key is used. Blocks on the disk.
///
/// # Errors
/// When the named file cannot be used, or there is no key at all.
pub fn effective_key(config: &Config, cluster: &ClusterConfig) -> Result<BackupKey, IdentityError> {
    let path = config.backup.key_file(&config.data);
    let is_named = config.backup.key.is_some();
    if is_named && let Some(key) = read_if_present(&path)? {
        return Ok(key);
    }
    let Some(key) = &cluster.admission.backup_key else { return read(&path) };
    // Decide whether to write a copy of the backup key.
    //
    // If the node key was moved out of the data directory, do not write the backup key into that
    // directory. Otherwise someone who has the directory, but not the node key, could read the
    // backups in it.
    //
    // A node of a static cluster writes the copy anyway. Operators normally get the backup key from
    // `init`, but a static cluster never runs that command.
    let wants_copy =
        is_named || config.is_static_cluster() || node_key::is_in_data_directory(config);
    if wants_copy && export(config, key)? {
        tracing::warn!(
            path = %path.display(),
            "wrote the cluster's backup key: store a copy elsewhere, no backup can be read without it"
        );
    }
    Ok(key.clone())
}
