//! Replicated state, and access to it from any node: state machines, routing, queries and peer
//! RPCs.
//!
//! A client may connect to any node, but its data lives on only some of them. Conversations, users
//! and assets hash to *slots*. A *shard* is a range of slots, replicated by one Raft group. The
//! *metadata group* (group 0, in `meta`) tells every node where the shards are. This crate hides
//! that placement: higher crates submit a command or a query, and get its result.
//!
//! # A write
//!
//! 1. The `Router` (`routing::router`) checks the command's size and finds the leader of its slot's
//!    shard. If that is another node, it forwards the command, at most one hop.
//! 2. The `raft` crate commits the command and hands it to every replica's `ShardStateMachine`.
//! 3. The state machine (`state`) prefetches the rows that the command needs, lets `chat` decide,
//!    and writes the new rows and the applied index in one atomic batch.
//! 4. It then publishes events to its listeners. Delivery and the workers start from these.
//!
//! There are no distributed transactions. Sometimes a command also affects another shard, for
//! example the one that holds a user's conversation list. The command then adds an item to its own
//! shard's `Outbox`, a replicated queue. The leader keeps proposing that item to the other shard
//! until it succeeds. An item may thus arrive more than once, and so must be idempotent.
//!
//! # A read
//!
//! A `Query` (`read::query`) is a function of one shard's rows. It runs on a node that has those
//! rows. It therefore costs one round trip, however many rows it reads, or no round trip if this
//! node holds the shard. To make a read linearizable, a *read barrier* (Raft's ReadIndex) first
//! waits for all earlier commits.
//!
//! To add a read, implement `Query` and add it to one of the `register_queries` functions that
//! `node/src/run/shard_access.rs` calls. For other requests between nodes, see `routing::rpc`.
//!
//! # Invariants
//!
//! * The same entries produce the same rows, however they are divided into batches.
//! * The router never retries a command that may have taken effect. It returns `Unknown`.
//! * The slots that a replica is responsible for are recorded in the replica's own state. If it
//!   applies a command for any other slot, the command has no effect.
//! * A node's reads never go back in time: a query sees everything that an earlier query from this
//!   node has seen of the same shard.
//!
//! Read `state` first, then `routing::router` and `read::query`.

pub mod meta;
pub mod names;
pub mod problems;
pub mod read;
pub mod routing;
pub mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod trace;
pub mod work_queue;
