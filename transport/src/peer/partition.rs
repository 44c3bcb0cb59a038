//! Fault injection for tests and the demo: simulates a network partition from one peer.
//!
//! All traffic to and from a peer passes through a *gate*, a switch that sits below TLS. While the
//! gate is closed, nothing is delivered and nothing is reset: reads, writes and new connections
//! block. If a connection is dropped during that time, its socket is kept open (*parked*), because
//! in a real partition the peer would not receive the FIN either. An open gate costs one atomic
//! load per read or write.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// The maximum number of sockets that are parked (kept open after their connection was dropped)
/// during a partition. The remote ends time out long before this many accumulate.
const PARKED_STREAMS_MAX: usize = 64;

/// The partition switch for one peer.
#[derive(Default)]
pub(super) struct PartitionGate {
    closed: AtomicBool,
    blocked: Mutex<BlockedIo>,
}

#[derive(Default)]
struct BlockedIo {
    wakers: Vec<Waker>,
    parked: VecDeque<TcpStream>,
}

impl PartitionGate {
    /// Closes or opens the gate. Opening wakes all blocked tasks and closes the parked sockets.
    pub(super) fn set_closed(&self, closed: bool) {
        let mut blocked = self.blocked.lock();
        self.closed.store(closed, Ordering::Release);
        if !closed {
            let BlockedIo { wakers, parked } = std::mem::take(&mut *blocked);
            drop(blocked);
            wakers.into_iter().for_each(Waker::wake);
            drop(parked);
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Ready while the gate is open.
    fn poll_open(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.is_closed() {
            return Poll::Ready(());
        }
        let mut blocked = self.blocked.lock();
        // Check again while holding the lock. Opening the gate takes the same lock before it wakes
        // tasks, so no wakeup is missed.
        if !self.is_closed() {
            return Poll::Ready(());
        }
        if !blocked.wakers.iter().any(|w| w.will_wake(cx.waker())) {
            blocked.wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(super) async fn wait_open(&self) {
        std::future::poll_fn(|cx| self.poll_open(cx)).await;
    }

    fn park(&self, stream: TcpStream) {
        let mut blocked = self.blocked.lock();
        if !self.is_closed() {
            return;
        }
        if blocked.parked.len() == PARKED_STREAMS_MAX {
            blocked.parked.pop_front();
        }
        blocked.parked.push_back(stream);
    }
}

/// A TCP stream behind a gate. For an incoming connection the gate is attached after the handshake
/// has identified the peer.
pub(super) struct GatedStream {
    stream: Option<TcpStream>,
    gate: Option<Arc<PartitionGate>>,
}

impl GatedStream {
    pub(super) fn new(stream: TcpStream, gate: Option<Arc<PartitionGate>>) -> GatedStream {
        GatedStream { stream: Some(stream), gate }
    }

    pub(super) fn attach(&mut self, gate: Arc<PartitionGate>) {
        self.gate = Some(gate);
    }

    fn poll_open(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.gate.as_ref().map_or(Poll::Ready(()), |gate| gate.poll_open(cx))
    }

    fn stream(&mut self) -> Pin<&mut TcpStream> {
        Pin::new(self.stream.as_mut().expect("the stream is taken only on drop"))
    }
}

impl Drop for GatedStream {
    fn drop(&mut self) {
        if let (Some(stream), Some(gate)) = (self.stream.take(), self.gate.take())
            && gate.is_closed()
        {
            gate.park(stream);
        }
    }
}

impl AsyncRead for GatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx));
        self.stream().poll_read(cx, buf)
    }
}

impl AsyncWrite for GatedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_open(cx));
        self.stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        std::task::ready!(self.poll_open(cx));
        self.stream().poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_open(cx));
        self.stream().poll_shutdown(cx)
    }
}
