//! The process-level services of a node: configuration, clocks, tasks and threads, the data
//! directory, outgoing HTTP and shared resource limits.
//!
//! Every subsystem reads the time, starts tasks and competes for the same CPU and disk. If each did
//! so in its own way, a task could die unnoticed, a search could delay messages, and no simulation
//! could be repeated. The other node crates therefore get these services here.
//!
//! # Starting a process
//!
//! 1. `config` parses and validates the TOML file. The file holds the settings that may differ
//!    between nodes, and `reload` rereads it. Settings on which all nodes must agree are replicated
//!    instead, and are defined in `cluster-config`.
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
//! One request can cost thousands of times as much as another, so limiting the number of requests
//! is not enough. `cost` measures the CPU time of each request and connection, and subtracts it
//! from the caller's budget. If the budget is overdrawn, the caller's tasks wait in `pace` until it
//! has refilled. Work that mostly waits, and so uses little CPU time, is limited differently: it
//! must hold one of the permits of a `pool`.
//!
//! # Invariants
//!
//! * State machines get the time from the log entry. Other code uses the `Clock` and `Entropy`
//!   traits (`clock`), and lints forbid direct access. This makes the simulation deterministic.
//! * If the system clock jumps, the node keeps deriving its timestamps from the previous time. It
//!   adopts the new time only once most of the nodes that it reaches confirm it (decision 0057).
//! * If the tables are so corrupt that they cannot be opened, the node sets them aside and rebuilds
//!   them from the log or from peers. Smaller damage is repaired in place (decision 0022).
//! * If the journal is corrupt, the node rejoins the cluster under a new id. The exception
//!   is damage to only the journal's last batch. The node then truncates that batch. Because it may
//!   already have acknowledged the batch, it votes for no candidate that may lack it (decision
//!   0046).
//! * The cluster's *feature level* determines which data formats nodes may write. A build that does
//!   not support that level refuses to start (`upgrade`).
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
