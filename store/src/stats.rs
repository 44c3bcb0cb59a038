//! Disk metrics: how long fsyncs take, how long buffered rows take to reach the table engine, and
//! how often that engine reads and writes its files.
//!
//! The metric descriptions are registered in the `node` crate.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use metrics::{Counter, Histogram, counter, histogram};

/// Duration of one fsync of a journal or blob file.
pub(crate) static SYNC_SECONDS: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("synod_disk_sync_seconds"));
/// Duration of one flush of the tables, including draining the write buffer.
pub(crate) static FLUSH_SECONDS: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("synod_tables_flush_seconds"));
/// Duration of one drain of the write buffer into the engine.
pub(crate) static DRAIN_SECONDS: LazyLock<Histogram> =
    LazyLock::new(|| histogram!("synod_tables_drain_seconds"));

/// Blocks of the tables that a request needed and the cache did not have.
pub(crate) static BLOCK_CACHE_MISSES: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_tables_cache_misses_total", "kind" => "block"));
/// Bloom filters that a request needed and the cache did not have.
pub(crate) static FILTER_CACHE_MISSES: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_tables_cache_misses_total", "kind" => "filter"));

/// Runs `work` and records its duration in `histogram`.
#[expect(clippy::disallowed_methods, reason = "the duration is only reported as a metric")]
pub(crate) fn timed<T>(histogram: &Histogram, work: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = work();
    histogram.record(started.elapsed().as_secs_f64());
    result
}

/// Reads a monotonic clock that starts at the first call.
#[expect(clippy::disallowed_methods, reason = "measuring a real disk needs a real clock")]
pub(crate) fn monotonic_now() -> Duration {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed()
}
