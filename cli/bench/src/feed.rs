//! `synod bench send --feed`: one consumer that follows the event feed during the benchmark.

use std::{net::SocketAddr, path::Path, time::Duration};

use common::context::read_token;
use common::exit::Failure;
use common::outln;
use node::{Clock as _, SystemClock};
use proto::time::parse_rfc3339;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use transport::http::{self, Method};

use super::{
    stats::{LatencyHistogram, MeasurementWindow, count_to_f64},
    target::TargetCluster,
};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The fields of a feed page that the benchmark needs. The other fields are not deserialized, so
/// that the consumer uses little CPU.
#[derive(Deserialize)]
struct Page {
    events: Vec<Event>,
    cursor: String,
}

#[derive(Deserialize)]
struct Event {
    time: String,
}

pub(super) struct FeedConsumer {
    http: http::Client,
    node: SocketAddr,
    key: String,
    cursor: String,
}

/// What the consumer received within the measurement window.
pub(super) struct FeedStats {
    /// For each event, the time from the timestamp of its log entry to its arrival here. This is
    /// accurate only if the nodes' clocks agree with this machine's.
    lag: LatencyHistogram,
    errors: u64,
    seconds: f64,
}

impl FeedConsumer {
    /// Gets a cursor for the end of the feed, using the credential in `key_file`.
    pub(super) async fn start(target: &TargetCluster, key_file: &Path) -> Result<Self, Failure> {
        let key = read_token(key_file).map_err(|error| {
            Failure::usage(format!("cannot read {}: {error}", key_file.display()))
        })?;
        let http = http::Client::new(target.config.tls().map_err(Failure::usage)?);
        let mut consumer = Self { http, node: target.config.nodes[0], key, cursor: String::new() };
        let first = consumer.next_page(0).await;
        first.map_err(|error| {
            Failure::unavailable(format!("cannot read the event feed: {error}"))
        })?;
        Ok(consumer)
    }

    /// Follows the feed until `window` ends.
    pub(super) async fn run(mut self, window: MeasurementWindow) -> FeedStats {
        let mut stats =
            FeedStats { lag: LatencyHistogram::new(), errors: 0, seconds: window.seconds() };
        while Instant::now() < window.end {
            match self.next_page(1).await {
                Ok(events) if window.contains(Instant::now()) => {
                    let now = SystemClock.now();
                    for at in events.iter().filter_map(|event| parse_rfc3339(&event.time)) {
                        stats.lag.record(Duration::from_millis(now.0.saturating_sub(at.0)));
                    }
                }
                Ok(_) => {}
                Err(_) => {
                    stats.errors += 1;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        stats
    }

    async fn next_page(&mut self, wait_seconds: u32) -> Result<Vec<Event>, String> {
        let path =
            format!("/v1/admin/events?limit=10000&wait={wait_seconds}&cursor={}", self.cursor);
        let response =
            self.http.request(Method::GET, self.node, &path, Some(&self.key), None).await;
        let body = response.map_err(|error| error.to_string())?.body;
        let page: Page = proto::json::from_slice(&body)
            .map_err(|_| String::from_utf8_lossy(&body).into_owned())?;
        self.cursor = page.cursor;
        Ok(page.events)
    }
}

impl FeedStats {
    fn events_per_second(&self) -> f64 {
        count_to_f64(self.lag.count()) / self.seconds
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "events_per_s": self.events_per_second(), "lag_ms": self.lag.to_json(), "errors": self.errors })
    }

    pub(super) fn print(&self) {
        outln!("feed      {:.0} events/s   errors {}", self.events_per_second(), self.errors);
        outln!("feed lag  {}", self.lag.summary());
    }
}
