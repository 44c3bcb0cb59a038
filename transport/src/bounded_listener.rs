//! A TCP listener for `axum::serve` that holds a bounded number of connections.
//!
//! It is for ports without accounts. When it is full it evicts the oldest connection of the busiest
//! address, so idle connections neither exhaust descriptors nor lock a health probe out.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use axum::serve::Listener;
use futures::future::{BoxFuture, FutureExt as _};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
};

use crate::admission::{Admission, ConnectionPermit};

/// A listener that evicts old connections to admit new ones.
#[derive(Debug)]
pub struct BoundedListener {
    listener: TcpListener,
    admission: Admission,
}

impl BoundedListener {
    /// Accepts from `listener` and holds at most `connections_max` connections.
    #[must_use]
    pub fn new(listener: TcpListener, connections_max: usize) -> Self {
        Self { listener, admission: Admission::new(connections_max, connections_max, || {}) }
    }
}

impl Listener for BoundedListener {
    type Io = EvictableStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (EvictableStream, SocketAddr) {
        loop {
            self.admission.ready().await;
            let (stream, peer) = Listener::accept(&mut self.listener).await;
            if let Ok(permit) = self.admission.admit(peer.ip()) {
                let watched = permit.clone();
                let eviction = Some(async move { watched.evicted().await }.boxed());
                return (EvictableStream { stream, eviction, _permit: permit }, peer);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A connection of a [`BoundedListener`]. Reads and writes fail once it is evicted.
pub struct EvictableStream {
    stream: TcpStream,
    /// `None` after the eviction.
    eviction: Option<BoxFuture<'static, ()>>,
    _permit: ConnectionPermit,
}

impl EvictableStream {
    fn stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        self.eviction.take_if(|eviction| eviction.poll_unpin(cx).is_ready());
        match self.eviction {
            Some(_) => Ok(Pin::new(&mut self.stream)),
            None => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

impl AsyncRead for EvictableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for EvictableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_shutdown(cx)
    }
}
