//! Process metrics, read at each scrape.

use super::sampled::{Sample, sample};

/// Returns the process metrics that are available on this system.
pub(super) fn samples() -> Vec<Sample> {
    // Call `collect` directly, because `metrics_process::Collector` would truncate the CPU time to
    // whole seconds.
    let process = metrics_process::collector::collect();
    let float = |value: Option<u64>| value.map(|value| value as f64);
    let values = [
        ("process_cpu_seconds_total", process.cpu_seconds_total),
        ("process_resident_memory_bytes", float(process.resident_memory_bytes)),
        ("process_open_fds", float(process.open_fds)),
        // Zero means unlimited.
        ("process_max_fds", float(process.max_fds.filter(|limit| *limit > 0))),
        ("process_threads", float(process.threads)),
        ("process_start_time_seconds", float(process.start_time_seconds)),
    ];
    values.into_iter().filter_map(|(name, value)| Some(sample(name, value?))).collect()
}
