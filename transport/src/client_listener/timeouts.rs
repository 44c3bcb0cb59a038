//! HTTP timeouts that hyper lacks: for a client that stops reading its response, and for a request
//! body that stops arriving.
//!
//! A timer is allocated only while an operation is pending. WebSocket connections have their own
//! timeouts and drop this wrapper on upgrade.

use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use super::meter::ReadPacer;

/// A timer that runs while an I/O operation is pending.
#[derive(Debug)]
struct StallTimer {
    timeout: Duration,
    expiry: Option<Pin<Box<Sleep>>>,
}

impl StallTimer {
    fn new(timeout: Duration) -> Self {
        Self { timeout, expiry: None }
    }

    /// Returns `result` unchanged, unless the operation has been pending for the whole timeout. In
    /// that case, returns `TimedOut`.
    fn check<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.expiry = None;
            return result;
        }
        let timeout = self.timeout;
        let expiry = self.expiry.get_or_insert_with(|| Box::pin(sleep(timeout)));
        expiry.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

/// A byte stream whose writes fail if they make no progress within the timeout, and whose reads are
/// delayed when the connection's meter requires it.
#[derive(Debug)]
pub(super) struct HttpStream<S> {
    stream: S,
    pacer: ReadPacer,
    timer: StallTimer,
}

impl<S> HttpStream<S> {
    pub(super) fn new(stream: S, timeout: Duration, pacer: ReadPacer) -> Self {
        Self { stream, pacer, timer: StallTimer::new(timeout) }
    }

    pub(super) fn into_inner(self) -> S {
        self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HttpStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.pacer.poll_ready(cx));
        let filled = buf.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.pacer.record_read(buf.filled().len() - filled);
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HttpStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.timer.check(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.timer.check(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.timer.check(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.timer.check(cx, result)
    }
}

/// The minimum number of body bytes that must arrive within each timeout period. Without a minimum,
/// a client could keep a request open by trickling data.
const BODY_PROGRESS_BYTES_MIN: usize = 4 << 10;

/// A request body that fails if data stops arriving while it is being read.
#[derive(Debug)]
pub(super) struct TimeoutBody {
    body: Incoming,
    timer: StallTimer,
    /// Bytes received since the timer was last reset.
    received_bytes: usize,
}

impl TimeoutBody {
    pub(super) fn new(body: Incoming, timeout: Duration) -> Self {
        Self { body, timer: StallTimer::new(timeout), received_bytes: 0 }
    }
}

impl Body for TimeoutBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(chunk))) = &frame {
            self.received_bytes += chunk.data_ref().map_or(0, Bytes::len);
            if self.received_bytes < BODY_PROGRESS_BYTES_MIN {
                return frame.map(|frame| frame.map(|chunk| chunk.map_err(io::Error::other)));
            }
            self.received_bytes = 0;
        }
        let result = frame.map(|frame| frame.transpose().map_err(io::Error::other));
        self.timer.check(cx, result).map(Result::transpose)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
