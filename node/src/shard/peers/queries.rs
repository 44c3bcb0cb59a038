//! Control requests between nodes: bootstrap status, supported feature levels, round-trip probes,
//! state digests, and admin requests that target another node.
//!
//! A node of an older release refuses requests that it does not know.

use std::time::Duration;

use cluster_config::{FeatureLevel, RELEASE_BYTES_MAX};
use proto::peer::{self, forward_request, forward_response};
use tokio::time::Instant;
use transport::peer::PeerError;

use super::{PeerClient, QUERY_TIMEOUT};
use crate::runtime::upgrade::SupportedLevels;

/// Timeout for a request to release the disk reserve.
const RELEASE_RESERVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a digest query.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Builds this node's response to a bootstrap status query, which includes its supported feature
/// levels.
pub(crate) fn bootstrap_status(is_bootstrapped: bool) -> peer::NodeInfoResponse {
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
    pub(crate) async fn query_bootstrapped(&self, node: u64) -> Option<bool> {
        self.query_bootstrap_status(node).await.map(|response| response.bootstrapped)
    }

    /// Asks `node` for its supported feature levels. Returns `None` if it does not respond in time.
    pub(crate) async fn query_supported_levels(&self, node: u64) -> Option<SupportedLevels> {
        let response = self.query_bootstrap_status(node).await?;
        let (min, max) = (FeatureLevel(response.level_min), FeatureLevel(response.level_max));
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
    pub(crate) async fn measure_round_trip(
        &self,
        node: u64,
        timeout: Duration,
    ) -> Option<Duration> {
        let query = forward_request::Request::NodeInfo(peer::NodeInfoRequest {});
        let start = Instant::now();
        match self.send_request(node, query, timeout).await {
            Ok(_) | Err(PeerError::Timeout) => Some(start.elapsed()),
            Err(_) => None,
        }
    }
}

/// Replica comparison.
impl PeerClient {
    /// Asks `node` for the digest of a group's state. Fails with `Some(reason)` if the node cannot
    /// provide it, and with `None` if a retry may succeed.
    pub(crate) async fn query_digest(
        &self,
        node: u64,
        query: peer::DigestRequest,
    ) -> Result<peer::DigestResponse, Option<String>> {
        match self.send_request(node, forward_request::Request::Digest(query), DIGEST_TIMEOUT).await
        {
            Ok(Some(forward_response::Response::Digest(response))) => Ok(response),
            Ok(_) => Err(Some("the response is not a digest".to_owned())),
            // Most likely an older release that does not know this request.
            Err(PeerError::Refused(code)) => {
                Err(Some(format!("the node refused the request: {code}")))
            }
            Err(PeerError::Unreachable | PeerError::Lost | PeerError::Timeout) => Err(None),
        }
    }

    /// Sends the result of a replica comparison to `node`, best effort.
    pub(crate) async fn send_comparison_result(&self, node: u64, request: &peer::DigestReport) {
        let request = forward_request::Request::DigestReport(request.clone());
        let _ = self.send_request(node, request, DIGEST_TIMEOUT).await;
    }
}

/// Admin requests.
impl PeerClient {
    /// Makes `node` accept messages although its disk is almost full.
    ///
    /// # Errors
    /// If the node did not confirm the request. It may have taken effect anyway.
    pub(crate) async fn release_reserve(&self, node: u64) -> Result<(), PeerError> {
        let request = forward_request::Request::ReleaseReserve(peer::Empty {});
        self.send_request(node, request, RELEASE_RESERVE_TIMEOUT).await.map(|_| ())
    }
}
