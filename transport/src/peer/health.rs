//! The health report that a node attaches to every request batch on the raft lane.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A node's self-reported health.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeHealth {
    /// The node's disk is slow. It still votes but should not lead.
    pub disk_slow: bool,
    /// The node's free disk space is below its reserve. It still votes but should not lead.
    pub disk_low: bool,
    /// Less than half of the disk reserve is free. The node accepts no commands.
    pub disk_critical: bool,
    /// The node is about to shut down and should not lead.
    pub leaving: bool,
    /// The position up to which the node's journal is durable. It only grows.
    pub journal_position: u64,
    /// The node's wall clock in milliseconds since the Unix epoch, or 0 from a release that does
    /// not report it.
    pub clock_ms: u64,
}

/// The latest [`NodeHealth`] of a node, stored in atomics.
#[derive(Debug, Default)]
pub(super) struct AtomicHealth {
    disk_slow: AtomicBool,
    disk_low: AtomicBool,
    disk_critical: AtomicBool,
    leaving: AtomicBool,
    journal_position: AtomicU64,
    clock_ms: AtomicU64,
}

impl AtomicHealth {
    pub(super) fn load(&self) -> NodeHealth {
        // The fields are independent, so relaxed loads suffice.
        let flags = [&self.disk_slow, &self.disk_low, &self.disk_critical, &self.leaving];
        let [disk_slow, disk_low, disk_critical, leaving] =
            flags.map(|flag| flag.load(Ordering::Relaxed));
        let [journal_position, clock_ms] =
            [&self.journal_position, &self.clock_ms].map(|number| number.load(Ordering::Relaxed));
        NodeHealth { disk_slow, disk_low, disk_critical, leaving, journal_position, clock_ms }
    }

    /// Clears a stale report, except for the journal position.
    pub(super) fn reset(&self) {
        self.store(NodeHealth::default());
    }

    /// Lowers the remembered journal position, which otherwise only grows.
    pub(super) fn rewind(&self, journal_position: u64) {
        self.journal_position.fetch_min(journal_position, Ordering::Relaxed);
    }

    pub(super) fn store(&self, health: NodeHealth) {
        self.disk_slow.store(health.disk_slow, Ordering::Relaxed);
        self.disk_low.store(health.disk_low, Ordering::Relaxed);
        self.disk_critical.store(health.disk_critical, Ordering::Relaxed);
        self.leaving.store(health.leaving, Ordering::Relaxed);
        self.clock_ms.store(health.clock_ms, Ordering::Relaxed);
        // Batches from two connections may be processed out of order.
        self.journal_position.fetch_max(health.journal_position, Ordering::Relaxed);
    }
}
