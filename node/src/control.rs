//! The control plane: node identity, bootstrap and join, membership changes, comparison of
//! replicas, shard sizes, compaction, and recovery from quorum loss.

pub(crate) mod boot;
pub(crate) mod compaction;
pub(crate) mod digest;
pub mod identity;
pub(crate) mod membership;
pub mod recover;
pub(crate) mod shard_sizes;
pub(crate) mod shard_supervisor;
pub(crate) mod upgrade;
