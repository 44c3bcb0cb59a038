//! A plain HTTP server for a port without accounts, such as a node's operations port.
//!
//! It needs no memory budget, because connections, streams and bodies all have small fixed limits.
//! When it is full, it evicts the oldest connection of the address with the most connections. Idle
//! connections therefore cannot exhaust the file descriptors or lock out a health probe.

use std::{convert::Infallible, net::SocketAddr, pin::pin, time::Duration};

use axum::{Router, body::Body, response::Response, serve::Listener};
use http_body_util::BodyExt as _;
use hyper::{Request, body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use proto::problem::{Problem, ProblemCode};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::{
    ANONYMOUS_BODY_BYTES_MAX, Limits, tcp::http_builder, websocket_upgrade::problem_response,
};
use crate::admission::Admission;

/// Time allowed for a whole request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long, a connection is closed as soon as its requests are answered.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(30);

/// Serves `router` on at most `connections_max` connections, until `stop` is cancelled.
///
/// A request whose body exceeds [`ANONYMOUS_BODY_BYTES_MAX`] is refused with `too_large`. A request
/// whose body takes more than 10 s to arrive is refused with `invalid_request`.
pub async fn serve_small_requests(
    mut listener: impl Listener<Addr = SocketAddr>,
    router: Router,
    connections_max: usize,
    stop: CancellationToken,
) {
    let admission = Admission::new(connections_max, connections_max, || {});
    let mut connections = JoinSet::new();
    let accept = async {
        loop {
            admission.ready().await;
            let (stream, peer) = listener.accept().await;
            while connections.try_join_next().is_some() {}
            let Ok(permit) = admission.admit(peer.ip()) else { continue };
            let serving = serve_connection(stream, router.clone(), stop.clone());
            connections.spawn(async move {
                tokio::select! {
                    () = permit.evicted() => {}
                    () = serving => {}
                }
            });
        }
    };
    stop.run_until_cancelled(accept).await;
    drop(listener);
    let finished = async { while connections.join_next().await.is_some() {} };
    let _ = timeout(Limits::default().shutdown_timeout, finished).await;
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    stop: CancellationToken,
) {
    let builder = http_builder(&Limits::default(), None);
    let service = service_fn(move |request| respond(router.clone(), request));
    let mut serving = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = serving.as_mut() => return,
        _ = timeout(CONNECTION_LIFETIME, stop.cancelled()) => {}
    }
    serving.as_mut().graceful_shutdown();
    let _ = timeout(Limits::default().response_stall_timeout, serving).await;
}

async fn respond(router: Router, request: Request<Incoming>) -> Result<Response, Infallible> {
    let (head, body) = request.into_parts();
    match timeout(BODY_TIMEOUT, read_body(body)).await.unwrap_or_else(|_| Err(incomplete())) {
        Ok(body) => router.oneshot(Request::from_parts(head, Body::from(body))).await,
        Err(problem) => Ok(problem_response(&problem)),
    }
}

async fn read_body(mut body: Incoming) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(chunk) = frame.map_err(|_| incomplete())?.into_data() else { continue };
        if bytes.len() + chunk.len() > ANONYMOUS_BODY_BYTES_MAX {
            let detail =
                format!("the request body must be at most {ANONYMOUS_BODY_BYTES_MAX} bytes");
            return Err(Problem::new(ProblemCode::TooLarge, detail));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

fn incomplete() -> Problem {
    let detail = format!("the request body is incomplete; send it within {BODY_TIMEOUT:?}");
    Problem::new(ProblemCode::InvalidRequest, detail)
}
