//! Errors of backup and restore. The messages tell the operator what to do.

use std::path::{Path, PathBuf};

use control::recover::RecoverError;
use proto::DecodeError;
use raft::FatalError;
use store::StoreError;

/// An error from taking, reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The shard layout changed during the backup, for example because a shard was split.
    #[error("the shard layout changed during the backup: retry when no shard is being split")]
    LayoutChanged,
    /// The cluster or the object store is temporarily unavailable.
    #[error("{0}; nothing was overwritten, retry when the cluster is available")]
    Unavailable(String),
    /// Another backup is running in this directory.
    #[error("a backup is already running in this directory: wait for it to finish")]
    Busy,
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The backup disk is too full.
    #[error(
        "the disk of {} has less than 10% and less than 2 GiB free: free up space, keep fewer \
         backups (backup.keep) or use another directory (backup.dir)", path.display()
    )]
    DiskFull {
        /// The backup directory.
        path: PathBuf,
    },
    /// The requested backup does not exist.
    #[error("{} contains no backup {wanted}: see `synod backup ls --dir`", dir.display())]
    NotFound {
        /// The backup directory.
        dir: PathBuf,
        /// A description of the requested backup.
        wanted: String,
    },
    /// The backup was encrypted with a different key.
    #[error(
        "backup {backup} was encrypted with backup key {wanted}, but the given key is \
         {found}: pass the right key file with --key"
    )]
    WrongKey {
        /// The backup's id.
        backup: String,
        /// The id of the key that the backup was encrypted with.
        wanted: String,
        /// The id of the given key.
        found: String,
    },
    /// The backup has a format version that this release cannot read.
    #[error("{what}: use the release that wrote it")]
    UnsupportedVersion {
        /// The file and the version mismatch.
        what: String,
    },
    /// A file is corrupt or missing, or the restored state is inconsistent.
    #[error(
        "{what}: restore an older backup or an earlier point in time, or replace this file \
         from another copy of the backup directory"
    )]
    Damaged {
        /// The file and what is wrong with it.
        what: String,
    },
    /// The target directory already has content.
    #[error("{} is not empty: a restore prepares a new node and never overwrites data", path.display())]
    NotEmpty {
        /// The target directory.
        path: PathBuf,
    },
    /// The request or the configuration is invalid, for example the new cluster's name.
    #[error("{0}")]
    Refused(String),
    /// The backup succeeded locally, but copying it to the object store failed.
    #[error(
        "the backup was written locally, but copying it to the object store failed (the next \
         backup copies both): {0}"
    )]
    MirrorFailed(Box<Error>),
    /// The data directory of a surviving node cannot be used.
    #[error(transparent)]
    Survivor(#[from] RecoverError),
    /// A storage operation failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An unrecoverable error.
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

impl Error {
    pub(crate) fn io(path: impl AsRef<Path>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.as_ref().to_owned();
        move |source| Self::Io { path, source }
    }

    pub(crate) fn damaged(file: impl AsRef<Path>, what: impl std::fmt::Display) -> Self {
        Self::Damaged { what: format!("{} is damaged: {what}", file.as_ref().display()) }
    }

    /// Returns whether a read failed because the file is damaged. Returns `false` for other causes,
    /// such as a lack of file descriptors.
    pub fn is_damage(&self) -> bool {
        /// The error code for a read from a bad sector.
        const EIO: i32 = 5;
        match self {
            Self::Io { source, .. } => source.raw_os_error() == Some(EIO),
            other => matches!(other, Self::Damaged { .. }),
        }
    }

    /// Maps a manifest decode error, distinguishing an unsupported version from corruption.
    pub(crate) fn from_manifest_decode(file: &Path) -> impl FnOnce(DecodeError) -> Self {
        move |error| match error.field {
            "manifest.version" => {
                Self::UnsupportedVersion { what: format!("{}: {}", file.display(), error.reason) }
            }
            _ => Self::damaged(file, error),
        }
    }
}
