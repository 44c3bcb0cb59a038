//! Manages which nodes are a group's voters and its leader: bootstrap, membership changes, failover
//! and leader transfer.

pub(crate) mod bootstrap;
pub(crate) mod leadership;
pub(crate) mod reconfiguration;
pub(crate) mod removal;
