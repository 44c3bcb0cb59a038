//! Request ids and spans, which connect an HTTP response to the node's log.
//!
//! Every response has the header `X-Request-Id`. If the response is an error (a *problem*), its
//! JSON body has the same value in the field `request_id`. If the request already has a well-formed
//! id, that id is kept, so that a caller or a proxy can use its own.
//!
//! A request is handled in the span `http`. Code that fails to reach a shard fills in the span's
//! fields `shard` and `peer`.

use std::time::Duration;

use axum::{
    body::{Body, to_bytes},
    extract::MatchedPath,
    middleware::Next,
    response::Response,
};
use hyper::{
    Request,
    header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue},
};
use parking_lot::Mutex;
use proto::problem::Problem;
use tokio::time::Instant;
use tracing::{Instrument as _, Span, field::Empty};

const HEADER: &str = "x-request-id";
/// Longest id that is taken from a request.
const ID_BYTES_MAX: usize = 128;
/// The maximum number of server errors that are logged per second. The limit is needed because a
/// node without a quorum fails every request.
const LOG_LINES_PER_SECOND_MAX: u32 = 20;

/// Middleware that adds request ids on a listener other than the client listener.
pub async fn with_request_id(request: Request<Body>, next: Next) -> Response {
    tag(request, |request| async { next.run(record_route(request)).await }).await
}

/// Adds the matched route pattern to the request's span. The actual path is not logged, because it
/// may hold a secret, such as an invitation.
pub(super) fn record_route(request: Request<Body>) -> Request<Body> {
    if let Some(route) = request.extensions().get::<MatchedPath>() {
        Span::current().record("route", route.as_str());
    }
    request
}

/// Runs `handle`, and adds the id of `request` to its response. If the response is a server error,
/// it is logged with that id.
pub(super) async fn tag<B, F: Future<Output = Response>>(
    request: Request<B>,
    handle: impl FnOnce(Request<B>) -> F,
) -> Response {
    let given = request.headers().get(HEADER).and_then(|id| id.to_str().ok());
    let id = given.filter(|id| is_well_formed(id)).map_or_else(generate, str::to_owned);
    // Use the error level, so that the span is enabled under every log filter that shows a failure.
    let span = tracing::error_span!(
        "http",
        request_id = id,
        method = %request.method(),
        route = Empty,
        shard = Empty,
        peer = Empty,
    );
    let (mut head, mut body) = handle(request).instrument(span.clone()).await.into_parts();
    if head.headers.get(CONTENT_TYPE).is_some_and(|media_type| media_type == Problem::MEDIA_TYPE) {
        // Collecting the body is cheap, because a problem is a JSON object that is already in
        // memory. The body is empty in a response to HEAD.
        let problem = to_bytes(body, usize::MAX).await.unwrap_or_default();
        if head.status.is_server_error()
            && let Some(skipped) = admit_log_line()
        {
            let problem = String::from_utf8_lossy(&problem);
            span.in_scope(|| tracing::warn!(%problem, skipped, "request failed"));
        }
        head.headers.remove(CONTENT_LENGTH);
        body = match problem.strip_suffix(b"}") {
            Some(fields) => [fields, br#","request_id":""#, id.as_bytes(), b"\"}"].concat().into(),
            None => problem.into(),
        };
    }
    head.headers.insert(HEADER, HeaderValue::try_from(id).expect("an id is printable ASCII"));
    Response::from_parts(head, body)
}

/// Returns whether `id` needs no escaping in a header, in JSON or in a log line.
fn is_well_formed(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:=+/".contains(&byte))
}

#[expect(clippy::disallowed_methods, reason = "a simulation has no HTTP listener")]
fn generate() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the OS random number generator is available");
    format!("{:032x}", u128::from_be_bytes(bytes))
}

/// Applies the rate limit for logging server errors. Returns `None` if this error must not be
/// logged, and otherwise the number of errors that were skipped since the last one was logged.
fn admit_log_line() -> Option<u32> {
    /// The start of the current one-second window, and the number of errors in that window.
    static WINDOW: Mutex<Option<(Instant, u32)>> = Mutex::new(None);
    let now = Instant::now();
    let mut window = WINDOW.lock();
    let (start, errors) = window.get_or_insert((now, 0));
    if now.duration_since(*start) >= Duration::from_secs(1) {
        *start = now;
        return Some(std::mem::replace(errors, 1).saturating_sub(LOG_LINES_PER_SECOND_MAX));
    }
    *errors += 1;
    (*errors <= LOG_LINES_PER_SECOND_MAX).then_some(0)
}
