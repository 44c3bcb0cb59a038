//! The `/chat` route: upgrades an HTTP/1.1 (RFC 6455) or HTTP/2 (RFC 8441) request to a WebSocket
//! connection.
//!
//! This module validates the handshake and hands the byte stream to a framed connection. No
//! extension or subprotocol is ever negotiated, so compression stays off. Authentication is left to
//! the connection handler.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{
        HeaderMap, HeaderValue, Method, StatusCode, Version,
        header::{
            AUTHORIZATION, CONNECTION, CONTENT_TYPE, RETRY_AFTER, SEC_WEBSOCKET_ACCEPT,
            SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE,
        },
    },
    response::Response,
    routing::{MethodFilter, on},
};
use hyper::{
    ext::Protocol,
    upgrade::{OnUpgrade, Upgraded},
};
use hyper_util::{rt::TokioIo, server::conn::auto::upgrade::downcast};
use proto::problem::{Problem, ProblemCode};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::server::TlsStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::{
    ConnectionMeter, ListenerState, TaskGuard, count_refusal, tcp::TcpConnection,
    timeouts::HttpStream,
};
use crate::{
    ConnectionPermit, Encoding, FrameReader, FrameWriter, FramedConnection, TransportKind,
    connection::{
        ConnectionTimeouts, KeepAlive, ReaderKind, WriterKind,
        stop::StopSignal,
        websocket::{self, Role, WebSocketIo},
    },
};

/// The header that carries the resume token from the device's previous connection.
///
/// Clients that authenticate with `Authorization` need it, because they send no authentication
/// frame that could carry the token.
const RESUME_HEADER: &str = "synod-resume";
/// The header in which a client names its device. It is for clients that authenticate with
/// `Authorization` and whose token was signed by an external token issuer instead of the cluster.
const DEVICE_HEADER: &str = "synod-device";
/// The only WebSocket protocol version (RFC 6455).
const WEBSOCKET_VERSION: &str = "13";

/// Adds the `/chat` route to the caller's router, and makes every route record its pattern in the
/// request's log span.
pub(super) fn add_route(router: Router, state: &Arc<ListenerState>) -> Router {
    let route =
        on(MethodFilter::GET.or(MethodFilter::CONNECT), upgrade).fallback(method_not_allowed);
    router
        .route("/chat", route.with_state(Arc::clone(state)))
        .layer(tower::util::MapRequestLayer::new(super::request_id::record_route))
}

async fn method_not_allowed() -> Response {
    problem_response(&Problem::from_code(ProblemCode::MethodNotAllowed))
}

async fn upgrade(State(state): State<Arc<ListenerState>>, mut request: Request) -> Response {
    let encoding = match parse_encoding(request.uri().query().unwrap_or_default()) {
        Ok(encoding) => encoding,
        Err(problem) => return problem_response(&problem),
    };
    if request.headers().contains_key("synod-user") {
        let detail = "/chat does not accept Synod-User; connect with a token from POST \
                      /v1/admin/users/{id}/sessions, or send with POST /v1/messages";
        return problem_response(&Problem::new(ProblemCode::NotAllowed, detail));
    }
    let accepted = match accept_handshake(&request) {
        Ok(accepted) => accepted,
        Err(detail) => {
            let mut response = problem_response(&Problem::new(ProblemCode::InvalidRequest, detail));
            // Tell the client which protocol version is supported (RFC 6455, 4.4).
            response
                .headers_mut()
                .insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static(WEBSOCKET_VERSION));
            return response;
        }
    };
    let Some(connection) = request.extensions().get::<Arc<TcpConnection>>().cloned() else {
        return problem_response(&Problem::new(ProblemCode::Internal, "no connection to upgrade"));
    };
    let client = state.proxies.request_client(connection.peer, request.headers());
    let Some(slot) = WebSocketSlot::acquire(&state, connection, client, request.version()) else {
        let detail = "this address has too many connections; close one and try again";
        return retry_response(ProblemCode::Overloaded, detail);
    };
    let params = UpgradeParams::from_request(&request, encoding, client);
    let upgrade = hyper::upgrade::on(&mut request);
    state.spawn_connection(|guard| run_upgraded(guard, slot, upgrade, params));
    accepted
}

/// Counts one WebSocket against the listener's connection caps.
struct WebSocketSlot {
    connection: Arc<TcpConnection>,
    /// The WebSocket's own connection permit, or `None` if it uses the permit of its TCP
    /// connection. Only one WebSocket per TCP connection can use that connection's permit.
    own_permit: Option<ConnectionPermit>,
}

impl WebSocketSlot {
    /// Returns `None` if a cap is reached.
    fn acquire(
        state: &ListenerState,
        connection: Arc<TcpConnection>,
        client: SocketAddr,
        version: Version,
    ) -> Option<Self> {
        // On HTTP/1.1, a proxy's connection carries only this client once it has been upgraded. It
        // can then be counted towards the client's address instead of the proxy's.
        let is_dedicated = client != connection.peer && version != Version::HTTP_2;
        if is_dedicated && !connection.permit.reassign(client.ip()) {
            count_refusal("address");
            return None;
        }
        let own_permit = if connection.has_websocket.swap(true, Ordering::Relaxed) {
            Some(state.admit(client.ip())?)
        } else {
            None
        };
        Some(Self { connection, own_permit })
    }

    fn permit(&self) -> &ConnectionPermit {
        self.own_permit.as_ref().unwrap_or(&self.connection.permit)
    }
}

impl Drop for WebSocketSlot {
    fn drop(&mut self) {
        if self.own_permit.is_none() {
            self.connection.has_websocket.store(false, Ordering::Relaxed);
        }
    }
}

/// Waits for hyper to complete the upgrade, then runs the connection until it ends or is evicted.
async fn run_upgraded(
    guard: TaskGuard,
    slot: WebSocketSlot,
    upgrade: OnUpgrade,
    params: UpgradeParams,
) {
    let state = &*guard.state;
    let Ok(Ok(upgraded)) = timeout(state.limits.first_request_timeout, upgrade).await else {
        tracing::debug!(peer = %slot.connection.peer, "WebSocket upgrade failed or timed out");
        return;
    };
    let framed = framed_connection(state, upgraded, params, slot.permit());
    let running = state.run_connection(framed);
    tokio::select! {
        biased;
        () = slot.permit().evicted() => {}
        () = running => {}
    }
    // The admission permit is held until here.
    drop(slot);
}

fn framed_connection(
    state: &ListenerState,
    upgraded: Upgraded,
    params: UpgradeParams,
    permit: &ConnectionPermit,
) -> FramedConnection {
    let UpgradeParams { encoding, keepalive, client, bearer, device, resume, http_meter } = params;
    let (io, buffered) = unwrap_io(upgraded);
    let stop = StopSignal::child_of(&state.stop);
    let timeouts = ConnectionTimeouts {
        keepalive: keepalive.timeout(state.limits.keepalive_timeout),
        write: state.limits.write_timeout,
    };
    let (reader, mut writer) =
        websocket::new_halves(io, &buffered, Role::Server, encoding, timeouts, stop);
    let memory = state.memory_budget.track(client.ip(), 0);
    reader.set_reservation(memory.buffer_reservation());
    writer.set_reservation(memory.buffer_reservation());
    if bearer.is_none() {
        reader.limit_first_message();
    }
    FramedConnection {
        reader: FrameReader::new(ReaderKind::WebSocket(reader)),
        writer: FrameWriter::new(WriterKind::WebSocket(writer)),
        encoding,
        kind: TransportKind::WebSocket,
        peer: Some(client),
        bearer,
        device,
        resume_token: resume,
        permit: Some(permit.clone()),
        memory,
        http_meter,
    }
}

/// Connection parameters taken from the upgrade request.
struct UpgradeParams {
    encoding: Encoding,
    keepalive: KeepAlive,
    client: SocketAddr,
    bearer: Option<String>,
    device: Option<String>,
    resume: Option<String>,
    http_meter: Option<Arc<dyn ConnectionMeter>>,
}

impl UpgradeParams {
    fn from_request(request: &Request, encoding: Encoding, client: SocketAddr) -> Self {
        let headers = request.headers();
        let is_http_2 = request.version() == Version::HTTP_2;
        let resume = headers.get(RESUME_HEADER).and_then(|value| value.to_str().ok());
        let mut query = request.uri().query().unwrap_or_default().split('&');
        let is_slow = query.any(|pair| pair == "keepalive=slow");
        Self {
            encoding,
            keepalive: if is_slow { KeepAlive::Slow } else { KeepAlive::Fast },
            client,
            http_meter: request.extensions().get().filter(|_| is_http_2).cloned(),
            bearer: bearer_token(headers),
            device: headers
                .get(DEVICE_HEADER)
                .map(|id| String::from_utf8_lossy(id.as_bytes()).into()),
            resume: resume.map(|text| text.trim().to_owned()),
        }
    }
}

/// Extracts the underlying stream from hyper's wrappers, with any bytes that hyper read past the
/// handshake.
fn unwrap_io(upgraded: Upgraded) -> (WebSocketIo, bytes::Bytes) {
    type Tls = TokioIo<HttpStream<TlsStream<TcpStream>>>;
    type Plain = TokioIo<HttpStream<TcpStream>>;
    let upgraded = match downcast::<Tls>(upgraded) {
        Ok(parts) => {
            return (
                WebSocketIo::ServerTls(Box::new(parts.io.into_inner().into_inner())),
                parts.read_buf,
            );
        }
        Err(upgraded) => upgraded,
    };
    match downcast::<Plain>(upgraded) {
        Ok(parts) => (WebSocketIo::Plain(parts.io.into_inner().into_inner()), parts.read_buf),
        Err(upgraded) => (WebSocketIo::Http2(TokioIo::new(upgraded)), bytes::Bytes::new()),
    }
}

/// Parses `encoding=text` (the default) or `encoding=binary` from the query. The last occurrence
/// wins.
fn parse_encoding(query: &str) -> Result<Encoding, Problem> {
    let value = query.split('&').filter_map(|pair| pair.strip_prefix("encoding=")).next_back();
    match value {
        None | Some("text") => Ok(Encoding::Text),
        Some("binary") => Ok(Encoding::Binary),
        Some(_) => {
            Err(Problem::new(ProblemCode::InvalidRequest, "encoding must be text or binary")
                .with_field("encoding"))
        }
    }
}

/// Validates the WebSocket handshake. Returns the accepting response, or a description of the
/// error.
fn accept_handshake(request: &Request) -> Result<Response, &'static str> {
    let headers = request.headers();
    let is_http_2 = request.version() == Version::HTTP_2;
    if is_http_2 {
        let protocol = request.extensions().get::<Protocol>().map(Protocol::as_str);
        if request.method() != Method::CONNECT || protocol != Some("websocket") {
            return Err("a WebSocket over HTTP/2 requires CONNECT with :protocol websocket");
        }
    } else if request.method() != Method::GET
        || !header_has_token(headers, &CONNECTION, "upgrade")
        || !header_has_token(headers, &UPGRADE, "websocket")
    {
        return Err("a WebSocket over HTTP/1.1 requires GET with Upgrade: websocket");
    }
    if headers.get(SEC_WEBSOCKET_VERSION).is_none_or(|version| version != WEBSOCKET_VERSION) {
        return Err("Sec-WebSocket-Version must be 13");
    }
    if is_http_2 {
        return Ok(Response::new(Body::empty()));
    }
    let key = headers.get(SEC_WEBSOCKET_KEY).ok_or("Sec-WebSocket-Key is missing")?;
    // The key must be 16 bytes in base64, which is 24 characters.
    if key.len() != 24 {
        return Err("Sec-WebSocket-Key must be 16 bytes in base64");
    }
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes()))
        .map_err(|_| "Sec-WebSocket-Key is invalid")?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    Ok(response)
}

/// Whether a comma-separated header contains `token`, ignoring case.
fn header_has_token(headers: &HeaderMap, name: &axum::http::HeaderName, token: &str) -> bool {
    headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|item| item.trim().eq_ignore_ascii_case(token))
}

fn bearer_token(headers: &HeaderMap) -> Option<String> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_owned())
}

/// Builds an RFC 9457 problem response.
pub(super) fn problem_response(problem: &Problem) -> Response {
    let mut response = Response::new(Body::from(problem.to_json()));
    *response.status_mut() = StatusCode::from_u16(problem.code.status())
        .expect("the list of problem codes holds valid statuses");
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(Problem::MEDIA_TYPE));
    response
}

/// Returns a problem response that asks the client to retry after a second, the shortest non-zero
/// delay that `Retry-After` can express.
pub(super) fn retry_response(code: ProblemCode, detail: &str) -> Response {
    let delay = Duration::from_secs(1);
    let problem = Problem::new(code, detail).with_retry_after(delay);
    let mut response = problem_response(&problem);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(delay.as_secs()));
    response
}
