//! Who votes and who leads: bootstrap, membership changes, failover and leader transfer.

pub(crate) mod bootstrap;
pub(crate) mod leadership;
pub(crate) mod reconfiguration;
pub(crate) mod removal;
