//! A streaming request body, which can be drained after the request is rejected.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use futures::stream::{Stream, StreamExt as _};
use proto::{Problem, ProblemCode};

/// Most bytes of a rejected body that are read and discarded so that the client receives the error.
const DRAIN_BYTES_MAX: usize = 8 << 20;
/// Longest time spent draining a rejected body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A request body as a stream of chunks.
pub(in crate::api) struct UploadBody {
    body: BodyDataStream,
    /// The client sent `Expect: 100-continue`, and the body has not been polled yet.
    awaits_continue: bool,
}

impl UploadBody {
    pub(in crate::api) fn new(headers: &HeaderMap, body: Body) -> Self {
        let expected = headers.get(header::EXPECT);
        let awaits_continue = expected
            .is_some_and(|expected| expected.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        Self { body: body.into_data_stream(), awaits_continue }
    }

    /// Reads the whole body. Returns `None` if it is incomplete or longer than `bytes_max`, in which
    /// case the rest is drained.
    pub(in crate::api) async fn read_to_end(mut self, bytes_max: usize) -> Option<Bytes> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next().await {
            let chunk = chunk.ok()?;
            if bytes.len() + chunk.len() > bytes_max {
                drop(bytes);
                self.drain().await;
                return None;
            }
            bytes.extend_from_slice(&chunk);
        }
        Some(bytes.into())
    }

    /// Reads and discards a bounded part of the body after a rejection. On HTTP/1.1, closing the
    /// connection while the client is still sending loses the response. Does nothing if the client
    /// is still waiting for `100 Continue`.
    pub(in crate::api) async fn drain(mut self) {
        if self.awaits_continue {
            return;
        }
        let read = async {
            let mut remaining = DRAIN_BYTES_MAX;
            while let Some(Ok(chunk)) = self.body.next().await
                && remaining > chunk.len()
            {
                remaining -= chunk.len();
            }
        };
        // A client that is still sending after the timeout may miss the response.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, read).await;
    }
}

impl Stream for UploadBody {
    type Item = Result<Bytes, Problem>;

    /// The first poll sends `100 Continue` to a client that waits for it.
    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.awaits_continue = false;
        let to_problem = |error: axum::Error| {
            let detail = format!("the request body is incomplete: {error}");
            Problem::new(ProblemCode::InvalidRequest, detail)
        };
        let chunk = self.body.poll_next_unpin(context);
        chunk.map(|chunk| chunk.map(|chunk| chunk.map_err(to_problem)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Drains a body of three chunks and returns how many were left unread.
    async fn unread_chunks(expect: Option<&str>, read_before: bool) -> usize {
        let mut headers = HeaderMap::new();
        if let Some(expect) = expect {
            headers.insert(header::EXPECT, expect.parse().expect("valid"));
        }
        let (taken, counted) = tokio::sync::mpsc::unbounded_channel();
        let chunks = futures::stream::iter(0..3).map(move |chunk| {
            taken.send(chunk).expect("the receiver is alive");
            Ok::<_, std::io::Error>(Bytes::from_static(b"piece"))
        });
        let mut body = UploadBody::new(&headers, Body::from_stream(chunks));
        if read_before {
            body.next().await.expect("the body has a chunk").expect("the chunk is valid");
        }
        body.drain().await;
        3 - counted.len()
    }

    #[tokio::test]
    async fn oversized_body_is_refused_and_drained() {
        for (bytes_max, expected) in [(15, Some(15)), (14, None), (1, None)] {
            let (taken, counted) = tokio::sync::mpsc::unbounded_channel();
            let chunks = futures::stream::iter(0..3).map(move |chunk| {
                taken.send(chunk).expect("the receiver is alive");
                Ok::<_, std::io::Error>(Bytes::from_static(b"piece"))
            });
            let body = UploadBody::new(&HeaderMap::new(), Body::from_stream(chunks));
            assert_eq!(body.read_to_end(bytes_max).await.map(|bytes| bytes.len()), expected);
            assert_eq!(counted.len(), 3, "every chunk is read");
        }
    }

    #[tokio::test]
    async fn drain_skips_body_of_client_awaiting_100_continue() {
        assert_eq!(
            unread_chunks(Some("100-Continue"), false).await,
            3,
            "the body is not requested"
        );
        assert_eq!(
            unread_chunks(Some("100-continue"), true).await,
            0,
            "a body in flight is drained"
        );
        assert_eq!(unread_chunks(None, false).await, 0, "a body sent without Expect is drained");
    }
}
