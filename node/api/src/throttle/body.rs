//! Charges the bodies of a request and of its response to the payer, chunk by chunk.
//!
//! A client can take as long as it likes to send a body, and its credential may be revoked in the
//! meantime. The credential is therefore checked again with every chunk and at the end, so that no
//! handler acts on data that arrived after a revocation.

use std::sync::Arc;
use std::time::Duration;

use assets::CHUNK_BYTES_MAX;
use auth::problems::memory_exhausted;
use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use parking_lot::Mutex;
use proto::Problem;
use runtime::cost;
use transport::MemoryReservation;
use transport::client_listener::ANONYMOUS_BODY_BYTES_MAX;

use super::RequestThrottle;
use crate::caller::Credential;
use crate::extract::{BodyChunks, BodyError, body_chunks, body_too_large};

/// The estimated cost of encrypting and writing one byte of a response.
///
/// This is an estimate because the work happens on the connection, and many callers may share one
/// connection through a proxy. The work therefore cannot be measured per caller.
const NANOSECONDS_PER_RESPONSE_BYTE: u64 = 1;

/// The body of a request, as it arrives.
pub(super) struct RequestBody {
    chunks: BodyChunks,
    is_empty: bool,
    throttle: Arc<RequestThrottle>,
    credential: Option<Arc<Credential>>,
    memory: Arc<Mutex<MemoryReservation>>,
    received_bytes: usize,
}

impl RequestBody {
    /// Wraps `body`. The reservation `memory` grows as bytes arrive, regardless of the length that
    /// the request declared.
    pub(super) fn new(
        body: Body,
        throttle: Arc<RequestThrottle>,
        credential: Option<Arc<Credential>>,
        memory: Arc<Mutex<MemoryReservation>>,
    ) -> Self {
        let is_empty = body.is_end_stream();
        let chunks = body_chunks(body);
        Self { chunks, is_empty, throttle, credential, memory, received_bytes: 0 }
    }

    /// Waits until the payer's budget admits the request, and returns the body for its handler.
    ///
    /// # Errors
    /// If the wait is too long, or the credential is revoked meanwhile.
    pub(super) async fn admit(mut self) -> Result<Body, Problem> {
        let throttle = Arc::clone(&self.throttle);
        // If a client without an account has to wait for its budget, read its body first, so that
        // the body counts against the memory budget.
        //
        // Otherwise the connection would buffer the body during the wait, and that memory is not
        // counted. That is acceptable for a client with an account, because the cap on the
        // account's connections limits such memory. A client without an account has no such cap.
        let is_in_debt = cost::current_budget().is_some_and(|budget| budget.is_in_debt());
        if self.credential.is_none() && is_in_debt {
            let body = self.buffer().await;
            throttle.wait_until_debt_paid().await?;
            return Ok(body);
        }
        if throttle.wait_until_debt_paid().await? {
            self.check_credential().await?;
        }
        if self.is_empty {
            return Ok(Body::empty());
        }
        Ok(Body::from_stream(stream::try_unfold(self, |mut body| async move {
            let chunk = body.next_chunk().await.map_err(BodyError)?;
            Ok::<_, BodyError>(chunk.map(|chunk| (chunk, body)))
        })))
    }

    /// Reads the whole body of a request without a credential. Such a body is small.
    ///
    /// A read error is passed on to the handler, which may have a more useful error to return, such
    /// as `unauthenticated`.
    async fn buffer(mut self) -> Body {
        let mut bytes = Vec::new();
        loop {
            match self.receive().await {
                Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
                Ok(None) => return Body::from(bytes),
                Err(problem) => {
                    return Body::from_stream(stream::iter([Ok(bytes), Err(BodyError(problem))]));
                }
            }
        }
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Problem> {
        let chunk = match self.receive().await {
            Ok(chunk) => chunk,
            // Check the credential even if receiving the body has failed. A resumable upload stores
            // the bytes of an interrupted body, and it must not store them if the credential has
            // been revoked in the meantime.
            Err(problem) => return self.check_credential().await.and(Err(problem)),
        };
        match chunk {
            Some(_) if self.credential.is_none() => {}
            Some(_) => cost::pace().await,
            // Check the budget again at the end of the body. Many requests may have been admitted
            // at once, before any of them had been charged.
            None if self.received_bytes <= CHUNK_BYTES_MAX => {
                self.throttle.wait_until_debt_paid().await?;
            }
            // A long upload needs no final check, because it was already charged and slowed down
            // chunk by chunk.
            None => {}
        }
        self.check_credential().await?;
        Ok(chunk)
    }

    /// Takes the next chunk, and charges it to the memory budget.
    async fn receive(&mut self) -> Result<Option<Bytes>, Problem> {
        let bytes_max =
            if self.credential.is_some() { usize::MAX } else { ANONYMOUS_BODY_BYTES_MAX };
        if self.received_bytes > bytes_max {
            return Err(body_too_large(bytes_max));
        }
        let Some(mut chunk) = self.chunks.next().await.transpose()? else { return Ok(None) };
        // Pass on the part of the chunk that is within the limit. It may be enough for the handler
        // to see that the body is malformed.
        let allowed_bytes = bytes_max - self.received_bytes;
        self.received_bytes += chunk.len();
        chunk.truncate(allowed_bytes);
        // Reserve at most `CHUNK_BYTES_MAX`. Only uploads have larger bodies, and they keep only
        // one chunk in memory at a time.
        let kept_bytes = self.received_bytes.min(bytes_max).min(CHUNK_BYTES_MAX);
        self.memory
            .lock()
            .try_resize(kept_bytes)
            .then_some(Some(chunk))
            .ok_or_else(memory_exhausted)
    }

    async fn check_credential(&mut self) -> Result<(), Problem> {
        let Some(credential) = &self.credential else { return Ok(()) };
        Box::pin(credential.check_not_revoked(&self.throttle.state)).await
    }
}

/// Charges a response body to the current payer.
///
/// A streamed body, such as a file or an export, is produced after the handler has returned. Each
/// of its chunks is therefore charged separately, and delayed to stay within the payer's budget.
pub(super) fn charge_response(body: Body) -> Body {
    if let Some(length) = body.size_hint().exact() {
        charge_written(length);
        return body;
    }
    let budget = cost::current_budget();
    Body::from_stream(stream::unfold(body.into_data_stream(), move |mut chunks| {
        cost::metered(budget.clone(), async move {
            cost::pace().await;
            let chunk = chunks.next().await?.inspect(|chunk| charge_written(chunk.len() as u64));
            Some((chunk, chunks))
        })
    }))
}

fn charge_written(bytes: u64) {
    cost::charge_cpu(Duration::from_nanos(bytes * NANOSECONDS_PER_RESPONSE_BYTE));
}
