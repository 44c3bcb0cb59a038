//! Bodies of HTTP requests: memory accounting, and draining after an early response.
//!
//! A request with a large body is charged to the memory budget up front, for as much of the body as
//! can be in memory at once, until it is answered.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    Request, Version,
    body::{Body, Frame, Incoming, SizeHint},
    header::EXPECT,
};
use tokio::{runtime::Handle, time::timeout};

use super::{timeouts::TimeoutBody, websocket_upgrade::overloaded_response};
use crate::memory_budget::{MemoryReservation, UNCOUNTED_BYTES};

/// The most of a request body that is in memory at once, and so the largest JSON body.
pub const REQUEST_BODY_BYTES_MAX: usize = 448 << 10;
/// Bodies up to this size are not charged.
const UNCOUNTED_BODY_BYTES_MAX: usize = 16 << 10;
/// The longest time for which an unread body is drained.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Reserves memory for the request body. Returns false if the budget is exhausted.
///
/// Only file uploads exceed [`REQUEST_BODY_BYTES_MAX`], and they are in memory one chunk at a time.
pub(super) fn try_reserve(body: &impl Body, reservation: &mut MemoryReservation) -> bool {
    let length = body.size_hint().exact();
    let length = length.and_then(|length| usize::try_from(length).ok());
    let bytes = length.unwrap_or(REQUEST_BODY_BYTES_MAX).min(REQUEST_BODY_BYTES_MAX);
    // Cancel out the uncounted allowance: one HTTP/2 connection can have many requests in flight.
    bytes <= UNCOUNTED_BODY_BYTES_MAX || reservation.try_resize(bytes + UNCOUNTED_BYTES)
}

/// Returns an `overloaded` problem for a request that does not fit in the budget.
pub(super) fn reject_overloaded() -> Response {
    let detail = "too many large requests are in flight; wait for their responses and retry";
    overloaded_response(detail)
}

/// A request body that is read and discarded in the background if it is dropped before its end.
///
/// Many clients send the whole body before they read the response. Closing the connection or
/// resetting the stream under them would lose an early response, such as a 401 or a 413 (RFC 9112,
/// section 9.6).
#[derive(Debug)]
pub(super) struct DrainOnDrop {
    /// `None` only while being dropped.
    body: Option<TimeoutBody>,
    /// False if no more data will come: the body has ended or failed, or the client waits for the
    /// `100 Continue` that the first poll would send.
    is_sending: bool,
}

impl DrainOnDrop {
    /// Wraps the body of `request`. Reading or draining it fails after `stall_timeout` without
    /// progress.
    pub(super) fn wrap(request: Request<Incoming>, stall_timeout: Duration) -> Request<Self> {
        let expect = request.headers().get(EXPECT);
        let awaits_continue = request.version() == Version::HTTP_11
            && expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        request.map(|body| Self {
            body: Some(TimeoutBody::new(body, stall_timeout)),
            is_sending: !awaits_continue,
        })
    }
}

impl Body for DrainOnDrop {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(cx);
        self.is_sending = !matches!(frame, Poll::Ready(None | Some(Err(_))));
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if self.is_sending
            && let Some(body) = self.body.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(drain(body));
        }
    }
}

/// Discards the rest of `body`. A client that is still sending afterwards may miss the response.
async fn drain(mut body: TimeoutBody) {
    let discard = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(DRAIN_TIMEOUT, discard).await;
}
