//! The [`Connector`] trait, through which a client does its network IO, and its implementation for
//! real networks. Tests and the simulator supply their own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use api_types::web_transport::WebTransportEndpoint;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::{BoxFuture, FutureExt as _, join_all, select_ok};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};
use transport::http::{Client, Method};
use transport::tls::CertificateHash;
use transport::{DialError, Encoding, FramedConnection};

use crate::rest::RestClient;
use crate::{Config, Credentials, RestError, TokenCallback, Transport};

/// Timeout for one DNS lookup.
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of addresses used per host name: room for two IPv4 and two IPv6 addresses.
const ADDRESSES_PER_HOST_MAX: usize = 4;

/// How long QUIC is tried before WebSocket is tried in parallel. Dropped UDP packets cause no
/// error, so only a timer can trigger the fallback.
pub(crate) const QUIC_HEAD_START: Duration = Duration::from_millis(400);

/// The network operations that a client needs. Implement it to run a client over a custom or
/// simulated network.
pub trait Connector: Send + Sync + 'static {
    /// Opens a connection to a node. It is not authenticated yet.
    fn dial(&self, node: SocketAddr) -> BoxFuture<'static, Result<FramedConnection, DialError>>;

    /// Exchanges the refresh token for a new pair of tokens.
    fn refresh(&self, old: Credentials) -> BoxFuture<'static, Result<Credentials, RestError>>;

    /// Resolves `host:port` strings to socket addresses, skipping those that do not resolve. A node
    /// that is reached this way must present a certificate for the host.
    ///
    /// The default implementation accepts only literal IP addresses.
    fn resolve(&self, addresses: Vec<String>) -> BoxFuture<'static, Vec<SocketAddr>> {
        Box::pin(
            async move { addresses.iter().filter_map(|address| address.parse().ok()).collect() },
        )
    }

    /// Reports the cluster's current addresses, in order of preference, for use by REST requests.
    /// Does nothing by default.
    fn set_nodes(&self, _nodes: &[SocketAddr]) {}
}

/// The connector for real networks.
#[derive(Debug, Clone)]
pub(crate) struct NetworkConnector {
    transport: Transport,
    rest: RestClient,
    token_callback: Option<TokenCallback>,
}

impl NetworkConnector {
    /// Creates a connector that shares its TLS settings and node list with `rest`, so that both
    /// follow changes of the nodes' addresses.
    pub(crate) fn new(config: &Config, rest: &RestClient) -> NetworkConnector {
        let token_callback = config.token_callback.clone();
        NetworkConnector { transport: config.transport, rest: rest.clone(), token_callback }
    }
}

impl Connector for NetworkConnector {
    fn dial(&self, node: SocketAddr) -> BoxFuture<'static, Result<FramedConnection, DialError>> {
        let http = self.rest.http().clone();
        let transport = self.transport;
        Box::pin(async move { dial(&http, node, transport).await })
    }

    fn refresh(&self, old: Credentials) -> BoxFuture<'static, Result<Credentials, RestError>> {
        let rest = self.rest.clone();
        let callback = self.token_callback.clone();
        Box::pin(async move {
            match callback {
                Some(callback) => {
                    callback.credentials(&rest, old.installation_id.as_ref(), Some(&old)).await
                }
                None => rest.refresh(&old).await,
            }
        })
    }

    fn resolve(&self, addresses: Vec<String>) -> BoxFuture<'static, Vec<SocketAddr>> {
        let rest = self.rest.clone();
        Box::pin(async move { resolve(&rest, &addresses).await })
    }

    fn set_nodes(&self, nodes: &[SocketAddr]) {
        self.rest.set_nodes(nodes);
    }
}

async fn resolve(rest: &RestClient, addresses: &[String]) -> Vec<SocketAddr> {
    let lookups =
        addresses.iter().map(|address| timeout(DNS_TIMEOUT, lookup_host(address.as_str())));
    let mut nodes = Vec::new();
    let mut hosts = BTreeMap::new();
    for (address, resolved) in addresses.iter().zip(join_all(lookups).await) {
        let is_name = address.parse::<SocketAddr>().is_err();
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        for node in resolved.into_iter().flatten().flatten().take(ADDRESSES_PER_HOST_MAX) {
            // If the address is already in the node list, do not change the name that its
            // certificate is verified against.
            if is_name && !rest.nodes().contains(&node) {
                hosts.insert(node, host.to_owned());
            }
            nodes.push(node);
        }
    }
    rest.http().tls().set_resolved_hosts(hosts);
    nodes
}

/// Opens an unauthenticated connection to a node, for callers that implement the frame protocol
/// themselves.
///
/// `http` supplies the TLS configuration and, for WebTransport, fetches the node's certificate
/// hashes.
///
/// # Errors
/// A [`DialError`] if the connection cannot be established.
pub async fn dial(
    http: &Client,
    node: SocketAddr,
    transport: Transport,
) -> Result<FramedConnection, DialError> {
    match transport {
        Transport::Any => {
            let quic = transport::dial::quic(http.tls(), node);
            let websocket = async {
                sleep(QUIC_HEAD_START).await;
                transport::dial::websocket(http.tls(), node, Encoding::Binary, None).await
            };
            let first = select_ok([quic.boxed(), websocket.boxed()]).await;
            first.map(|(conn, _)| conn)
        }
        Transport::Quic => transport::dial::quic(http.tls(), node).await,
        Transport::WebSocket => {
            transport::dial::websocket(http.tls(), node, Encoding::Binary, None).await
        }
        Transport::WebTransport => {
            let hashes = fetch_certificate_hashes(http, node).await?;
            transport::dial::web_transport(http.tls(), node, &hashes).await
        }
    }
}

/// Fetches the hashes of the node's WebTransport certificates. They are not cached, because the
/// node may have restarted since the last request.
async fn fetch_certificate_hashes(
    http: &Client,
    node: SocketAddr,
) -> Result<Vec<CertificateHash>, DialError> {
    let response = http.request(Method::GET, node, "/v1/web-transport", None, None).await?;
    if response.status != 200 {
        return Err(DialError::Refused { status: response.status });
    }
    let protocol_error = |cause: &dyn std::fmt::Display| DialError::Protocol(cause.to_string());
    let info: WebTransportEndpoint =
        proto::json::from_slice(&response.body).map_err(|error| protocol_error(&error))?;
    let hash = |text: &str| {
        let hash = STANDARD.decode(text).map_err(|error| protocol_error(&error))?;
        hash.try_into().map_err(|_| protocol_error(&"certificate hash has the wrong length"))
    };
    info.certificate_hashes.iter().map(|text| hash(text)).collect()
}
