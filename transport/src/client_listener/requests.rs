//! Limits the size of HTTP requests, accounts for their memory, and drains a request's body if the
//! response is sent before the body has been read.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    Request, Version,
    body::{Body, Frame, Incoming, SizeHint},
    header::EXPECT,
};
use tokio::{runtime::Handle, time::timeout};

use super::timeouts::TimeoutBody;
use crate::memory_budget::{ClientMemory, MemoryReservation};

/// The largest JSON body of a request with a credential.
pub const REQUEST_BODY_BYTES_MAX: usize = 448 << 10;
/// The largest body of a request without a credential.
pub const ANONYMOUS_BODY_BYTES_MAX: usize = 16 << 10;
/// The memory charged for each request in addition to its bodies. It covers the request's headers,
/// its task and its handler's state.
const REQUEST_OVERHEAD_BYTES: usize = 32 << 10;
/// The longest time for which an unread body is drained.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A request that is being answered, or whose body is still being drained.
#[derive(Debug)]
pub(super) struct OpenRequest {
    pub(super) memory: ClientMemory,
    _overhead: MemoryReservation,
}

impl OpenRequest {
    /// Charges the overhead of a new request to `memory`. The request is never refused here,
    /// because its account is not known yet.
    pub(super) fn new(memory: ClientMemory) -> Arc<Self> {
        Arc::new(Self { _overhead: memory.force_reserve(REQUEST_OVERHEAD_BYTES), memory })
    }
}

/// A request body that is read and discarded in the background if it is dropped before its end.
///
/// Many clients send the whole body before they read the response. If the server closed the
/// connection or reset the stream while they were still sending, they would miss an early response,
/// such as a 401 or a 413 (RFC 9112, section 9.6). The body is not drained if the client is above
/// its memory budget.
#[derive(Debug)]
pub(super) struct DrainOnDrop {
    /// `None` only while being dropped.
    body: Option<TimeoutBody>,
    /// False if no more data will come. Either the body has ended or failed, or the client is still
    /// waiting for `100 Continue`, which is only sent when the body is first polled.
    is_sending: bool,
    request: Arc<OpenRequest>,
}

impl DrainOnDrop {
    /// Wraps the body of `request`. Reading or draining it fails after `stall_timeout` without
    /// progress.
    pub(super) fn wrap(
        request: Request<Incoming>,
        open: Arc<OpenRequest>,
        stall_timeout: Duration,
    ) -> Request<Self> {
        let expect = request.headers().get(EXPECT);
        let awaits_continue = request.version() == Version::HTTP_11
            && expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        request.map(|body| Self {
            body: Some(TimeoutBody::new(body, stall_timeout)),
            is_sending: !awaits_continue,
            request: open,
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
            && self.request.memory.is_within_budget()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(drain(body, Arc::clone(&self.request)));
        }
    }
}

/// Reads and discards the rest of `body`, for at most `DRAIN_TIMEOUT`. A client that is still
/// sending after that may miss the response.
async fn drain(mut body: TimeoutBody, _request: Arc<OpenRequest>) {
    let discard = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(DRAIN_TIMEOUT, discard).await;
}
