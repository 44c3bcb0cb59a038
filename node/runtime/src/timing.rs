//! Durations on which several parts of the node must agree.

use std::time::Duration;

/// How often the health reported to peers is refreshed. Detecting a slow disk and stopping a node
/// both take seconds, so this is often enough.
pub const HEALTH_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a connection may stay open after `GoAway`: enough for the client to connect elsewhere
/// and finish its requests in flight.
pub const DRAIN_GRACE_PERIOD: Duration = Duration::from_secs(5);
