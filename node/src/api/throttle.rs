//! Middleware that applies rate limits to HTTP requests.
//!
//! It charges each request to its address, user and device, or else to its API key alone, and
//! reports the remaining quota in `RateLimit` headers (draft-ietf-httpapi-ratelimit-headers-10). It
//! delays the error responses to an address that keeps sending rejected requests.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use proto::Problem;
use tokio::time::{Instant, sleep};

use super::ApiState;
use super::caller::{ClientIp, bearer_token};
use super::problems::ApiError;
use crate::auth::rate_limits::{RateLimitDecision, RequestClass};
use crate::auth::tokens::Identity;
use crate::runtime::config::RateLimit;
use crate::runtime::stats::{self, EndpointMetrics};

const POLICY_HEADER: &str = "ratelimit-policy";
const RATE_LIMIT_HEADER: &str = "ratelimit";
/// How long an error response is delayed beyond `limits.rejected`. A refusal costs the node as much
/// as the rejection that it would replace, so only a delay slows a flood down.
const REJECTION_DELAY: Duration = Duration::from_secs(1);

/// The limits that one request was charged to. Stored as a request extension, so that the `Caller`
/// extractor can add the user's limits after authentication.
#[derive(Clone)]
pub(crate) struct RequestThrottle(Arc<RequestCharges>);

struct RequestCharges {
    class: RequestClass,
    decisions: Mutex<Vec<RateLimitDecision>>,
    /// The request was charged to a user or to an API key.
    charged_to_caller: AtomicBool,
}

impl RequestThrottle {
    /// Charges the request to its user and device.
    ///
    /// # Errors
    /// `rate_limited` if either limit is exceeded.
    pub(crate) fn charge_caller(
        &self,
        state: &ApiState,
        identity: &Identity,
    ) -> Result<(), Problem> {
        for decision in
            state.limits.charge_caller(Instant::now(), self.0.class, identity).into_iter().flatten()
        {
            self.0.decisions.lock().push(decision);
            decision.remaining?;
        }
        self.0.charged_to_caller.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Charges an error response to `address`. If that exceeds its limit, waits and returns the
/// decision, which the response reports.
async fn delay_rejection(state: &ApiState, address: Option<IpAddr>) -> Option<RateLimitDecision> {
    let decision = state.limits.charge_rejection(Instant::now(), address);
    if decision.remaining.is_ok() {
        return None;
    }
    stats::REJECTIONS_THROTTLED.increment(1);
    sleep(REJECTION_DELAY).await;
    Some(decision)
}

/// Middleware for every endpoint: applies the limit of the address or API key, records metrics and adds the
/// `RateLimit` headers.
pub(crate) async fn limit_request(
    State((state, class, metrics)): State<(Arc<ApiState>, RequestClass, Arc<EndpointMetrics>)>,
    mut request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let ClientIp(address) = ClientIp::from_extensions(request.extensions());
    let api_key =
        bearer_token(request.headers()).and_then(|token| state.api_keys.local_name(token));
    let has_api_key = api_key.is_some();
    let decision = match api_key {
        Some(name) => state.limits.charge_api_key(started, name),
        None => state.limits.charge_address(started, class, address),
    };
    let charges = Arc::new(RequestCharges {
        class,
        decisions: Mutex::new(vec![decision]),
        charged_to_caller: has_api_key.into(),
    });
    let mut response = match decision.remaining {
        Ok(_) => {
            request.extensions_mut().insert(RequestThrottle(Arc::clone(&charges)));
            next.run(request).await
        }
        Err(error) => ApiError(Problem::from(error)).into_response(),
    };
    metrics.record(response.status().as_u16(), started.elapsed().as_secs_f64());
    if response.status().is_client_error() && !charges.charged_to_caller.load(Ordering::Relaxed) {
        let exceeded = delay_rejection(&state, address).await;
        charges.decisions.lock().extend(exceeded);
    }
    write_headers(response.headers_mut(), &charges.decisions.lock());
    response
}

/// Middleware for requests that match no route or method.
pub(crate) async fn limit_unmatched(
    State(state): State<Arc<ApiState>>,
    ClientIp(address): ClientIp,
    request: Request,
    next: Next,
) -> Response {
    let exceeded = delay_rejection(&state, address).await;
    let mut response = next.run(request).await;
    write_headers(response.headers_mut(), exceeded.as_slice());
    response
}

/// Writes the headers that list all applied policies and the limit that is closest to exhaustion.
fn write_headers(headers: &mut HeaderMap, decisions: &[RateLimitDecision]) {
    let policies: Vec<String> = decisions.iter().map(format_policy).collect();
    let fraction_left = |decisions: &RateLimitDecision| match decisions.remaining {
        Ok(left) => left.count.saturating_mul(1 << 20) / u64::from(decisions.rate.burst),
        Err(_) => 0,
    };
    let Some(tightest) = decisions.iter().min_by_key(|decisions| fraction_left(decisions)) else {
        return;
    };
    for (name, value) in
        [(POLICY_HEADER, policies.join(", ")), (RATE_LIMIT_HEADER, format_remaining(tightest))]
    {
        let value = HeaderValue::from_str(&value).expect("names and numbers are ASCII");
        headers.insert(name, value);
    }
}

/// Formats a `RateLimit-Policy` item: the burst, and the seconds that it takes to refill.
fn format_policy(decision: &RateLimitDecision) -> String {
    let RateLimit { per_second, burst } = decision.rate;
    format!("\"{}\";q={burst};w={}", decision.name, burst.div_ceil(per_second))
}

fn format_remaining(decision: &RateLimitDecision) -> String {
    let (count, wait) = match decision.remaining {
        Ok(left) => (left.count, left.full_in),
        Err(error) => (0, error.retry_after),
    };
    format!("\"{}\";r={count};t={}", decision.name, ceil_seconds(wait))
}

fn ceil_seconds(wait: Duration) -> u64 {
    wait.as_secs() + u64::from(wait.subsec_nanos() > 0)
}
