//! Layout of the log archive, which allows point-in-time restore. The archive is a series of
//! segments, each holding the entries appended to all shards' logs since the previous segment.
//!
//! ```text
//! <dir>/log/<since>-<at>-n<node>/…   one segment, stored like a backup
//! ```
//!
//! Both `since` and `at` are milliseconds since the Unix epoch. Invariants:
//!
//! * Names sort in the order of creation, even if clocks jump.
//! * Segments with the same `since` form a series without gaps.
//! * Everything acknowledged by `at` is in that segment or an earlier one.

use std::fs;
use std::path::Path;

use cluster_config::ClusterConfig;
use proto::backup::{BackupId, Manifest};
use store::FsDisk;
use store::disk::Disk as _;

use super::Error;
use super::repository::{self, ARCHIVE_DIR, BackupRepository};

/// The archive may use at most `1 / SPACE_SHARE_DIVISOR` of the disk space that other files do not
/// occupy.
const SPACE_SHARE_DIVISOR: u64 = 4;
/// Files occupy whole blocks of this size. That matters for an idle cluster, whose archive files
/// are small.
const BLOCK_BYTES: u64 = 4096;

/// An archive segment, as described by its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArchiveSegment {
    pub(crate) id: BackupId,
    pub(crate) since_ms: u64,
    pub(crate) at_ms: u64,
}

impl ArchiveSegment {
    pub(crate) fn new(since_ms: u64, at_ms: u64, node: u64) -> Self {
        let id = format!("{since_ms:013}-{at_ms:013}-n{node}");
        Self { id: id.parse().expect("three numbers form a valid backup id"), since_ms, at_ms }
    }

    pub(crate) fn parse(id: BackupId) -> Option<Self> {
        let mut parts = id.as_str().split('-').map(|part| part.parse::<u64>().ok());
        let since_ms = parts.next()??;
        let at_ms = parts.next()??;
        Some(Self { id, since_ms, at_ms })
    }
}

/// Lists the archive segments of a backup directory, oldest first. Only names are read, so a
/// segment may be incomplete.
pub(crate) fn list_segments(dir: &Path) -> Result<Vec<ArchiveSegment>, Error> {
    let names = repository::candidate_ids(&dir.join(ARCHIVE_DIR))?;
    Ok(names.into_iter().filter_map(ArchiveSegment::parse).collect())
}

/// Returns whether the archive of the backup directory `dir` takes more than its share of the disk.
///
/// The users' storage quotas do not bound the archive's size, because the archive also holds data
/// that was later overwritten or deleted. So it needs this check of its own.
pub(crate) fn is_oversized(dir: &Path) -> bool {
    let archive = dir.join(ARCHIVE_DIR);
    let space = || FsDisk::open_allowing_network_fs(&archive).ok()?.space();
    archive.is_dir() && space().is_some_and(|space| exceeds_share(&archive, space.free_bytes))
}

fn exceeds_share(archive: &Path, free_bytes: u64) -> bool {
    let used_bytes = disk_usage(archive);
    used_bytes > used_bytes.saturating_add(free_bytes) / SPACE_SHARE_DIVISOR
}

/// Returns the bytes allocated below `dir`. Files that are removed meanwhile count as empty.
fn disk_usage(dir: &Path) -> u64 {
    let usage = |entry: fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        let below = if metadata.is_dir() { disk_usage(&entry.path()) } else { 0 };
        Some(metadata.len().next_multiple_of(BLOCK_BYTES) + below)
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(usage).sum()
}

/// Returns the manifest of the newest segment that is readable with the repository's key.
pub(crate) fn newest_segment(archive: &BackupRepository) -> Result<Option<Manifest>, Error> {
    let names = repository::candidate_ids(archive.root())?.into_iter().rev();
    Ok(names
        .filter_map(ArchiveSegment::parse)
        .find_map(|segment| archive.read_manifest(&segment.id).ok()))
}

/// Returns the segments that can be replayed on top of a backup that started at `started_at_ms`.
pub(crate) fn segments_after(all: &[ArchiveSegment], started_at_ms: u64) -> &[ArchiveSegment] {
    let (before, after) =
        all.split_at(all.partition_point(|segment| segment.at_ms <= started_at_ms));
    // If the archive has no segment from before the backup, archiving began only after the backup
    // had started. The log entries between those two moments may be missing, so nothing can be
    // replayed.
    let Some(last) = before.last() else { return &[] };
    &after[..after.partition_point(|segment| segment.since_ms == last.since_ms)]
}

/// Returns the time ranges that allow a point-in-time restore: a restore can target any moment
/// within them. `backup_times` yields the start and end of each backup, oldest first.
pub(crate) fn restore_windows(
    all: &[ArchiveSegment],
    backup_times: impl Iterator<Item = (u64, u64)>,
) -> Vec<(u64, u64)> {
    let mut windows: Vec<(u64, u64)> = Vec::new();
    for (started_at_ms, ended_at_ms) in backup_times {
        let Some(last) = segments_after(all, started_at_ms).last() else { continue };
        let is_covered = windows.last().is_some_and(|(_, until)| *until == last.at_ms);
        if !is_covered && ended_at_ms < last.at_ms {
            windows.push((ended_at_ms, last.at_ms));
        }
    }
    windows
}

/// Returns whether the segment belongs to this cluster and history epoch, so the archive can
/// continue from it.
pub(crate) fn is_same_history(segment: &Manifest, config: &ClusterConfig) -> bool {
    segment.cluster == config.cluster.as_str() && segment.history_epoch == config.history_epoch
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns two series of segments with a gap between 40 and 60.
    fn all() -> Vec<ArchiveSegment> {
        let series = |since, times: [u64; 3]| times.map(|at| ArchiveSegment::new(since, at, 1));
        [series(10, [20, 30, 40]), series(60, [60, 70, 80])].concat()
    }

    fn times(segments: &[ArchiveSegment]) -> Vec<u64> {
        segments.iter().map(|segment| segment.at_ms).collect()
    }

    #[test]
    fn archive_may_take_a_quarter_of_the_space_that_other_files_leave() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(!is_oversized(dir.path()), "there is no archive");
        fs::create_dir(dir.path().join("chunks")).expect("writable");
        fs::write(dir.path().join("chunks/one"), vec![1; 1_000_000]).expect("writable");
        assert!(!exceeds_share(dir.path(), 3_100_000));
        assert!(exceeds_share(dir.path(), 2_900_000));
    }

    #[test]
    fn segment_names_sort_by_time_and_round_trip() {
        let early = ArchiveSegment::new(9, 999_999_999_999, 12);
        let late = ArchiveSegment::new(9, 1_795_405_209_999, 3);
        assert!(early.id < late.id);
        assert_eq!(ArchiveSegment::parse(late.id.clone()), Some(late));
        for other in ["chunks", "LOCK", "20261123T034009Z-n1", "7"] {
            assert_eq!(ArchiveSegment::parse(other.parse().expect("valid")), None, "{other}");
        }
        let longest = ArchiveSegment::new(u64::MAX, u64::MAX, u64::MAX);
        assert_eq!(ArchiveSegment::parse(longest.id.clone()), Some(longest));
    }

    #[test]
    fn replayable_segments_end_at_the_first_gap() {
        let all = all();
        assert_eq!(times(segments_after(&all, 25)), [30, 40]);
        assert_eq!(
            times(segments_after(&all, 30)),
            [40],
            "the backup already contains the segment taken at its start"
        );
        assert_eq!(times(segments_after(&all, 60)), [70, 80]);
        assert_eq!(times(segments_after(&all, 5)), [0; 0], "the backup predates the first segment");
        assert_eq!(times(segments_after(&all, 50)), [0; 0], "the backup lies in the gap");
        assert_eq!(times(segments_after(&all, 90)), [0; 0], "there is no later segment yet");
    }

    #[test]
    fn restore_windows_cover_only_gapless_ranges() {
        let windows_for = |backups: &[(u64, u64)]| restore_windows(&all(), backups.iter().copied());
        assert_eq!(windows_for(&[(5, 6), (21, 23), (31, 33), (60, 61)]), [(23, 40), (61, 80)]);
        assert_eq!(
            windows_for(&[(21, 45), (50, 55)]),
            [(0, 0); 0],
            "the backup ended after its last segment"
        );
    }
}
