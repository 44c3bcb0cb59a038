//! The rate limiting middleware that every REST request passes. It determines who the request is
//! charged to (the payer), and admits the request if the payer is within its limits.
//!
//! A request with a valid credential is charged to its user, API key or operator. Any other request
//! is charged to its IP address, so a flood without a credential does not affect the users at the
//! same address. The limits are on connections, memory, the number of requests, and their [`cost`].
//! `RateLimit` headers (draft-ietf-httpapi-ratelimit-headers-10) report what remains.

mod body;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use auth::problems::memory_exhausted;
use auth::rate_limits::{RateLimitDecision, RateLimitError, RequestClass};
use auth::tokens::Identity;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use runtime::config::RateLimit;
use runtime::cost::{self, Payer};
use runtime::stats::{self, EndpointMetrics};
use tokio::time::{Instant, sleep, timeout};
use transport::client_listener::ConnectionMeter;
use transport::{ClientMemory, ConnectionPermit};

use self::body::RequestBody;
use super::ApiState;
use super::caller::{Authentication, ClientIp, Credential};
use super::problems::ApiError;

const POLICY_HEADER: &str = "ratelimit-policy";
const RATE_LIMIT_HEADER: &str = "ratelimit";
/// How long 4xx responses are delayed once an address exceeds `limits.rejected`.
///
/// A 429 response would cost the node as much as the original error response, so it would not help
/// against a flood. Only a delay slows the flood down.
const REJECTION_DELAY: Duration = Duration::from_secs(1);
/// If a payer has overspent its budget (is in debt), its requests wait for the budget to refill.
/// After this long, a waiting request is refused.
const DEBT_TIMEOUT: Duration = Duration::from_secs(4);

/// The limits that one request is charged to.
///
/// It is stored as a request extension, so that a handler can use it if the credential is not in
/// the headers, as with an asset link.
pub(crate) struct RequestThrottle {
    state: Arc<ApiState>,
    class: RequestClass,
    /// Whether the request counts against `limits.log_bytes`. `GET` and `DELETE` requests do not.
    adds_data: bool,
    address: Option<IpAddr>,
    connection: Option<ConnectionPermit>,
    meter: Option<Arc<dyn ConnectionMeter>>,
    lease: Mutex<Option<cost::ConnectionLease>>,
    memory: ClientMemory,
    decisions: Mutex<Vec<RateLimitDecision>>,
    /// Set once the request has been charged to an account that was within its limits on
    /// connections and requests.
    is_account_admitted: AtomicBool,
}

/// Middleware for every endpoint. It adds the extensions `Authentication`, [`Payer`] and
/// `Arc<RequestThrottle>`.
pub async fn limit_request(
    State((state, class, metrics)): State<(Arc<ApiState>, RequestClass, Arc<EndpointMetrics>)>,
    request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let extensions = request.extensions();
    let throttle = Arc::new(RequestThrottle {
        state,
        class,
        adds_data: !request.method().is_safe() && request.method() != Method::DELETE,
        address: ClientIp::from_extensions(extensions).0,
        connection: extensions.get().cloned(),
        meter: extensions.get().cloned(),
        lease: Mutex::default(),
        memory: extensions.get().cloned().unwrap_or_default(),
        decisions: Mutex::default(),
        is_account_admitted: AtomicBool::new(false),
    });
    let served = cost::metered(None, throttle.serve(request, next)).await;
    let mut response = served.unwrap_or_else(|problem| ApiError(problem).into_response());
    metrics.record(response.status().as_u16(), started.elapsed().as_secs_f64());
    if response.status().is_client_error() && !throttle.is_account_admitted.load(Ordering::Relaxed)
    {
        throttle.delay_rejection().await;
    }
    write_headers(response.headers_mut(), &throttle.decisions.lock());
    response
}

impl RequestThrottle {
    async fn serve(self: &Arc<Self>, request: Request, next: Next) -> Result<Response, Problem> {
        let (mut head, body) = request.into_parts();
        let verified = Box::pin(Credential::verify(&self.state, &head.headers)).await.map(Arc::new);
        let credential = verified.as_ref().ok().cloned();
        let payer = credential.as_ref().map_or(Payer::Address(self.address), |it| it.payer());
        let identity = match credential.as_deref() {
            Some(Credential::User(token)) => Some(token.identity()),
            _ => None,
        };
        self.admit(&payer, identity)?;
        // The memory reservation is kept until the response is ready, because the handler may hold
        // the body until then.
        let body_memory = Arc::new(Mutex::new(self.memory.reservation()));
        let body = RequestBody::new(body, Arc::clone(self), credential, Arc::clone(&body_memory));
        let body = body.admit().await?;
        head.extensions.insert(Authentication(verified));
        head.extensions.insert(payer);
        head.extensions.insert(Arc::clone(self));
        let response = next.run(Request::from_parts(head, body)).await;
        Ok(response.map(body::charge_response))
    }

    /// Charges the remaining work of this request, which is a download through an asset link of
    /// `user`. All asset links of one user are charged to the same payer.
    ///
    /// # Errors
    /// `rate_limited` or `overloaded` if that payer exceeds a limit.
    pub(crate) fn charge_asset_link(&self, user: &chat::UserId) -> Result<(), Problem> {
        self.admit(&Payer::AssetLinks(user.clone()), None)
    }

    /// Charges the request, its memory and its connection to `payer`.
    fn admit(&self, payer: &Payer, identity: Option<&Identity>) -> Result<(), Problem> {
        let limits = &self.state.limits;
        let now = Instant::now();
        cost::set_budget(limits.budgets.of(payer));
        match payer {
            Payer::User(user) => self.charge_to_account(user.as_str())?,
            // User ids contain no spaces, so this name cannot collide with a user's.
            Payer::AssetLinks(user) => self.charge_to_account(&format!("links {user}"))?,
            Payer::ApiKey(name) => self.authenticate_backend(&format!("key {name}")),
            Payer::Operator(name) => self.authenticate_backend(&format!("operator {name}")),
            Payer::Address(_) | Payer::NewConnections(_) | Payer::Jobs(_) => {}
        }
        let is_account = !matches!(payer, Payer::Address(_));
        if let Some(meter) = self.meter.as_deref().filter(|_| is_account) {
            *self.lease.lock() = cost::pay_for_connection(meter);
        }
        if !self.memory.is_within_budget() {
            return Err(memory_exhausted());
        }
        let hashes_password = matches!(self.class, RequestClass::SignIn | RequestClass::Register);
        let decisions = match (payer, identity) {
            (Payer::ApiKey(name), _) => [Some(limits.charge_api_key(now, name.clone())), None],
            (Payer::Operator(_) | Payer::AssetLinks(_), _) => [None, None],
            (_, Some(identity)) if !hashes_password => {
                limits.charge_caller(now, self.class, identity)
            }
            _ => [Some(limits.charge_address(now, self.class, self.address)), None],
        };
        for decision in decisions.into_iter().flatten() {
            self.decisions.lock().push(decision);
            decision.remaining?;
        }
        self.is_account_admitted.store(is_account, Ordering::Relaxed);
        Ok(())
    }

    fn charge_to_account(&self, account: &str) -> Result<(), Problem> {
        self.connection.iter().try_for_each(|connection| connection.authenticate(account))?;
        self.memory.charge_to_account(account);
        Ok(())
    }

    fn authenticate_backend(&self, account: &str) {
        self.connection.iter().for_each(|connection| connection.authenticate_backend(account));
        self.memory.charge_to_backend(account);
    }

    /// Waits until the payer is no longer in debt, that is, until its budget has refilled enough to
    /// cover its earlier requests. Returns whether it had to wait.
    ///
    /// # Errors
    /// `rate_limited`, with the name of the limit, if that takes longer than [`DEBT_TIMEOUT`].
    async fn wait_until_debt_paid(&self) -> Result<bool, Problem> {
        let Some(budget) = cost::current_budget() else { return Ok(false) };
        let log_available_at = || budget.log_available_at().filter(|_| self.adds_data);
        if log_available_at().or(budget.cpu_available_at()).is_none() {
            return Ok(false);
        }
        let paid = async {
            if self.adds_data {
                budget.wait_for_log().await;
            }
            budget.wait_for_cpu().await;
        };
        if Box::pin(timeout(DEBT_TIMEOUT, paid)).await.is_ok() {
            return Ok(true);
        }
        let limits = self.state.limits.budgets.limits();
        let (name, rate, resource, available_at) = match log_available_at() {
            Some(at) => ("log-bytes", limits.log_bytes, "write throughput", Some(at)),
            None => ("cpu-ms", limits.cpu_ms, "CPU time", budget.cpu_available_at()),
        };
        let debt = available_at.map(|at| at.saturating_duration_since(Instant::now()));
        let retry_after = debt.unwrap_or_default().max(REJECTION_DELAY);
        let remaining = Err(RateLimitError { retry_after });
        self.decisions.lock().push(RateLimitDecision { name, rate, remaining });
        let detail =
            format!("this caller has used its share of {resource}; send fewer or smaller requests");
        Err(Problem::new(ProblemCode::RateLimited, detail).with_retry_after(retry_after))
    }

    /// Counts an error response against the address's limit on rejected requests. If the address is
    /// over that limit, waits in order to delay the response.
    async fn delay_rejection(&self) {
        let decision = self.state.limits.charge_rejection(Instant::now(), self.address);
        // Skip the delay if the memory budget is exceeded, because a waiting request holds memory.
        if decision.remaining.is_err() && self.memory.is_within_budget() {
            stats::REJECTIONS_THROTTLED.increment(1);
            self.decisions.lock().push(decision);
            sleep(REJECTION_DELAY).await;
        }
    }
}

/// Writes the headers that list all applied policies and the limit that is closest to exhaustion.
fn write_headers(headers: &mut HeaderMap, decisions: &[RateLimitDecision]) {
    let policies: Vec<String> = decisions.iter().map(format_policy).collect();
    let fraction_left = |decision: &RateLimitDecision| match decision.remaining {
        Ok(left) => left.count.saturating_mul(1 << 20) / u64::from(decision.rate.burst),
        Err(_) => 0,
    };
    let Some(tightest) = decisions.iter().min_by_key(|decision| fraction_left(decision)) else {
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
