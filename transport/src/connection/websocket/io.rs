//! The byte streams that can carry a WebSocket, as an enum to avoid dynamic dispatch.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// The stream under a WebSocket. The TLS variants are boxed because they are large and connections
/// get moved.
pub(crate) enum WebSocketIo {
    /// HTTP/1.1 over TLS, at the server.
    ServerTls(Box<tokio_rustls::server::TlsStream<TcpStream>>),
    /// HTTP/1.1 over TLS, at the client.
    ClientTls(Box<tokio_rustls::client::TlsStream<TcpStream>>),
    /// HTTP/1.1 without TLS, on loopback.
    Plain(TcpStream),
    /// One stream of an HTTP/2 connection.
    Http2(TokioIo<Upgraded>),
}

impl std::fmt::Debug for WebSocketIo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::ServerTls(_) => "ServerTls",
            Self::ClientTls(_) => "ClientTls",
            Self::Plain(_) => "Plain",
            Self::Http2(_) => "Http2",
        })
    }
}

macro_rules! dispatch {
    ($self:ident, $io:ident => $body:expr) => {
        match $self.get_mut() {
            WebSocketIo::ServerTls(io) => {
                let $io = Pin::new(&mut **io);
                $body
            }
            WebSocketIo::ClientTls(io) => {
                let $io = Pin::new(&mut **io);
                $body
            }
            WebSocketIo::Plain(io) => {
                let $io = Pin::new(io);
                $body
            }
            WebSocketIo::Http2(io) => {
                let $io = Pin::new(io);
                $body
            }
        }
    };
}

impl AsyncRead for WebSocketIo {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        dispatch!(self, io => io.poll_read(cx, buf))
    }
}

impl AsyncWrite for WebSocketIo {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        dispatch!(self, io => io.poll_write(cx, buf))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        dispatch!(self, io => io.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        dispatch!(self, io => io.poll_shutdown(cx))
    }
}
