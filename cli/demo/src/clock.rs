//! The demo's shared clock. It reads zero until the bots start sending.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::time::Instant;

/// Cheap to clone; all clones show the same time.
#[derive(Debug, Clone, Default)]
pub(crate) struct DemoClock(Arc<OnceLock<Instant>>);

impl DemoClock {
    /// Starts the clock. Later calls have no effect.
    pub(crate) fn start(&self) {
        self.0.get_or_init(Instant::now);
    }

    pub(crate) fn has_started(&self) -> bool {
        self.0.get().is_some()
    }

    pub(crate) fn now(&self) -> Duration {
        self.0.get().map_or(Duration::ZERO, Instant::elapsed)
    }
}
