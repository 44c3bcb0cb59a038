//! Benchmarks proposal throughput with three in-process nodes, an in-memory network, in-memory
//! disks and a dedicated thread for each node's groups. It measures only this crate and openraft:
//! there are no sockets, fsyncs or tables.
//!
//! Run it with `cargo bench -p synod-raft --bench propose`. A numeric argument sets the seconds per case.

#[path = "../tests/cluster/harness.rs"]
mod harness;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use harness::{Cluster, nodes::ALL_NODES};
use raft::{Group, GroupId, ThreadingMode};
use tokio::time::Instant;

/// The size of a short message including its frame.
const COMMAND_BYTES: usize = 512;

/// The size of a journal segment. It is large so that there are few segments, because the simulated
/// disk gets slower as the number of files grows.
const SEGMENT_BYTES: u64 = 64 << 20;

fn main() {
    let seconds = std::env::args().find_map(|arg| arg.parse().ok()).unwrap_or(2);
    println!("groups  clients  committed/s    p50 us    p99 us");
    for (groups, clients) in [(1, 1), (1, 64), (1, 512), (16, 64), (16, 512), (64, 512)] {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(run_case(groups, clients, Duration::from_secs(seconds)));
    }
}

async fn run_case(groups: u32, clients: u32, duration: Duration) {
    let cluster = Cluster::start_with(groups, SEGMENT_BYTES, |config| {
        config.threading = ThreadingMode::Dedicated(1);
        // Keep leadership from moving during the measurement.
        config.rebalance_delay = Duration::from_secs(3600);
    })
    .await;
    let mut leaders = Vec::new();
    for number in 1..=groups {
        let group = GroupId(number);
        cluster.write(group, "first").await;
        leaders.push(cluster.group(cluster.leader(group).await, group));
    }
    let stop = Arc::new(AtomicBool::new(false));
    let committed = Arc::new(AtomicU64::new(0));
    let tasks: Vec<_> = (0..clients)
        .map(|client| {
            let group = leaders[client as usize % leaders.len()].clone();
            tokio::spawn(closed_loop(group, stop.clone(), committed.clone()))
        })
        .collect();
    tokio::time::sleep(duration / 4).await;
    let started = Instant::now();
    let before = committed.load(Ordering::Relaxed);
    tokio::time::sleep(duration).await;
    let rate =
        (committed.load(Ordering::Relaxed) - before) as f64 / started.elapsed().as_secs_f64();
    stop.store(true, Ordering::Relaxed);
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("the client task does not panic"));
    }
    latencies.sort_unstable();
    assert!(!latencies.is_empty(), "nothing was committed");
    let percentile = |fraction: f64| latencies[((latencies.len() - 1) as f64 * fraction) as usize];
    println!("{groups:6}  {clients:7}  {rate:11.0}  {:8}  {:8}", percentile(0.5), percentile(0.99));
    assert_eq!(cluster.running(), ALL_NODES, "all nodes are still running");
    cluster.stop().await;
}

/// Proposes one command at a time until `stop` is set. Returns the latencies in microseconds.
async fn closed_loop(group: Group, stop: Arc<AtomicBool>, committed: Arc<AtomicU64>) -> Vec<u64> {
    let command = Bytes::from(vec![b'x'; COMMAND_BYTES]);
    let mut latencies = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        if group.propose(command.clone()).await.is_err() {
            // A proposal fails if the benchmark machine is overloaded. The failure is not counted,
            // so it lowers the reported rate.
            tokio::time::sleep(Duration::from_millis(1)).await;
            continue;
        }
        latencies.push(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
        committed.fetch_add(1, Ordering::Relaxed);
    }
    latencies
}
