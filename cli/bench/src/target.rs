//! Finds the nodes that a benchmark runs against, and reads their CPU time from their operations
//! ports.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use common::address::Address;
use common::args::ClientArgs;
use common::context::{self, read_token};
use common::exit::Failure;
use common::operations::{self, REQUEST_TIMEOUT};
use futures::future::join_all;
use tokio::{net::TcpStream, time::timeout};

/// The cluster under test.
pub(super) struct TargetCluster {
    /// Client configuration. Connections are spread over all of its nodes.
    pub(super) config: synod_client::Config,
    /// The nodes' operations ports, where known, in the same order.
    pub(super) operations: Vec<Address>,
    /// An operator's token or an API key, with which users are created if registration is closed.
    pub(super) admin_token: Option<String>,
}

/// In the demo, a node's operations port is its client port plus this offset.
const OPERATIONS_PORT_OFFSET: u16 = 2;

impl TargetCluster {
    /// Finds the cluster that the command-line options specify, skipping nodes that do not accept
    /// connections.
    ///
    /// For a local cluster, the loopback address of one node is enough. If that node's operations
    /// port responds at `OPERATIONS_PORT_OFFSET` above its client port, as in `synod demo`, the
    /// other nodes are discovered through it.
    pub(super) async fn discover(
        args: &ClientArgs,
        operations_ports: &[Address],
    ) -> Result<TargetCluster, Failure> {
        let (profile, name) = context::resolve(&args.cluster)?;
        let admin_token = match &args.token_file {
            Some(file) => Some(read_token(file).map_err(|error| {
                Failure::usage(format!("cannot read the token {}: {error}", file.display()))
            })?),
            None => {
                name.and_then(|name| read_token(&context::operator_token_file(&name).ok()?).ok())
            }
        };
        let mut config = profile.client_config()?;
        config.transport = args.transport.unwrap_or_default().try_into()?;
        let mut unreachable = remove_unreachable(&mut config).await;
        let mut operations = if operations_ports.is_empty() {
            profile.operations
        } else {
            operations_ports.to_vec()
        };
        if let [node] = config.nodes[..]
            && operations.is_empty()
            && node.ip().is_loopback()
        {
            (config.nodes, operations) = discover_local_nodes(node).await;
            unreachable.extend(remove_unreachable(&mut config).await);
        }
        if config.nodes.is_empty() {
            return Err(Failure::unavailable("no node accepts connections"));
        }
        if !unreachable.is_empty() {
            let unreachable: Vec<String> = unreachable.iter().map(Address::to_string).collect();
            eprintln!("skipping unreachable nodes: {}", unreachable.join(", "));
            // Measure CPU time on the remaining nodes only.
            if operations_ports.is_empty() {
                operations = reachable_ports(operations).await;
            }
        }
        Ok(TargetCluster { config, operations, admin_token })
    }

    /// Returns the total CPU seconds of all servers, or `None` unless every operations port
    /// responds.
    pub(super) async fn cpu_seconds(&self) -> Option<f64> {
        if self.operations.is_empty() {
            return None;
        }
        let mut total = 0.0;
        for address in &self.operations {
            total += operations::fetch_metric(address, "process_cpu_seconds_total ").await.ok()?;
        }
        Some(total)
    }
}

/// Removes the socket addresses that do not accept a TCP connection, and returns the nodes that
/// have no address left. A host name may resolve to several addresses, only some of which its node
/// listens on.
async fn remove_unreachable(config: &mut synod_client::Config) -> BTreeSet<Address> {
    let nodes = std::mem::take(&mut config.nodes);
    let connect = |node: &SocketAddr| timeout(REQUEST_TIMEOUT, TcpStream::connect(*node));
    let attempt = join_all(nodes.iter().map(connect)).await;
    let mut reachable = BTreeSet::new();
    let mut unreachable = BTreeSet::new();
    for (node, attempt) in nodes.into_iter().zip(attempt) {
        let address = match config.host_names.get(&node) {
            Some(host) => Address::Name(host.clone(), node.port()),
            None => Address::Ip(node),
        };
        if matches!(attempt, Ok(Ok(_))) {
            config.nodes.push(node);
            reachable.insert(address);
        } else {
            unreachable.insert(address);
        }
    }
    &unreachable - &reachable
}

async fn reachable_ports(ports: Vec<Address>) -> Vec<Address> {
    let responses = join_all(ports.iter().map(|port| operations::fetch_text(port, "/livez"))).await;
    let responses = ports.into_iter().zip(responses).filter(|(_, response)| response.is_ok());
    responses.map(|(port, _)| port).collect()
}

/// Asks a local node for the client addresses of all nodes, and derives their operations ports.
/// Falls back to that node alone if it does not respond or any node is remote.
async fn discover_local_nodes(known: SocketAddr) -> (Vec<SocketAddr>, Vec<Address>) {
    let operations_address = |client: SocketAddr| {
        Some(SocketAddr::new(client.ip(), client.port().checked_add(OPERATIONS_PORT_OFFSET)?))
    };
    let is_local = |ip: IpAddr| ip.is_loopback();
    let response = match operations_address(known) {
        Some(address) => operations::fetch_status(&address.into()).await.ok(),
        None => None,
    };
    let clients: Option<Vec<SocketAddr>> = response.and_then(|status| {
        status.nodes.iter().map(|node| node.client.parse().ok()).collect::<Option<Vec<_>>>()
    });
    match clients {
        Some(clients) if !clients.is_empty() && clients.iter().all(|c| is_local(c.ip())) => {
            let ports = clients.iter().filter_map(|client| operations_address(*client));
            let ports = ports.map(Address::Ip).collect();
            (clients, ports)
        }
        _ => (vec![known], Vec::new()),
    }
}
