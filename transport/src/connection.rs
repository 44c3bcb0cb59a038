//! A framed client connection, independent of the transport that carries it.
//!
//! A session reads whole frames with [`FrameReader::next`] and passes all its queued frames to
//! [`FrameWriter::send`] at once. The two halves are meant to be polled from one task with
//! `select!`, but can also be used from two.
//!
//! Frame contents, authentication and reconnecting are left to the caller.

mod memory;
mod meter;
pub(crate) mod quic;
pub(crate) mod stop;
pub(crate) mod websocket;

use std::{
    collections::VecDeque, convert::Infallible, future::poll_fn, net::SocketAddr, task::Poll,
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;

use self::stop::StopSignal;
use crate::{Certainty, ConnectionPermit, Retry};

pub use memory::memory_connection;
pub use meter::ConnectionMeter;

/// Maximum frame size in either direction. A message text is at most 64 KiB, but a page of history
/// or a batch of deliveries must fit too.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// A peer counts as *silent* if it sends nothing for this long, despite keep-alive pings. Presence
/// relies on this bound.
///
/// A client closes its connection as soon as the node is silent. A node waits six times as long
/// before it closes the connection of a silent client, because the client may be suspended, be
/// changing networks, or have its pings queued behind a large message.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The keep-alive timeout with [`KeepAlive::Slow`], used instead of [`KEEPALIVE_TIMEOUT`].
///
/// A node then pings every 40 s. That is often enough for reverse proxies, which by default close a
/// connection that is idle for 60 s.
pub const SLOW_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(100);
/// How many further keep-alive timeouts a server waits after a client has become silent, before it
/// closes the connection.
///
/// By default the total is 30 s, which is enough for the largest frame to arrive at 22 kbit/s.
pub(crate) const SERVER_GRACE_TIMEOUTS: u32 = 5;
/// How long a client's request may still take effect after its connection was lost.
///
/// This is the sum of two times. The first is the keep-alive timeout, after which a partitioned
/// node notices that the connection is lost. The second is the time that the leader needs to decide
/// or abandon a request which the node has forwarded by then.
///
/// A node keeps a silent WebSocket open for longer than the keep-alive timeout. For WebSockets, the
/// bound therefore relies on the Rust client resetting the connection (`SO_LINGER` 0), which
/// discards the requests that it has not sent yet.
///
/// The bound may be exceeded if the node itself was paused, or if a proxy buffers requests.
pub const ATTEMPT_LIFETIME_MAX: Duration = Duration::from_secs(10);
/// How long a blocked write may go without any sign that the peer is reading.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum bytes per write. The rest waits in the caller's queue.
pub const WRITE_BATCH_BYTES: usize = 64 << 10;
/// Time allowed to deliver the last frames and the close reason.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How soon the two ends of an idle WebSocket notice that the other is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepAlive {
    /// The two ends notice a dead connection within [`KEEPALIVE_TIMEOUT`], at the cost of a ping
    /// every 2 s.
    Fast,
    /// The two ends notice a dead connection within [`SLOW_KEEPALIVE_TIMEOUT`]. This mode lets the
    /// radio of a phone sleep between pings.
    Slow,
}

impl KeepAlive {
    /// Returns the keep-alive timeout of this mode. `fast` is the timeout to use for
    /// [`KeepAlive::Fast`].
    pub(crate) fn timeout(self, fast: Duration) -> Duration {
        match self {
            KeepAlive::Fast => fast,
            KeepAlive::Slow => SLOW_KEEPALIVE_TIMEOUT,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionTimeouts {
    /// The peer counts as silent once it has sent nothing for this long.
    pub(crate) keepalive: Duration,
    /// How long a blocked write may go without progress.
    pub(crate) write: Duration,
}

impl Default for ConnectionTimeouts {
    fn default() -> Self {
        Self { keepalive: KEEPALIVE_TIMEOUT, write: WRITE_TIMEOUT }
    }
}

/// The encoding of a connection's frames: binary protobuf, or JSON text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// Binary protobuf frames.
    Binary,
    /// UTF-8 text frames.
    Text,
}

/// The transport that carries a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransportKind {
    /// QUIC, ALPN `synod/1`, one bidirectional stream.
    Quic,
    /// WebSocket over HTTP/1.1 or HTTP/2.
    WebSocket,
    /// WebTransport over HTTP/3.
    WebTransport,
    /// A pair of in-process channels.
    Memory,
}

impl TransportKind {
    /// Returns the name used in logs and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::WebSocket => "websocket",
            Self::WebTransport => "webtransport",
            Self::Memory => "memory",
        }
    }
}

/// The reason for closing a connection. The codes serve as both WebSocket close codes and QUIC
/// application error codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// 1000: normal closure.
    Normal,
    /// 1001: this node is shutting down or draining; reconnect to another.
    GoingAway,
    /// 1002: protocol violation.
    Protocol,
    /// 1007: a frame on a text connection is not valid UTF-8.
    NotText,
    /// 1008: policy violation.
    Policy,
    /// 1009: a frame or message is larger than the limit.
    TooLarge,
    /// 1011: internal error on this node.
    Internal,
    /// 1013: too many connections or too much work; try again later.
    TryAgainLater,
    /// 4401: no valid token, or the session has ended.
    Unauthenticated,
    /// 4408: a handshake phase or the keep-alive timed out.
    TimedOut,
    /// 4409: the peer does not read what it is sent.
    Slow,
    /// 4429: too many control frames or fragments.
    Flood,
    /// 4501: the request is understood but not supported here.
    NotServed,
}

/// The error that ended a connection. Frames sent earlier may or may not have arrived.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The peer closed the connection with a WebSocket close code or QUIC application error code.
    #[error("the peer closed the connection with code {code}")]
    Closed {
        /// The code as received. [`CloseReason::from_code`] maps the known ones.
        code: u64,
    },
    /// The connection was reset, or ended in the middle of a frame.
    #[error("the connection was lost: {0}")]
    Lost(String),
    /// Nothing was received within the keep-alive timeout.
    #[error("the peer stopped responding")]
    KeepAliveTimeout,
    /// The peer read nothing within the write timeout, or the unread frames exceed the
    /// memory budget.
    #[error("the peer reads too slowly")]
    SlowReader,
    /// A frame or message exceeds the size limit.
    #[error("a frame exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The limit, in bytes.
        limit: usize,
    },
    /// The peer violated the protocol.
    #[error("protocol violation: {0}")]
    Protocol(&'static str),
    /// A frame on a text connection is not valid UTF-8.
    #[error("a frame on a text connection is not valid UTF-8")]
    NotText,
    /// The peer sent too many control frames or fragments.
    #[error("too many {0}")]
    Flood(&'static str),
    /// The memory budget for partially received frames is exhausted. Close with `TryAgainLater`.
    #[error("this node has no buffer memory for another large frame; try again later")]
    MemoryBudgetExceeded,
    /// This node is shutting down. Close with `GoingAway`.
    #[error("this node is shutting down")]
    ShuttingDown,
}

impl CloseReason {
    /// Returns the code sent on the wire.
    #[must_use]
    pub const fn code(self) -> u16 {
        match self {
            Self::Normal => 1000,
            Self::GoingAway => 1001,
            Self::Protocol => 1002,
            Self::NotText => 1007,
            Self::Policy => 1008,
            Self::TooLarge => 1009,
            Self::Internal => 1011,
            Self::TryAgainLater => 1013,
            Self::Unauthenticated => 4401,
            Self::TimedOut => 4408,
            Self::Slow => 4409,
            Self::Flood => 4429,
            Self::NotServed => 4501,
        }
    }

    /// Returns the reason for a received code, or `None` if this version does not know it.
    #[must_use]
    pub fn from_code(code: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| u64::from(reason.code()) == code)
    }

    /// All reasons, ordered by code.
    pub const ALL: [Self; 13] = [
        Self::Normal,
        Self::GoingAway,
        Self::Protocol,
        Self::NotText,
        Self::Policy,
        Self::TooLarge,
        Self::Internal,
        Self::TryAgainLater,
        Self::Unauthenticated,
        Self::TimedOut,
        Self::Slow,
        Self::Flood,
        Self::NotServed,
    ];
}

impl TransportError {
    /// Returns the close reason to send to the peer for this error.
    #[must_use]
    pub fn close_reason(&self) -> CloseReason {
        match self {
            Self::Closed { .. } | Self::Lost(_) => CloseReason::Normal,
            Self::KeepAliveTimeout => CloseReason::TimedOut,
            Self::SlowReader => CloseReason::Slow,
            Self::TooLarge { .. } => CloseReason::TooLarge,
            Self::Protocol(_) => CloseReason::Protocol,
            Self::NotText => CloseReason::NotText,
            Self::Flood(_) => CloseReason::Flood,
            Self::MemoryBudgetExceeded => CloseReason::TryAgainLater,
            Self::ShuttingDown => CloseReason::GoingAway,
        }
    }

    /// Always returns `Unknown`: frames passed to `send` before the error may or may not have
    /// arrived.
    #[must_use]
    pub fn certainty(&self) -> Certainty {
        Certainty::Unknown
    }

    /// Returns whether and where a client should reconnect after this error.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Closed { code } => match CloseReason::from_code(*code) {
                Some(
                    CloseReason::Unauthenticated | CloseReason::Policy | CloseReason::NotServed,
                ) => Retry::Never,
                Some(CloseReason::Slow | CloseReason::TimedOut | CloseReason::Normal) => {
                    Retry::Same
                }
                _ => Retry::Elsewhere,
            },
            Self::Lost(_)
            | Self::KeepAliveTimeout
            | Self::MemoryBudgetExceeded
            | Self::ShuttingDown => Retry::Elsewhere,
            Self::SlowReader => Retry::Same,
            Self::TooLarge { .. } | Self::Protocol(_) | Self::NotText | Self::Flood(_) => {
                Retry::Never
            }
        }
    }
}

/// A connection that sends and receives whole frames. It may not be authenticated yet.
#[derive(Debug)]
pub struct FramedConnection {
    /// Receives frames from the peer.
    pub reader: FrameReader,
    /// Sends frames to the peer.
    pub writer: FrameWriter,
    /// The encoding of the frames.
    pub encoding: Encoding,
    /// The underlying transport.
    pub kind: TransportKind,
    /// The peer's address when the connection was established. QUIC peers may migrate later.
    pub peer: Option<SocketAddr>,
    /// The token of an `Authorization: Bearer` header, if the transport carried one. Never logged.
    pub bearer: Option<String>,
    /// The value of the `Synod-Device` header, which goes with `bearer`. Never logged.
    pub device: Option<String>,
    /// The value of the `Synod-Resume` header, if present: the resume token from an earlier
    /// connection, or empty to request a first token.
    pub resume_token: Option<String>,
    /// On a server, the connection's admission permit. Call `authenticate` on the permit once the
    /// client has authenticated. Until then, the connection may be evicted.
    pub permit: Option<ConnectionPermit>,
    /// Tracks the memory of the connection's buffers. A server reassigns it to the client's account
    /// once that is known.
    pub memory: crate::ClientMemory,
    /// The meter of the HTTP/2 connection that carries this one, if any.
    pub http_meter: Option<std::sync::Arc<dyn ConnectionMeter>>,
}

/// The receiving half of a [`FramedConnection`].
#[derive(Debug)]
pub struct FrameReader {
    kind: ReaderKind,
}

/// The sending half of a [`FramedConnection`].
#[derive(Debug)]
pub struct FrameWriter {
    kind: WriterKind,
}

#[derive(Debug)]
pub(crate) enum ReaderKind {
    Quic(Box<quic::Reader>),
    WebSocket(websocket::Reader),
    Memory(memory::Reader),
}

#[derive(Debug)]
pub(crate) enum WriterKind {
    Quic(quic::Writer),
    WebSocket(websocket::Writer),
    Memory(memory::Writer),
}

impl FrameReader {
    pub(crate) fn new(kind: ReaderKind) -> Self {
        Self { kind }
    }

    /// Returns the next frame, or `None` if the peer closed the connection normally.
    ///
    /// Cancel-safe. This also sends and answers keep-alive pings, so it must be polled to detect a
    /// dead peer.
    ///
    /// # Errors
    /// Every [`TransportError`] is fatal to the connection.
    pub async fn next(&mut self) -> Result<Option<Bytes>, TransportError> {
        match &mut self.kind {
            ReaderKind::Quic(reader) => reader.next().await,
            ReaderKind::WebSocket(reader) => reader.next().await,
            ReaderKind::Memory(reader) => reader.next().await,
        }
    }

    /// Returns the next frame if it has already arrived, or `None` if reading would block.
    ///
    /// The caller must go back to [`FrameReader::next`] afterwards: only that registers a waker and
    /// drives keep-alives.
    pub fn try_next(&mut self) -> Option<Result<Option<Bytes>, TransportError>> {
        match &mut self.kind {
            // Do not report a shutdown here. The next call of `next` reports it.
            ReaderKind::Quic(reader) => reader
                .next()
                .now_or_never()
                .filter(|next| *next != Err(TransportError::ShuttingDown)),
            ReaderKind::WebSocket(reader) => reader.try_next(),
            ReaderKind::Memory(reader) => reader.next().now_or_never(),
        }
    }

    /// Keeps reading from the connection while the caller waits for [`FrameWriter::send`].
    ///
    /// Reading keeps the keep-alive pings going, and lets `send` count received pongs as progress.
    /// The frames that are read, up to a limit, and any error are kept until [`FrameReader::next`]
    /// is called. Cancel-safe.
    pub async fn read_ahead(&mut self) -> Infallible {
        poll_fn(|cx| {
            if let ReaderKind::WebSocket(reader) = &mut self.kind {
                reader.read_ahead(cx);
            }
            Poll::Pending
        })
        .await
    }

    /// Returns a counter that shows whether the connection is active.
    ///
    /// While a large frame is being transferred in either direction, the counter grows at least
    /// once per 16 KiB. It also grows for other traffic, such as whole frames and WebSocket pings.
    #[must_use]
    pub fn activity(&self) -> u64 {
        match &self.kind {
            ReaderKind::Quic(reader) => reader.activity(),
            ReaderKind::WebSocket(reader) => reader.activity(),
            ReaderKind::Memory(_) => 0,
        }
    }

    /// Registers a callback for changes in the peer's silence.
    ///
    /// `listener` is called with true when the peer has been silent for [`KEEPALIVE_TIMEOUT`] but
    /// is still connected, and with false when the peer sends something again. The callback must
    /// not use this connection.
    pub fn on_silence(&mut self, listener: impl Fn(bool) + Send + 'static) {
        match &mut self.kind {
            ReaderKind::Quic(reader) => reader.on_silence(listener),
            ReaderKind::WebSocket(reader) => reader.on_silence(Box::new(listener)),
            ReaderKind::Memory(_) => {}
        }
    }

    /// Stops this reader from reporting shutdown. For callers that watch the stop signal
    /// themselves, this saves a check per frame.
    pub fn ignore_stop(&mut self) {
        match &mut self.kind {
            ReaderKind::Quic(reader) => reader.stop = StopSignal::never(),
            ReaderKind::WebSocket(reader) => reader.stop = StopSignal::never(),
            ReaderKind::Memory(_) => {}
        }
    }
}

impl FrameWriter {
    pub(crate) fn new(kind: WriterKind) -> Self {
        Self { kind }
    }

    /// Sends and drains all of `frames`, in order and in as few writes as possible. Returns once
    /// the transport has accepted them.
    ///
    /// Cancel-safe: frames already removed from the queue are sent by the next call.
    ///
    /// # Errors
    /// [`TransportError::SlowReader`] if the peer reads nothing within the write timeout, or
    /// the error that ended the connection. Every error is fatal to the connection.
    pub async fn send(&mut self, frames: &mut VecDeque<Bytes>) -> Result<(), TransportError> {
        match &mut self.kind {
            WriterKind::Quic(writer) => writer.send(frames).await,
            WriterKind::WebSocket(writer) => writer.send(frames).await,
            WriterKind::Memory(writer) => writer.send(frames).await,
        }
    }

    /// Closes the connection with `reason`. Frames sent earlier are still delivered if the peer
    /// reads them within 1 s. Idempotent.
    ///
    /// Dropping a connection without closing it may lose the last frames, and the peer gets no
    /// reason.
    pub async fn close(&mut self, reason: CloseReason) {
        match &mut self.kind {
            WriterKind::Quic(writer) => writer.close(reason).await,
            WriterKind::WebSocket(writer) => writer.close(reason).await,
            WriterKind::Memory(writer) => writer.close(reason).await,
        }
    }
}
