//! Applies `backup.keep` to the cluster as a whole, by removing this node's backups once other
//! nodes have enough newer ones.
//!
//! A node prunes its directory when it takes a backup, and only the metadata group's leader takes
//! backups on a schedule. Without this module, a former leader would keep its backups for ever, and
//! with them the messages that were deleted since.
//!
//! A backup is *superseded* once the nodes together have `keep` later ones. So old backups are
//! removed only because of new ones, and never because of failed backups, an outage or a wrong
//! clock.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use runtime::blocking::blocking;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};

use super::{BackupService, BackupTimes, Error, read_mirror_marker};
use crate::repository::BackupRepository;
use crate::{archive, mirror};

/// How long a node may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks when a node's backups were taken, in Unix milliseconds.
#[derive(Serialize, Deserialize)]
struct ListBackupTimes {
    /// Leaves out the backups that are not in an object store.
    only_mirrored: bool,
}

impl PeerRequest for ListBackupTimes {
    const NAME: &'static str = "backup_times";
    type Response = Vec<u64>;
}

impl BackupService {
    /// Registers the handler that answers other nodes' requests for the times of this node's
    /// backups.
    pub fn register_handlers(&self, handlers: &RpcHandlers) {
        let inner = Arc::downgrade(&self.0);
        handlers.register(move |_from, request: ListBackupTimes| {
            let service = inner.upgrade().map(Self);
            async move {
                let Some(service) = service else { return Vec::new() };
                // If the backups cannot be listed, report none, so that they do not supersede any
                // other node's backups.
                service.list_times(&request).await.unwrap_or_default()
            }
        });
    }

    /// Answers `request` from this node's backup directory. A node without backups answers without
    /// loading the backup key.
    async fn list_times(&self, request: &ListBackupTimes) -> Result<Vec<u64>, Error> {
        let cluster = self.0.deps.configured.borrow().as_ref().map(|it| it.cluster.to_string());
        let Some(cluster) = cluster.filter(|_| self.status().newest_at_ms.is_some()) else {
            return Ok(Vec::new());
        };
        let repo = self.open_repository().await?;
        let marker = self.mirror_marker_path();
        let mirror = self.0.deps.config.backup.copy_to.clone();
        let only_mirrored = request.only_mirrored;
        blocking(move || {
            let until_ms = if only_mirrored {
                mirrored_until_ms(&marker, mirror.as_deref())
            } else {
                u64::MAX
            };
            superseding_times(&repo, &cluster, until_ms)
        })
        .await
    }

    /// Removes the superseded backups, and the archive segments from the same period, from the
    /// directory and its mirror.
    ///
    /// `own` has the times of the directory's backups. `done_ms` tracks the progress across calls:
    /// this process has already removed everything that is older than `done_ms`.
    pub(super) async fn remove_superseded(
        &self,
        own: &[BackupTimes],
        done_ms: &mut u64,
    ) -> Result<(), Error> {
        // If no backup is superseded, use 0. Nothing is older than that, so the code below then
        // only completes an interrupted removal.
        let before_ms = self.find_superseded(own).await?.unwrap_or(0);
        let config = &self.0.deps.config;
        let dir = config.backup.dir(&config.data);
        // This file exists while a removal is in progress. It ensures that an interrupted removal
        // is completed later, even if no backup is left in the directory.
        let unfinished = dir.join(format!("removing.n{}", config.node));
        let path = unfinished.clone();
        if before_ms <= *done_ms && !blocking(move || path.exists()).await {
            return Ok(());
        }
        let _guard = self.0.scrub.lock().await;
        let mut archive_index = self.0.archive.lock().await;
        let repo = self.open_repository().await?;
        let path = unfinished.clone();
        let removed = blocking(move || {
            let lock = repo.lock()?;
            File::create(&path).map_err(Error::io(&path))?;
            Ok::<_, Error>((lock, remove_before(&repo, before_ms)?))
        });
        let (_lock, (backups, segments)) = removed.await?;
        tracing::info!(backups, segments, "removed superseded backups");
        self.update_damage().await;
        if let Some(objects) = self.open_mirror().await? {
            let repo = self.open_repository().await?;
            mirror::push(&repo, &objects, &mut None).await?;
            self.mirror_archive(&mut archive_index).await?;
        }
        *done_ms = before_ms.max(*done_ms);
        blocking(move || fs::remove_file(&unfinished).map_err(Error::io(&unfinished))).await
    }

    /// Returns a cutoff time. The backups that are older than the cutoff are superseded by newer
    /// ones. Returns `None` if this node has no backup or archive segment from before the cutoff.
    async fn find_superseded(&self, own: &[BackupTimes]) -> Result<Option<u64>, Error> {
        let deps = &self.0.deps;
        let keep = deps.config.backup.keep;
        let now_ms = deps.clock.now().0;
        let every_ms = deps.config.backup.every_seconds.saturating_mul(1000);
        let dir = deps.config.backup.dir(&deps.config.data);
        let segments = blocking(move || archive::list_segments(&dir)).await?;
        let times = own.iter().map(|(started_at_ms, _)| *started_at_ms);
        let oldest_ms = times.chain(segments.iter().map(|it| it.at_ms)).min().unwrap_or(now_ms);
        // Ask the other nodes only if this node has a backup or a segment that is older than `keep`
        // backup intervals. Most of the time it has none.
        let is_old = now_ms.saturating_sub(oldest_ms) > every_ms.saturating_mul(keep as u64);
        let cluster = deps.configured.borrow().clone();
        let Some(cluster) = cluster.filter(|_| is_old && every_ms > 0) else { return Ok(None) };
        // A backup that is mirrored to an object store may only be superseded by backups that are
        // also in an object store. So if this node mirrors its backups, it asks only for mirrored
        // ones.
        let request = ListBackupTimes { only_mirrored: deps.config.backup.copy_to.is_some() };
        let mut requests = Vec::new();
        for node in cluster.nodes.keys().filter(|node| node.0 != deps.config.node) {
            requests.push(deps.peers.request(*node, &request, QUERY_TIMEOUT));
        }
        // Collect the times in a set to remove duplicates. Nodes that share a backup directory
        // report the same backups.
        let mut all: BTreeSet<u64> =
            join_all(requests).await.into_iter().flatten().flatten().collect();
        all.extend(self.list_times(&request).await?);
        Ok(oldest_to_keep(&all, keep, every_ms / 2, now_ms).filter(|at_ms| *at_ms > oldest_ms))
    }
}

/// Returns the start time of the newest backup that is in the object store `mirror`, or 0.
fn mirrored_until_ms(marker: &Path, mirror: Option<&str>) -> u64 {
    mirror.and_then(|store| read_mirror_marker(marker, store)).unwrap_or(0)
}

/// Returns the times of the backups of `cluster` that started no later than `until_ms`.
///
/// The directory may also hold backups of a cluster that this machine belonged to earlier. They are
/// left out, because they could not restore `cluster`.
fn superseding_times(
    repo: &BackupRepository,
    cluster: &str,
    until_ms: u64,
) -> Result<Vec<u64>, Error> {
    let manifests = repo.readable_manifests()?.into_iter();
    let own = manifests.filter(|it| it.cluster == cluster && it.started_at_ms <= until_ms);
    // If the clock was ever ahead, later backups also get start times in the future, even after the
    // clock was corrected. So date each backup by the earlier of its start and end times.
    Ok(own.map(|it| it.started_at_ms.min(it.ended_at_ms)).collect())
}

/// Returns the time of the `keep`-th newest backup, or `None` if there are fewer than `keep`
/// backups.
///
/// A backup is not counted if it is dated after `now_ms`, or if it is less than `min_gap_ms` older
/// than the next newer backup that was counted.
fn oldest_to_keep(times: &BTreeSet<u64>, keep: usize, min_gap_ms: u64, now_ms: u64) -> Option<u64> {
    let mut counted: Vec<u64> = Vec::new();
    for &at_ms in times.range(..=now_ms).rev() {
        if counted.last().is_none_or(|later_ms| later_ms - at_ms >= min_gap_ms) {
            counted.push(at_ms);
        }
    }
    counted.get(keep.checked_sub(1)?).copied()
}

/// Removes the backups and the archive segments from before `before_ms`, and returns how many of
/// each. The caller must hold the lock.
fn remove_before(repo: &BackupRepository, before_ms: u64) -> Result<(usize, usize), Error> {
    let backups = repo.prune_before(before_ms)?;
    // Keep the last archive segment from before the oldest remaining backup. A restore that replays
    // the archive on top of that backup needs the segment as proof that the archive has no gap.
    let segments = archive::list_segments(repo.root())?;
    let oldest_ms = repo.readable_manifests()?.first().map(|it| it.started_at_ms);
    let needed = oldest_ms.and_then(|at_ms| segments.iter().rfind(|it| it.at_ms <= at_ms));
    let archive = repo.archive();
    let _lock = archive.lock()?;
    let before_ms = needed.map_or(before_ms, |segment| segment.at_ms.min(before_ms));
    Ok((backups, archive.prune_before(before_ms)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::tests::backup_at;
    use crate::service::write_mirror_marker;

    /// Calls `oldest_to_keep` for a cluster that keeps 3 backups and takes one every 10 ms.
    fn oldest_of(times: &[u64], now_ms: u64) -> Option<u64> {
        oldest_to_keep(&times.iter().copied().collect(), 3, 5, now_ms)
    }

    #[test]
    fn backup_is_superseded_by_as_many_later_ones_as_are_kept() {
        assert_eq!(oldest_of(&[10, 20], 25), None);
        assert_eq!(oldest_of(&[10, 20, 30, 40, 50], 55), Some(30));
    }

    #[test]
    fn neither_an_outage_nor_a_burst_nor_a_wrong_clock_displaces_the_history() {
        assert_eq!(oldest_of(&[10, 20, 30], 9_000), Some(10), "no backup succeeds");
        assert_eq!(oldest_of(&[10, 20, 30, 9_000], 9_000), Some(20), "the first after an outage");
        assert_eq!(oldest_of(&[10, 20, 30, 31, 32, 33], 35), Some(10), "a burst");
        assert_eq!(oldest_of(&[10, 20, 30, 7_000, 8_000, 9_000], 35), Some(10), "a clock is ahead");
    }

    #[test]
    fn only_copied_backups_of_this_cluster_and_key_supersede_others() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let [repo, foreign] = [1, 2].map(|byte| {
            BackupRepository::new(dir.path().to_owned(), &store::NodeKey::from_bytes([byte; 32]))
        });
        backup_at(&repo, "copied", Vec::new(), 10, 11);
        backup_at(&foreign, "foreign", Vec::new(), 20, 21);
        backup_at(&repo, "after-a-clock-was-ahead", Vec::new(), 9_000, 31);
        let times =
            |cluster, until_ms| superseding_times(&repo, cluster, until_ms).expect("listed");
        assert_eq!(times("test", u64::MAX), [10, 31]);
        let marker = dir.path().join("copied.n1");
        let copied_to = |mirror| times("test", mirrored_until_ms(&marker, mirror));
        assert!(copied_to(Some("s3://safe")).is_empty());
        write_mirror_marker(&marker, "s3://safe", 10).expect("writable");
        assert_eq!(copied_to(Some("s3://safe")), [10], "the last one was not copied yet");
        assert!(copied_to(Some("s3://other")).is_empty() && copied_to(None).is_empty());
        assert!(times("staging", u64::MAX).is_empty());
    }
}
