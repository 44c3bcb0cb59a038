//! Maintains the log archive in this node's backup directory. The metadata group's leader appends
//! segments periodically, and any node appends one before it takes a backup.
//!
//! Each segment continues where the newest stored segment ends. A restarted process, or another
//! node that shares the directory, therefore resumes at the right position. If the shards have
//! already purged the log entries that follow that position, the archive has a gap. A new series of
//! segments then starts, and a backup becomes due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::GroupId;
use runtime::blocking::blocking;
use tokio::time::{Instant, sleep};

use super::{BackupService, Error};
use crate::archive::{self, ArchiveSegment};
use crate::mirror::{self, FileIndex};
use crate::repository::{self, ARCHIVE_DIR};

/// How often the archiver checks whether a segment is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the backlog gauge is updated.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// An archive segment is written ahead of schedule once this many bytes have been appended to the
/// Raft logs of any one node.
///
/// This ensures that log entries are archived before they are purged. After a snapshot, a shard
/// still retains the last 64 MiB or the last 50,000 entries of its log. Either amount is larger
/// than this limit, even if all 50,000 entries have the smallest possible size.
const UNARCHIVED_BYTES_MAX: u64 = 4 << 20;
/// The number of newest backups for which the log archive is retained. The archive holds everything
/// that was written since the oldest of these backups, so its size grows with those writes.
const REPLAYABLE_BACKUPS_MAX: usize = 2;

/// Counts the bytes that each node has appended to its logs since the last segment.
#[derive(Default)]
struct AppendedBytes {
    /// The total number of appended bytes that each node last reported. A node's total drops when
    /// the node restarts or loses a replica.
    totals: BTreeMap<u64, u64>,
    unarchived: BTreeMap<u64, u64>,
}

impl AppendedBytes {
    fn record(&mut self, node: u64, total: u64) {
        let previous = self.totals.insert(node, total).unwrap_or(total);
        *self.unarchived.entry(node).or_default() += total.saturating_sub(previous);
    }

    fn is_over_limit(&self) -> bool {
        self.unarchived.values().any(|bytes| *bytes >= UNARCHIVED_BYTES_MAX)
    }
}

impl BackupService {
    /// Appends a segment whenever one is due while this node leads the metadata group.
    pub async fn run_archiver(self) {
        let Some(interval) = self.0.deps.config.backup.log_archive_interval() else { return };
        set_archived_gauge(0);
        futures::future::join(self.append_due_segments(interval), self.report_archive_lag()).await;
    }

    async fn report_archive_lag(&self) {
        loop {
            metrics::gauge!("synod_log_archive_lag_entries").set(self.archive_lag() as f64);
            sleep(LAG_INTERVAL).await;
        }
    }

    /// Returns the number of applied log entries that this node has yet to archive.
    ///
    /// If the node has not written a segment yet, it counts the entries that were applied since it
    /// became the metadata group's leader.
    fn archive_lag(&self) -> u64 {
        let raft = &self.0.deps.raft;
        let mut archived = self.0.archived_indexes.lock();
        if !self.is_meta_leader() {
            archived.clear();
            return 0;
        }
        let shards = raft.groups().into_iter().filter(|id| *id != GroupId::META);
        let local = shards.filter_map(|id| Some((id, raft.group(id)?.status().applied_index?)));
        let mut applied: BTreeMap<GroupId, u64> = local.collect();
        applied.extend(self.0.remote_indexes.lock().clone());
        let lags = applied
            .into_iter()
            .map(|(id, applied)| applied.saturating_sub(*archived.entry(id).or_insert(applied)));
        lags.sum()
    }

    async fn append_due_segments(&self, interval: Duration) {
        let deps = &self.0.deps;
        let mut last = Instant::now();
        let mut appended = AppendedBytes::default();
        appended.record(deps.config.node, deps.raft.bytes_appended());
        loop {
            sleep(POLL_INTERVAL.min(interval)).await;
            if !self.is_meta_leader() {
                continue;
            }
            appended.record(deps.config.node, deps.raft.bytes_appended());
            Box::pin(self.poll_remote_shards(&mut appended)).await;
            if appended.is_over_limit() || last.elapsed() >= interval {
                last = Instant::now();
                appended.unarchived.clear();
                self.archive_log().await;
            }
        }
    }

    /// Records how far the logs of the shards that this node does not hold have grown.
    async fn poll_remote_shards(&self, appended: &mut AppendedBytes) {
        let config = self.0.deps.configured.borrow().clone();
        let Some(config) = config else { return };
        let mut indexes = BTreeMap::new();
        let mut totals = BTreeMap::new();
        for status in self.0.deps.replicas.remote_statuses(&config).await {
            indexes.insert(GroupId(status.group), status.applied.index);
            totals.insert(status.node, status.node_bytes_appended);
        }
        totals.into_iter().for_each(|(node, total)| appended.record(node, total));
        *self.0.remote_indexes.lock() = indexes;
    }

    /// Appends a segment and mirrors it. Returns the time up to which the archive is complete, or
    /// `None` if archiving is disabled or failed. Failures are logged.
    pub(super) async fn archive_log(&self) -> Option<u64> {
        self.0.deps.config.backup.log_archive_interval()?;
        let mut mirror_index = self.0.archive.lock().await;
        let result = Box::pin(self.append_segment()).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot archive the log");
        }
        let at_ms = result.ok()?;
        set_archived_gauge(at_ms);
        if let Err(error) = Box::pin(self.mirror_archive(&mut mirror_index)).await {
            tracing::warn!(%error, "the log was archived locally, but copying it to the object store failed");
        }
        Some(at_ms)
    }

    async fn append_segment(&self) -> Result<u64, Error> {
        let capture = self.new_capture()?;
        let repo = self.open_repository().await?.archive();
        let opened =
            blocking(move || Ok::<_, Error>((repo.lock()?, archive::newest_segment(&repo)?, repo)));
        let (lock, newest, repo) = opened.await?;
        let clock = Arc::clone(&self.0.deps.clock);
        // A segment is named after its start time, and the names must ascend. So start later than
        // the newest segment, even if the clock has jumped back.
        let earliest_ms = newest.as_ref().map_or(0, |newest| newest.started_at_ms + 1);
        let at_ms = clock.now().0.max(earliest_ms);
        let is_first = newest.is_none();
        let previous = newest.filter(|newest| archive::is_same_history(newest, &capture.config));
        let manifest =
            capture.capture_segment(&repo, previous.as_ref(), at_ms, move || clock.now().0).await?;
        let missing = manifest.assets.missing;
        let is_continuous = ArchiveSegment::parse(manifest.id.clone())
            .is_some_and(|segment| segment.since_ms < at_ms);
        let ends =
            manifest.groups.iter().map(|end| (GroupId(end.group), end.users_index)).collect();
        blocking(move || repo.publish(&manifest)).await?;
        *self.0.archived_indexes.lock() = ends;
        drop(lock);
        if !is_continuous && !is_first {
            tracing::warn!(
                "the log archive has a gap: point-in-time restore resumes with the next backup"
            );
        }
        if missing > 0 {
            tracing::warn!(
                assets = missing,
                "some new assets are missing from the log archive because no node had their \
                 data; the next backup tries again"
            );
        }
        Ok(at_ms)
    }

    pub(super) async fn mirror_archive(
        &self,
        mirror_index: &mut Option<FileIndex>,
    ) -> Result<(), Error> {
        let Some(objects) = self.open_mirror().await? else { return Ok(()) };
        let repo = self.open_repository().await?.archive();
        mirror::push(&repo, &objects.with_prefix(ARCHIVE_DIR), mirror_index).await.map(drop)
    }

    /// Removes the segments that the newest `backups` backups do not need. Returns the number
    /// removed.
    pub(super) async fn prune_archive(&self, backups: usize) -> Result<usize, Error> {
        let _guard = self.0.archive.lock().await;
        let repo = self.open_repository().await?;
        let pruned = blocking(move || {
            let all = archive::list_segments(repo.root())?;
            let listed = repository::list(repo.root())?;
            let manifests = listed.iter().rev().filter_map(|backup| backup.manifest.as_ref().ok());
            let oldest = manifests.take(backups).last().map_or(0, |oldest| oldest.started_at_ms);
            // Keep the last segment from before the oldest of these backups. That segment proves
            // that the archive has no gap after the backup.
            let obsolete = all.partition_point(|backup| backup.at_ms <= oldest).saturating_sub(1);
            if obsolete == 0 {
                return Ok(0);
            }
            let archive = repo.archive();
            let _lock = archive.lock()?;
            archive.prune(all.len() - obsolete, 0, u64::MAX)
        });
        pruned.await
    }

    /// Removes the segments that a new backup has made obsolete. If the archive is still too large,
    /// also removes all segments from before that backup.
    pub(super) async fn prune_archive_after_backup(&self) -> Result<(), Error> {
        self.prune_archive(REPLAYABLE_BACKUPS_MAX).await?;
        if self.is_archive_oversized().await {
            self.prune_archive(1).await?;
            tracing::warn!(
                "the log archive outgrew its share of the disk, so point-in-time restore now starts \
                 at the newest backup; give `backup.dir` more space"
            );
        }
        Ok(())
    }

    pub(super) async fn is_archive_oversized(&self) -> bool {
        let config = &self.0.deps.config;
        let dir = config.backup.dir(&config.data);
        blocking(move || archive::is_oversized(&dir)).await
    }

    /// Returns whether the archive has a gap after the newest backup, which started at `newest_ms`.
    pub(super) async fn has_archive_gap(&self, newest_ms: Option<u64>) -> bool {
        let config = &self.0.deps.config;
        let dir = config.backup.dir(&config.data);
        let all = blocking(move || archive::list_segments(&dir)).await;
        let since_ms = all.ok().and_then(|all| Some(all.last()?.since_ms));
        since_ms > newest_ms && newest_ms.is_some()
    }
}

/// Sets the gauge for the time up to which the archive is complete. It is 0 until this process has
/// appended a segment.
fn set_archived_gauge(at_ms: u64) {
    metrics::gauge!("synod_backup_log_timestamp_seconds").set(at_ms as f64 / 1000.0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_due_early_when_the_logs_of_any_node_grow() {
        let mut appended = AppendedBytes::default();
        let half = UNARCHIVED_BYTES_MAX / 2;
        for (node, total) in [(1, 0), (1, half), (2, 9 * half), (2, 10 * half), (2, 0)] {
            appended.record(node, total);
            assert!(!appended.is_over_limit());
        }
        appended.record(2, half);
        assert!(appended.is_over_limit(), "node 2 appended half before its restart, half after");
    }
}
