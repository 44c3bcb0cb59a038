//! Manages the staging directory, in which a restore prepares its data.
//!
//! The staging directory lies inside the data directory. A restore cannot prepare its data
//! elsewhere and then swap the directories, because the data directory may be a mount point, which
//! cannot be renamed.
//!
//! Invariant: no node starts while the staging directory, `restoring`, has any content. Once the
//! data is complete and durable, the directory's entries are moved up into the data directory one
//! by one. Their names are recorded first, so the retry of an interrupted restore removes exactly
//! what was already moved.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use control::identity;
use runtime::disk::RESTORE_STAGING_DIR;
use store::FileLock;

use super::Error;

/// The file in the staging directory that lists the entries being moved. It is removed once all of
/// them are in place.
const MOVE_LIST_FILE: &str = "moving";
/// The name of a directory that exists in the root of a file system. A data directory that contains
/// nothing else counts as empty.
const LOST_AND_FOUND: &str = "lost+found";

/// Locks the data directory `data`, removes the leftovers of an interrupted restore and creates the
/// staging directory. Returns its path and the lock.
///
/// # Errors
/// If `data` has any other content, another restore is running, or the disk fails.
pub(crate) fn create(data: &Path) -> Result<(PathBuf, FileLock), Error> {
    identity::create_private_dir(data).map_err(Error::io(data))?;
    let lock = fs::File::open(data).and_then(FileLock::try_acquire);
    let lock = lock.map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => {
            Error::Refused(format!("another restore into {} is running", data.display()))
        }
        _ => Error::io(data)(error),
    })?;
    roll_back(data).map_err(Error::io(data))?;
    ensure_empty(data)?;
    let staging = data.join(RESTORE_STAGING_DIR);
    identity::create_private_dir(&staging).map_err(Error::io(&staging))?;
    Ok((staging, lock))
}

/// Fails if the directory has any content other than `lost+found`.
pub(crate) fn ensure_empty(dir: &Path) -> Result<(), Error> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(Error::io(dir))?,
    };
    for entry in entries {
        if entry.map_err(Error::io(dir))?.file_name() != LOST_AND_FOUND {
            return Err(Error::NotEmpty { path: dir.to_owned() });
        }
    }
    Ok(())
}

/// Removes everything that an unfinished restore created in the data directory `data`.
pub(crate) fn roll_back(data: &Path) -> io::Result<()> {
    let staging = data.join(RESTORE_STAGING_DIR);
    let names = match fs::read_to_string(staging.join(MOVE_LIST_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        names => names?,
    };
    // Another operating system user may have written the list, so it is not trusted. Accept only
    // plain file names, which cannot refer to anything outside the data directory.
    let is_plain_name =
        |name: &&str| Path::new(*name).file_name().is_some_and(|file_name| file_name == *name);
    for name in names.lines().filter(is_plain_name).filter(|name| !staging.join(name).exists()) {
        remove_if_exists(&data.join(name))?;
    }
    if !names.is_empty() {
        sync_dir(data)?;
    }
    remove_if_exists(&staging)
}

/// Durably moves the staged entries up into the data directory `data`.
pub(crate) fn commit(data: &Path) -> io::Result<()> {
    let staging = data.join(RESTORE_STAGING_DIR);
    let mut names = Vec::new();
    for entry in fs::read_dir(&staging)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    let list_path = staging.join(MOVE_LIST_FILE);
    let mut list = fs::File::create(&list_path)?;
    list.write_all(names.join("\n").as_bytes())?;
    list.sync_all()?;
    sync_dir(&staging)?;
    sync_dir(data)?;
    for name in names {
        fs::rename(staging.join(&name), data.join(&name))?;
    }
    sync_dir(data)?;
    fs::remove_file(list_path)?;
    fs::remove_dir(&staging)?;
    sync_dir(data)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use runtime::disk::is_restore_incomplete;

    /// Returns the sorted names in a directory.
    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable"));
        let mut names: Vec<_> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    fn stage_files(data: &Path) -> PathBuf {
        let (staging, _lock) = create(data).expect("the data directory is empty");
        assert!(matches!(create(data), Err(Error::Refused(_))), "only one restore runs at a time");
        for entry in ["journal", "tables"] {
            fs::create_dir(staging.join(entry)).expect("writable");
            fs::write(staging.join(entry).join("file"), entry).expect("writable");
        }
        fs::write(staging.join("node.key"), "key").expect("writable");
        staging
    }

    #[test]
    fn interrupted_restore_into_a_mount_point_can_be_repeated() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data = dir.path();
        fs::create_dir(data.join(LOST_AND_FOUND)).expect("writable");
        let expected = ["journal", LOST_AND_FOUND, "node.key", "tables"];
        // Interrupt the restore while it is staging, and then after each moved entry.
        for moved in 0..=3 {
            let staging = stage_files(data);
            assert!(is_restore_incomplete(data).expect("readable"));
            if moved > 0 {
                fs::write(staging.join(MOVE_LIST_FILE), "journal\nnode.key\ntables")
                    .expect("writable");
            }
            for entry in ["journal", "node.key", "tables"].iter().take(moved) {
                fs::rename(staging.join(entry), data.join(entry)).expect("same file system");
            }
            assert!(is_restore_incomplete(data).expect("readable"), "{moved} entries were moved");
        }
        stage_files(data);
        commit(data).expect("same file system");
        assert!(!is_restore_incomplete(data).expect("readable"));
        assert_eq!(names(data), expected);
        assert!(
            matches!(create(data), Err(Error::NotEmpty { .. })),
            "existing data is not overwritten"
        );
        assert_eq!(names(data), expected);
    }

    #[test]
    fn rollback_keeps_files_that_the_restore_did_not_create() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        stage_files(dir.path());
        fs::write(dir.path().join("node.key"), "somebody's").expect("writable");
        assert!(matches!(create(dir.path()), Err(Error::NotEmpty { .. })));
        assert_eq!(names(dir.path()), ["node.key"]);
    }
}
