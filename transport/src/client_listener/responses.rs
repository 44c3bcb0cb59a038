//! Memory accounting for HTTP responses.
//!
//! A response is charged to the memory budget and handed to hyper in small chunks, so it
//! stays charged until it has been written.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{
    Method,
    body::{Body as _, Frame, SizeHint},
};
use proto::problem::ProblemCode;

use super::{requests::OpenRequest, websocket_upgrade::retry_response};
use crate::memory_budget::MemoryReservation;

/// How many bytes are handed to hyper at a time. Hyper takes no more until it has written them.
///
/// A response up to this size needs no memory charge of its own, because the charge for its request
/// covers it.
const WRITE_CHUNK_BYTES: usize = 16 << 10;
/// Maximum chunk size of a streamed response body, such as a file, which has no known length and
/// buffers one chunk at a time.
pub const BODY_CHUNK_BYTES_MAX: usize = 256 << 10;

/// Charges `response` to the memory budget, or replaces it with an error if it does not fit.
///
/// Which error depends on the request's method, because the handler has already run at this point.
/// The code `overloaded` promises that the request had no effect, so only a request with a safe
/// method (RFC 9110, 9.2.1) gets it.
///
/// The response to any other method may use the headroom above the budget's normal limit. If that
/// is exhausted too, the response is replaced with `unknown_outcome`.
pub(super) fn charge_response(
    method: &Method,
    response: Response,
    request: Arc<OpenRequest>,
) -> Response {
    let length = response.body().size_hint().exact();
    let length = length.and_then(|length| usize::try_from(length).ok());
    let bytes = length.unwrap_or(BODY_CHUNK_BYTES_MAX);
    let mut reservation = request.memory.reservation();
    let refusal = if bytes <= WRITE_CHUNK_BYTES {
        None
    } else if method.is_safe() {
        (!reservation.try_resize(bytes)).then_some(ProblemCode::Overloaded)
    } else {
        (!reservation.try_resize_with_headroom(bytes)).then_some(ProblemCode::UnknownOutcome)
    };
    if let Some(code) = refusal {
        let detail = "too many large responses are waiting to be read; read them and retry";
        return retry_response(code, detail);
    }
    response.map(|body| {
        Body::new(ReservedBody {
            body,
            unsent: Bytes::new(),
            remaining: length,
            _reservation: reservation,
            _request: request,
        })
    })
}

/// A response body that holds its memory reservation until it is dropped.
struct ReservedBody {
    body: Body,
    /// Data read from `body` and not yet handed to hyper.
    unsent: Bytes,
    /// Total bytes not yet handed to hyper, if known.
    remaining: Option<usize>,
    _reservation: MemoryReservation,
    _request: Arc<OpenRequest>,
}

impl hyper::body::Body for ReservedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.unsent.is_empty() {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
            match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.unsent = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
        // Split only a body of known length into small chunks. A body of unknown length stays
        // charged for one full-size chunk until it ends, so its chunks can be handed to hyper
        // whole.
        let bytes = self.unsent.len().min(self.remaining.map_or(usize::MAX, |_| WRITE_CHUNK_BYTES));
        self.remaining = self.remaining.map(|length| length.saturating_sub(bytes));
        Poll::Ready(Some(Ok(Frame::data(self.unsent.split_to(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(SizeHint::default, |length| SizeHint::with_exact(length as u64))
    }
}
