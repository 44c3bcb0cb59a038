//! Integration tests of the crate's public guarantees, with several nodes in one process and an
//! in-memory network that can be partitioned.

mod bootstrap;
mod corruption;
mod damaged_tail;
mod failover;
mod full_disk;
mod harness;
mod probing;
mod proposals;
mod reads;
mod reconfiguration;
mod removal;
mod restart;
mod slow_disk;
mod snapshots;
mod split;
mod views;
