//! Uses the `NodeInfo` request to ask a peer for its bootstrap status and its supported feature
//! levels, and to measure the round-trip time to it.

use std::time::Duration;

use cluster_config::{FeatureLevel, RELEASE_BYTES_MAX};
use proto::peer::{self, forward_request, forward_response};
use runtime::upgrade::SupportedLevels;
use tokio::time::Instant;
use transport::peer::PeerError;

use super::{PeerClient, QUERY_TIMEOUT};

/// Builds this node's response to a bootstrap status query, which includes its supported feature
/// levels.
pub fn bootstrap_status(is_bootstrapped: bool) -> peer::NodeInfoResponse {
    let SupportedLevels { min, max, release } = SupportedLevels::local();
    peer::NodeInfoResponse {
        bootstrapped: is_bootstrapped,
        level_min: min.0,
        level_max: max.0,
        release,
    }
}

/// Cluster formation.
impl PeerClient {
    /// Asks `node` whether its metadata group is bootstrapped. Returns `None` if it does not
    /// respond in time.
    pub async fn query_bootstrapped(&self, node: u64) -> Option<bool> {
        self.query_bootstrap_status(node).await.map(|response| response.bootstrapped)
    }

    /// Asks `node` for its supported feature levels. Returns `None` if it does not respond in time.
    pub async fn query_supported_levels(&self, node: u64) -> Option<SupportedLevels> {
        let response = self.query_bootstrap_status(node).await?;
        let min = FeatureLevel(response.level_min);
        let max = FeatureLevel(response.level_max);
        let fits = response.release.len() <= RELEASE_BYTES_MAX;
        let release = if fits { response.release } else { String::new() };
        Some(SupportedLevels { min, max, release })
    }

    async fn query_bootstrap_status(&self, node: u64) -> Option<peer::NodeInfoResponse> {
        let query = forward_request::Request::NodeInfo(peer::NodeInfoRequest {});
        match self.send_request(node, query, QUERY_TIMEOUT).await {
            Ok(Some(forward_response::Response::NodeInfo(response))) => Some(response),
            _ => None,
        }
    }
}

/// Monitoring.
impl PeerClient {
    /// Measures the duration of a request that `node` answers from memory. A request that times out
    /// counts as `timeout`. Returns `None` if there is no connection.
    pub async fn measure_round_trip(&self, node: u64, timeout: Duration) -> Option<Duration> {
        let query = forward_request::Request::NodeInfo(peer::NodeInfoRequest {});
        let start = Instant::now();
        match self.send_request(node, query, timeout).await {
            Ok(_) | Err(PeerError::Timeout) => Some(start.elapsed()),
            Err(_) => None,
        }
    }
}
