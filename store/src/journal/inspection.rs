//! Read-only inspection of a stopped node's journal. It reports what recovery would find, but does
//! not create a lock file, truncate a damaged last batch or rewrite anything.

use std::collections::BTreeMap;

use super::recovery;
use super::replay::RecoveredGroup;
use super::{JournalConfig, LogPosition};
use crate::disk::Disk;
use crate::error::StoreError;

/// Summary of a journal on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalSummary {
    /// Identifies the cluster and node that own the directory.
    pub identity: [u8; 16],
    /// Number and size in bytes of each segment file, oldest first.
    pub segments: Vec<(u32, u64)>,
    /// The oldest segment that is still needed.
    pub oldest: u32,
    /// All groups that have records, by id.
    pub groups: BTreeMap<u32, GroupLogSummary>,
}

/// Summary of one group's log on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLogSummary {
    /// Index of the first entry, or the next index if the log is empty.
    pub first: u64,
    /// The last entry, or the purged position if the log is empty.
    pub last: Option<LogPosition>,
    /// The last purged position.
    pub purged: Option<LogPosition>,
    /// Number of entries.
    pub entries: u64,
    /// Total size of the entries' records in bytes.
    pub bytes: u64,
}

/// Reads the journal in the directory of `disk` without changing it.
///
/// # Errors
/// [`StoreError::Locked`] if a node has the journal open; [`StoreError::Corrupt`] or
/// [`StoreError::WrongVersion`] if opening it would fail with them; or an I/O error.
pub fn inspect(disk: &dyn Disk) -> Result<JournalSummary, StoreError> {
    let _lock = super::lock_dir(disk)?;
    let identity = recovery::read_identity(disk)?;
    let contents = recovery::read_contents(disk, &JournalConfig::new(identity))?;
    let summarize = |recovered: &RecoveredGroup| GroupLogSummary {
        first: recovered.metadata.first,
        last: recovered.metadata.last,
        purged: recovered.metadata.purged,
        entries: recovered.metadata.entry_count(),
        bytes: recovered.slots.iter().map(|slot| u64::from(slot.location.bytes)).sum(),
    };
    Ok(JournalSummary {
        identity,
        segments: contents.segments,
        oldest: contents.oldest,
        groups: contents.groups.iter().map(|(id, recovered)| (*id, summarize(recovered))).collect(),
    })
}
