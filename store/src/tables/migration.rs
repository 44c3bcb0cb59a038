//! Converts the tables of Synod 0.1 to the current format, before they are opened.
//!
//! The rows are copied to a new subdirectory, read back and compared. Only then is the marker file
//! replaced, and after that the old files are removed. A crash before the marker is replaced leaves
//! the tables of 0.1 as they were, and the next start begins again.

mod fjall;

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::marker::{FORMAT_VERSION, MARKER_FILE, Marker, TablesDir};
use super::open::{open_engine, with_encryption};
use super::sled::SledTables;
use super::{Batch, Engine, KeyRange, Row, RowSummary, RowView, TablesOptions};
use crate::stats::monotonic_now;
use crate::{Disk as _, FsDisk, StoreError};

/// The start of the marker file of version 0.1.
const OLD_MARKER_START: &str = "synod-tables 9 ";
/// The subdirectories that version 0.1 used for rows and for *packs*. A pack is a compressed group
/// of message rows. Only the default engine of version 0.1 has the directory for packs.
const OLD_ROWS_DIR: &str = "data";
const OLD_PACKS_DIR: &str = "packs";
/// The migration requires free space for the copy of the tables, plus some headroom for merges.
/// This is the upper limit of that headroom.
const HEADROOM_BYTES_MAX: u64 = 128 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Converts all rows of version 0.1, given in ascending key order, into rows of the current format.
/// The output may be in any order, but must have each key only once.
pub type ConvertRows = fn(Box<dyn RowView>) -> Box<dyn RowView>;

/// Returns the text that a marker file will have after the migration. Version 0.1 had another
/// format version, and called the default engine `fjall`.
pub(super) fn convert_marker(text: &str) -> String {
    let Some(rest) = text.strip_prefix(OLD_MARKER_START) else { return text.to_owned() };
    format!("synod-tables {FORMAT_VERSION} {}", rest.replacen("fjall ", "lsm ", 1))
}

/// Returns whether the directory `path` still has rows of version 0.1. If so, its other rows may be
/// an unfinished copy.
pub(super) fn has_old_rows(path: &Path) -> bool {
    path.join(OLD_ROWS_DIR).exists()
}

/// Migrates the tables if they have the format of version 0.1, and removes any remaining files of
/// that format.
pub(super) fn migrate(
    dir: &Arc<TablesDir>,
    marker: &Marker,
    options: &TablesOptions,
) -> Result<(), StoreError> {
    let file = dir.path().join(MARKER_FILE);
    let stored = std::fs::read_to_string(&file).map_err(|error| StoreError::io(&file, error))?;
    if stored.starts_with(OLD_MARKER_START) {
        tracing::info!("migrating the tables of version 0.1; the node starts when that is done");
        remove_dir(&dir.data_dir())?;
        let space = FsDisk::read_only(dir.path()).space();
        check_space(dir.path(), space.map_or(u64::MAX, |space| space.free_bytes))?;
        let copied = copy(dir, marker.engine, options)
            .and_then(|copied| verify(dir, marker.engine, options, copied).map(|()| copied))
            // If this fails too, the next start tries again.
            .inspect_err(|_| drop(remove_dir(&dir.data_dir())))?;
        dir.sync()?;
        dir.replace_marker(marker)?;
        tracing::info!(rows = copied.rows, "the tables are migrated and verified");
    }
    // Sync even if nothing was migrated now. The previous process may have been killed after it
    // replaced the marker, but before it synced the directory.
    dir.sync()?;
    remove_dir(&dir.path().join(OLD_ROWS_DIR))?;
    remove_dir(&dir.path().join(OLD_PACKS_DIR))
}

fn check_space(path: &Path, free_bytes: u64) -> Result<(), StoreError> {
    let old_bytes = dir_size(path).map_err(|error| StoreError::io(path, error))?;
    let needed = old_bytes + old_bytes.min(HEADROOM_BYTES_MAX);
    if free_bytes >= needed {
        return Ok(());
    }
    let detail = format!(
        "migrating it from version 0.1 needs {needed} bytes of free disk space, and {free_bytes} \
         are free; free some space or enlarge the disk, and start the node again"
    );
    Err(StoreError::IncompatibleDirectory { path: path.display().to_string(), detail })
}

fn copy(
    dir: &Arc<TablesDir>,
    engine: Engine,
    options: &TablesOptions,
) -> Result<RowSummary, StoreError> {
    let old_rows = match engine {
        Engine::Sled => {
            let sled = SledTables::open(Arc::clone(dir), &dir.path().join(OLD_ROWS_DIR), options)?;
            with_encryption(sled, options).view(KeyRange::all())?
        }
        Engine::Lsm | Engine::Memory => fjall::read(dir.path(), options)?,
    };
    let tables = open_engine(engine, dir, options)?;
    let copied = for_each_row("copying", (options.convert_rows)(old_rows), |(key, value)| {
        let mut batch = Batch::with_capacity(1);
        batch.put(key, value);
        tables.write(batch).map_err(|error| copy_failed(engine, error))
    })?;
    tables.flush().map_err(|error| copy_failed(engine, error))?;
    Ok(copied)
}

fn verify(
    dir: &Arc<TablesDir>,
    engine: Engine,
    options: &TablesOptions,
    copied: RowSummary,
) -> Result<(), StoreError> {
    let read = open_engine(engine, dir, options)
        .and_then(|tables| for_each_row("verifying", tables.view(KeyRange::all())?, |_| Ok(())));
    match read {
        Ok(found) if found == copied => Ok(()),
        Ok(found) => Err(copy_failed(engine, format!("wrote {copied:?}, but read {found:?}"))),
        Err(error) => Err(copy_failed(engine, error)),
    }
}

/// Returns the error for a fault in the new copy of the tables. It is never reported as corruption,
/// because the node would then also discard the old tables, which are intact.
fn copy_failed(engine: Engine, problem: impl std::fmt::Display) -> StoreError {
    let message = format!(
        "cannot migrate the tables ({problem}); those of version 0.1 are unchanged, so check the \
         disk and start the node again"
    );
    StoreError::Engine { engine: engine.name(), message }
}

/// Passes each row to `visit`, logs the progress, and returns the summary of all rows.
fn for_each_row(
    step: &str,
    mut rows: Box<dyn RowView>,
    mut visit: impl FnMut(Row) -> Result<(), StoreError>,
) -> Result<RowSummary, StoreError> {
    let mut summary = RowSummary::default();
    let mut logged_at = monotonic_now();
    while let Some((key, value)) = rows.next()? {
        summary += RowSummary::of_row(&key, &value);
        if monotonic_now() >= logged_at + PROGRESS_INTERVAL {
            logged_at = monotonic_now();
            // Estimate the progress from the key's first byte. The keys of version 0.1 start with
            // the number of one of 16,384 slots, so that byte is below 64.
            let percent = (u32::from(key[0]) * 100 / 64).min(99);
            tracing::info!(step, percent, rows = summary.rows, "migrating the tables");
        }
        visit((key, value))?;
    }
    Ok(summary)
}

fn remove_dir(path: &Path) -> Result<(), StoreError> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(StoreError::io_during("remove", path, &error))
        }
        _ => Ok(()),
    }
}

fn dir_size(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { dir_size(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
