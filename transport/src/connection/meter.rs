//! The hook through which a node charges a client for the work that its HTTP connection causes.

use std::{any::Any, fmt::Debug};

use tokio::time::Instant;

/// Measures one HTTP connection. Each of its requests has it as an `Arc<dyn ConnectionMeter>`
/// extension.
pub trait ConnectionMeter: Any + Debug + Send + Sync {
    /// Runs `poll`, one step of one of the connection's tasks, exactly once.
    fn measure(&self, poll: &mut dyn FnMut());

    /// Returns when to ask again if nothing may be read from the connection now. `read_bytes`
    /// were read since the last call.
    fn paused_until(&self, read_bytes: usize) -> Option<Instant>;
}
