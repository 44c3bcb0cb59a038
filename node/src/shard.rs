//! Access to replicated state: the state machines of the shards and of the metadata group, routing
//! of commands to their leaders, reads of history, and the RPCs between nodes.

pub(crate) mod audit_log;
pub(crate) mod cluster_view;
pub(crate) mod config_watch;
pub(crate) mod conversation_lists;
pub(crate) mod history;
pub(crate) mod local_shards;
pub(crate) mod meta;
pub(crate) mod meta_state_machine;
pub(crate) mod names;
pub(crate) mod peer_network;
pub(crate) mod peers;
pub(crate) mod problems;
pub(crate) mod profiles;
pub(crate) mod proposals;
pub(crate) mod query;
pub(crate) mod remote_shards;
pub(crate) mod replica_status;
pub(crate) mod router;
pub(crate) mod rpc;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod trace;
pub(crate) mod work_queue;
