//! Memory accounting for HTTP requests.
//!
//! A request with a large body is charged to the memory budget up front, for as much of the body as
//! can be in memory at once, until it is answered.

use std::time::Duration;

use axum::response::Response;
use http_body_util::BodyExt as _;
use hyper::{
    Request,
    body::{Body as _, Incoming},
    header::EXPECT,
};
use tokio::time::timeout;

use super::websocket_upgrade::overloaded_response;
use crate::memory_budget::{MemoryReservation, UNCOUNTED_BYTES};

/// The most of a request body that is in memory at once, and so the largest JSON body.
pub const REQUEST_BODY_BYTES_MAX: usize = 448 << 10;
/// Bodies up to this size are not charged.
const UNCOUNTED_BODY_BYTES_MAX: usize = 16 << 10;
/// How long the body of a rejected request is read and discarded.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Reserves memory for the request body. Returns false if the budget is exhausted.
///
/// Only file uploads exceed [`REQUEST_BODY_BYTES_MAX`], and they are in memory one chunk at a time.
pub(super) fn try_reserve(
    request: &Request<Incoming>,
    reservation: &mut MemoryReservation,
) -> bool {
    let length = request.body().size_hint().exact();
    let length = length.and_then(|length| usize::try_from(length).ok());
    let bytes = length.unwrap_or(REQUEST_BODY_BYTES_MAX).min(REQUEST_BODY_BYTES_MAX);
    // Cancel out the uncounted allowance: one HTTP/2 connection can have many requests in flight.
    bytes <= UNCOUNTED_BODY_BYTES_MAX || reservation.try_resize(bytes + UNCOUNTED_BYTES)
}

/// Returns an `overloaded` problem for a request that does not fit in the budget.
///
/// On HTTP/1.1, closing the connection while the client is still sending would lose the response.
/// So the body is drained first, unless the client waits for `100 Continue`.
pub(super) async fn reject_overloaded(request: Request<Incoming>) -> Response {
    if !request.headers().contains_key(EXPECT) {
        let mut body = request.into_body();
        let drain = async { while let Some(Ok(_)) = body.frame().await {} };
        let _ = timeout(DRAIN_TIMEOUT, drain).await;
    }
    let detail = "too many large requests are in flight; wait for their responses and retry";
    overloaded_response(detail)
}
