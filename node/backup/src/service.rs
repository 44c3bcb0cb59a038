//! The backup service of a running node. It takes backups one at a time, on request or on a
//! schedule, and reports their status. The `archiver` submodule archives the log between backups.

mod archiver;
mod repair;
mod scrubber;
mod superseded;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_types::cluster::{BackupStatus, FailedBackup, NodeBackups, RunningBackup};
use assets::WeakAssetService;
use assets::objects::ObjectStoreClient;
use chat::Timestamp;
use control::identity::backup_key;
use futures::FutureExt as _;
use parking_lot::Mutex;
use proto::backup::{BackupId, Manifest};
use raft::{FatalError, GroupId, Raft};
use runtime::backoff;
use runtime::blocking::blocking;
use runtime::clock::{Clock, Entropy};
use runtime::config::Config;
use shard::meta::config_watch::ClusterConfigWatch;
use shard::routing::peers::PeerClient;
use store::NodeKey;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::repair::BackupExtent;
use self::scrubber::DirectoryDamage;
use super::capture::{BackupCapture, BackupStart};
use super::mirror::{self, TransferStats};
use super::replicas::ShardReplicas;
use super::repository::{self, BackupRepository, ListedBackup};
use super::{Error, rfc3339, time};

/// How often the scheduler checks whether a backup is due.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Delay between node start and the first backup into an empty directory.
const FIRST_BACKUP_DELAY: Duration = Duration::from_secs(600);
/// The time between two backups while the log archive is too large.
const OVERSIZED_ARCHIVE_DELAY: Duration = Duration::from_secs(60);
/// Backoff range for scheduled backups after a failure. It goes up to an hour because each attempt
/// may read all data.
const RETRY_DELAY_MS: RangeInclusive<u64> = 30_000..=3_600_000;
/// How many times a backup may start over because a shard was split or a chunk is damaged.
const RESTARTS_MAX: u32 = 3;
/// How long a backup waits before it starts over, so that a split can finish.
const SPLIT_PAUSE: Duration = Duration::from_secs(2);
/// How many recently used backup ids are remembered, in addition to the ids of the backups in the
/// directory.
const RECENT_IDS_MAX: usize = 1024;

/// The dependencies of [`BackupService`].
pub struct BackupDeps {
    /// The node's configuration.
    pub config: Config,
    /// This node's Raft groups.
    pub raft: Raft,
    /// Reads each shard from one of its replicas.
    pub replicas: ShardReplicas,
    /// Sends requests to other nodes.
    pub peers: PeerClient,
    /// The applied state of this node's groups.
    pub tables: Arc<dyn store::tables::Tables>,
    /// The cluster config as applied on this node.
    pub configured: ClusterConfigWatch,
    /// Set once the node serves clients.
    pub assets: Arc<OnceLock<WeakAssetService>>,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Cancelled when the node stops.
    pub stop: CancellationToken,
}

/// Takes, schedules and lists this node's backups. Cheap to clone.
#[derive(Clone)]
pub struct BackupService(Arc<ServiceInner>);

struct ServiceInner {
    deps: BackupDeps,
    started: Instant,
    state: Mutex<RunState>,
    /// A lock that serializes changes to the log archive.
    ///
    /// The value inside is a cache: the list of files that the archive's mirror in the object store
    /// has. It is `None` until that list is known.
    archive: tokio::sync::Mutex<Option<mirror::FileIndex>>,
    /// Held during a step of the scrub, and by any task that adds or removes backups. Lock it
    /// before `archive`.
    scrub: tokio::sync::Mutex<()>,
    /// The last archived log index of each group, as far as this process knows.
    archived_indexes: Mutex<BTreeMap<GroupId, u64>>,
    /// The applied index of each shard that this node does not hold, as last reported.
    remote_indexes: Mutex<BTreeMap<GroupId, u64>>,
}

/// The running backup, the last failure, and what is known about the directory.
#[derive(Default)]
struct RunState {
    running: Option<(BackupId, Timestamp)>,
    /// The id and error of the last backup, if it failed.
    failed: Option<(BackupId, String)>,
    /// Number of consecutive failures.
    failures: u32,
    /// No scheduled backup starts before this time.
    retry_at: Option<Instant>,
    /// The start of the newest stored backup, in Unix milliseconds, when the directory was last read.
    newest_at_ms: Option<u64>,
    /// The ids that were in the directory when it was last read, plus recently used ids.
    ///
    /// Recent ids are remembered because a failed backup is not in the directory's list, and a
    /// pruned one may still be in the mirror.
    used_ids: BTreeSet<BackupId>,
    damage: DirectoryDamage,
}

impl RunState {
    /// Allocates a backup id. An id contains a time in whole seconds, and this uses the first
    /// second at or after `at_ms` that no other id has.
    ///
    /// Using `at_ms` as it is could make a new backup replace another, because a backup can take
    /// less than a second and a clock can step back.
    fn allocate_id(&mut self, mut at_ms: u64, node: u64) -> BackupId {
        loop {
            let id = format!("{}-n{node}", time::compact(at_ms));
            let id: BackupId = id.parse().expect("a timestamp and a node id form a valid id");
            if self.used_ids.insert(id.clone()) {
                return id;
            }
            at_ms += 1000;
        }
    }

    fn record_stored_ids(&mut self, listed: &[ListedBackup]) {
        while self.used_ids.len() > RECENT_IDS_MAX {
            self.used_ids.pop_first();
        }
        self.used_ids.extend(listed.iter().map(|backup| backup.id.clone()));
    }

    /// Records the result of the running backup. `None` means that shutdown cancelled it.
    fn finish(&mut self, result: Option<Result<(), Error>>, entropy: &dyn Entropy) {
        let Self { running, failed, failures, retry_at, .. } = self;
        let ended = running.take();
        *failed = None;
        *retry_at = None;
        let (Some(Err(error)), Some((id, _))) = (result, ended) else {
            *failures = 0;
            return;
        };
        *failures += 1;
        let delay = backoff::delay(RETRY_DELAY_MS, *failures, None, entropy);
        metrics::counter!("synod_backup_failures_total").increment(1);
        tracing::error!(
            %error, backup = %id, pause_seconds = delay.as_secs(),
            "backup failed, the next scheduled attempt is delayed by pause_seconds"
        );
        *failed = Some((id, error.to_string()));
        *retry_at = Some(Instant::now() + delay);
    }

    /// Returns how long scheduled backups are still delayed after a failure.
    fn remaining_backoff(&self) -> Duration {
        let now = Instant::now();
        self.retry_at.map_or(Duration::ZERO, |until| until.saturating_duration_since(now))
    }
}

impl BackupService {
    /// Creates the service, without starting its schedule.
    pub fn new(deps: BackupDeps) -> Self {
        let started = Instant::now();
        let state = Mutex::default();
        let archive = Default::default();
        Self(Arc::new(ServiceInner {
            deps,
            started,
            state,
            archive,
            scrub: Default::default(),
            archived_indexes: Mutex::default(),
            remote_indexes: Mutex::default(),
        }))
    }

    /// Returns whether this node is taking a backup.
    pub fn is_running(&self) -> bool {
        self.0.state.lock().running.is_some()
    }

    /// Returns how recent this node's backups are. Does not read the disk.
    pub fn status(&self) -> BackupStatus {
        let every_seconds = self.0.deps.config.backup.every_seconds;
        BackupStatus { newest_at_ms: self.0.state.lock().newest_at_ms, every_seconds }
    }

    /// Starts a backup, unless one is running or the last one has failed recently.
    pub fn start_unless_failing(&self) {
        if self.0.state.lock().remaining_backoff().is_zero() {
            // `start` fails only if a backup is already running.
            let _ = self.start();
        }
    }

    /// Starts a backup in the background and returns its id.
    ///
    /// # Errors
    /// If a backup is already running.
    pub fn start(&self) -> Result<BackupId, Error> {
        let deps = &self.0.deps;
        let at = deps.clock.now();
        let mut state = self.0.state.lock();
        if state.running.is_some() {
            return Err(Error::Busy);
        }
        let id = state.allocate_id(at.0, deps.config.node);
        state.running = Some((id.clone(), at));
        drop(state);
        let this = self.clone();
        let stop = deps.stop.clone();
        let name = id.clone();
        tokio::spawn(async move {
            // Catch panics, for two reasons. A backup that never reported its end would block all
            // later ones. And if the panic stopped the node, the node would stop again whenever a
            // backup is due.
            let result = AssertUnwindSafe(Box::pin(this.take_backup(&name, at.0))).catch_unwind();
            let result = stop.run_until_cancelled(result).await;
            let panicked = |_| {
                Err(FatalError::new("the backup task panicked: see this node's log for details")
                    .into())
            };
            let result = result.map(|result| result.unwrap_or_else(panicked));
            this.0.state.lock().finish(result, &*this.0.deps.entropy);
        });
        Ok(id)
    }

    /// Takes a backup, after first rereading a share of the stored chunks (the scrub). The backup
    /// thus does not reuse any chunk that the scrub has found damaged.
    async fn take_backup(&self, id: &BackupId, at_ms: u64) -> Result<(), Error> {
        let _guard = self.0.scrub.lock().await;
        Box::pin(self.scrub_for_backup()).await;
        let result = Box::pin(self.take_backup_with_retries(id, at_ms)).await;
        Box::pin(self.update_damage()).await;
        result
    }

    /// Takes a backup. If the disk is full, removes the archive segments that the newest backup
    /// does not need, and retries once. A successful backup would remove those segments anyway.
    async fn take_backup_with_retries(&self, id: &BackupId, at_ms: u64) -> Result<(), Error> {
        let start = || BackupStart { id: id.clone(), at_ms };
        let mut result = Box::pin(self.try_take_backup(start())).await;
        for _ in 0..RESTARTS_MAX {
            match &result {
                Err(Error::LayoutChanged) => {
                    tracing::info!(backup = %id, "the backup starts again because a shard was split");
                    tokio::time::sleep(SPLIT_PAUSE).await;
                }
                // The attempt found a damaged chunk, and marked it as damaged. The next attempt
                // therefore does not reuse it.
                Err(Error::Damaged { what }) => {
                    tracing::warn!(backup = %id, what, "the backup starts again without a damaged chunk");
                }
                _ => break,
            }
            result = Box::pin(self.try_take_backup(start())).await;
        }
        let is_full = matches!(result, Err(Error::DiskFull { .. }));
        if !is_full || self.prune_archive(1).await.unwrap_or(0) == 0 {
            return result;
        }
        tracing::warn!(
            "the backup disk is full: removed the log archive before the newest backup, retrying"
        );
        Box::pin(self.try_take_backup(start())).await
    }

    async fn try_take_backup(&self, start: BackupStart) -> Result<(), Error> {
        let capture = self.new_capture()?;
        // Archive the log first, and use the time that the archive reaches as the backup's start
        // time. The log can be replayed on top of a backup only if the archive reaches that
        // backup's start time.
        let at_ms = self.archive_log().await.unwrap_or(start.at_ms);
        let start = BackupStart { id: start.id, at_ms };
        let repo = self.open_repository().await?;
        let (lock, repo) = blocking(move || (repo.lock(), repo)).await;
        let lock = lock?;
        let started = Instant::now();
        let clock = Arc::clone(&self.0.deps.clock);
        let manifest = capture.run(&repo, start, move || clock.now().0).await?;
        let settings = &self.0.deps.config.backup;
        let keep = settings.keep;
        let min_gap_ms = settings.every_seconds.saturating_mul(1000) / 2;
        let published = blocking(move || {
            repo.publish(&manifest)?;
            Ok::<_, Error>((repo.prune(keep, min_gap_ms, manifest.ended_at_ms)?, manifest))
        });
        let (pruned, manifest) = published.await?;
        report_success(&manifest, pruned, started.elapsed());
        self.0.state.lock().newest_at_ms = Some(manifest.started_at_ms);
        if let Err(error) = self.prune_archive_after_backup().await {
            tracing::warn!(%error, "cannot remove obsolete log archive segments");
        }
        let mirrored = self.mirror_backups(manifest.started_at_ms).await;
        // The lock is held until pruning and mirroring are done.
        drop(lock);
        mirrored.map_err(|error| Error::MirrorFailed(Box::new(error)))
    }

    /// Collects the inputs for capturing a backup or an archive segment, including the current
    /// cluster config.
    fn new_capture(&self) -> Result<BackupCapture, Error> {
        let deps = &self.0.deps;
        let config = deps.configured.borrow().clone();
        let assets = deps.assets.get().and_then(WeakAssetService::upgrade);
        let (Some(config), Some(assets)) = (config, assets) else {
            return Err(Error::Unavailable("this node is not ready yet".to_owned()));
        };
        Ok(BackupCapture {
            tables: Arc::clone(&deps.tables),
            raft: deps.raft.clone(),
            replicas: deps.replicas.clone(),
            config,
            configured: deps.configured.clone(),
            assets,
            node: deps.config.node,
            bytes_per_second: deps.config.backup.bytes_per_second,
        })
    }

    /// Synchronizes the mirror in the object store, if one is configured. `newest_ms` is the start
    /// time of the newest backup.
    async fn mirror_backups(&self, newest_ms: u64) -> Result<(), Error> {
        let config = &self.0.deps.config;
        let store = config.backup.copy_to.clone();
        let objects = self.open_mirror().await?;
        let (Some(store), Some(objects)) = (store, objects) else { return Ok(()) };
        let repo = self.open_repository().await?;
        let stats = mirror::push(&repo, &objects, &mut None).await?;
        let TransferStats { files, bytes, removed } = stats;
        tracing::info!(files, bytes, removed, "copied the backup directory to the object store");
        set_mirrored_gauge(Some(newest_ms));
        let marker = self.mirror_marker_path();
        let written = blocking(move || write_mirror_marker(&marker, &store, newest_ms)).await;
        if let Err(error) = written {
            tracing::warn!(%error, "cannot record that the backup was mirrored: the metric will be stale after a \
                 restart");
        }
        Ok(())
    }

    /// Opens this node's prefix in the mirror's object store, or returns `None` if no mirror is
    /// configured.
    async fn open_mirror(&self) -> Result<Option<ObjectStoreClient>, Error> {
        let config = &self.0.deps.config;
        let Some(url) = config.backup.copy_to.clone() else { return Ok(None) };
        let settings = config.object_store.clone();
        let opened = blocking(move || ObjectStoreClient::open(&url, &settings)).await;
        let objects = opened.map_err(|error| Error::Refused(error.to_string()))?;
        let objects = objects.with_prefix(&config.cluster.id).with_prefix("backups");
        Ok(Some(objects.with_prefix(&format!("n{}", config.node))))
    }

    /// Returns the path of the file that records the newest mirrored backup. Without this file,
    /// finding that backup would mean listing every chunk in the object store.
    fn mirror_marker_path(&self) -> PathBuf {
        let config = &self.0.deps.config;
        config.backup.dir(&config.data).join(format!("copied.n{}", config.node))
    }

    /// Opens the backup directory with the current backup key.
    async fn open_repository(&self) -> Result<BackupRepository, Error> {
        let config = self.0.deps.config.clone();
        let cluster = self.0.deps.configured.borrow().clone();
        let cluster =
            cluster.ok_or_else(|| Error::Unavailable("this node is not ready yet".to_owned()))?;
        let opened = blocking(move || {
            let key = backup_key::effective_key(&config, &cluster)
                .map_err(|error| Error::Refused(error.to_string()))?;
            Ok(BackupRepository::new(config.backup.dir(&config.data), &NodeKey::from_bytes(*key.0)))
        });
        opened.await
    }

    /// Returns the stored backups and the current status.
    ///
    /// # Errors
    /// If the backup directory cannot be read.
    pub async fn list(&self) -> Result<NodeBackups, Error> {
        let config = &self.0.deps.config;
        // Read the status before the list: a backup that finishes in between then appears twice
        // instead of not at all.
        let (running, failed) = {
            let state = self.0.state.lock();
            (state.running.clone(), state.failed.clone())
        };
        let dir = config.backup.dir(&config.data);
        let listed = blocking(move || {
            let listed = repository::list(&dir)?;
            Ok::<_, Error>((super::describe_directory(&dir, &listed)?, listed))
        });
        let (contents, listed) = listed.await?;
        let next = self.time_until_next(&backup_times(&listed)).await.filter(|_| running.is_none());
        let next_at = next.map(|next| rfc3339(self.0.deps.clock.expiry_after(next)));
        Ok(NodeBackups {
            node: config.node,
            contents,
            every_seconds: config.backup.every_seconds,
            log_every_seconds: config.backup.log_every_seconds,
            keep: config.backup.keep as u64,
            running: running
                .map(|(id, at)| RunningBackup { id: id.to_string(), started_at_ms: at.0 }),
            failed: failed.map(|(id, reason)| FailedBackup { id: id.to_string(), reason }),
            next_at,
        })
    }

    /// Runs the backup schedule. Takes a backup whenever one is due while this node leads the
    /// metadata group.
    ///
    /// It also removes this node's backups once later backups on any node have superseded them, and
    /// scrubs this node's backups.
    pub async fn run_schedule(self) {
        futures::future::join(Box::pin(self.take_due_backups()), Box::pin(self.run_scrubber()))
            .await;
    }

    async fn take_due_backups(&self) {
        let interval = Duration::from_secs(self.0.deps.config.backup.every_seconds);
        // Publish the metrics for existing backups right away, also on nodes that take none.
        let _ = self.load_backup_times().await;
        if let Some(store) = self.0.deps.config.backup.copy_to.clone() {
            let marker = self.mirror_marker_path();
            set_mirrored_gauge(blocking(move || read_mirror_marker(&marker, &store)).await);
        }
        let pause = if interval.is_zero() { POLL_INTERVAL } else { POLL_INTERVAL.min(interval) };
        let mut done_ms = 0;
        loop {
            tokio::time::sleep(pause).await;
            let Ok(times) = self.load_backup_times().await else { continue };
            if !self.is_running()
                && let Err(error) = Box::pin(self.remove_superseded(&times, &mut done_ms)).await
            {
                tracing::warn!(%error, "cannot remove superseded backups; trying again later");
            }
            if self.time_until_next(&times).await.is_some_and(|next| next.is_zero()) {
                // Ignore the error. `start` fails only if a backup that someone requested has just
                // started.
                let _ = self.start();
            }
        }
    }

    /// Returns the time until this node starts a scheduled backup, given the `times` of the stored
    /// ones. Returns `None` if scheduling is disabled or another node leads.
    async fn time_until_next(&self, times: &[BackupTimes]) -> Option<Duration> {
        let interval = Duration::from_secs(self.0.deps.config.backup.every_seconds);
        if interval.is_zero() || !self.is_meta_leader() {
            return None;
        }
        let has_gap = self.has_archive_gap(newest_start_ms(times)).await;
        // If the log archive has a gap, the writes after the gap cannot be restored until there is
        // a new backup, so take one sooner. Do the same if the newest backup is damaged.
        let is_urgent = has_gap || self.0.state.lock().damage.affects_newest;
        let interval = if is_urgent { interval.min(FIRST_BACKUP_DELAY) } else { interval };
        // The archive can shrink only after a new backup, so take one sooner if the archive is too
        // large.
        let interval = if self.is_archive_oversized().await {
            interval.min(OVERSIZED_ARCHIVE_DELAY)
        } else {
            interval
        };
        let due = due_in(times, self.0.deps.clock.now().0, interval, self.0.started.elapsed());
        let delay = self.0.state.lock().remaining_backoff();
        Some(due.max(delay))
    }

    fn is_meta_leader(&self) -> bool {
        let group = self.0.deps.raft.group(GroupId::META);
        group.is_some_and(|group| group.status().is_leader)
    }

    /// Reads the times of the stored backups, records their ids and updates the gauge for the
    /// newest one.
    async fn load_backup_times(&self) -> Result<Vec<BackupTimes>, Error> {
        let config = &self.0.deps.config;
        let dir = config.backup.dir(&config.data);
        let times = blocking(move || repository::list(&dir)).await.map(|listed| {
            self.0.state.lock().record_stored_ids(&listed);
            backup_times(&listed)
        });
        if let Err(error) = &times {
            tracing::error!(%error, "cannot read the backup directory");
        }
        let newest_ms = times.as_ref().ok().and_then(|times| newest_start_ms(times));
        self.0.state.lock().newest_at_ms = newest_ms;
        set_newest_gauge(newest_ms, config.backup.every_seconds > 0);
        times
    }
}

/// The start and end of a backup, in milliseconds since the Unix epoch.
type BackupTimes = (u64, u64);

/// Returns the times of the backups whose manifests are readable.
fn backup_times(listed: &[ListedBackup]) -> Vec<BackupTimes> {
    let manifests = listed.iter().filter_map(|listed| listed.manifest.as_ref().ok());
    manifests.map(|manifest| (manifest.started_at_ms, manifest.ended_at_ms)).collect()
}

fn newest_start_ms(times: &[BackupTimes]) -> Option<u64> {
    times.iter().map(|(started_at_ms, _)| *started_at_ms).max()
}

/// Sets the gauge for the newest backup's start time. If backups are scheduled but none exists,
/// sets it to 0 so that alerts fire.
fn set_newest_gauge(started_at_ms: Option<u64>, is_scheduled: bool) {
    if started_at_ms.is_some() || is_scheduled {
        metrics::gauge!("synod_backup_newest_timestamp_seconds")
            .set(started_at_ms.unwrap_or(0) as f64 / 1000.0);
    }
}

/// Records the start time of the newest backup mirrored to `store`.
fn write_mirror_marker(marker: &Path, store: &str, newest_ms: u64) -> Result<(), Error> {
    fs::write(marker, format!("{newest_ms} {store}\n")).map_err(Error::io(marker))
}

/// Returns the recorded start time of the newest backup mirrored to `store`, if there is one.
fn read_mirror_marker(marker: &Path, store: &str) -> Option<u64> {
    let text = fs::read_to_string(marker).ok()?;
    let (newest_ms, recorded_store) = text.trim_end().split_once(' ')?;
    newest_ms.parse().ok().filter(|_| recorded_store == store)
}

/// Sets the gauge to the start time of the newest mirrored backup. If there is no such backup, sets
/// it to 0, so that alerts fire.
fn set_mirrored_gauge(started_at_ms: Option<u64>) {
    metrics::gauge!("synod_backup_copied_timestamp_seconds")
        .set(started_at_ms.unwrap_or(0) as f64 / 1000.0);
}

/// Returns the time until a backup is due: `interval` after the previous one or, for the first,
/// shortly after node start.
fn due_in(times: &[BackupTimes], now_ms: u64, interval: Duration, uptime: Duration) -> Duration {
    // Find when the latest backup was taken. Ignore times in the future, so that a clock that was
    // once ahead does not postpone backups for years.
    //
    // For each backup, use the earlier of its start time and its end time. End times come from the
    // current clock. Start times continue from the log archive's times, so they stay in the future
    // after a clock has been ahead. If only start times were used, every new backup would be
    // ignored. Backups would then run back to back, and the old ones would be pruned.
    let taken_at = times.iter().map(|(started_at_ms, ended_at_ms)| *started_at_ms.min(ended_at_ms));
    match taken_at.filter(|at_ms| *at_ms <= now_ms).max() {
        Some(last) => interval.saturating_sub(Duration::from_millis(now_ms - last)),
        None => FIRST_BACKUP_DELAY.min(interval).saturating_sub(uptime),
    }
}

fn report_success(manifest: &Manifest, pruned: usize, took: Duration) {
    let totals = manifest.totals;
    metrics::counter!("synod_backups_total").increment(1);
    metrics::counter!("synod_backup_bytes_total").increment(totals.new_bytes);
    set_newest_gauge(Some(manifest.started_at_ms), true);
    metrics::histogram!("synod_backup_seconds").record(took.as_secs_f64());
    let reread = manifest.assets.reread;
    metrics::counter!("synod_backup_assets_damaged_total").increment(reread.damaged);
    if manifest.assets.missing > 0 {
        tracing::warn!(
            assets = manifest.assets.missing,
            "some assets are missing from the backup because no node had their data"
        );
    }
    tracing::info!(
        backup = %manifest.id, bytes = totals.bytes, new_bytes = totals.new_bytes, pruned,
        seconds = took.as_secs_f64(), "backup completed"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use runtime::clock::SeededEntropy;

    #[test]
    fn backup_is_due_after_the_interval_or_the_initial_delay() {
        let interval = Duration::from_secs(60);
        let long = Duration::from_secs(3600);
        let is_due = |times: &[BackupTimes], now_ms, interval, uptime| {
            due_in(times, now_ms, interval, uptime).is_zero()
        };
        assert!(is_due(&[(1_000, 1_500)], 61_000, interval, Duration::ZERO));
        assert!(!is_due(&[(1_001, 1_500)], 61_000, interval, long));
        assert!(!is_due(&[], 61_000, interval, Duration::from_secs(59)));
        assert!(is_due(&[], 61_000, interval, interval));
        assert!(is_due(&[], 61_000, 24 * long, FIRST_BACKUP_DELAY));
        let ahead = (99_000, 99_500);
        assert!(is_due(&[ahead], 61_000, interval, interval), "the clock jumped back");
        assert!(
            !is_due(&[ahead, (99_501, 61_500)], 62_000, interval, long),
            "one backup after the jump is enough"
        );
        assert_eq!(due_in(&[(1_000, 1_500)], 41_000, interval, long), Duration::from_secs(20));
    }

    #[test]
    fn ids_are_not_reused_after_a_restart_or_when_the_clock_steps_back() {
        let id = RunState::default().allocate_id(1_000, 1);
        let mut restarted = RunState::default();
        restarted.record_stored_ids(&[ListedBackup { id, manifest: Err(Error::Busy) }]);
        for (at_ms, second) in [(1_500, 2), (9_000, 9), (1_000, 3)] {
            let expected = format!("19700101T00000{second}Z-n1");
            assert_eq!(restarted.allocate_id(at_ms, 1).as_str(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_backups_back_off_exponentially() {
        let mut state = RunState::default();
        let entropy = SeededEntropy::new(7);
        let mut finish = |result| {
            state.running = Some(("one".parse().expect("valid"), Timestamp(1)));
            state.finish(Some(result), &entropy);
            (state.remaining_backoff(), state.failed.is_some())
        };
        let shortest = Duration::from_secs(30);
        let longest = Duration::from_secs(3600);
        let delays: Vec<Duration> = (0..20).map(|_| finish(Err(Error::Busy)).0).collect();
        assert!((shortest / 2..=shortest).contains(&delays[0]), "{delays:?}");
        assert!(delays[7..].iter().all(|delay| (longest / 2..=longest).contains(delay)));
        assert_eq!(finish(Ok(())), (Duration::ZERO, false));
        assert!(finish(Err(Error::Busy)).0 <= shortest, "a success resets the backoff");
    }

    fn render_newest_gauge(started_at_ms: Option<u64>, is_scheduled: bool) -> String {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || set_newest_gauge(started_at_ms, is_scheduled));
        recorder.handle().render()
    }

    #[test]
    fn mirror_marker_applies_only_to_its_own_store() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let marker = dir.path().join("copied.n1");
        let copied = |store: &str| read_mirror_marker(&marker, store);
        assert_eq!(copied("s3://one/safe"), None);
        write_mirror_marker(&marker, "s3://one/safe", 5_000).expect("writable");
        assert_eq!((copied("s3://one/safe"), copied("s3://two/safe")), (Some(5_000), None));
        std::fs::write(&marker, "50").expect("writable");
        assert_eq!(copied("s3://one/safe"), None, "a truncated marker is ignored");
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || set_mirrored_gauge(None));
        let rendered = recorder.handle().render();
        assert!(rendered.contains("synod_backup_copied_timestamp_seconds 0\n"), "{rendered}");
    }

    #[test]
    fn newest_backup_gauge_is_zero_when_a_scheduled_backup_is_missing() {
        let gauge = "synod_backup_newest_timestamp_seconds";
        assert!(render_newest_gauge(Some(5_000), false).contains(&format!("{gauge} 5\n")));
        assert!(
            render_newest_gauge(None, true).contains(&format!("{gauge} 0\n")),
            "a missing backup counts as infinitely old"
        );
        assert!(
            !render_newest_gauge(None, false).contains(gauge),
            "no gauge when backups are not scheduled"
        );
    }
}
