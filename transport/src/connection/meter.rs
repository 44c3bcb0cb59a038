//! The hook through which a node charges a client for the work that its HTTP connection causes.

use std::{any::Any, fmt::Debug};

use tokio::time::Instant;

/// Measures the work of one HTTP connection. Every request on the connection carries the meter as
/// an `Arc<dyn ConnectionMeter>` extension.
pub trait ConnectionMeter: Any + Debug + Send + Sync {
    /// Runs `poll`, which is one step of one of the connection's tasks, and measures its cost. The
    /// implementation must call `poll` exactly once.
    fn measure(&self, poll: &mut dyn FnMut());

    /// If reading from the connection must pause, returns the time at which to ask again.
    /// `read_bytes` is the number of bytes read since the last call.
    fn paused_until(&self, read_bytes: usize) -> Option<Instant>;
}
