//! Restores file ownership after offline maintenance. Tools that work on a stopped node's directory
//! often run as root while the node does not, so root's files are handed over to the directory's
//! owner.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, chownat, fstat, openat, statat};
use rustix::process::{Gid, Uid, geteuid};

use crate::StoreError;

/// Runs `work` and then, even if it failed, changes every root-owned file under `dir` to the owner
/// of `dir`. Changes nothing unless the process runs as root and `dir` belongs to another user.
///
/// # Errors
/// The error of `work`, or else a failure to change ownership.
pub fn run_and_restore_ownership<T, E: From<StoreError>>(
    dir: &Path,
    work: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let result = work();
    let chown_result = if geteuid().is_root() { chown_to_dir_owner(dir) } else { Ok(()) };
    let result = result?;
    chown_result
        .map_err(|error| StoreError::io_during("change the owner of files in", dir, &error))?;
    Ok(result)
}

fn chown_to_dir_owner(dir: &Path) -> io::Result<()> {
    let dir = File::open(dir)?;
    let owner = fstat(&dir)?;
    if Uid::from_raw(owner.st_uid).is_root() {
        Ok(())
    } else {
        chown_recursively(dir.as_fd(), &owner)
    }
}

/// Gives the root-owned files under `dir` to `owner`. It uses file descriptors instead of paths,
/// because the directory's owner could replace a path with a symlink in the meantime.
fn chown_recursively(dir: BorrowedFd<'_>, owner: &Stat) -> io::Result<()> {
    let user = Uid::from_raw(owner.st_uid);
    let group = Gid::from_raw(owner.st_gid);
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        // `lost+found` belongs to the file system.
        if matches!(name.to_bytes(), b"." | b".." | b"lost+found") {
            continue;
        }
        let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        // Do not cross mount points.
        if stat.st_dev != owner.st_dev {
            continue;
        }
        if Uid::from_raw(stat.st_uid).is_root() {
            chownat(dir, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            chown_recursively(openat(dir, name, flags, Mode::empty())?.as_fd(), owner)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, chown, symlink};

    use super::*;

    const NON_ROOT_UID: u32 = 65534;

    #[test]
    fn new_files_go_to_the_directory_owner_and_others_are_untouched() {
        let dir = tempfile::tempdir().expect("a directory");
        let outside_file = tempfile::NamedTempFile::new().expect("a file");
        let path_of = |name: &str| dir.path().join(name);
        let uid_of = |path: &Path| fs::symlink_metadata(path).expect("the file exists").uid();
        let own_uid = uid_of(outside_file.path());
        // This succeeds only for root. If the test runs as another user, that user owns all the
        // files anyway.
        let _ = chown(dir.path(), Some(NON_ROOT_UID), Some(NON_ROOT_UID));
        let make = |name: &str| {
            fs::create_dir_all(path_of(name)).expect("writable");
            fs::write(path_of(name).join("file"), "x").expect("writable");
        };
        let succeeded = run_and_restore_ownership(dir.path(), || {
            make("some/where");
            make("lost+found");
            symlink(outside_file.path(), path_of("link")).expect("writable");
            Ok::<_, StoreError>(())
        });
        succeeded.expect("ownership can be changed");
        let failed = run_and_restore_ownership(dir.path(), || {
            make("half");
            Err::<(), _>(StoreError::Closed)
        });
        assert_eq!(failed, Err(StoreError::Closed));
        let owner = uid_of(dir.path());
        for name in ["some", "some/where", "some/where/file", "link", "half", "half/file"] {
            assert_eq!(uid_of(&path_of(name)), owner, "{name}");
        }
        assert_eq!(uid_of(&path_of("lost+found")), own_uid);
        assert_eq!(uid_of(outside_file.path()), own_uid, "symlinks are not followed");
    }
}
