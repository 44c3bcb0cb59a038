//! The process-level services of a node: configuration, clocks, tasks and threads, the data
//! directory, outgoing HTTP and shared resource limits.
//!
//! Every subsystem reads the time, starts tasks and competes for the same CPU and disk. If each did
//! so in its own way, a task could die unnoticed, a search could delay messages, and no simulation
//! could be repeated. The other node crates therefore get these services here.
//!
//! # Starting a process
//!
//! 1. `config` parses and validates the TOML file. It holds what may differ between nodes; what
//!    they must agree on is a replicated setting in `cluster-config`. `reload` rereads it.
//! 2. `disk` locks the data directory and opens the keys, journal, tables and blob stores.
//! 3. Long-running tasks start in a `TaskSet` (`tasks`). If one panics or exits unexpectedly, the
//!    process stops with the reason.
//!
//! # Sharing the machine
//!
//! Each Raft group stays on one single-threaded runtime, and one thread writes the journal. TLS
//! handshakes, REST requests, history reads, password hashing, indexing and table scans run on
//! low-priority threads (`background`), so that messages do not wait for them.
//!
//! One request can cost thousands of times as much as another, so counting them is not enough.
//! `cost` measures the CPU time of each request and connection and charges it to the caller, who
//! waits off any debt in `pace`. Work that waits rather than computes takes a permit of a `pool`.
//!
//! # Invariants
//!
//! * State machines get the time from the log entry. Other code uses the `Clock` and `Entropy`
//!   traits (`clock`), and lints forbid direct access. This makes the simulation deterministic.
//! * Timestamps follow a step of the system clock only once a majority of nodes confirms it.
//! * Corrupt tables are quarantined, and rebuilt from the log or from peers. A node with a corrupt
//!   journal rejoins under a new id. If only the last batch is damaged, it is truncated and the
//!   node votes for no leader that may lack that batch (decision 0046).
//! * A build that does not support the cluster's feature level refuses to start (`upgrade`).
//! * No blocking lock is held across an `await`.

pub mod background;
pub mod backoff;
pub mod blocking;
pub mod byte_rate;
pub mod clock;
pub mod config;
pub mod corruption;
pub mod cost;
pub mod descriptors;
pub mod disk;
pub mod log_queue;
pub mod memory;
pub mod node_key;
pub mod outgoing;
pub mod pool;
pub mod reload;
pub mod stats;
pub mod tasks;
pub mod timing;
pub mod upgrade;
pub mod wake_batcher;
