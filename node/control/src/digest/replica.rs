//! The replica's side of replica comparison.
//!
//! When the leader requests a digest, the replica takes a view of the group's state at the given
//! index and hashes it at low priority. It caches the result for as long as the leader keeps
//! polling. The replica also records the divergences that leaders have reported.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use raft::{GroupId, NodeId, Raft};
use runtime::background::BackgroundRuntime;
use runtime::blocking::blocking;
use runtime::byte_rate::ByteRateLimiter;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};
use shard::state::ShardListener;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use super::divergence::Divergence;
use super::hasher::{DigestTree, StateHasher};
use super::{DIGEST_VERSION, DigestSchedule};

/// Maximum number of unfinished digest jobs. A few are enough, because each leader requests one
/// digest at a time. Each job's open view of the state keeps old row versions from being freed.
const JOBS_MAX: usize = 4;
/// A job is dropped if it has not been polled for this long.
const JOB_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of recorded divergences: one for every possible group.
const DIVERGENCES_MAX: usize = cluster_config::SHARDS_MAX as usize + 1;

/// The failure reasons that mean that the replica missed the requested index, so the leader may
/// retry with another index. These strings are sent between nodes and compared as text.
pub(super) const INDEX_PASSED: &str = "it is beyond that entry";
pub(super) const INDEX_NOT_REACHED: &str = "it does not get to that entry";

/// A request for the digest of a group's state at one applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DigestQuery {
    pub(super) group: GroupId,
    pub(super) index: u64,
    /// Distinguishes comparisons at the same index. An idle group stays at one index, so without
    /// this id a replica would answer a new comparison from its cache instead of reading the state
    /// again.
    pub(super) comparison_id: u64,
}

/// Asks a replica for a digest. The group's leader polls with it until the digest is ready.
#[derive(Serialize, Deserialize)]
pub(super) struct DigestRequest {
    /// The leader's [`DIGEST_VERSION`].
    pub(super) version: u32,
    pub(super) query: DigestQuery,
    /// Whether to also return a digest for each slot, which shows where the replicas differ.
    pub(super) include_slots: bool,
}

impl PeerRequest for DigestRequest {
    const NAME: &'static str = "digest";
    type Response = DigestStatus;
}

/// Tells a replica the result of a comparison.
#[derive(Serialize, Deserialize)]
pub(super) enum DigestReport {
    Diverged(Divergence),
    /// Clears the earlier reports for the group.
    Resolved(GroupId),
}

impl PeerRequest for DigestReport {
    const NAME: &'static str = "digest_report";
    type Response = ();
}

/// A replica's response to a [`DigestRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum DigestStatus {
    /// Still in progress; poll again.
    Pending,
    Ready(Arc<DigestTree>),
    /// The replica cannot provide a digest, for this reason.
    Failed(String),
}

/// Computes the digests of this node's replicas and tracks known divergences. Clones share their
/// state.
#[derive(Clone)]
pub struct DigestService(Arc<ServiceState>);

struct ServiceState {
    raft: Raft,
    node: NodeId,
    schedule: DigestSchedule,
    jobs: Mutex<BTreeMap<GroupId, DigestJob>>,
    job_queued: Notify,
    /// Allows only one state to be read at a time.
    read_permit: Semaphore,
    divergences: Mutex<BTreeMap<GroupId, Divergence>>,
    /// Signals a request to compare all groups that this node leads.
    comparison_requested: Notify,
    /// The number of comparisons run by this node in which all digests matched.
    matching_comparisons: AtomicU64,
}

struct DigestJob {
    request: DigestQuery,
    last_polled: Instant,
    stage: JobStage,
}

enum JobStage {
    Queued,
    Running,
    Finished(DigestStatus),
}

impl DigestService {
    /// Creates the service for the groups of `node`.
    pub fn new(raft: Raft, node: NodeId, schedule: DigestSchedule) -> Self {
        Self(Arc::new(ServiceState {
            raft,
            node,
            schedule,
            jobs: Mutex::default(),
            job_queued: Notify::new(),
            read_permit: Semaphore::new(1),
            divergences: Mutex::default(),
            comparison_requested: Notify::new(),
            matching_comparisons: AtomicU64::new(0),
        }))
    }

    pub(super) fn schedule(&self) -> &DigestSchedule {
        &self.0.schedule
    }

    /// Returns the status of the job that computes the digest for `request`. The first call for a
    /// request queues that job.
    pub(super) fn poll_digest(&self, request: DigestQuery) -> DigestStatus {
        let mut jobs = self.0.jobs.lock();
        jobs.retain(|_, job| job.last_polled.elapsed() < JOB_IDLE_TIMEOUT);
        if let Some(job) = jobs.get_mut(&request.group)
            && job.request == request
        {
            job.last_polled = Instant::now();
            return match &job.stage {
                JobStage::Finished(status) => status.clone(),
                JobStage::Queued | JobStage::Running => DigestStatus::Pending,
            };
        }
        let is_other_unfinished = |(group, job): (&GroupId, &DigestJob)| {
            *group != request.group && !matches!(job.stage, JobStage::Finished(_))
        };
        if jobs.iter().filter(|job| is_other_unfinished(*job)).count() >= JOBS_MAX {
            return DigestStatus::Failed("the replica is busy with other digests".to_owned());
        }
        let job = DigestJob { request, last_polled: Instant::now(), stage: JobStage::Queued };
        jobs.insert(request.group, job);
        self.0.job_queued.notify_one();
        DigestStatus::Pending
    }

    /// Registers the RPC handlers through which this node takes part in the comparisons that other
    /// nodes run.
    pub fn register_requests(&self, handlers: &RpcHandlers) {
        let digests = self.clone();
        handlers.register(move |_from, request: DigestRequest| ready(digests.answer(&request)));
        let digests = self.clone();
        handlers.register(move |_from, report: DigestReport| {
            digests.handle_report(report);
            ready(())
        });
    }

    pub(super) fn answer(&self, request: &DigestRequest) -> DigestStatus {
        if request.version != DIGEST_VERSION {
            let reason = format!("the replica uses digest version {DIGEST_VERSION}");
            return DigestStatus::Failed(reason);
        }
        match self.poll_digest(request.query) {
            DigestStatus::Ready(tree) if !request.include_slots => {
                DigestStatus::Ready(Arc::new(DigestTree { root: tree.root, slots: Vec::new() }))
            }
            status => status,
        }
    }

    /// Runs queued jobs, and reads their rows on `background`. Never returns.
    pub async fn run(self, background: BackgroundRuntime) {
        let mut running = FuturesUnordered::new();
        loop {
            running.extend(
                self.start_queued_jobs()
                    .into_iter()
                    .map(|request| self.run_job(request, &background)),
            );
            metrics::gauge!("synod_digest_pending_jobs").set(running.len() as f64);
            tokio::select! {
                biased;
                () = self.0.job_queued.notified() => {}
                Some(()) = running.next() => {}
            }
        }
    }

    fn start_queued_jobs(&self) -> Vec<DigestQuery> {
        let mut jobs = self.0.jobs.lock();
        let queued = jobs.values_mut().filter(|job| matches!(job.stage, JobStage::Queued));
        let started = queued.map(|job| {
            job.stage = JobStage::Running;
            job.request
        });
        started.collect()
    }

    async fn run_job(&self, request: DigestQuery, background: &BackgroundRuntime) {
        let status = match self.compute_digests(request, background).await {
            Ok(sums) => DigestStatus::Ready(Arc::new(sums)),
            Err(reason) => DigestStatus::Failed(reason),
        };
        let mut jobs = self.0.jobs.lock();
        if let Some(job) = jobs.get_mut(&request.group)
            && job.request == request
        {
            job.stage = JobStage::Finished(status);
        }
    }

    async fn compute_digests(
        &self,
        request: DigestQuery,
        background: &BackgroundRuntime,
    ) -> Result<DigestTree, String> {
        let DigestQuery { group: id, index, .. } = request;
        let group = self.0.raft.group(id).ok_or("the node does not run the group")?;
        let view = timeout(self.0.schedule.apply_timeout, group.view_at(index)).await;
        let view = view.map_err(|_| INDEX_NOT_REACHED)?;
        let view = view.map_err(|error| error.to_string())?;
        let (applied, rows) = view.ok_or(INDEX_PASSED)?;
        let mut hasher = StateHasher::new(id, &applied, rows);
        let _permit = self.0.read_permit.acquire().await.map_err(|error| error.to_string())?;
        let mut limiter = ByteRateLimiter::new(self.0.schedule.bytes_per_second);
        let paced_until =
            Instant::now() + self.0.schedule.paced_duration(self.0.raft.groups().len());
        loop {
            if !self.is_still_polled(request) {
                return Err("the leader stopped polling".to_owned());
            }
            let (result, returned) = self.hash_chunk(hasher, background).await;
            hasher = returned;
            let Some(bytes) = result? else { return hasher.finish() };
            metrics::counter!("synod_digest_bytes_total").increment(bytes as u64);
            if Instant::now() < paced_until {
                limiter.throttle(bytes).await;
            }
        }
    }

    async fn hash_chunk(
        &self,
        mut hasher: StateHasher,
        background: &BackgroundRuntime,
    ) -> (Result<Option<usize>, String>, StateHasher) {
        if self.0.schedule.use_blocking_thread {
            background.run(blocking(move || (hasher.hash_chunk(), hasher))).await
        } else {
            (hasher.hash_chunk(), hasher)
        }
    }

    fn is_still_polled(&self, request: DigestQuery) -> bool {
        let jobs = self.0.jobs.lock();
        jobs.get(&request.group).is_some_and(|job| {
            job.request == request && job.last_polled.elapsed() < JOB_IDLE_TIMEOUT
        })
    }
}

/// The results of comparisons.
impl DigestService {
    /// Handles the result of a comparison that another node ran.
    fn handle_report(&self, report: DigestReport) {
        match report {
            DigestReport::Diverged(found) if found.is_valid() => self.record_divergence(found),
            DigestReport::Diverged(Divergence { group, .. }) => {
                tracing::warn!(%group, "ignoring malformed divergence report from peer");
            }
            DigestReport::Resolved(group) => self.clear_divergence(group),
        }
    }

    /// Logs and records a divergence, and keeps the replicas in the minority from leading.
    pub(super) fn record_divergence(&self, divergence: Divergence) {
        let is_local = divergence.differing.contains(&self.0.node);
        let group = divergence.group;
        let index = divergence.index;
        let description = divergence.describe();
        let digests =
            divergence.digests.iter().map(|(node, digest)| format!("node {node}: {digest}"));
        let digests = digests.collect::<Vec<_>>().join(", ");
        tracing::error!(%group, index, %digests, %description, is_local, "replicas have diverged");
        self.mark_diverged(group, divergence.minority());
        let mut divergences = self.0.divergences.lock();
        if divergences.len() < DIVERGENCES_MAX || divergences.contains_key(&group) {
            divergences.insert(group, divergence);
        }
    }

    /// Clears the group's divergence after its replicas match again.
    pub fn clear_divergence(&self, group: GroupId) {
        if self.0.divergences.lock().remove(&group).is_some() {
            tracing::info!(%group, "diverged replicas match again");
            self.mark_diverged(group, BTreeSet::new());
        }
    }

    fn mark_diverged(&self, group: GroupId, replicas: BTreeSet<NodeId>) {
        if let Some(group) = self.0.raft.group(group) {
            group.set_diverged(replicas);
        }
    }

    /// Returns the group's known divergence, if any.
    pub(crate) fn divergence(&self, group: GroupId) -> Option<Divergence> {
        self.0.divergences.lock().get(&group).cloned()
    }

    /// Returns all known divergences, ordered by group.
    pub fn divergences(&self) -> Vec<Divergence> {
        self.0.divergences.lock().values().cloned().collect()
    }

    /// Describes each divergence in which this node is one of the differing replicas.
    pub fn describe_local_divergences(&self) -> Vec<String> {
        let all = self.divergences().into_iter();
        let local = all.filter(|divergence| divergence.differing.contains(&self.0.node));
        local.map(|divergence| divergence.describe()).collect()
    }

    /// Requests an immediate comparison of all groups that this node leads.
    pub fn request_comparison(&self) {
        self.0.comparison_requested.notify_one();
    }

    /// Counts a comparison in which all digests matched.
    pub(super) fn record_match(&self) {
        self.0.matching_comparisons.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of comparisons in which all digests matched. Tests use it to check that
    /// any comparisons ran.
    pub fn match_count(&self) -> u64 {
        self.0.matching_comparisons.load(Ordering::Relaxed)
    }

    /// Waits up to one poll interval for [`Self::request_comparison`], and returns whether it was
    /// called.
    pub(super) async fn wait_for_request(&self) -> bool {
        timeout(self.0.schedule.poll_interval, self.0.comparison_requested.notified()).await.is_ok()
    }
}

/// Forgets a group's recorded divergence when this node's replica of the group is removed.
///
/// Only a group's current replicas are told when a divergence is resolved. So after the removal,
/// nothing else would clear the record.
impl ShardListener for DigestService {
    fn on_removed(&self, group: GroupId, _slots: Range<u16>) {
        self.0.divergences.lock().remove(&group);
        self.0.jobs.lock().remove(&group);
    }
}
