//! Measures the shards that this node leads, and reports their size and load to the metadata group.
//!
//! A single task scans one shard at a time, at a bounded rate. It proposes at most one report per
//! interval, which covers all shards. The `tracker` module decides when a shard is scanned and when
//! it is reported. The `load` module decides whether a shard is busy.
//!
//! Nothing is stored here: a new leader starts from the size in the cluster config.
//!
//! See `docs/decisions/0072-shard-sizes.md`.

mod load;
mod tracker;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_config::{ClusterConfig, Command, GroupId, NodeId, ShardLoad, SizeReport};
use raft::{Raft, ThreadingMode};
use runtime::background::BackgroundRuntime;
use runtime::blocking::blocking;
use runtime::byte_rate::ByteRateLimiter;
use shard::meta::MetaClient;
use shard::routing::local_shards::{LocalShard, LocalShards};
use shard::state::SizeScan;
use store::StoreError;
use tokio::time::{Instant, sleep_until};

pub use load::LoadSampler;
use load::LoadTracker;
use tracker::{ReplicaProgress, SizeTracker};

/// The shortest time between two reports of one node.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum combined read rate of all scans on one node.
const SCAN_BYTES_PER_SECOND: u64 = 16 << 20;

/// The task that measures the shards that this node leads, and reports their sizes and loads.
pub struct SizeReporter {
    /// This node.
    pub node: NodeId,
    /// This node's Raft groups.
    pub raft: Raft,
    /// Reads and changes the cluster config.
    pub meta: MetaClient,
    /// The shards that this node serves.
    pub local: LocalShards,
    /// Runs work at low priority.
    pub background: BackgroundRuntime,
    /// Samples the shards' messages to measure their load. The caller must register it as a
    /// listener of this node's shards.
    pub sampler: LoadSampler,
    /// The number of threads that run this node's Raft groups.
    pub raft_threads: usize,
}

/// The measurement state of a shard that this node leads. It is valid for one Raft term.
struct LedShard {
    replica: LocalShard,
    term: u64,
    tracker: SizeTracker,
    load: LoadTracker,
    /// The scan in progress, and the replica's counters at the time when the scan began.
    scan: Option<(SizeScan, ReplicaProgress)>,
}

type LedShards = BTreeMap<GroupId, LedShard>;

impl SizeReporter {
    /// Scans the shards and reports their sizes and loads in a loop. Never returns.
    pub async fn run(self) {
        let mut shards = LedShards::new();
        let mut limiter = ByteRateLimiter::new(SCAN_BYTES_PER_SECOND);
        loop {
            let config = self.meta.config();
            let deadline = Instant::now() + REPORT_INTERVAL;
            self.export_metrics(&config);
            self.update_led_shards(&config, &mut shards);
            let threshold = config.split_threshold();
            for shard in shards.values_mut() {
                shard.start_scan_if_due(threshold);
                shard.load.update(&self.sampler);
            }
            while Instant::now() < deadline {
                // Advance the scan of the smallest shard first, so that it does not wait minutes
                // for the scan of a large one.
                let scanning = shards.values_mut().filter(|shard| shard.scan.is_some());
                let Some(shard) = scanning.min_by_key(|shard| shard.bytes()) else { break };
                let bytes = self.advance_scan(shard).await;
                limiter.throttle(bytes).await;
            }
            self.report(&shards).await;
            sleep_until(deadline).await;
        }
    }

    /// Updates `shards` to contain the shards that this node leads, except those whose slots are
    /// changing.
    fn update_led_shards(&self, config: &ClusterConfig, shards: &mut LedShards) {
        let mut before = std::mem::take(shards);
        for replica in self.local.served() {
            let group = replica.group();
            let status = self.raft.group(group).map(|group| group.status());
            let (Some(status), Some(shard)) = (status, config.shards.get(&group)) else { continue };
            if !status.is_leader || shard.splitting.is_some() || shard.slots != replica.slots() {
                continue;
            }
            let known = before.remove(&group);
            let known = known.filter(|led| led.term == status.term && !led.replica.is_released());
            let led = known.unwrap_or_else(|| {
                let tracker = SizeTracker::new(shard.size, progress(&replica), Instant::now());
                let load = LoadTracker::start(&self.sampler, group, replica.slots());
                LedShard { replica, term: status.term, tracker, load, scan: None }
            });
            shards.insert(group, led);
        }
        self.sampler.retain(|group| shards.contains_key(group));
    }

    /// Takes one step of the shard's scan, and returns the bytes that it read.
    async fn advance_scan(&self, shard: &mut LedShard) -> usize {
        let Some((mut scan, start)) = shard.scan.take() else { return 0 };
        let step = move || scan.step().map(|bytes| (scan, bytes));
        let stepped = match self.raft.threading() {
            ThreadingMode::Simulation => step(),
            ThreadingMode::Dedicated(_) | ThreadingMode::Shared => {
                self.background.run(blocking(step)).await
            }
        };
        let (scan, bytes) = match stepped {
            Ok(stepped) => stepped,
            // The shard was split or has moved away.
            Err(StoreError::NotLocal { .. }) => return 0,
            Err(error) => {
                let group = shard.replica.group();
                tracing::warn!(%group, %error, "cannot measure the size of a shard; will retry");
                shard.tracker.record_failure(Instant::now());
                return 0;
            }
        };
        metrics::counter!("synod_shard_scan_bytes_total").increment(bytes as u64);
        match scan.result() {
            Some(halves) => {
                shard.tracker.record_scan(halves, start..progress(&shard.replica), Instant::now());
            }
            None => shard.scan = Some((scan, start)),
        }
        bytes
    }

    /// Reports the sizes and loads that differ enough from those in the cluster config.
    async fn report(&self, shards: &LedShards) {
        let config = self.meta.config();
        let threshold = config.split_threshold();
        let mut reports = Vec::new();
        for (group, LedShard { replica, tracker, load, .. }) in shards {
            let Some(shard) = config.shards.get(group) else { continue };
            let threads = self.raft_threads as u32;
            let load = load.boundary().map(|boundary| ShardLoad { boundary, threads });
            let size = tracker.size_to_report(shard.size, progress(replica), threshold);
            if let Some(size) = size.or((load != shard.load).then_some(shard.size)) {
                reports.push(SizeReport { group: *group, slots: replica.slots(), size, load });
            }
        }
        if reports.is_empty() {
            return;
        }
        let command = Command::ReportSizes(reports);
        if let Err(error) = self.meta.propose("system", &command).await {
            tracing::debug!(%error, "cannot report shard sizes; will retry");
        }
    }

    fn export_metrics(&self, config: &ClusterConfig) {
        let local = config.shards.values().filter(|shard| shard.replicas.contains(&self.node));
        let local_bytes: f64 = local.map(|shard| shard.size.bytes as f64).sum();
        let largest_bytes = config.shards.values().map(|shard| shard.size.bytes).max();
        let oversized = config.groups().filter_map(|group| config.split_obstacle(group)).count();
        metrics::gauge!("synod_local_shards_bytes").set(local_bytes);
        metrics::gauge!("synod_shard_largest_bytes").set(largest_bytes.unwrap_or(0) as f64);
        metrics::gauge!("synod_shards_oversized").set(oversized as f64);
    }
}

impl LedShard {
    fn bytes(&self) -> u64 {
        self.tracker.size(progress(&self.replica)).bytes
    }

    fn start_scan_if_due(&mut self, threshold: Option<u64>) {
        let start = progress(&self.replica);
        if self.scan.is_none() && self.tracker.is_scan_due(start, threshold, Instant::now()) {
            let scan = SizeScan::new((*self.replica).clone(), self.replica.slots());
            self.scan = Some((scan, start));
        }
    }
}

fn progress(replica: &LocalShard) -> ReplicaProgress {
    ReplicaProgress { applied_index: replica.applied_index(), growth_bytes: replica.growth_bytes() }
}
