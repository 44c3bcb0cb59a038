//! Determines the addresses at which this node tells others to reach it.
//!
//! They are taken from the `[advertise]` section of the config. If that sets none, the node uses
//! its listen addresses, and replaces a wildcard IP address with one of the machine's own.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use cluster_config::{Addresses, ClusterConfig, NodeId, NodeSpec};
use runtime::config::{Config, InitialNode};

use super::{IdentityError, KnownPeer};

/// An address that is reserved for documentation (RFC 5737). Connecting a UDP socket to it sends
/// nothing, but reveals which local IP address the OS uses for the default route.
const ROUTE_PROBE_ADDRESS: &str = "192.0.2.1:9";

/// Returns the addresses, zone and weight with which this node enters a cluster. `route_to` is the
/// address of a node that this one can already reach, and is used to choose a local IP address.
pub(super) fn for_new_node(
    config: &Config,
    route_to: Option<SocketAddr>,
) -> Result<NodeSpec, IdentityError> {
    let addresses = resolve_addresses(config, None, route_to)?;
    let zone = config.advertise.zone.clone();
    let weight = config.advertise.weight;
    Ok(NodeSpec { addresses, zone, weight })
}

/// Returns the addresses to advertise for this run of the node, or `None` if they cannot be
/// determined.
///
/// A machine may have several IP addresses. If the config sets no address, the node keeps the IP
/// address that the cluster already knows, as long as this machine still has it. Otherwise, the
/// node uses the source address of its route to a known node.
pub fn current(
    config: &Config,
    cluster: Option<&ClusterConfig>,
    peers: &[KnownPeer],
) -> Option<Addresses> {
    if let Some(member) = config.cluster.nodes.iter().find(|member| member.id == config.node) {
        return Some(bootstrap_node(member).1.addresses);
    }
    let own_id = NodeId(config.node);
    let nodes = || cluster.into_iter().flat_map(|cluster| &cluster.nodes);
    let previous = nodes().find(|(id, _)| **id == own_id).map(|(_, node)| &node.addresses);
    let others = nodes().filter(|(id, _)| **id != own_id).map(|(_, node)| &node.addresses.peer);
    let others = others.chain(peers.iter().map(|peer| &peer.address));
    let route_to = config.peers.iter().chain(others).find_map(|other| other.parse().ok());
    match resolve_addresses(config, previous, route_to) {
        Ok(addresses) => Some(addresses),
        Err(error) => {
            tracing::warn!(%error, "cannot determine this node's addresses; advertising the previous ones");
            previous.cloned()
        }
    }
}

fn resolve_addresses(
    config: &Config,
    previous: Option<&Addresses>,
    route_to: Option<SocketAddr>,
) -> Result<Addresses, IdentityError> {
    let resolve =
        |configured: &Option<String>, listen: SocketAddr, previous: Option<&String>, name: &str| {
            if let Some(address) = configured {
                return Ok(address.clone());
            }
            let previous = previous.and_then(|previous| previous.parse::<SocketAddr>().ok());
            let still_local = || previous.map(|previous| previous.ip()).filter(is_local_ip);
            let fixed = Some(listen.ip()).filter(|ip| !ip.is_unspecified());
            match fixed.or_else(still_local).or_else(|| source_ip(route_to)) {
                Some(ip) => Ok(SocketAddr::new(ip, listen.port()).to_string()),
                None => Err(IdentityError::UnknownAddress(format!(
                    "cannot determine the address at which this node is reachable; set \
                 advertise.{name}"
                ))),
            }
        };
    let listen = &config.listen;
    let configured = &config.advertise;
    Ok(Addresses {
        client: resolve(
            &configured.client,
            listen.client,
            previous.map(|known| &known.client),
            "client",
        )?,
        peer: resolve(&configured.peer, listen.peer, previous.map(|known| &known.peer), "peer")?,
        operations: resolve(
            &configured.operations,
            listen.operations,
            previous.map(|known| &known.operations),
            "operations",
        )?,
    })
}

/// Returns the names that the node's client-facing certificate must cover, in addition to the
/// machine's local names.
///
/// They are the host of the advertised `client` address, the node's IP address, and
/// `advertise.names`. Both the host and the IP address are included, because clients may connect to
/// either.
pub(super) fn certificate_names(
    config: &Config,
    client: &str,
    route_to: Option<SocketAddr>,
) -> Vec<String> {
    let host = client.rsplit_once(':').map_or("", |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let listen = config.listen.client.ip();
    let address = if listen.is_unspecified() { source_ip(route_to) } else { Some(listen) };
    let mut names = vec![host];
    names.extend(address.map(|address| address.to_string()));
    names.extend(config.advertise.names.iter().cloned());
    names.dedup();
    names
}

/// Returns whether `address` belongs to this machine.
fn is_local_ip(address: &IpAddr) -> bool {
    UdpSocket::bind((*address, 0)).is_ok()
}

/// Returns the local IP address that the OS would use to reach `route_to`. If `route_to` is `None`,
/// returns the local address of the default route.
fn source_ip(route_to: Option<SocketAddr>) -> Option<IpAddr> {
    let source_for = |target: &str| {
        let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let target =
        route_to.map_or_else(|| ROUTE_PROBE_ADDRESS.to_owned(), |address| address.to_string());
    source_for(&target).filter(|ip| !ip.is_unspecified())
}

/// Converts an entry of `cluster.nodes` into a bootstrap node.
pub fn bootstrap_node(member: &InitialNode) -> (NodeId, NodeSpec) {
    let addresses = Addresses {
        client: member.client.to_string(),
        peer: member.peer.to_string(),
        operations: member.operations.to_string(),
    };
    (NodeId(member.id), NodeSpec { addresses, zone: None, weight: 1 })
}
