//! The network for `lifecycle --partitions`: one namespace per node, and one for the clients and
//! the operator.
//!
//! One node at a time can be isolated from all other nodes. Clients can still reach it and must
//! detect that it cannot serve them.

use std::path::Path;
use std::process::Command;

use parking_lot::Mutex;

use super::local_cluster::TOTAL_NODES;
use crate::cluster::{ClusterPlan, Host};
use crate::net::{Namespace, Network};

/// Namespaces for all planned nodes, removed on drop.
pub(super) struct LifecycleNetwork {
    network: Network,
    /// The number of the isolated node instance, if any.
    isolated: Mutex<Option<u8>>,
}

impl LifecycleNetwork {
    /// Creates the namespaces, which requires root.
    pub(super) fn create(synod: &Path) -> Result<Self, String> {
        let plan = ClusterPlan {
            nodes: TOTAL_NODES,
            ..ClusterPlan::new(synod, format!("life{}", std::process::id()))
        };
        let network = Network::create(&plan)
            .map_err(|e| format!("cannot create network namespaces (root is required): {e}"))?;
        Ok(Self { network, isolated: Mutex::default() })
    }

    pub(super) fn client_namespace(&self) -> &Namespace {
        self.network.host(Host::Client)
    }

    /// Returns a command that runs `program` in a node's namespace.
    pub(super) fn command(&self, instance: u8, program: &Path) -> Command {
        self.network.host(Host::Node(instance)).command(program)
    }

    pub(super) fn isolated_instance(&self) -> Option<u8> {
        *self.isolated.lock()
    }

    /// Silently drops all traffic between `instance` and the other nodes.
    pub(super) fn isolate(&self, instance: u8) -> Result<(), String> {
        *self.isolated.lock() = Some(instance);
        self.network.isolate_at_bridge(instance).map_err(|e| e.to_string())
    }

    /// Removes the partition.
    pub(super) fn heal(&self) -> Result<(), String> {
        self.network.reconnect_at_bridge().map_err(|e| e.to_string())?;
        *self.isolated.lock() = None;
        Ok(())
    }
}

impl Drop for LifecycleNetwork {
    fn drop(&mut self) {
        self.network.remove();
    }
}
