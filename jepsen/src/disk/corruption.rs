//! Corrupts files at rest by flipping a bit, truncating or deleting them. The original bytes are
//! saved, so that the corruption can be reverted.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::cluster::{ErrorContext as _, HarnessError};
use crate::rng::SeededRng;

/// The maximum number of bytes that a truncation removes, not counting the zeros at the end of the
/// file.
const TAIL_BYTES_MAX: u64 = 64 << 10;
/// The maximum directory depth to search.
const DEPTH_MAX: usize = 8;

/// A way to corrupt a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CorruptionKind {
    /// Flips one bit of a non-zero byte.
    BitFlip,
    /// Cuts off the end of the file.
    Truncate,
    /// Deletes the file.
    Delete,
}

/// A corruption that was injected, with the data needed to revert it.
#[derive(Debug)]
pub struct FileCorruption {
    /// The corrupted file.
    pub path: PathBuf,
    /// The offset of the byte in which a bit was flipped, or the offset at which the file was
    /// truncated. It is 0 for a deletion.
    pub offset: u64,
    kind: CorruptionKind,
    saved: Vec<u8>,
}

/// Returns the non-empty files under `dir` whose relative path passes `accept`, with their sizes,
/// sorted by path.
pub(crate) fn list_files(dir: &Path, accept: &dyn Fn(&str) -> bool) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    collect(dir, dir, accept, DEPTH_MAX, &mut found);
    found.sort();
    found
}

fn collect(
    root: &Path,
    dir: &Path,
    accept: &dyn Fn(&str) -> bool,
    depth: usize,
    found: &mut Vec<(PathBuf, u64)>,
) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() && depth > 0 {
            collect(root, &path, accept, depth - 1, found);
        } else if metadata.is_file() && metadata.len() > 0 {
            let relative = path.strip_prefix(root).unwrap_or(&path).to_string_lossy();
            if accept(&relative) {
                found.push((path, metadata.len()));
            }
        }
    }
}

impl FileCorruption {
    /// Corrupts a file at a random offset. The offset is never within the zeros at the end of the
    /// file.
    ///
    /// # Errors
    /// If the file cannot be read or written, or contains only zeros.
    pub fn inject(
        path: &Path,
        kind: CorruptionKind,
        rng: &mut SeededRng,
    ) -> Result<Self, HarnessError> {
        let content = fs::read(path).context(path.display())?;
        let used = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if used == 0 {
            return Err(HarnessError::new(format!("{} contains only zeros", path.display())));
        }
        let path = path.to_owned();
        let (offset, saved) = match kind {
            CorruptionKind::BitFlip => {
                let non_zero: Vec<usize> =
                    (0..used).filter(|position| content[*position] != 0).collect();
                let position = *rng.pick(&non_zero);
                let flipped = content[position] ^ (1 << rng.below(8));
                let file = OpenOptions::new().write(true).open(&path).context(path.display())?;
                file.write_all_at(&[flipped], position as u64).context(path.display())?;
                file.sync_all().context(path.display())?;
                (position as u64, vec![content[position], flipped])
            }
            CorruptionKind::Truncate => {
                let longest = (used as u64).min(TAIL_BYTES_MAX);
                let cut = used as u64 - 1 - rng.below(longest);
                let file = OpenOptions::new().write(true).open(&path).context(path.display())?;
                file.set_len(cut).context(path.display())?;
                file.sync_all().context(path.display())?;
                (
                    cut,
                    content
                        [usize::try_from(cut).expect("a value below a length fits in a usize")..]
                        .to_vec(),
                )
            }
            CorruptionKind::Delete => {
                fs::remove_file(&path).context(path.display())?;
                (0, content)
            }
        };
        Ok(Self { path, offset, kind, saved })
    }

    /// Restores the original bytes, unless they have been overwritten since. Returns whether it
    /// restored them.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn revert(&self) -> Result<bool, HarnessError> {
        let path = &self.path;
        match self.kind {
            CorruptionKind::BitFlip => {
                let Ok(file) = OpenOptions::new().read(true).write(true).open(path) else {
                    return Ok(false);
                };
                let mut current = [0];
                if file.read_exact_at(&mut current, self.offset).is_err()
                    || current[0] != self.saved[1]
                {
                    return Ok(false);
                }
                file.write_all_at(&self.saved[..1], self.offset).context(path.display())?;
                file.sync_all().context(path.display())?;
            }
            CorruptionKind::Truncate => {
                let length = fs::metadata(path).map(|metadata| metadata.len());
                if length.ok() != Some(self.offset) {
                    return Ok(false);
                }
                let file = OpenOptions::new().write(true).open(path).context(path.display())?;
                file.write_all_at(&self.saved, self.offset).context(path.display())?;
                file.sync_all().context(path.display())?;
            }
            CorruptionKind::Delete => {
                if path.exists() || path.parent().is_none_or(|dir| !dir.exists()) {
                    return Ok(false);
                }
                fs::write(path, &self.saved).context(path.display())?;
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_corruption_changes_the_file_and_can_be_reverted() {
        let dir = tempfile::tempdir().expect("the directory should be created");
        let path = dir.path().join("0000.segment");
        let mut original = (0..200_u8).map(|n| n.wrapping_mul(7)).collect::<Vec<_>>();
        original.extend([0; 4000]);
        for (kind, seed) in [
            (CorruptionKind::BitFlip, 1),
            (CorruptionKind::Truncate, 2),
            (CorruptionKind::Delete, 3),
            (CorruptionKind::BitFlip, 4),
        ] {
            fs::write(&path, &original).expect("the file should be written");
            let corruption = FileCorruption::inject(&path, kind, &mut SeededRng::new(seed, 0))
                .expect("the file should be corrupted");
            assert_ne!(fs::read(&path).ok().as_ref(), Some(&original), "{kind:?}");
            assert!(corruption.offset < 200, "{kind:?} must hit the used part of the file");
            assert_eq!(corruption.revert(), Ok(true));
            assert_eq!(fs::read(&path).ok().as_ref(), Some(&original), "{kind:?}");
        }
    }

    #[test]
    fn revert_does_not_overwrite_newer_data() {
        let dir = tempfile::tempdir().expect("the directory should be created");
        let path = dir.path().join("f");
        for kind in [CorruptionKind::BitFlip, CorruptionKind::Truncate, CorruptionKind::Delete] {
            fs::write(&path, [7; 100]).expect("the file should be written");
            let corruption = FileCorruption::inject(&path, kind, &mut SeededRng::new(1, 0))
                .expect("the file should be corrupted");
            fs::write(&path, [9; 300]).expect("the file should be written");
            assert_eq!(corruption.revert(), Ok(false));
            assert_eq!(fs::read(&path).ok(), Some(vec![9; 300]));
        }
    }

    #[test]
    fn list_files_filters_by_path_and_skips_empty_files() {
        let dir = tempfile::tempdir().expect("the directory should be created");
        fs::create_dir_all(dir.path().join("journal/a")).expect("the directory should be created");
        for (name, bytes) in [("journal/a/1", "x"), ("journal/2", ""), ("tables", "y")] {
            fs::write(dir.path().join(name), bytes).expect("the file should be written");
        }
        let found = list_files(dir.path(), &|path| path.starts_with("journal"));
        assert_eq!(found, vec![(dir.path().join("journal/a/1"), 1)]);
    }
}
