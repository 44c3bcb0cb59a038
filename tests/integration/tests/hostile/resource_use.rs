//! Reads the resource use of a cluster's only node from `/proc` and from its metrics.

use tests::Cluster;

/// Returns the current resident memory in MiB.
pub(crate) fn memory_mib(cluster: &Cluster) -> u64 {
    proc_status_mib(cluster, "VmRSS:")
}

/// Returns the peak resident memory in MiB.
pub(crate) fn peak_mib(cluster: &Cluster) -> u64 {
    proc_status_mib(cluster, "VmHWM:")
}

fn proc_status_mib(cluster: &Cluster, field: &str) -> u64 {
    let id = cluster.process(1).pid();
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).expect("/proc is readable");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
    kib / 1024
}

/// Returns whether any thread with this name has used CPU time.
pub(crate) fn thread_used_cpu(cluster: &Cluster, name: &str) -> bool {
    let id = cluster.process(1).pid();
    let threads = std::fs::read_dir(format!("/proc/{id}/task")).expect("/proc is readable");
    threads.flatten().any(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The format is `id (name) state …`. User and system time follow 11 fields after the
        // state.
        let (head, rest) = stat.split_once(") ").unwrap_or_default();
        let mut times = rest.split(' ').skip(11).take(2);
        head.ends_with(&format!("({name}")) && times.any(|time| time != "0")
    })
}

/// Returns the value of a metric, or 0 if it is absent.
pub(crate) async fn metric(cluster: &Cluster, name: &str) -> f64 {
    let text = cluster.metrics(1).await;
    let value = |line: &str| line.strip_prefix(name)?.trim().parse().ok();
    text.lines().find_map(value).unwrap_or(0.0)
}
