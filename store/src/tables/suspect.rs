//! Marks sled's tables as possibly corrupt, so that the next start verifies them.
//!
//! Sled detects corruption only when it reads the affected data. After a restart it would open the
//! directory without complaint, and later fail at the same place again. A marker file therefore
//! tells the next process to read all rows before relying on them. The caller decides how to handle
//! corruption.
//!
//! The default engine needs no marker, because it keeps running without the damaged rows.

use std::fs::File;
use std::path::Path;

use super::{KeyRange, Tables};
use crate::StoreError;

/// The marker file, in the tables' directory. It holds the key at which verification resumes, or is
/// empty to start from the beginning.
const SUSPECT_FILE: &str = "suspect";
/// Verification checks whether it is out of time once per this many rows.
const TIME_CHECK_INTERVAL: u64 = 64;

/// Marks the tables in `dir` as suspect. The marker is not synced: if it is lost, the next failure
/// recreates it.
pub(super) fn mark(dir: &Path) {
    let marker = dir.join(SUSPECT_FILE);
    if !marker.exists()
        && let Err(error) = File::create(&marker)
    {
        tracing::warn!(%error, "cannot mark the tables for verification at the next start");
    }
}

/// Returns whether the tables in `dir` may be corrupt and have not been fully verified since.
pub fn are_suspect(dir: impl AsRef<Path>) -> bool {
    dir.as_ref().join(SUSPECT_FILE).exists()
}

/// Reads every row of `tables`, which are stored in `dir`, and removes the suspect marker if all
/// are intact. If `is_out_of_time` returns true first, the marker stays and the next call resumes
/// from that row.
///
/// # Errors
/// [`StoreError::Corrupt`] if the tables are corrupt. The marker then stays.
pub fn verify_suspect_tables(
    tables: &dyn Tables,
    dir: impl AsRef<Path>,
    is_out_of_time: impl Fn() -> bool,
) -> Result<(), StoreError> {
    let marker = dir.as_ref().join(SUSPECT_FILE);
    let mut from = std::fs::read(&marker).unwrap_or_default();
    if from.is_empty() {
        from.push(0);
    }
    let mut rows = tables.view(KeyRange::new(from, KeyRange::all().end))?;
    let mut rows_read = 0_u64;
    let mut resume_key = None;
    while let Some((key, _)) = rows.next()? {
        if rows_read.is_multiple_of(TIME_CHECK_INTERVAL) && is_out_of_time() {
            resume_key = Some(key);
            break;
        }
        rows_read += 1;
    }
    let result = match resume_key {
        Some(key) => {
            tracing::warn!(
                rows = rows_read,
                "table verification ran out of time; it resumes at the next start"
            );
            std::fs::write(&marker, key)
        }
        None => std::fs::remove_file(&marker),
    };
    if let Err(error) = result {
        tracing::warn!(%error, "cannot save the progress of table verification");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::tables::{Batch, MemoryTables};

    #[test]
    fn interrupted_verification_resumes_at_the_next_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let tables = MemoryTables::new();
        let mut batch = Batch::new();
        (0..100_u8).for_each(|key| batch.put(vec![key], "row"));
        tables.write(batch).expect("alive");
        mark(dir.path());
        for still_suspect in [true, false] {
            // Each simulated start of the node runs out of time at its second time check, which
            // comes after 64 rows.
            let checks = Cell::new(0);
            let is_out_of_time = || checks.replace(checks.get() + 1) > 0;
            verify_suspect_tables(&tables, dir.path(), is_out_of_time).expect("they are intact");
            assert_eq!(are_suspect(dir.path()), still_suspect);
            // Marking the tables again, as a later failure would, must not reset the verification's
            // progress.
            mark(dir.path());
        }
    }
}
