//! Framing over QUIC: one bidirectional stream, with each frame prefixed by its length (u32,
//! big-endian). With WebTransport the stream belongs to a session, which has its own close
//! handshake.
//!
//! System calls are batched. quinn packs everything written while its driver is idle and sends it
//! with one `sendmsg` (segmentation offload), and receives a batch of packets for all connections
//! with one `recvmmsg`. A frame that lies within one packet is returned without copying.

pub(crate) mod session;
pub(crate) mod settings;

use std::{
    collections::VecDeque,
    future::{Future, poll_fn},
    pin::pin,
    task::Poll,
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn::{Connection, ConnectionError, ReadError, RecvStream, SendStream, VarInt, WriteError};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use self::session::{CloseSender, CloseWatcher, WebTransportSession};
use super::{
    CLOSE_TIMEOUT, CloseReason, FRAME_BYTES_MAX, KEEPALIVE_TIMEOUT, TransportError,
    WRITE_BATCH_BYTES, stop::StopSignal,
};
use crate::memory_budget::MemoryReservation;

/// Size of the length prefix.
const PREFIX_BYTES: usize = 4;
/// Chunks taken from quinn per lock acquisition. A chunk holds about one packet.
const CHUNKS_PER_READ: usize = 8;
/// Frames of at least this size are passed to quinn without copying, each as a chunk of its own.
///
/// Smaller frames are copied together into one chunk. That keeps the number of chunks low, which
/// matters because quinn keeps separate retransmission state for every chunk.
const COPY_BYTES_MAX: usize = 16 << 10;
const _: () = assert!(COPY_BYTES_MAX < WRITE_BATCH_BYTES);

/// The receiving half.
#[derive(Debug)]
pub(crate) struct Reader {
    stream: RecvStream,
    chunks: VecDeque<Bytes>,
    /// The start of a frame that spans chunks, including its prefix.
    partial: BytesMut,
    connection: Connection,
    /// Set once the stream has ended. Until this deadline, the reader waits for a close code that
    /// explains why it ended.
    close_deadline: Option<Instant>,
    /// Set for WebTransport only.
    close_watcher: Option<CloseWatcher>,
    pub(super) stop: StopSignal,
    /// The memory reserved for `partial`.
    reservation: MemoryReservation,
    /// The task of [`Self::on_silence`].
    silence_watch: Option<AbortOnDropHandle<()>>,
}

/// The sending half.
#[derive(Debug)]
pub(crate) struct Writer {
    connection: Connection,
    stream: SendStream,
    /// Chunks that quinn has not accepted yet. They survive a cancelled `send`.
    pending: VecDeque<Bytes>,
    write_timeout: Duration,
    /// Set for WebTransport only.
    close_sender: Option<CloseSender>,
    closed: bool,
    /// The memory reserved for frames blocked by flow control.
    reservation: MemoryReservation,
}

/// Creates the reader and writer for `stream`. `session` is set for WebTransport.
pub(crate) fn new_halves(
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
    session: Option<WebTransportSession>,
    write_timeout: Duration,
    stop: StopSignal,
) -> (Reader, Writer) {
    let (close_watcher, close_sender) = session.map(|session| session.split(&connection)).unzip();
    let reader = Reader {
        stream: receive,
        chunks: VecDeque::new(),
        partial: BytesMut::new(),
        connection: connection.clone(),
        close_deadline: None,
        close_watcher,
        stop,
        reservation: MemoryReservation::default(),
        silence_watch: None,
    };
    let pending = VecDeque::new();
    let reservation = MemoryReservation::default();
    (
        reader,
        Writer {
            connection,
            stream: send,
            pending,
            write_timeout,
            close_sender,
            closed: false,
            reservation,
        },
    )
}

impl Reader {
    /// Charges this reader's buffer to a memory budget.
    pub(crate) fn set_reservation(&mut self, reservation: MemoryReservation) {
        self.reservation = reservation;
    }

    /// Calls `listener` with true when the peer becomes silent, at most [`KEEPALIVE_TIMEOUT`] after
    /// its last packet. Calls it with false soon after the peer's next packet arrives.
    pub(crate) fn on_silence(&mut self, listener: impl Fn(bool) + Send + 'static) {
        let watch = watch_silence(self.connection.clone(), listener);
        self.silence_watch = Some(AbortOnDropHandle::new(tokio::spawn(watch)));
    }

    /// Returns a counter of the peer's activity. It counts received data, and the window updates
    /// that the peer sends as it reads.
    ///
    /// Acknowledgements are not counted, because the peer sends them even if it has stopped
    /// reading.
    pub(crate) fn activity(&self) -> u64 {
        let received = self.connection.stats().frame_rx;
        received.stream + received.max_stream_data
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, TransportError> {
        if self.close_deadline.is_some() {
            return self.wait_for_close_reason().await;
        }
        loop {
            if let Some(frame) = take_frame(&mut self.chunks, &mut self.partial)? {
                return Ok(Some(frame));
            }
            if !self.reservation.try_resize(self.partial.capacity()) {
                return Err(TransportError::MemoryBudgetExceeded);
            }
            let mut chunks = [const { Bytes::new() }; CHUNKS_PER_READ];
            let read = {
                let mut read = pin!(self.stream.read_chunks(&mut chunks));
                poll_fn(|cx| match read.as_mut().poll(cx) {
                    Poll::Ready(read) => Poll::Ready(Ok(read)),
                    Poll::Pending if self.stop.poll(cx) => {
                        Poll::Ready(Err(TransportError::ShuttingDown))
                    }
                    Poll::Pending => match &mut self.close_watcher {
                        // When the WebTransport session ends, treat the stream as ended too. But
                        // poll the stream once more first, in case data has arrived since the poll
                        // above.
                        Some(close_watcher) => {
                            close_watcher.poll(cx).map(|_| match read.as_mut().poll(cx) {
                                Poll::Ready(read) => Ok(read),
                                Poll::Pending => Ok(Ok(None)),
                            })
                        }
                        None => Poll::Pending,
                    },
                })
                .await?
            };
            match read {
                Ok(Some(count)) => self.chunks.extend(chunks.into_iter().take(count)),
                Ok(None) if self.partial.is_empty() => return self.wait_for_close_reason().await,
                Ok(None) => {
                    return Err(TransportError::Lost("the stream ended inside a frame".into()));
                }
                // With WebTransport, wait for the close code before reporting this error. A lost
                // connection or a stream reset can be reported before the capsule that carries the
                // code arrives.
                Err(ReadError::ConnectionLost(_) | ReadError::Reset(_))
                    if self.close_watcher.is_some() =>
                {
                    return self.wait_for_close_reason().await;
                }
                Err(ReadError::ConnectionLost(error)) => return read_result_on_close(error),
                Err(ReadError::Reset(code)) => {
                    return Err(TransportError::Closed { code: code.into_inner() });
                }
                Err(error) => return Err(TransportError::Lost(error.to_string())),
            }
        }
    }
}

impl Reader {
    /// After the stream has ended, waits briefly for the close code of the connection or session.
    /// If no code arrives, the stream counts as having ended normally.
    async fn wait_for_close_reason(&mut self) -> Result<Option<Bytes>, TransportError> {
        let deadline = *self.close_deadline.get_or_insert_with(|| Instant::now() + CLOSE_TIMEOUT);
        let close_watcher = &mut self.close_watcher;
        let session = poll_fn(|cx| match close_watcher {
            Some(close_watcher) => close_watcher.poll(cx),
            None => Poll::Pending,
        });
        tokio::select! {
            biased;
            result = session => result.map(|()| None),
            error = self.connection.closed() => read_result_on_close(error),
            () = sleep_until(deadline) => Ok(None),
        }
    }
}

/// Tells `listener` when the peer becomes silent, and when it sends again.
///
/// Silence is measured by counting periodic checks that saw no traffic, not by the elapsed time.
/// Otherwise, a process that was itself suspended would report its peer as silent when it resumes.
async fn watch_silence(connection: Connection, listener: impl Fn(bool)) {
    const QUIET_CHECKS: u32 = 4;
    let mut received = 0;
    let mut quiet_checks = 0;
    loop {
        sleep(KEEPALIVE_TIMEOUT / (QUIET_CHECKS + 1)).await;
        let was_silent = quiet_checks >= QUIET_CHECKS;
        let before = std::mem::replace(&mut received, connection.stats().udp_rx.datagrams);
        quiet_checks = if received == before { quiet_checks + 1 } else { 0 };
        if was_silent != (quiet_checks >= QUIET_CHECKS) {
            listener(!was_silent);
        }
    }
}

/// Removes the next complete frame from `chunks`, without copying if it lies within one chunk.
fn take_frame(
    chunks: &mut VecDeque<Bytes>,
    partial: &mut BytesMut,
) -> Result<Option<Bytes>, TransportError> {
    while let Some(chunk) = chunks.front_mut() {
        if partial.is_empty()
            && let Some(prefix) = chunk.first_chunk::<PREFIX_BYTES>()
        {
            let len = frame_len(*prefix)?;
            if chunk.len() >= PREFIX_BYTES + len {
                chunk.advance(PREFIX_BYTES);
                let frame = chunk.split_to(len);
                if chunk.is_empty() {
                    chunks.pop_front();
                }
                return Ok(Some(frame));
            }
        }
        let needed = match partial.first_chunk::<PREFIX_BYTES>() {
            Some(prefix) => PREFIX_BYTES + frame_len(*prefix)?,
            None => PREFIX_BYTES,
        };
        let count = (needed - partial.len()).min(chunk.len());
        partial.extend_from_slice(&chunk[..count]);
        chunk.advance(count);
        if chunk.is_empty() {
            chunks.pop_front();
        }
        if partial.len() == needed && needed > PREFIX_BYTES {
            let frame = std::mem::take(partial).freeze().slice(PREFIX_BYTES..);
            return Ok(Some(frame));
        }
        // An empty frame is complete once its prefix has arrived.
        if let Some(prefix) = partial.first_chunk::<PREFIX_BYTES>()
            && frame_len(*prefix)? == 0
        {
            partial.clear();
            return Ok(Some(Bytes::new()));
        }
    }
    Ok(None)
}

fn frame_len(prefix: [u8; PREFIX_BYTES]) -> Result<usize, TransportError> {
    let len = u32::from_be_bytes(prefix);
    match usize::try_from(len) {
        Ok(len) if len <= FRAME_BYTES_MAX => Ok(len),
        _ => Err(TransportError::TooLarge { limit: FRAME_BYTES_MAX }),
    }
}

impl Writer {
    /// Charges this writer's blocked frames to a memory budget.
    pub(crate) fn set_reservation(&mut self, reservation: MemoryReservation) {
        self.reservation = reservation;
    }

    pub(crate) async fn send(
        &mut self,
        frames: &mut VecDeque<Bytes>,
    ) -> Result<(), TransportError> {
        if self.closed {
            return Err(TransportError::Lost("the connection is already closed".into()));
        }
        let bytes = frames.iter().map(Bytes::len).sum();
        pack_frames(frames, &mut self.pending)?;
        while !self.pending.is_empty() {
            let pending = self.pending.make_contiguous();
            let written = {
                let mut writing = pin!(self.stream.write_chunks(pending));
                // Fast path: no timer is needed while the flow control window is open.
                match poll_fn(|cx| Poll::Ready(writing.as_mut().poll(cx))).await {
                    Poll::Ready(written) => written,
                    Poll::Pending => {
                        if !self.reservation.try_resize(bytes) {
                            return Err(TransportError::SlowReader);
                        }
                        timeout(self.write_timeout, writing)
                            .await
                            .map_err(|_| TransportError::SlowReader)?
                    }
                }
            };
            let written = written.map_err(map_write_error)?;
            self.pending.drain(..written.chunks);
        }
        self.reservation.try_resize(0);
        Ok(())
    }

    pub(crate) async fn close(&mut self, reason: CloseReason) {
        if std::mem::replace(&mut self.closed, true) {
            return;
        }
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        // Closing a QUIC connection discards unacknowledged data, so finish the stream first.
        if self.stream.finish().is_ok() {
            let _ = timeout_at(deadline, self.stream.stopped()).await;
        }
        let code = match &mut self.close_sender {
            Some(close_sender) => {
                close_sender.send_close(reason, deadline).await;
                session::to_http3_code(reason)
            }
            None => VarInt::from_u32(reason.code().into()),
        };
        self.connection.close(code, &[]);
    }
}

/// Length-prefixes `frames` and coalesces them into as few chunks as possible.
fn pack_frames(
    frames: &mut VecDeque<Bytes>,
    chunks: &mut VecDeque<Bytes>,
) -> Result<(), TransportError> {
    if let Some(frame) = frames.iter().find(|frame| frame.len() > FRAME_BYTES_MAX) {
        tracing::error!(bytes = frame.len(), "cannot send a frame that exceeds the size limit");
        return Err(TransportError::TooLarge { limit: FRAME_BYTES_MAX });
    }
    let mut chunk = BytesMut::new();
    while let Some(frame) = frames.pop_front() {
        if chunk.is_empty() {
            let rest = frames.iter().map(|frame| frame.len() + PREFIX_BYTES).sum::<usize>();
            chunk.reserve((PREFIX_BYTES + frame.len() + rest).min(WRITE_BATCH_BYTES));
        }
        chunk.put_u32(u32::try_from(frame.len()).expect("at most FRAME_BYTES_MAX"));
        if frame.len() < COPY_BYTES_MAX {
            chunk.extend_from_slice(&frame);
        } else {
            chunks.push_back(chunk.split().freeze());
            chunks.push_back(frame);
        }
        if chunk.len() >= WRITE_BATCH_BYTES - COPY_BYTES_MAX {
            chunks.push_back(chunk.split().freeze());
        }
    }
    if !chunk.is_empty() {
        chunks.push_back(chunk.freeze());
    }
    Ok(())
}

fn map_write_error(error: WriteError) -> TransportError {
    match error {
        WriteError::ConnectionLost(error) => map_connection_error(error),
        WriteError::Stopped(code) => TransportError::Closed { code: session::from_wire_code(code) },
        other => TransportError::Lost(other.to_string()),
    }
}

/// Maps a normal close to the end of the stream, and any other connection error to an error.
fn read_result_on_close(error: ConnectionError) -> Result<Option<Bytes>, TransportError> {
    match map_connection_error(error) {
        TransportError::Closed { code } if code == u64::from(CloseReason::Normal.code()) => {
            Ok(None)
        }
        error => Err(error),
    }
}

pub(crate) fn map_connection_error(error: ConnectionError) -> TransportError {
    match error {
        ConnectionError::TimedOut => TransportError::KeepAliveTimeout,
        ConnectionError::ApplicationClosed(close) => {
            TransportError::Closed { code: session::from_wire_code(close.error_code) }
        }
        ConnectionError::LocallyClosed => TransportError::Lost("closed locally".into()),
        other => TransportError::Lost(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frames(sizes: &[usize]) -> Vec<Bytes> {
        sizes.iter().enumerate().map(|(n, size)| Bytes::from(vec![n as u8; *size])).collect()
    }

    proptest! {
        // Run only a few cases, because frames of the largest size make each case slow.
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn packed_frames_round_trip_for_any_chunking(
            sizes in prop::collection::vec(
                prop_oneof![0_usize..600, 15_000_usize..20_000, Just(FRAME_BYTES_MAX)],
                0..12,
            ),
            chunk_size in 1_usize..3_000,
        ) {
            let sent = frames(&sizes);
            let mut packed = VecDeque::new();
            pack_frames(&mut sent.iter().cloned().collect(), &mut packed).unwrap();
            let stream: Vec<u8> = packed.iter().flatten().copied().collect();
            let mut chunks: VecDeque<Bytes> = VecDeque::new();
            let mut partial = BytesMut::new();
            let mut received = Vec::new();
            for bytes in stream.chunks(chunk_size) {
                chunks.push_back(Bytes::copy_from_slice(bytes));
                while let Some(frame) = take_frame(&mut chunks, &mut partial).unwrap() {
                    received.push(frame);
                }
            }
            prop_assert!(received == sent);
            prop_assert!(partial.is_empty() && chunks.is_empty());
        }
    }

    #[test]
    fn small_frames_are_coalesced_into_one_chunk() {
        let mut chunks = VecDeque::new();
        pack_frames(&mut frames(&[300; 100]).into(), &mut chunks).unwrap();
        assert_eq!(chunks.len(), 1);
        chunks.clear();
        pack_frames(&mut frames(&[300, 20_000, 300]).into(), &mut chunks).unwrap();
        let sizes: Vec<usize> = chunks.iter().map(Bytes::len).collect();
        assert_eq!(sizes, [308, 20_000, 304], "a large frame is not copied");
    }

    #[test]
    fn oversized_length_prefix_is_rejected() {
        let mut chunks = VecDeque::from([Bytes::from_static(b"\xff\xff\xff\xff")]);
        let result = take_frame(&mut chunks, &mut BytesMut::new());
        assert_eq!(result, Err(TransportError::TooLarge { limit: FRAME_BYTES_MAX }));
    }
}
