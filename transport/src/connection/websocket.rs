//! Framing over WebSocket, for both client and server.
//!
//! The reader and writer share the socket behind a mutex, because TLS has one state for both
//! directions. The mutex is uncontended as long as both halves are used from one task. No task is
//! spawned.
//!
//! System calls are batched. Receiving costs one `recv` per 4 KiB of ciphertext (about twelve
//! 300-byte messages). Sending costs one `send` per [`Writer::send`] call, up to 64 KiB. No write
//! timer is set unless the socket blocks.

mod codec;
#[cfg(feature = "fuzzing")]
mod fuzz;
mod io;
mod keepalive;

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::{
    io::AsyncWrite,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::io::poll_read_buf;

use self::{
    codec::{Decoder, Encoder, Event},
    keepalive::KeepAlive,
};
use super::{
    CLOSE_TIMEOUT, CloseReason, ConnectionTimeouts, Encoding, FRAME_BYTES_MAX, TransportError,
    WRITE_BATCH_BYTES, stop::StopSignal,
};
use crate::memory_budget::MemoryReservation;

pub(crate) use codec::Role;
#[cfg(feature = "fuzzing")]
pub use fuzz::fuzz_decoder;
pub(crate) use io::WebSocketIo;

/// Read buffer size for light traffic, such as pings, acknowledgements and short messages. It is
/// small because most connections are idle, and every connection keeps its buffer while it is idle.
const IDLE_READ_BYTES: usize = 512;
/// Read buffer size after a read that filled the buffer.
const BUSY_READ_BYTES: usize = 4 << 10;
/// The buffer is grown before a read if it has less spare capacity than this.
const READ_BYTES_MIN: usize = 256;
/// A write buffer that has grown beyond this size is freed once it is empty. Otherwise, after one
/// long post in a channel, every idle subscriber's connection would keep a buffer as large as that
/// post.
const RETAINED_BUFFER_BYTES_MAX: usize = 2 << 10;
/// Maximum incoming bytes discarded while closing.
const DRAIN_BYTES_MAX: usize = 4 << 20;
/// Reading ahead stops once the queued frames take this many bytes.
const READ_AHEAD_BYTES_MAX: usize = 256 << 10;
/// While the peer shows progress, one blocked write may last up to this many write timeouts. There
/// must be a limit, because a client can send pongs without reading.
const WRITE_TIMEOUTS_MAX: u32 = 20;
/// The maximum size of the write buffer. Normal use needs less: at most one batch plus one message.
/// A larger buffer therefore means that the peer sends pings without reading the pongs.
const OUT_BYTES_MAX: usize = FRAME_BYTES_MAX + 2 * WRITE_BATCH_BYTES;

type ReadResult = Result<Option<Bytes>, TransportError>;

#[derive(Debug)]
struct Socket {
    io: WebSocketIo,
    role: Role,
    encoding: Encoding,
    decoder: Decoder,
    encoder: Encoder,
    inbound: BytesMut,
    /// Whether `inbound` has grown beyond its idle size. If so, it is freed once it is empty.
    inbound_grew: bool,
    /// The last read filled the buffer.
    inbound_full: bool,
    /// The number of reads that returned data.
    reads: u64,
    /// The bytes held by the reader's queue of read-ahead frames. Frames that are taken from the
    /// queue stay counted until the queue is empty again.
    queued_bytes: usize,
    /// When a blocked write last showed progress. That is the latest of these events: the write
    /// began, the socket accepted some of its data, or a pong arrived.
    write_progress_at: Instant,
    out: Vec<u8>,
    /// Bytes of `out` already written.
    out_written: usize,
    keepalive: KeepAlive,
    /// Whether the writer is blocked on the socket. While it is, the writer also flushes the
    /// control frames.
    ///
    /// The reader must not flush meanwhile, because that would replace the waker that the writer
    /// has registered with the socket.
    writer_blocked: bool,
    close_sent: bool,
    close_received: bool,
    ended: bool,
    /// The memory reserved for the partially received message.
    reservation: MemoryReservation,
}

/// The receiving half.
#[derive(Debug)]
pub(crate) struct Reader {
    socket: Arc<Mutex<Socket>>,
    timer: keepalive::Timer,
    /// What was read ahead during a blocked write.
    queued: VecDeque<ReadResult>,
    pub(super) stop: StopSignal,
}

/// The sending half.
#[derive(Debug)]
pub(crate) struct Writer {
    socket: Arc<Mutex<Socket>>,
    write_timeout: Duration,
    closed: bool,
    /// The memory reserved for frames blocked on the socket.
    reservation: MemoryReservation,
}

/// Creates the reader and writer for a stream whose handshake is complete. `buffered` holds any
/// bytes already read past the handshake.
pub(crate) fn new_halves(
    io: WebSocketIo,
    buffered: &[u8],
    role: Role,
    encoding: Encoding,
    timeouts: ConnectionTimeouts,
    stop: StopSignal,
) -> (Reader, Writer) {
    let now = Instant::now();
    let socket = Arc::new(Mutex::new(Socket {
        io,
        role,
        encoding,
        decoder: Decoder::new(role, encoding),
        encoder: Encoder::new(role, encoding),
        inbound: BytesMut::from(buffered),
        inbound_grew: buffered.len() > IDLE_READ_BYTES,
        inbound_full: false,
        reads: 0,
        queued_bytes: 0,
        write_progress_at: now,
        out: Vec::new(),
        out_written: 0,
        keepalive: KeepAlive::new(role, timeouts.keepalive, now),
        writer_blocked: false,
        close_sent: false,
        close_received: false,
        ended: false,
        reservation: MemoryReservation::default(),
    }));
    let timer = keepalive::Timer::new(socket.lock().keepalive.next_check());
    (
        Reader { socket: Arc::clone(&socket), timer, queued: VecDeque::new(), stop },
        Writer {
            socket,
            write_timeout: timeouts.write,
            closed: false,
            reservation: MemoryReservation::default(),
        },
    )
}

impl Reader {
    /// Applies a lower size limit to the first message, for a client that is not authenticated yet.
    pub(crate) fn limit_first_message(&self) {
        self.socket.lock().decoder.limit_first_message();
    }

    /// Charges this reader's buffers to a memory budget.
    pub(crate) fn set_reservation(&self, reservation: MemoryReservation) {
        self.socket.lock().reservation = reservation;
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, TransportError> {
        poll_fn(|cx| self.take_queued().map_or_else(|| self.poll_next(cx), Poll::Ready)).await
    }

    /// Returns the number of reads from the socket. On a client, the number grows even during an
    /// upload, because the node sends pings while it is receiving a message.
    pub(crate) fn activity(&self) -> u64 {
        self.socket.lock().reads
    }

    pub(crate) fn on_silence(&self, listener: Box<dyn Fn(bool) + Send>) {
        self.socket.lock().keepalive.on_silence(listener);
    }

    /// Queues the frames that have already arrived, until the queue is full or the connection has
    /// ended.
    pub(crate) fn read_ahead(&mut self, cx: &mut Context<'_>) {
        let can_queue =
            |socket: &Socket| !socket.ended && socket.queued_bytes < READ_AHEAD_BYTES_MAX;
        while can_queue(&self.socket.lock()) {
            let Poll::Ready(mut result) = self.poll_next(cx) else { return };
            let mut socket = self.socket.lock();
            if let Ok(Some(frame)) = &mut result {
                // Copy the frame, because a slice would keep the whole read buffer allocated.
                *frame = Bytes::copy_from_slice(frame);
                socket.queued_bytes += size_of::<ReadResult>() + frame.len();
            } else {
                // The connection has ended, but the caller will only see that once its blocked
                // write has returned. Report the peer as silent now, so that presence is updated.
                socket.keepalive.set_silent(true);
            }
            self.queued.push_back(result);
        }
    }

    fn take_queued(&mut self) -> Option<ReadResult> {
        let result = self.queued.pop_front()?;
        if self.queued.is_empty() {
            self.queued = VecDeque::new();
            self.socket.lock().queued_bytes = 0;
        }
        Some(result)
    }

    /// Returns a frame that has already arrived. Keep-alives and shutdown are left to
    /// [`Reader::next`].
    pub(crate) fn try_next(&mut self) -> Option<Result<Option<Bytes>, TransportError>> {
        self.take_queued().or_else(|| poll_fn(|cx| self.socket.lock().poll_next(cx)).now_or_never())
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, TransportError>> {
        let mut socket = self.socket.lock();
        if let Poll::Ready(result) = socket.poll_next(cx) {
            return Poll::Ready(result);
        }
        while self.timer.poll(cx) {
            if let Err(error) = socket.check_keepalive() {
                socket.ended = true;
                return Poll::Ready(Err(error));
            }
            self.timer.reset(socket.keepalive.next_check());
        }
        if self.stop.poll(cx) {
            socket.ended = true;
            return Poll::Ready(Err(TransportError::ShuttingDown));
        }
        socket.flush_control(cx);
        Poll::Pending
    }
}

impl Socket {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, TransportError>> {
        if self.ended {
            return Poll::Ready(Err(TransportError::Lost(
                "the connection is already closed".into(),
            )));
        }
        let result = ready!(self.poll_message(cx));
        self.ended = !matches!(result, Ok(Some(_)));
        Poll::Ready(result)
    }

    fn poll_message(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, TransportError>> {
        loop {
            match self.decoder.decode(&mut self.inbound) {
                Ok(Some(Event::Message(frame))) => return Poll::Ready(Ok(Some(frame))),
                Ok(Some(Event::Pong)) => {
                    self.write_progress_at = Instant::now();
                    // An unsolicited pong is a heartbeat (RFC 6455, 5.5.3), so it counts against
                    // the same limit as pings.
                    if !self.encoder.match_pong() {
                        self.keepalive.record_ping()?;
                    }
                }
                Ok(Some(Event::Ping(payload))) => {
                    // Only a server limits the pings that it accepts. A client must not, because a
                    // node sends more pings the more data it sends.
                    if self.role == Role::Server {
                        self.keepalive.record_ping()?;
                    }
                    self.encoder.pong(&payload, &mut self.out);
                    if self.out.len() > OUT_BYTES_MAX {
                        return Poll::Ready(Err(TransportError::Flood("pings")));
                    }
                }
                Ok(Some(Event::Close(code))) => {
                    return Poll::Ready(self.handle_close_frame(cx, code));
                }
                Ok(None) => ready!(self.poll_fill(cx))?,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    /// Reads once into the buffer.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        if self.inbound_grew && self.inbound.is_empty() {
            self.inbound = BytesMut::new();
            self.inbound_grew = false;
        }
        if self.inbound.capacity() - self.inbound.len() < READ_BYTES_MIN {
            // Grow the buffer in proportion to the bytes that have arrived, not to the length that
            // the frame header claims.
            let buffered = self.inbound.len();
            let min_size = if self.inbound_full { BUSY_READ_BYTES } else { IDLE_READ_BYTES };
            let additional = self.decoder.missing_bytes(buffered).min(buffered).max(min_size);
            self.inbound_grew |= additional > IDLE_READ_BYTES;
            self.inbound.reserve(additional);
        }
        let held = self.inbound.capacity() + self.decoder.fragment_bytes() + self.queued_bytes;
        if !self.reservation.try_resize(held) {
            return Poll::Ready(Err(TransportError::MemoryBudgetExceeded));
        }
        match ready!(poll_read_buf(Pin::new(&mut self.io), cx, &mut self.inbound)) {
            Ok(0) => {
                let detail = if self.decoder.is_between_messages() && self.inbound.is_empty() {
                    "the connection ended without a close frame"
                } else {
                    "the connection ended inside a frame"
                };
                Poll::Ready(Err(TransportError::Lost(detail.into())))
            }
            Ok(_) => {
                self.inbound_full = self.inbound.len() == self.inbound.capacity();
                self.reads += 1;
                self.keepalive.record_activity();
                Poll::Ready(Ok(()))
            }
            Err(error) => Poll::Ready(Err(TransportError::Lost(error.to_string()))),
        }
    }

    /// Handles the peer's close frame: replies once, without blocking.
    fn handle_close_frame(
        &mut self,
        cx: &mut Context<'_>,
        code: Option<u16>,
    ) -> Result<Option<Bytes>, TransportError> {
        self.close_received = true;
        if !self.close_sent {
            self.close_sent = true;
            self.encoder.close(CloseReason::Normal, &mut self.out);
        }
        self.flush_control(cx);
        match code {
            None | Some(1000) => Ok(None),
            // A server treats code 1001 as a normal close, because a browser sends it when the user
            // leaves the page. A client treats it as an error, because there it means that the
            // server is shutting down.
            Some(1001) if self.role == Role::Server => Ok(None),
            Some(code) => Err(TransportError::Closed { code: code.into() }),
        }
    }

    fn check_keepalive(&mut self) -> Result<(), TransportError> {
        // While a client uploads a message, its own pings are queued behind that data, so it gets
        // no pongs. Send it pings during that time, or it would conclude that this node is dead.
        let uploading = self.role == Role::Server && !self.decoder.is_between_messages();
        if (self.keepalive.check()? || uploading) && !self.close_sent {
            self.encoder.ping(&mut self.out);
        }
        Ok(())
    }

    /// Flushes pending control frames unless the writer is already flushing. Errors surface on the
    /// next read.
    fn flush_control(&mut self, cx: &mut Context<'_>) {
        if !self.writer_blocked && !self.out.is_empty() {
            let _ = self.poll_flush(cx);
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        while self.out_written < self.out.len() {
            let rest = &self.out[self.out_written..];
            match ready!(Pin::new(&mut self.io).poll_write(cx, rest)) {
                Ok(0) => {
                    return Poll::Ready(Err(TransportError::Lost(
                        "the socket accepted no bytes".into(),
                    )));
                }
                Ok(written) => {
                    self.out_written += written;
                    if self.writer_blocked {
                        self.write_progress_at = Instant::now();
                    }
                }
                Err(error) => return Poll::Ready(Err(TransportError::Lost(error.to_string()))),
            }
        }
        self.out_written = 0;
        self.out.clear();
        if self.out.capacity() > RETAINED_BUFFER_BYTES_MAX {
            self.out = Vec::new();
        }
        Pin::new(&mut self.io)
            .poll_flush(cx)
            .map_err(|error| TransportError::Lost(error.to_string()))
    }
}

impl Writer {
    /// Sets the memory reservation to which this writer charges its frames while the socket is not
    /// accepting them.
    pub(crate) fn set_reservation(&mut self, reservation: MemoryReservation) {
        self.reservation = reservation;
    }

    pub(crate) async fn send(
        &mut self,
        frames: &mut VecDeque<Bytes>,
    ) -> Result<(), TransportError> {
        let bytes = frames.iter().map(Bytes::len).sum();
        while !frames.is_empty() {
            self.encode(frames)?;
            let mut guard = FlushGuard { socket: &self.socket };
            // Fast path: no timer is needed while the socket accepts data.
            let flushed = poll_fn(|cx| Poll::Ready(guard.poll_flush(cx))).await;
            if let Poll::Ready(result) = flushed {
                result?;
                continue;
            }
            if !self.reservation.try_resize(bytes) {
                return Err(TransportError::SlowReader);
            }
            self.socket.lock().write_progress_at = Instant::now();
            let hard_deadline = Instant::now() + self.write_timeout * WRITE_TIMEOUTS_MAX;
            loop {
                let deadline =
                    hard_deadline.min(self.socket.lock().write_progress_at + self.write_timeout);
                if deadline <= Instant::now() {
                    return Err(TransportError::SlowReader);
                }
                if let Ok(flushed) = timeout_at(deadline, poll_fn(|cx| guard.poll_flush(cx))).await
                {
                    break flushed?;
                }
            }
        }
        self.reservation.try_resize(0);
        Ok(())
    }

    /// Moves frames into the socket's buffer until it holds a batch.
    fn encode(&self, frames: &mut VecDeque<Bytes>) -> Result<(), TransportError> {
        let socket = &mut *self.socket.lock();
        if socket.close_sent {
            return Err(TransportError::Lost("the connection is already closed".into()));
        }
        while socket.out.len() < WRITE_BATCH_BYTES {
            let Some(frame) = frames.pop_front() else {
                break;
            };
            if frame.len() > FRAME_BYTES_MAX {
                return Err(TransportError::TooLarge { limit: FRAME_BYTES_MAX });
            }
            debug_assert!(
                socket.encoding == Encoding::Binary || std::str::from_utf8(&frame).is_ok(),
                "frames on a text connection are UTF-8"
            );
            socket.encoder.encode_message(&frame, &mut socket.out);
        }
        Ok(())
    }

    pub(crate) async fn close(&mut self, reason: CloseReason) {
        if std::mem::replace(&mut self.closed, true) {
            return;
        }
        {
            let socket = &mut *self.socket.lock();
            if !socket.close_sent {
                socket.close_sent = true;
                socket.encoder.close(reason, &mut socket.out);
            }
        }
        // An error here only means that the peer is already gone.
        let _ = timeout(CLOSE_TIMEOUT, self.finish_close()).await;
    }

    /// Flushes the output and shuts down the write side. Then discards input until EOF, unless the
    /// peer has already sent its close frame.
    ///
    /// Closing a socket with unread input would reset the connection, which could discard the data
    /// that was just sent.
    async fn finish_close(&mut self) -> Result<(), TransportError> {
        let mut guard = FlushGuard { socket: &self.socket };
        poll_fn(|cx| guard.poll_flush(cx)).await?;
        let lost = |error: std::io::Error| TransportError::Lost(error.to_string());
        poll_fn(|cx| Pin::new(&mut self.socket.lock().io).poll_shutdown(cx)).await.map_err(lost)?;
        let mut drained = if self.socket.lock().close_received { DRAIN_BYTES_MAX } else { 0 };
        while drained < DRAIN_BYTES_MAX {
            let read = poll_fn(|cx| {
                let socket = &mut *self.socket.lock();
                socket.inbound.clear();
                socket.inbound.reserve(BUSY_READ_BYTES);
                poll_read_buf(Pin::new(&mut socket.io), cx, &mut socket.inbound)
            });
            match read.await.map_err(lost)? {
                0 => break,
                bytes => drained += bytes,
            }
        }
        Ok(())
    }
}

/// A guard that marks the writer as blocked during a flush. Dropping the guard clears the mark, so
/// that the reader can flush again even if the write was cancelled.
struct FlushGuard<'a> {
    socket: &'a Mutex<Socket>,
}

impl FlushGuard<'_> {
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        let mut socket = self.socket.lock();
        let flushed = socket.poll_flush(cx);
        socket.writer_blocked = flushed.is_pending();
        flushed
    }
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        self.socket.lock().writer_blocked = false;
    }
}
