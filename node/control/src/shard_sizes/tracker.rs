//! Estimates a shard's size on its leader. Does no I/O.
//!
//! The estimate is the size found by the last scan, plus the bytes of the messages stored since,
//! minus the bytes of those erased since. Changes to other rows are only counted by the next scan.

use std::ops::Range;
use std::time::Duration;

use cluster_config::{Halves, ShardSize};
use tokio::time::Instant;

/// The average rate, in bytes per second, at which a shard that is being written to is rescanned.
///
/// The interval between two scans is the shard's size divided by this rate. A larger shard is
/// therefore scanned less often.
const RESCAN_BYTES_PER_SECOND: u64 = 64 << 10;
/// Limits early scans, so that a shard just below the split threshold is not scanned continuously.
///
/// When the estimated size exceeds the threshold, a scan may start ahead of schedule. It does so
/// only if the estimate has grown since the last scan by more than `1 / EARLY_SCAN_DIVISOR` of the
/// scanned size.
const EARLY_SCAN_DIVISOR: u64 = 32;
/// Sets how much a shard's size must change before it is reported again. The change must exceed
/// both 1/`REPORT_DIVISOR` of the last reported size and [`REPORT_BYTES_MIN`].
const REPORT_DIVISOR: u64 = 64;
const REPORT_BYTES_MIN: u64 = 1024;
/// The pause after a scan that failed. It is long because the next scan starts from the beginning,
/// and probably fails at the same damaged row.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// The counters of the local replica at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaProgress {
    pub(super) applied_index: u64,
    /// See [`LocalShard::growth_bytes`](shard::routing::local_shards::LocalShard::growth_bytes).
    pub(super) growth_bytes: i64,
}

/// Estimates one shard's size, and decides when to scan and when to report it.
pub(super) struct SizeTracker {
    /// The size found by the last scan. Before the first scan, it is the size in the cluster
    /// config.
    base: ShardSize,
    /// The value of the replica's counter `growth_bytes` that `base` already accounts for. Only
    /// growth beyond this value is added to the estimate.
    base_growth_bytes: i64,
    base_at: Instant,
    /// The applied index at the start of the last scan.
    scanned_index: Option<u64>,
    /// No scan starts before this time.
    retry_at: Instant,
}

impl SizeTracker {
    /// Creates a tracker whose initial size is `reported`, the size that the previous leader
    /// reported.
    pub(super) fn new(reported: ShardSize, progress: ReplicaProgress, now: Instant) -> Self {
        let base_growth_bytes = progress.growth_bytes;
        Self { base: reported, base_growth_bytes, base_at: now, scanned_index: None, retry_at: now }
    }

    pub(super) fn size(&self, progress: ReplicaProgress) -> ShardSize {
        let growth = progress.growth_bytes - self.base_growth_bytes;
        ShardSize { bytes: self.base.bytes.saturating_add_signed(growth), ..self.base }
    }

    /// Returns whether to scan now. `threshold` is the size above which the shard is split.
    pub(super) fn is_scan_due(
        &self,
        progress: ReplicaProgress,
        threshold: Option<u64>,
        now: Instant,
    ) -> bool {
        if now < self.retry_at {
            return false;
        }
        let Some(halves) = self.base.halves else { return true };
        let scanned = halves.total_bytes();
        let bytes = self.size(progress).bytes;
        let awaits_split = threshold.is_some_and(|threshold| {
            scanned <= threshold
                && bytes > threshold
                && bytes - scanned > scanned / EARLY_SCAN_DIVISOR
        });
        // Base the interval on the size at the last scan or on the current estimate, whichever is
        // smaller. A shard is then rescanned sooner after data was erased.
        //
        // That is useful, because erasing makes the estimate and the sizes of the two halves less
        // accurate. The scan is also cheaper, because there is less to read.
        let interval = Duration::from_secs(scanned.min(bytes) / RESCAN_BYTES_PER_SECOND);
        let has_changed = self.scanned_index != Some(progress.applied_index);
        awaits_split || (has_changed && now - self.base_at >= interval)
    }

    /// Records the result of a scan. `during` is the replica's progress from the start of the scan
    /// to its end.
    pub(super) fn record_scan(
        &mut self,
        halves: Halves,
        during: Range<ReplicaProgress>,
        now: Instant,
    ) {
        self.base = ShardSize { bytes: halves.total_bytes(), halves: Some(halves) };
        // The shard may have been written to while the scan ran. Writes are spread evenly over the
        // slots, so the scan saw about half of them. Assume that `base` already includes half of
        // the growth during the scan.
        self.base_growth_bytes = (during.start.growth_bytes + during.end.growth_bytes) / 2;
        self.base_at = now;
        self.scanned_index = Some(during.start.applied_index);
    }

    /// Records that a scan could not read the tables.
    pub(super) fn record_failure(&mut self, now: Instant) {
        self.retry_at = now + RETRY_DELAY;
    }

    /// Returns the current size if it should be reported. That is the case if:
    ///
    /// - it differs enough from `last`,
    /// - `last` has no sizes for the shard's halves, and they are now known, or
    /// - the shard is above the split `threshold`, and either `last` was not or the halves have
    ///   changed.
    ///
    /// `last` is the size in the cluster config. That need not be the size that this node last
    /// reported, because a late report from the previous leader may have overwritten it.
    pub(super) fn size_to_report(
        &self,
        last: ShardSize,
        progress: ReplicaProgress,
        threshold: Option<u64>,
    ) -> Option<ShardSize> {
        let size = self.size(progress);
        let is_above = |size: ShardSize| threshold.is_some_and(|threshold| size.bytes > threshold);
        let has_changed =
            size.bytes.abs_diff(last.bytes) > REPORT_BYTES_MIN.max(last.bytes / REPORT_DIVISOR);
        let is_first_scan = last.halves.is_none() && size.halves.is_some() && size.bytes > 0;
        let decides_split = is_above(size) && (size.halves != last.halves || !is_above(last));
        (has_changed || is_first_scan || decides_split).then_some(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const DAY: Duration = Duration::from_secs(86_400);

    fn at(applied_index: u64, growth_mib: i64) -> ReplicaProgress {
        ReplicaProgress { applied_index, growth_bytes: growth_mib << 20 }
    }

    fn scanned(mib: u64) -> ShardSize {
        let halves = Halves::from_slot_bytes(0, &[mib * MIB / 2; 2]);
        ShardSize { bytes: mib * MIB, halves: Some(halves) }
    }

    fn scan(tracker: &mut SizeTracker, mib: u64, progress: ReplicaProgress, now: Instant) {
        tracker.record_scan(scanned(mib).halves.expect("scanned"), progress..progress, now);
    }

    #[test]
    fn new_leader_continues_from_the_reported_size_and_reports_only_material_changes() {
        let now = Instant::now();
        let tracker = SizeTracker::new(scanned(1000), at(7, 50), now);
        assert!(!tracker.is_scan_due(at(8, 60), None, now + Duration::from_secs(3600)));
        assert_eq!(tracker.size_to_report(scanned(1000), at(8, 60), None), None);
        let grown = tracker.size_to_report(scanned(1000), at(9, 70), None).expect("it grew by 2 %");
        assert_eq!(grown.bytes, 1020 * MIB);
        assert_eq!(tracker.size_to_report(grown, at(9, 70), None), None);
        let erased = tracker.size_to_report(grown, at(10, -450), None).expect("half was erased");
        assert_eq!(erased.bytes, 500 * MIB);
    }

    #[test]
    fn only_a_shard_that_was_written_to_is_scanned_again() {
        let now = Instant::now();
        let unmeasured = ShardSize::default();
        let mut tracker = SizeTracker::new(unmeasured, at(1, 0), now);
        assert!(tracker.is_scan_due(at(1, 0), None, now), "it was never scanned");
        scan(&mut tracker, 0, at(1, 0), now);
        assert_eq!(tracker.size_to_report(unmeasured, at(1, 0), None), None, "it is still empty");
        assert!(!tracker.is_scan_due(at(1, 0), None, now + DAY));
        assert!(tracker.is_scan_due(at(2, 0), None, now));
        scan(&mut tracker, 4, at(2, 0), now);
        assert_eq!(tracker.size_to_report(unmeasured, at(2, 0), None), Some(scanned(4)));
        assert!(!tracker.is_scan_due(at(3, 0), None, now + Duration::from_secs(63)));
        assert!(tracker.is_scan_due(at(3, 0), None, now + Duration::from_secs(64)));
    }

    #[test]
    fn crossing_the_threshold_starts_one_scan_whose_result_is_reported() {
        let now = Instant::now();
        let threshold = Some(1000 * MIB);
        let mut tracker = SizeTracker::new(scanned(900), at(1, 0), now);
        assert!(!tracker.is_scan_due(at(2, 100), threshold, now));
        assert!(tracker.is_scan_due(at(3, 101), threshold, now));
        let estimate = tracker.size(at(3, 101));
        scan(&mut tracker, 1002, at(3, 101), now);
        let report = |last: ShardSize| tracker.size_to_report(last, at(3, 101), threshold);
        assert_eq!(report(estimate), Some(scanned(1002)));
        assert_eq!(report(scanned(1002)), None);
        assert_eq!(report(estimate), Some(scanned(1002)), "an older report has replaced it");
        assert!(!tracker.is_scan_due(at(4, 900), threshold, now), "even if it is not split");
    }

    #[test]
    fn shard_that_was_mostly_erased_is_scanned_as_soon_as_a_small_one() {
        let now = Instant::now();
        let tracker = SizeTracker::new(scanned(4000), at(1, 0), now);
        assert!(!tracker.is_scan_due(at(2, -3996), None, now + Duration::from_secs(63)));
        assert!(tracker.is_scan_due(at(2, -3996), None, now + Duration::from_secs(64)));
    }

    #[test]
    fn failed_scan_is_repeated_only_after_a_pause() {
        let now = Instant::now();
        let mut tracker = SizeTracker::new(ShardSize::default(), at(1, 0), now);
        tracker.record_failure(now);
        assert!(!tracker.is_scan_due(at(2, 0), None, now + RETRY_DELAY / 2));
        assert!(tracker.is_scan_due(at(2, 0), None, now + RETRY_DELAY));
    }
}
