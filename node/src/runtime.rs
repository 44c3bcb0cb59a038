//! Process-level services that every other part uses: configuration, clocks, tasks and threads, the
//! data directory, and shared resource limits.

pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod blocking;
pub(crate) mod byte_rate;
pub(crate) mod clock;
pub mod config;
pub(crate) mod corruption;
pub(crate) mod cost;
pub(crate) mod descriptors;
pub(crate) mod disk;
pub(crate) mod log_queue;
pub(crate) mod memory;
pub mod node_key;
pub(crate) mod outgoing;
pub(crate) mod pool;
pub(crate) mod reload;
pub(crate) mod stats;
pub(crate) mod tasks;
pub(crate) mod timing;
pub(crate) mod upgrade;
pub(crate) mod wake_batcher;
