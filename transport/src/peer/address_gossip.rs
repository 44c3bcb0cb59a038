//! Lets nodes tell each other their addresses by gossip.
//!
//! The cluster config also stores addresses, but updating it needs a quorum, and that quorum may
//! need the very node whose address has changed. So each node sends its own address to the peers it
//! calls, and relays the addresses that other nodes reported for themselves. Nodes that changed
//! address at the same time find each other through a node that did not.
//!
//! Gossiped addresses are only hints. The process at an address must present the expected node's
//! certificate, so a wrong address only costs one failed dial.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use proto::peer::NodeAddress;

/// Maximum candidate addresses per peer. They are tried in order, and each unresponsive one can
/// take a second.
pub(super) const ADDRESSES_MAX: usize = 16;
/// Longest `host:port` accepted from a peer: a 253-byte DNS name and a port.
pub(super) const ADDRESS_BYTES_MAX: usize = 260;

/// The addresses at which a peer may be, in dial order.
#[derive(Debug)]
pub(super) struct CandidateAddresses(Mutex<Vec<String>>);

impl CandidateAddresses {
    /// Uses the first [`ADDRESSES_MAX`] of `candidates`.
    pub(super) fn new(candidates: Vec<String>) -> CandidateAddresses {
        let addresses = CandidateAddresses(Mutex::default());
        candidates.into_iter().take(ADDRESSES_MAX).for_each(|address| addresses.add(address));
        addresses
    }

    pub(super) fn all(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    /// Appends a candidate, evicting the oldest if the list is full.
    pub(super) fn add(&self, address: String) {
        let mut addresses = self.0.lock();
        if addresses.contains(&address) {
            return;
        }
        if addresses.len() == ADDRESSES_MAX {
            addresses.remove(0);
        }
        addresses.push(address);
    }

    /// Replaces all candidates with the address at which the peer was authenticated.
    pub(super) fn confirm(&self, address: String) {
        *self.0.lock() = vec![address];
    }
}

/// The addresses that this node gossips: its own, and those that peers reported for themselves.
#[derive(Debug, Default)]
pub(super) struct AddressGossip {
    /// Each node's address, with the version at which it last changed.
    known: Mutex<BTreeMap<u64, (u64, String)>>,
    /// Incremented on every new or changed address.
    version: AtomicU64,
}

impl AddressGossip {
    /// Records the address that `node` reported for itself.
    pub(super) fn record(&self, node: u64, address: &str) {
        let mut known = self.known.lock();
        if known.get(&node).is_some_and(|(_, before)| before == address) {
            return;
        }
        let version = self.version.load(Ordering::Relaxed) + 1;
        known.insert(node, (version, address.to_owned()));
        self.version.store(version, Ordering::Release);
    }

    /// Stops gossiping the address of a removed node.
    pub(super) fn remove(&self, node: u64) {
        self.known.lock().remove(&node);
    }

    /// Returns the addresses that changed after `sent_version`, and sets `sent_version` to the
    /// current version.
    pub(super) fn updates_since(&self, sent_version: &mut u64) -> Vec<NodeAddress> {
        let version = self.version.load(Ordering::Acquire);
        let before = std::mem::replace(sent_version, version);
        if before == version {
            return Vec::new();
        }
        let known = self.known.lock();
        let updates = known.iter().filter(|(_, (entry_version, _))| *entry_version > before);
        updates
            .map(|(node, (_, address))| NodeAddress { node: *node, address: address.clone() })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address_with_port(port: usize) -> String {
        format!("10.0.0.1:{port}")
    }

    #[test]
    fn each_address_change_is_sent_once() {
        let gossip = AddressGossip::default();
        let mut sent_version = 0;
        assert_eq!(gossip.updates_since(&mut sent_version), []);
        gossip.record(1, &address_with_port(1));
        gossip.record(2, &address_with_port(2));
        assert_eq!(gossip.updates_since(&mut sent_version).len(), 2);
        gossip.record(1, &address_with_port(1));
        assert_eq!(gossip.updates_since(&mut sent_version), []);
        gossip.record(2, &address_with_port(3));
        let updates = [NodeAddress { node: 2, address: address_with_port(3) }];
        assert_eq!(gossip.updates_since(&mut sent_version), updates);
        gossip.remove(1);
        assert_eq!(
            gossip.updates_since(&mut 0),
            updates,
            "a new stream gets all current addresses"
        );
    }

    #[test]
    fn candidates_are_bounded_and_replaced_by_the_confirmed_address() {
        let addresses = CandidateAddresses::new((0..40).map(address_with_port).collect());
        assert_eq!(addresses.all().len(), ADDRESSES_MAX);
        assert_eq!(addresses.all()[0], address_with_port(0), "the most likely address comes first");
        addresses.add(address_with_port(50));
        addresses.add(address_with_port(50));
        assert_eq!(
            addresses.all()[ADDRESSES_MAX - 2..],
            [address_with_port(15), address_with_port(50)]
        );
        addresses.confirm(address_with_port(50));
        assert_eq!(addresses.all(), [address_with_port(50)]);
    }
}
