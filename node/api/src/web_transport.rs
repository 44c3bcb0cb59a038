//! `GET /v1/web-transport`: tells browsers how to reach this node over WebTransport (QUIC).
//!
//! A web page cannot be made to trust the cluster's CA. Instead, the page pins the hashes of the
//! certificates that this node presents to browsers. Each node has its own such certificates.

use std::sync::Arc;

use api_types::scalars;
use api_types::web_transport::WebTransportEndpoint;
use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_config::NodeId;
use proto::{Problem, ProblemCode};
use shard::meta::config_watch::ClusterConfigWatch;
use transport::BrowserIdentity;

use super::ApiState;
use super::problems::ApiError;

/// The certificates and addresses that browsers need to connect. Cheap to clone.
#[derive(Clone)]
pub struct WebTransportInfo {
    /// The certificates presented to browsers.
    pub identity: BrowserIdentity,
    /// Returns the `host:port` of every node's client listener, this node's first.
    pub addresses: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
}

impl WebTransportInfo {
    /// Reads the addresses from the current cluster config. The list is empty until this node has
    /// joined the cluster.
    pub fn new(identity: BrowserIdentity, node: u64, cluster_config: ClusterConfigWatch) -> Self {
        let addresses = move || {
            let config = cluster_config.borrow().clone();
            let Some(config) = config else { return Vec::new() };
            let Some(own) = config.nodes.get(&NodeId(node)) else { return Vec::new() };
            let others = config.nodes.iter().filter(|(id, _)| **id != NodeId(node));
            let all = std::iter::once(own).chain(others.map(|(_, other)| other));
            all.map(|node| node.addresses.client.clone()).collect()
        };
        Self { identity, addresses: Arc::new(addresses) }
    }
}

/// Get this node's WebTransport endpoint.
///
/// Each node has its own certificates and generates new ones at startup. Query the node that you
/// will connect to, and query it again if connecting fails.
#[utoipa::path(
    get,
    path = "/v1/web-transport",
    operation_id = "getWebTransportEndpoint",
    tag = "Real-time",
    security(()),
    responses(
        (
            status = 200,
            description = "The URL and certificate hashes.",
            body = WebTransportEndpoint,
        ),
    ),
)]
pub(crate) async fn show(
    State(state): State<Arc<ApiState>>,
) -> Result<Json<WebTransportEndpoint>, ApiError> {
    let addresses = (state.web_transport.addresses)();
    let Some(own) = addresses.first() else {
        let detail = "this node has not joined a cluster yet";
        return Err(Problem::new(ProblemCode::Unavailable, detail).into());
    };
    let hashes = state
        .web_transport
        .identity
        .hashes()
        .map(|hash| scalars::CertificateHash(STANDARD.encode(hash)));
    Ok(Json(WebTransportEndpoint {
        url: format!("https://{own}/chat"),
        certificate_hashes: hashes.into(),
    }))
}
