//! Metric handles for the message path, assets, search and the REST API.
//!
//! Handles are created once because the `metrics` macros look up the name on every call. Values
//! that are only sampled at scrape time, and the description of every metric, are in the
//! `operator::operations` module. Labels never hold a user, a conversation or any other unbounded
//! value.

use std::sync::LazyLock;

use metrics::{Counter, Histogram, counter, histogram};

/// Latency from receiving a message frame to acknowledging it.
pub static ACK_SECONDS: LazyLock<Histogram> = LazyLock::new(|| histogram!("synod_ack_seconds"));
/// Messages accepted from this node's client connections.
pub static MESSAGES_SENT: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_messages_sent_total"));
/// Messages written to this node's client connections.
pub static MESSAGES_DELIVERED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_messages_delivered_total"));
/// Hints dropped because a mailbox was full.
pub static HINTS_DROPPED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_hints_dropped_total"));
/// Messages that admission control refused.
pub static SENDS_THROTTLED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_throttled_total", "reason" => "overloaded"));
/// Error responses that were delayed because the client's IP address had exceeded
/// `limits.rejected`, the limit on rejected requests.
pub static REJECTIONS_THROTTLED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_throttled_total", "reason" => "rejected_requests"));
/// How many times a caller had to wait because it exceeded `limits.cpu_ms`.
pub(crate) static CPU_THROTTLED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_throttled_total", "reason" => "cpu"));
/// How many times a caller had to wait because it exceeded `limits.log_bytes`.
pub(crate) static LOG_THROTTLED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_throttled_total", "reason" => "log_bytes"));
/// Assets stored on this node's disk, whether uploaded here or replicated.
pub static ASSETS_STORED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_assets_stored_total"));
/// Total size of those assets.
pub static ASSET_BYTES_STORED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_asset_bytes_stored_total"));
/// Asset bytes served to clients and peers.
pub static ASSET_BYTES_READ: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_asset_bytes_read_total"));

/// Receipts that this node's connections have submitted.
pub static RECEIPTS: LazyLock<Counter> = LazyLock::new(|| counter!("synod_receipts_total"));
/// The log commands in which the receipts counted by `RECEIPTS` were proposed.
pub static RECEIPT_COMMANDS: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_receipt_commands_total"));

/// Messages that searches have indexed.
pub static SEARCH_MESSAGES_INDEXED: LazyLock<Counter> =
    LazyLock::new(|| counter!("synod_search_messages_indexed_total"));

/// Commands that other nodes have forwarded to this one as their group's leader.
pub static PEER_PROPOSALS: LazyLock<Counter> = LazyLock::new(|| peer_requests("propose"));
/// Requests from other nodes for this node's feature levels. The senders also use these requests to
/// measure round-trip times.
pub static PEER_NODE_INFOS: LazyLock<Counter> = LazyLock::new(|| peer_requests("node_info"));
/// Assets that other nodes have started to copy to this one.
pub static PEER_ASSET_COPIES: LazyLock<Counter> = LazyLock::new(|| peer_requests("store_asset"));
/// Requests from other nodes that are malformed or have no handler. They share one label, because
/// the sender can choose any name for a request, and label values must be bounded.
pub static PEER_UNKNOWN_REQUESTS: LazyLock<Counter> = LazyLock::new(|| peer_requests("unknown"));

/// Registers the counter for one kind of request from other nodes. Keep the returned counter,
/// because registering is too slow to repeat for each request.
pub fn peer_requests(kind: &'static str) -> Counter {
    counter!("synod_peer_requests_total", "kind" => kind)
}

/// Metrics of one REST endpoint: responses by status class, and latency.
pub struct EndpointMetrics {
    responses: [Counter; 5],
    latency: Histogram,
}

impl EndpointMetrics {
    /// Registers the metrics of `endpoint`, such as `GET /v1/users/{user}`. Pass the route pattern,
    /// never a path supplied by a client.
    pub fn new(endpoint: &str) -> Self {
        let counter = |status: &'static str| counter!("synod_requests_total", "route" => endpoint.to_owned(), "status" => status);
        Self {
            responses: ["1xx", "2xx", "3xx", "4xx", "5xx"].map(counter),
            latency: histogram!("synod_request_seconds"),
        }
    }

    /// Records a response and the time until its headers were ready.
    pub fn record(&self, status: u16, seconds: f64) {
        let status_class = usize::from(status / 100).clamp(1, self.responses.len());
        self.responses[status_class - 1].increment(1);
        self.latency.record(seconds);
    }
}
