//! The tables' directory: its lock and its marker file.
//!
//! The marker records the engine, the format version and whether values are encrypted. It is
//! durable before the engine writes anything, so a directory with data always describes itself.
//! Without it, one engine would silently create an empty database next to another engine's files.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::lsm::MANIFEST_FILE;
use super::{Engine, migration};
use crate::{FileLock, StoreError};

/// The data format version. It covers both the format of the rows and that of the journal's
/// commands, which produce the rows.
pub(super) const FORMAT_VERSION: u32 = 11;
pub(super) const MARKER_FILE: &str = "tables";
const MARKER_TEMP_FILE: &str = "tables.new";
const LOCK_FILE: &str = "lock";
const ROWS_DIR: &str = "rows";

/// A directory that this process has locked exclusively.
#[derive(Debug)]
pub(super) struct TablesDir {
    path: PathBuf,
    /// Released on drop or when the process exits.
    _lock: FileLock,
}

/// The contents of the marker file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marker {
    pub(super) engine: Engine,
    pub(super) encrypted: bool,
}

impl Marker {
    /// Reads the marker in the directory `path`.
    ///
    /// # Errors
    /// If it is missing, unreadable, corrupt or of another format version.
    pub(super) fn read(path: &Path) -> Result<Self, StoreError> {
        let file = path.join(MARKER_FILE);
        let text = std::fs::read_to_string(&file).map_err(|error| read_error(&file, error))?;
        decode(&text).map_err(|error| match error {
            MarkerError::Version(found) => {
                let file = file.display().to_string();
                StoreError::WrongVersion { file, found, expected: FORMAT_VERSION }
            }
            MarkerError::Damaged => StoreError::corrupt(&file, 0, "invalid tables marker file"),
        })
    }
}

impl TablesDir {
    /// Returns whether another process has locked the directory. Creates no files.
    pub(super) fn is_locked(path: &Path) -> Result<bool, StoreError> {
        let file = match File::open(path.join(LOCK_FILE)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(StoreError::io(path.join(LOCK_FILE), error)),
        };
        match FileLock::try_acquire(file) {
            Ok(_) => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(StoreError::io(path.join(LOCK_FILE), error)),
        }
    }

    /// Creates or opens the directory, locks it, and checks or writes the marker.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if another process has locked it;
    /// [`StoreError::IncompatibleDirectory`] or [`StoreError::WrongVersion`] if it has another
    /// engine, encryption setting or format; or an I/O error.
    pub(super) fn claim(path: &Path, expected: &Marker) -> Result<Self, StoreError> {
        let io = |error| StoreError::io(path, error);
        std::fs::create_dir_all(path).map_err(io)?;
        let lock = lock_dir(path)?;
        // A missing or damaged marker can be rewritten if the default engine's manifest exists,
        // because the manifest gives the same information as the marker.
        //
        // The manifest's presence shows the engine and the format, except during a migration.
        // Opening the manifest verifies the encryption setting, since only the right key can
        // decrypt it.
        let is_replaceable = expected.engine == Engine::Lsm
            && path.join(ROWS_DIR).join(MANIFEST_FILE).exists()
            && !migration::has_old_rows(path);
        let checked = match std::fs::read_to_string(path.join(MARKER_FILE)) {
            Ok(text) => check_marker(path, &text, expected),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !is_replaceable {
                    reject_unrelated_files(path)?;
                }
                write_marker(path, expected).map_err(io)
            }
            Err(error) => Err(read_error(&path.join(MARKER_FILE), error)),
        };
        match checked {
            Err(error @ StoreError::Corrupt { .. }) if is_replaceable => {
                tracing::warn!(%error, "the tables' marker is damaged; writing it again");
                write_marker(path, expected).map_err(io)
            }
            checked => checked,
        }?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Durably writes the marker with the current format version.
    pub(super) fn replace_marker(&self, marker: &Marker) -> Result<(), StoreError> {
        write_marker(&self.path, marker).map_err(|error| StoreError::io(&self.path, error))
    }

    /// Returns the directory's path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the subdirectory that holds the engine's files.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.path.join(ROWS_DIR)
    }

    /// Syncs the directory. Called after the engine has created its subdirectory.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        File::open(&self.path)
            .and_then(|dir| dir.sync_all())
            .map_err(|error| StoreError::io(&self.path, error))
    }
}

fn lock_dir(path: &Path) -> Result<FileLock, StoreError> {
    let path = path.join(LOCK_FILE);
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(|error| StoreError::io(&path, error))?;
    FileLock::try_acquire(file).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StoreError::Locked { path: path.display().to_string() },
        _ => StoreError::io(&path, error),
    })
}

/// Maps a failure to read the marker: invalid UTF-8 is corruption, anything else an I/O error.
fn read_error(file: &Path, error: io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::InvalidData => StoreError::corrupt(file, 0, "invalid tables marker file"),
        _ => StoreError::io(file, error),
    }
}

/// Checks that a directory without a marker is empty, apart from the files that a crash during the
/// first start can leave behind.
fn reject_unrelated_files(path: &Path) -> Result<(), StoreError> {
    for entry in std::fs::read_dir(path).map_err(|error| StoreError::io(path, error))? {
        let name = entry.map_err(|error| StoreError::io(path, error))?.file_name();
        if name != LOCK_FILE && name != MARKER_TEMP_FILE {
            let detail = format!(
                "it contains {name:?} but no marker file, so it does not hold Synod tables; \
                 choose an empty directory, or restore the marker from a backup"
            );
            return Err(StoreError::IncompatibleDirectory {
                path: path.display().to_string(),
                detail,
            });
        }
    }
    Ok(())
}

fn write_marker(path: &Path, marker: &Marker) -> io::Result<()> {
    let temp_path = path.join(MARKER_TEMP_FILE);
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(&temp_path)?;
    file.write_all(encode(marker).as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&temp_path, path.join(MARKER_FILE))?;
    File::open(path)?.sync_all()?;
    crate::encryption::sync_parent(path)
}

fn check_marker(path: &Path, text: &str, expected: &Marker) -> Result<(), StoreError> {
    let incompatible = |detail| {
        Err(StoreError::IncompatibleDirectory { path: path.display().to_string(), detail })
    };
    let found = match decode(text) {
        Ok(found) => found,
        Err(MarkerError::Version(found)) => {
            let file = path.join(MARKER_FILE).display().to_string();
            return Err(StoreError::WrongVersion { file, found, expected: FORMAT_VERSION });
        }
        Err(MarkerError::Damaged) => {
            return Err(StoreError::corrupt(
                path.join(MARKER_FILE),
                0,
                "invalid tables marker file",
            ));
        }
    };
    if found.engine != expected.engine {
        return incompatible(format!(
            "it was written by engine {}, but the configuration says {}; set storage.engine = \
             \"{}\" again, because the engine of a directory cannot be changed",
            found.engine, expected.engine, found.engine
        ));
    }
    match (found.encrypted, expected.encrypted) {
        (true, false) => incompatible(
            "its values are encrypted, but no node key is configured; configure the node key file"
                .into(),
        ),
        (false, true) => incompatible(
            "its values are not encrypted, but a node key is configured; encryption can only \
             be enabled for a new directory, so start without the key"
                .into(),
        ),
        _ => Ok(()),
    }
}

fn encode(marker: &Marker) -> String {
    let encrypted = if marker.encrypted { "encrypted" } else { "plain" };
    format!("synod-tables {FORMAT_VERSION} {} {encrypted}\n", marker.engine)
}

#[derive(Debug, PartialEq, Eq)]
enum MarkerError {
    Damaged,
    Version(u32),
}

/// Parses a marker. Checks the version first, so that a newer format is not mistaken for
/// corruption.
fn decode(text: &str) -> Result<Marker, MarkerError> {
    let text = migration::convert_marker(text);
    let line = text.strip_suffix('\n').ok_or(MarkerError::Damaged)?;
    let words: Vec<&str> = line.split(' ').collect();
    let ["synod-tables", format, rest @ ..] = words.as_slice() else {
        return Err(MarkerError::Damaged);
    };
    let format: u32 = format.parse().map_err(|_| MarkerError::Damaged)?;
    if format != FORMAT_VERSION {
        return Err(MarkerError::Version(format));
    }
    let (engine, encrypted) = match rest {
        [engine, "encrypted"] => (engine, true),
        [engine, "plain"] => (engine, false),
        _ => return Err(MarkerError::Damaged),
    };
    let engine = engine.parse().map_err(|_| MarkerError::Damaged)?;
    Ok(Marker { engine, encrypted })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LSM: Marker = Marker { engine: Engine::Lsm, encrypted: false };

    #[test]
    fn marker_encoding_is_stable() {
        assert_eq!(encode(&LSM), "synod-tables 11 lsm plain\n");
        let encrypted = Marker { engine: Engine::Sled, encrypted: true };
        assert_eq!(encode(&encrypted), "synod-tables 11 sled encrypted\n");
        assert_eq!(decode(&encode(&encrypted)), Ok(encrypted));
    }

    #[test]
    fn truncated_or_newer_marker_is_rejected() {
        for text in ["", "synod-tables 11 lsm plain", "synod-tables 11 lsm\n", "x\n", "\n"] {
            assert_eq!(decode(text), Err(MarkerError::Damaged), "{text:?}");
        }
        let future = decode("synod-tables 99 lsm plain zoned\n");
        assert_eq!(future, Err(MarkerError::Version(99)));
    }

    #[test]
    fn directory_has_one_owner_at_a_time() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let first = TablesDir::claim(dir.path(), &LSM).expect("free");
        let second = TablesDir::claim(dir.path(), &LSM).expect_err("taken");
        assert!(matches!(second, StoreError::Locked { .. }), "{second:?}");
        drop(first);
        TablesDir::claim(dir.path(), &LSM).expect("free again");
    }

    #[test]
    fn other_engine_or_encryption_setting_is_rejected_with_advice() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        drop(TablesDir::claim(dir.path(), &LSM).expect("new"));
        let sled = Marker { engine: Engine::Sled, encrypted: false };
        let error = TablesDir::claim(dir.path(), &sled).expect_err("another engine");
        assert!(matches!(error, StoreError::IncompatibleDirectory { .. }), "{error:?}");
        assert!(error.to_string().contains("storage.engine = \"lsm\""), "{error}");
        let encrypted = Marker { engine: Engine::Lsm, encrypted: true };
        let error = TablesDir::claim(dir.path(), &encrypted).expect_err("not encrypted");
        assert!(matches!(error, StoreError::IncompatibleDirectory { .. }), "{error:?}");
    }

    #[test]
    fn damaged_or_missing_marker_is_replaced_if_there_is_a_manifest() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let rows = TablesDir::claim(dir.path(), &LSM).expect("new").data_dir();
        let file = dir.path().join(MARKER_FILE);
        std::fs::write(&file, b"synod-tablds 11 lsm plain\n").expect("written");
        assert!(matches!(TablesDir::claim(dir.path(), &LSM), Err(StoreError::Corrupt { .. })));

        std::fs::create_dir(&rows).expect("created");
        std::fs::write(rows.join(MANIFEST_FILE), b"").expect("written");
        for damaged in [Some(&b"synod-tablds 11 lsm plain\n"[..]), Some(b"\xf3ynod"), None] {
            match damaged {
                Some(text) => std::fs::write(&file, text).expect("written"),
                None => std::fs::remove_file(&file).expect("removed"),
            }
            drop(TablesDir::claim(dir.path(), &LSM).expect("replaced"));
            assert_eq!(Marker::read(dir.path()), Ok(LSM));
        }
    }

    #[test]
    fn directory_with_unrelated_files_is_rejected() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join("holiday.jpg"), b"x").expect("written");
        assert!(TablesDir::claim(dir.path(), &LSM).is_err());
    }

    #[test]
    fn directory_opens_after_crash_while_writing_the_marker() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join(MARKER_TEMP_FILE), b"synod-ta").expect("written");
        std::fs::write(dir.path().join(LOCK_FILE), b"").expect("written");
        TablesDir::claim(dir.path(), &LSM).expect("treated as a new directory");
    }
}
