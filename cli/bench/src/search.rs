//! `synod bench send --search`: measures how long a new message takes to become searchable.
//!
//! In each *probe*, an extra user sends a message with a unique word, and the receiver repeats a
//! default search for that word until it finds the message. The probes run one at a time, on each
//! node in turn.

use std::{net::SocketAddr, time::Duration};

use api_types::messages::SearchPage;
use common::outln;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use transport::http::{self, Method};

use super::{
    accounts::Account,
    stats::{LatencyHistogram, MeasurementWindow},
};

/// Pause between two probes.
const PROBE_PAUSE: Duration = Duration::from_millis(250);
/// Pause between two searches of one probe.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct SearchProbe {
    pub(super) http: http::Client,
    pub(super) nodes: Vec<SocketAddr>,
    pub(super) sender: Account,
    pub(super) receiver: Account,
}

pub(super) struct SearchStats {
    /// For each probe, the time from sending the message until a search first returned it.
    found: LatencyHistogram,
    /// How long the last probe had been waiting when the measurement window ended.
    ///
    /// That probe is abandoned. The load stops when the window ends, so a later result would not be
    /// representative.
    unfinished: Duration,
    /// Requests that failed.
    errors: u64,
}

impl SearchProbe {
    /// Probes from the start of `window` to its end.
    pub(super) async fn run(self, window: MeasurementWindow) -> SearchStats {
        let mut stats =
            SearchStats { found: LatencyHistogram::new(), unfinished: Duration::ZERO, errors: 0 };
        sleep_until(window.start).await;
        for (number, node) in self.nodes.iter().cycle().enumerate() {
            let started = Instant::now();
            let word = format!("probe{number}x");
            if started >= window.end {
                break;
            }
            let probe = Box::pin(self.probe(*node, &word, &mut stats.errors));
            if timeout_at(window.end, probe).await.is_err() {
                stats.unfinished = started.elapsed();
                break;
            }
            stats.found.record(started.elapsed());
            sleep(PROBE_PAUSE).await;
        }
        stats
    }

    /// Sends `word` and returns once a search on `node` finds it.
    async fn probe(&self, node: SocketAddr, word: &str, errors: &mut u64) {
        while !self.send(word).await {
            *errors += 1;
            sleep(SEARCH_PAUSE).await;
        }
        loop {
            match self.search(node, word).await {
                Some(page) if !page.messages.is_empty() => return,
                Some(_) => {}
                None => *errors += 1,
            }
            sleep(SEARCH_PAUSE).await;
        }
    }

    /// Returns whether the message was stored.
    async fn send(&self, word: &str) -> bool {
        let Account { node, token, .. } = &self.sender;
        let body =
            json!({ "receiverId": self.receiver.user, "messageId": word, "messageText": word });
        let body = Some(body.to_string().into());
        let response =
            self.http.request(Method::POST, *node, "/v1/messages", Some(token), body).await;
        response.is_ok_and(|response| matches!(response.status, 200 | 201))
    }

    async fn search(&self, node: SocketAddr, word: &str) -> Option<SearchPage> {
        let path = format!("/v1/search?q={word}");
        let token = self.receiver.token.as_str();
        let response = self.http.request(Method::GET, node, &path, Some(token), None).await.ok()?;
        proto::json::from_slice(&response.body).ok()
    }
}

impl SearchStats {
    pub(super) fn to_json(&self) -> Value {
        json!({
            "found": self.found.count(),
            "searchable_ms": self.found.to_json(),
            "unfinished_ms": self.unfinished.as_secs_f64() * 1000.0,
            "errors": self.errors,
        })
    }

    pub(super) fn print(&self) {
        outln!("search    {} probes found   errors {}", self.found.count(), self.errors);
        outln!("          searchable after {}", self.found.summary());
        if !self.unfinished.is_zero() {
            let waited = self.unfinished.as_secs_f64();
            outln!("          the run ended {waited:.2} s after the last probe was sent");
        }
    }
}
