//! The control plane: node identity, bootstrap and join, membership changes, comparison of
//! replicas, shard sizes, compaction, and recovery from quorum loss.
//!
//! Nodes come and go and shards grow, and any node may crash halfway through such a change. So the
//! cluster records the goal and not the progress: the cluster config in the metadata group is the
//! desired state. Each Raft group's leader repeatedly compares it with the actual state and takes
//! the next step. The pure `cluster-config` crate chooses the goal, and this crate does the I/O.
//!
//! # Adding a node
//!
//! 1. The node generates a key and calls `join` in `identity/enrollment.rs`. The request reaches
//!    the cluster API (the `operator` crate) of a node that is already in the cluster, and that
//!    node proposes `Command::Admit`.
//! 2. `boot` starts the metadata group and waits for its state. In a new cluster, it proposes the
//!    bootstrap command instead.
//! 3. The metadata group's leader plans each group's next voters (`membership/controller.rs`).
//! 4. `shard_supervisor` starts the replicas that now belong on the node.
//! 5. Each shard's leader adds the node as a learner, and promotes it once it has caught up
//!    (`membership/reconciler.rs`). If this removes another node from the shard's group, that node
//!    deletes its replica.
//!
//! Splits are similar. Leaders measure and report their shards (`shard_sizes`), the metadata
//! group's leader calls `plan_split`, and `membership/split.rs` carries the split out.
//!
//! # Maintenance
//!
//! * `digest` hashes each replica's state at the same log index, to detect divergence.
//! * `table_repair` finds the Raft groups that own damaged rows, and tells them to fetch those rows
//!   from other replicas.
//! * `compaction` removes erased content from this node's files.
//! * `upgrade` finds the feature levels that the nodes support, and holds a starting node back
//!   while its cluster is below the lowest level at which it serves.
//! * `recover` turns a stopped survivor into a single-node cluster after a permanent quorum loss.
//!
//! # Invariants
//!
//! * A node is identified by its key, which it never sends. Node ids are never reused.
//! * The membership tasks persist nothing, so a new leader continues where the last one stopped.
//! * No slot (a hash bucket of the data) belongs to two replicas on the same node.
//! * If a replica holds any state, its node keeps it running until the node has proof that the Raft
//!   group no longer needs that replica.

pub mod boot;
pub mod compaction;
pub mod digest;
pub mod identity;
pub mod membership;
pub mod recover;
pub mod shard_sizes;
pub mod shard_supervisor;
pub mod table_repair;
pub mod upgrade;
