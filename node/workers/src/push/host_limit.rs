//! A per-host limit on concurrent push requests, so that a slow host delays only its own
//! notifications.

use std::collections::HashMap;
use std::time::Duration;

use axum::http::Uri;
use chat::PushTarget;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::pusher::JOBS_MAX;

/// Maximum number of concurrent requests to one host. It allows about a thousand requests per
/// second at a response time of 100 ms.
const REQUESTS_PER_HOST_MAX: usize = JOBS_MAX / 4;
/// The gap between the retry times that are given to successive callers while a host is at its
/// limit. No matter how many callers are waiting, only about a thousand of them retry per second.
const RETRY_SPACING: Duration = Duration::from_millis(1);

/// Counts the requests in flight to each host.
#[derive(Default)]
pub(super) struct HostLimiter(Mutex<HashMap<String, HostState>>);

struct HostState {
    in_flight: usize,
    /// The latest of the retry times that have been handed out to callers who were refused a
    /// permit.
    last_retry_at: Instant,
}

/// A permit for one request, released when dropped.
pub(super) struct HostPermit<'a> {
    limiter: &'a HostLimiter,
    host: String,
}

impl HostLimiter {
    /// Acquires a permit for a request to `target`. Each device token counts as a separate host.
    ///
    /// # Errors
    /// The time to retry at, if the host is at its limit. Each caller gets a different time.
    pub(super) fn try_acquire(&self, target: &PushTarget) -> Result<HostPermit<'_>, Instant> {
        let address = target.address();
        let uri = address.parse::<Uri>().ok();
        let host = uri.as_ref().and_then(Uri::host).unwrap_or(address).to_ascii_lowercase();
        let now = Instant::now();
        let mut hosts = self.0.lock();
        let state =
            hosts.entry(host.clone()).or_insert(HostState { in_flight: 0, last_retry_at: now });
        if state.in_flight == REQUESTS_PER_HOST_MAX {
            state.last_retry_at = state.last_retry_at.max(now) + RETRY_SPACING;
            return Err(state.last_retry_at);
        }
        state.in_flight += 1;
        Ok(HostPermit { limiter: self, host })
    }
}

impl Drop for HostPermit<'_> {
    fn drop(&mut self) {
        let mut hosts = self.limiter.0.lock();
        match hosts.get_mut(&self.host) {
            Some(state) if state.in_flight > 1 => state.in_flight -= 1,
            _ => drop(hosts.remove(&self.host)),
        }
    }
}
