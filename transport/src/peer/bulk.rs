//! Transfers on the bulk lane: a header, a stream of chunks and a single response.
//!
//! The sender's stream is polled only as fast as the receiving handler reads, and the HTTP/2 flow
//! control window is the only buffer between them. Dropping either end cancels the transfer at the
//! other. The meaning of the header and resuming a failed transfer are left to the handler.

use std::{sync::Arc, task::Poll};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream::BoxStream};
use proto::peer::{BulkResponse, Chunk, chunk::Kind};
use tokio::sync::oneshot;
use tonic::{Streaming, transport::Channel};

use super::{PeerError, PeerHandler, code, limits::CHUNK_BYTES_MAX, registry::Peer, service};

/// Sends one transfer and waits for the response.
pub(super) async fn send(
    channel: Channel,
    peer: Arc<Peer>,
    header: Bytes,
    chunks: BoxStream<'static, Result<Bytes, String>>,
) -> Result<Bytes, PeerError> {
    if header.len() > CHUNK_BYTES_MAX {
        return Err(PeerError::refused(code::TOO_LARGE));
    }
    let mut disconnects = peer.liveness.disconnects();
    let (abort_reason, reason) = oneshot::channel();
    let chunks = OutgoingChunks {
        header: Some(header),
        chunks: Some(chunks),
        abort_reason: Some(abort_reason),
    };
    let sent = tokio::select! {
        sent = service::transfer(channel, chunks) => sent,
        _ = disconnects.changed() => return Err(PeerError::Lost),
        () = peer.stop.cancelled() => return Err(PeerError::Lost),
    };
    if let Ok(reason) = { reason }.try_recv() {
        return Err(PeerError::Refused(reason));
    }
    match sent {
        Ok(BulkResponse { failure, .. }) if !failure.is_empty() => Err(PeerError::Refused(failure)),
        Ok(BulkResponse { body, .. }) => Ok(body),
        Err(status) => {
            tracing::debug!(peer = peer.node, %status, "bulk transfer ended without a response");
            Err(PeerError::Lost)
        }
    }
}

/// The wire form of a transfer: the header, the data chunks, and an end marker that distinguishes a
/// complete transfer from an aborted one.
struct OutgoingChunks {
    header: Option<Bytes>,
    chunks: Option<BoxStream<'static, Result<Bytes, String>>>,
    abort_reason: Option<oneshot::Sender<String>>,
}

impl OutgoingChunks {
    fn abort(&mut self, reason: String) -> Option<Chunk> {
        self.chunks = None;
        if let Some(abort_reason) = self.abort_reason.take() {
            // The send fails only if the caller has stopped waiting.
            let _ = abort_reason.send(reason);
        }
        None
    }
}

impl Stream for OutgoingChunks {
    type Item = Chunk;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> Poll<Option<Chunk>> {
        if let Some(header) = self.header.take() {
            return Poll::Ready(Some(Chunk { kind: Some(Kind::Header(header)) }));
        }
        let Some(chunks) = &mut self.chunks else {
            return Poll::Ready(None);
        };
        Poll::Ready(match std::task::ready!(chunks.poll_next_unpin(cx)) {
            Some(Ok(rows)) if rows.len() > CHUNK_BYTES_MAX => {
                self.abort(code::TOO_LARGE.to_owned())
            }
            Some(Ok(rows)) => Some(Chunk { kind: Some(Kind::Rows(rows)) }),
            Some(Err(reason)) => self.abort(reason),
            None => {
                self.chunks = None;
                Some(Chunk { kind: Some(Kind::End(Bytes::new())) })
            }
        })
    }
}

/// Passes one incoming transfer to the handler and returns the response.
pub(super) async fn receive(
    handler: Arc<dyn PeerHandler>,
    peer: Arc<Peer>,
    mut incoming: Streaming<Chunk>,
) -> BulkResponse {
    let Ok(_permit) = peer.transfers.clone().try_acquire_owned() else {
        return failure_response(code::OVERLOADED);
    };
    let header = tokio::select! {
        header = incoming.message() => header,
        () = peer.stop.cancelled() => return failure_response(code::OVERLOADED),
    };
    let Ok(Some(Chunk { kind: Some(Kind::Header(header)) })) = header else {
        return failure_response(code::MALFORMED);
    };
    let chunks = futures::stream::unfold(Some(incoming), next_chunk).boxed();
    let result = tokio::select! {
        result = handler.bulk(peer.node, header, chunks) => result,
        () = peer.stop.cancelled() => return failure_response(code::OVERLOADED),
    };
    match result {
        Ok(body) if body.len() <= CHUNK_BYTES_MAX => BulkResponse { body, failure: String::new() },
        Ok(_) => failure_response(code::TOO_LARGE),
        Err(code) => BulkResponse { body: Bytes::new(), failure: code },
    }
}

fn failure_response(code: &str) -> BulkResponse {
    BulkResponse { body: Bytes::new(), failure: code.to_owned() }
}

type UnfoldStep = Option<(Result<Bytes, PeerError>, Option<Streaming<Chunk>>)>;

/// Reads the next chunk for the handler. The stream ends after an error or the end marker.
async fn next_chunk(incoming: Option<Streaming<Chunk>>) -> UnfoldStep {
    let mut incoming = incoming?;
    match incoming.message().await {
        Ok(Some(Chunk { kind: Some(Kind::Rows(rows)) })) if rows.len() > CHUNK_BYTES_MAX => {
            Some((Err(PeerError::refused(code::TOO_LARGE)), None))
        }
        Ok(Some(Chunk { kind: Some(Kind::Rows(rows)) })) => Some((Ok(rows), Some(incoming))),
        Ok(Some(Chunk { kind: Some(Kind::End(_)) })) => None,
        Ok(Some(_)) => Some((Err(PeerError::refused(code::MALFORMED)), None)),
        // No end marker: the sender aborted, or the connection was lost.
        Ok(None) | Err(_) => Some((Err(PeerError::Lost), None)),
    }
}
