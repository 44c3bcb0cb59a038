//! A node's simulated wall clock: the world's time plus an offset, which may jump.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use chat::Timestamp;

/// The wall-clock time at which every run starts.
const START_UNIX_MS: u64 = 1_790_000_000_000;

#[derive(Default)]
pub(crate) struct WallClock {
    now_ms: AtomicU64,
    offset_ms: AtomicI64,
}

impl WallClock {
    /// Sets the world's time, in milliseconds since the start of the run.
    pub(crate) fn set_time(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Ordering::Relaxed);
    }

    pub(crate) fn set_offset(&self, offset_ms: i64) {
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
    }
}

impl node::Clock for WallClock {
    fn now(&self) -> Timestamp {
        let true_ms = START_UNIX_MS + self.now_ms.load(Ordering::Relaxed);
        Timestamp(true_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed)))
    }
}
