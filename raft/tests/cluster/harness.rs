//! A test cluster in one process, with in-memory network, state machines and disks.

#![allow(dead_code, reason = "the tests and the benchmark each use a part of it")]

// Explicit paths are needed because the benchmark includes this file from another directory.
#[path = "harness/network.rs"]
pub(crate) mod network;
#[path = "harness/nodes.rs"]
pub(crate) mod nodes;
#[path = "harness/slow_disk.rs"]
pub(crate) mod slow_disk;
#[path = "harness/state_machine.rs"]
pub(crate) mod state_machine;

use std::{future::Future, time::Duration};

pub(crate) use nodes::Cluster;

/// Timeout for a condition. Generous, so that only a failing test reaches it.
const DEADLINE: Duration = Duration::from_secs(30);

/// Waits until `condition` holds.
pub(crate) async fn eventually<F: Future<Output = bool>>(
    description: &str,
    condition: impl Fn() -> F,
) {
    let started = tokio::time::Instant::now();
    while !condition().await {
        assert!(started.elapsed() < DEADLINE, "timed out waiting until: {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
