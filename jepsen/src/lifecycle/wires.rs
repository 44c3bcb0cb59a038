//! The network of a life across partitions: each node in a namespace of its own, clients and the operator in another, and one node at a
//! time cut off from all other nodes by the kernel. Clients still reach it, and have to find out that it is of no use.

use std::path::Path;
use std::process::Command;

use parking_lot::Mutex;

use super::site::SITES;
use crate::cluster::{Host, Plan};
use crate::net::{Namespace, Network};

/// Namespaces for all nodes that there ever are. They are gone when it is dropped.
pub(super) struct Wires {
    network: Network,
    /// The site that is cut off.
    cut: Mutex<Option<u8>>,
}

impl Wires {
    /// Needs root.
    pub(super) fn lay(synod: &Path) -> Result<Self, String> {
        let plan = Plan { nodes: SITES, ..Plan::new(synod, format!("life{}", std::process::id())) };
        let network = Network::raise(&plan).map_err(|e| format!("namespaces need root: {e}"))?;
        Ok(Self { network, cut: Mutex::default() })
    }

    /// Where clients are.
    pub(super) fn clients(&self) -> &Namespace {
        self.network.host(Host::Client)
    }

    /// A program that will run at a site.
    pub(super) fn command(&self, site: u8, program: &Path) -> Command {
        self.network.host(Host::Node(site)).command(program)
    }

    /// The site that is cut off now.
    pub(super) fn cut_off(&self) -> Option<u8> {
        *self.cut.lock()
    }

    /// From now on nothing passes between this site and the others, without a word.
    pub(super) fn cut(&self, site: u8) -> Result<(), String> {
        *self.cut.lock() = Some(site);
        self.network.sever(site).map_err(|e| e.to_string())
    }

    /// Everything passes again.
    pub(super) fn heal(&self) -> Result<(), String> {
        self.network.join().map_err(|e| e.to_string())?;
        *self.cut.lock() = None;
        Ok(())
    }
}

impl Drop for Wires {
    fn drop(&mut self) {
        self.network.remove();
    }
}
