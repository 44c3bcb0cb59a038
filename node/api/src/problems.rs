//! Renders RFC 9457 problems as HTTP responses, and re-exports the conversions from internal errors
//! for the handlers.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proto::Problem;

pub(crate) use auth::problems::from_token;
pub use shard::problems::from_route;

/// The error type of HTTP handlers: a problem that renders as an `application/problem+json`
/// response.
#[derive(Debug)]
pub struct ApiError(pub Problem);

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        Self(problem)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let Self(problem) = self;
        metrics::counter!("synod_request_errors_total", "code" => problem.code.as_str())
            .increment(1);
        let status = StatusCode::from_u16(problem.code.status())
            .expect("every problem code has a valid HTTP status");
        let mut response = (status, problem.to_json()).into_response();
        let headers = response.headers_mut();
        let media_type = HeaderValue::from_static(Problem::MEDIA_TYPE);
        headers.insert(header::CONTENT_TYPE, media_type);
        if let Some(after) = problem.retry_after {
            // `Retry-After` takes whole seconds (RFC 9110, 10.2.3), so round up. The body has the
            // delay in milliseconds.
            let seconds = after.as_secs() + u64::from(after.subsec_nanos() > 0);
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
