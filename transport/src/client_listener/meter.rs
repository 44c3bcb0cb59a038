//! Meters that let the listener's owner charge clients for the work that an HTTP connection causes
//! outside any request handler.
//!
//! That work consists of TLS, HTTP/2 frames, request bodies that are read only to be discarded, and
//! requests that no handler sees.

use std::{
    fmt::Debug,
    future::poll_fn,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use hyper_util::rt::TokioExecutor;
use tokio::time::{Sleep, sleep_until};

use crate::connection::ConnectionMeter;

/// A connection's task yields after reading this many bytes, so that the work is charged to its
/// meter before it reads more.
const BYTES_PER_YIELD: usize = 32 << 10;

/// Creates the meters of new HTTP connections. A trusted proxy's connection gets no meter if it may
/// carry many clients.
pub trait ConnectionMeters: Debug + Send + Sync {
    /// Returns the meter for a connection from `address`.
    fn open(&self, address: IpAddr) -> Arc<dyn ConnectionMeter>;
}

/// Polls `future` under `meter`, if there is one.
pub(super) fn poll_metered<F: Future>(
    meter: Option<&dyn ConnectionMeter>,
    mut future: Pin<&mut F>,
    cx: &mut Context<'_>,
) -> Poll<F::Output> {
    let Some(meter) = meter else { return future.poll(cx) };
    let mut result = Poll::Pending;
    meter.measure(&mut || result = future.as_mut().poll(cx));
    result
}

/// Spawns the tasks of a connection's HTTP/2 streams under the connection's meter.
///
/// These tasks do more than run handlers: they also route requests and refuse them. Metering the
/// whole task includes that work.
#[derive(Debug, Clone)]
pub(super) struct MeteredExecutor(pub(super) Option<Arc<dyn ConnectionMeter>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for MeteredExecutor {
    fn execute(&self, stream: F) {
        let meter = self.0.clone();
        let mut stream = Box::pin(stream);
        TokioExecutor::new()
            .execute(poll_fn(move |cx| poll_metered(meter.as_deref(), stream.as_mut(), cx)));
    }
}

/// Delays reads from a connection for as long as its meter requires.
#[derive(Debug)]
pub(super) struct ReadPacer {
    meter: Option<Arc<dyn ConnectionMeter>>,
    pause: Option<Pin<Box<Sleep>>>,
    unreported_bytes: usize,
    bytes_since_yield: usize,
}

impl ReadPacer {
    pub(super) fn new(meter: Option<Arc<dyn ConnectionMeter>>) -> Self {
        Self { meter, pause: None, unreported_bytes: 0, bytes_since_yield: 0 }
    }

    pub(super) fn record_read(&mut self, bytes: usize) {
        self.unreported_bytes += bytes;
        self.bytes_since_yield += bytes;
    }

    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.bytes_since_yield >= BYTES_PER_YIELD {
            self.bytes_since_yield = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
            }
            let bytes = std::mem::take(&mut self.unreported_bytes);
            let until = self.meter.as_ref().and_then(|meter| meter.paused_until(bytes));
            self.pause = until.map(|until| Box::pin(sleep_until(until)));
            if self.pause.is_none() {
                return Poll::Ready(());
            }
        }
    }
}
