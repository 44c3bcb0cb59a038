//! Schedules the scrub, which rereads the chunks in this node's backup directory to detect damage,
//! and reports the backups that are damaged. `scrub::chunks` does the reading.

use std::time::Duration;

use proto::backup::BackupId;
use runtime::config::BackupConfig;

use super::{BackupService, Error};
use crate::archive::ArchiveSegment;
use crate::repository::{self, BackupRepository, PacedRepository};
use crate::scrub::chunks::{damaged_backups, scrub_before_backup, scrub_if_due};

/// How often the scrubber checks whether the next part of the directory is due to be reread, and
/// whether the damage that it has reported still exists.
const POLL_INTERVAL: Duration = Duration::from_secs(600);

/// What is known to be damaged in a backup directory.
#[derive(Default)]
pub(super) struct DirectoryDamage {
    backups: Vec<BackupId>,
    /// The number of damaged segments of the log archive.
    segments: usize,
    /// Whether a restore of the newest state would fail. Taking a new backup fixes that.
    pub(super) affects_newest: bool,
}

impl DirectoryDamage {
    fn find(repo: &BackupRepository) -> Result<Self, Error> {
        let backups = damaged_backups(repo)?;
        let segments = damaged_backups(&repo.archive())?;
        let Some(newest) = repository::list(repo.root())?.pop() else { return Ok(Self::default()) };
        let started_at_ms = newest.manifest.map_or(0, |manifest| manifest.started_at_ms);
        let last_segment = segments.last().cloned().and_then(ArchiveSegment::parse);
        let affects_newest = backups.contains(&newest.id)
            || last_segment.is_some_and(|segment| segment.at_ms > started_at_ms);
        Ok(Self { backups, segments: segments.len(), affects_newest })
    }

    fn is_empty(&self) -> bool {
        self.backups.is_empty() && self.segments == 0
    }

    fn describe(&self) -> Option<String> {
        let mut parts = Vec::new();
        if !self.backups.is_empty() {
            let ids: Vec<&str> = self.backups.iter().map(BackupId::as_str).collect();
            let noun = if ids.len() == 1 { "backup" } else { "backups" };
            parts.push(format!("{noun} {}", ids.join(", ")));
        }
        if self.segments > 0 {
            parts.push("the log archive".to_owned());
        }
        let advice = if self.affects_newest {
            "The newest state cannot be restored in full: run `synod backup now` on this node, and \
             check the disk"
        } else {
            "The newest backup is not affected: check the disk"
        };
        let parts = parts.join(" and of ");
        (!self.is_empty()).then(|| format!("a file of {parts} is damaged or missing. {advice}"))
    }
}

/// Returns the time between two scheduled backups. If backups are taken only on request, returns
/// the default interval.
fn backup_interval_ms(config: &BackupConfig) -> u64 {
    let scheduled = Some(config.every_seconds).filter(|seconds| *seconds > 0);
    scheduled.unwrap_or(BackupConfig::default().every_seconds).saturating_mul(1000)
}

impl BackupService {
    /// Describes the damage in this node's backup directory, if any is known. Does not read the disk.
    pub fn damage_report(&self) -> Option<String> {
        self.0.state.lock().damage.describe()
    }

    /// Rereads the directory in the background. Never returns.
    pub(super) async fn run_scrubber(&self) {
        // Look for known damage right after startup. Each damaged chunk has a marker on disk, so
        // damage that was found before a restart is reported again.
        let _ = self.load_backup_times().await;
        let mut is_first = true;
        loop {
            // Skip the scrub on a node that has never had a backup, so that the node does not have
            // to load the backup key.
            if !self.0.state.lock().used_ids.is_empty() {
                let _guard = self.0.scrub.lock().await;
                let has_read = !is_first && Box::pin(self.run_due_scrub_steps()).await;
                if is_first || has_read || self.damage_report().is_some() {
                    self.update_damage().await;
                }
            }
            is_first = false;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Rereads the parts of the log archive and of the backups that are due. Returns whether any
    /// chunks may have been read.
    async fn run_due_scrub_steps(&self) -> bool {
        let deps = &self.0.deps;
        let config = &deps.config.backup;
        let steps = async {
            let repo = self.open_repository().await?;
            // A pass rereads every chunk once. A pass over the backups is spread over half the time
            // for which a backup is kept. A pass over the log archive takes only half a backup
            // interval, because a restore mostly needs just the part of the archive that was
            // written since the newest backup.
            let half_interval_ms = backup_interval_ms(config) / 2;
            let passes = [
                (repo.archive(), half_interval_ms),
                (repo, half_interval_ms.saturating_mul(config.keep as u64)),
            ];
            let mut has_read = false;
            for (repo, pass_ms) in passes {
                let mut paced = PacedRepository::new(&repo, config.bytes_per_second);
                has_read |= scrub_if_due(&mut paced, pass_ms, deps.clock.now().0).await?;
            }
            Ok(has_read)
        };
        steps.await.unwrap_or_else(|error: Error| {
            tracing::warn!(%error, "cannot scrub the backup directory; trying again later");
            true
        })
    }

    /// Rereads a part of the chunks in the backup directory. This is called before each backup, and
    /// the caller must hold the scrub's lock.
    ///
    /// Each call rereads enough that every chunk is reread before `backup.keep` more backups have
    /// been taken. This holds even if the backups follow one another quickly.
    pub(super) async fn scrub_for_backup(&self) {
        let deps = &self.0.deps;
        let config = &deps.config.backup;
        let step = async {
            let repo = self.open_repository().await?;
            let mut paced = PacedRepository::new(&repo, config.bytes_per_second);
            scrub_before_backup(&mut paced, config.keep.saturating_sub(1), deps.clock.now().0).await
        };
        if let Err(error) = step.await {
            tracing::warn!(%error, "cannot scrub the backup directory before a backup");
        }
    }

    /// Finds out which backups are damaged. The caller must hold the scrub's lock.
    pub(super) async fn update_damage(&self) {
        let found = async {
            let repo = self.open_repository().await?;
            let mut paced = PacedRepository::new(&repo, self.0.deps.config.backup.bytes_per_second);
            paced.run(DirectoryDamage::find).await
        };
        match found.await {
            Ok(damage) => {
                let count = damage.backups.len() + damage.segments;
                metrics::gauge!("synod_backups_damaged").set(count as f64);
                self.0.state.lock().damage = damage;
            }
            Err(error) => tracing::warn!(%error, "cannot tell whether any backup is damaged"),
        }
    }
}
