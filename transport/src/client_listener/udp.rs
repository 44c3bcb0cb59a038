//! The UDP side of the client listener: one QUIC endpoint that dispatches connections by ALPN.
//!
//! `synod/1` is the native protocol. `h3` carries the same framing for browsers, inside a
//! WebTransport session. 0-RTT data is disabled because it can be replayed.

use std::{io, net::UdpSocket, pin::pin, sync::Arc};

use quinn::{
    Connecting, Endpoint, EndpointConfig, RecvStream, SendStream, ServerConfig, TokioRuntime,
    crypto::rustls::{HandshakeData, QuicServerConfig},
};
use tokio::{
    task::yield_now,
    time::{Instant, timeout},
};

use super::{Limits, ListenerState, TaskGuard, count_refusal, web_transport};
use crate::{
    BrowserIdentity, CloseReason, Encoding, FrameReader, FrameWriter, FramedConnection,
    ServerIdentity, TlsError, TransportKind,
    admission::ConnectionPermit,
    connection::{
        KEEPALIVE_TIMEOUT, ReaderKind, WriterKind,
        quic::{
            self,
            session::{WebTransportSession, to_http3_code},
            settings::transport_config,
        },
        stop::StopSignal,
    },
    tls::{ALPN_H3, ALPN_SYNOD},
};

/// Maximum connection attempts queued for the accept loop.
const INCOMING_MAX: usize = 1024;
const _: () = assert!(
    KEEPALIVE_TIMEOUT.as_secs() == 5,
    "presence relies on detecting a dead client within 5 s"
);

pub(super) fn server_config(
    identity: &ServerIdentity,
    browser_identity: &BrowserIdentity,
    limits: &Limits,
) -> Result<ServerConfig, TlsError> {
    let crypto = QuicServerConfig::try_from(identity.quic_config(browser_identity)?)
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config
        .transport_config(Arc::new(transport_config(limits.keepalive_timeout)))
        .max_incoming(INCOMING_MAX)
        .migration(true);
    Ok(config)
}

pub(super) fn endpoint(config: ServerConfig, socket: UdpSocket) -> io::Result<Endpoint> {
    let runtime = Arc::new(TokioRuntime);
    Endpoint::new(EndpointConfig::default(), Some(config), socket, runtime)
}

/// Accepts connections until shutdown. Each handshake completes in its own task.
pub(super) async fn accept(state: Arc<ListenerState>, endpoint: Endpoint) {
    let stop = state.stop.clone();
    let mut stopped = pin!(stop.cancelled());
    loop {
        let incoming = tokio::select! {
            biased;
            () = &mut stopped => return,
            incoming = endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { return };
        let address = incoming.remote_address().ip();
        let validated = incoming.remote_address_validated();
        let needs_retry = !validated && state.admission.is_over_half_full();
        if needs_retry || !state.handshake_limiter.try_acquire(Instant::now(), address, validated) {
            if validated {
                count_refusal("handshakes");
                incoming.refuse();
            } else {
                // Send a Retry packet, which makes the client prove that it owns its address. An
                // attacker who spoofs an address can then neither take a connection slot nor use up
                // the rest of that address's handshake limit.
                let _ = incoming.retry();
            }
            continue;
        }
        let Some(permit) = state.admit(address) else {
            incoming.refuse();
            continue;
        };
        // Accepting a connection signs the handshake response, which blocks the connection runtime
        // for about a millisecond. Yield after each accept, so that a burst of handshakes cannot
        // starve established connections.
        match incoming.accept() {
            Ok(connecting) => {
                state.spawn_connection(|guard| serve_connection(guard, connecting, permit));
            }
            Err(error) => tracing::debug!(%error, %address, "QUIC handshake failed"),
        }
        yield_now().await;
    }
}

async fn serve_connection(guard: TaskGuard, connecting: Connecting, permit: ConnectionPermit) {
    let state = &*guard.state;
    let peer = connecting.remote_address();
    let connecting = timeout(state.limits.handshake_timeout, connecting);
    let connected = tokio::select! {
        biased;
        () = permit.evicted() => None,
        () = state.stop.cancelled() => None,
        connected = connecting => Some(connected),
    };
    let connection = match connected {
        Some(Ok(Ok(connection))) => connection,
        Some(Ok(Err(error))) => return tracing::debug!(%error, %peer, "QUIC handshake failed"),
        Some(Err(_)) => return tracing::debug!(%peer, "QUIC handshake timed out"),
        None => return,
    };
    // The futures are boxed so that the handshake's state does not stay allocated for the life of
    // the connection.
    let code = match alpn_protocol(&connection).as_deref() {
        Some(ALPN_SYNOD) => {
            unless_evicted(&permit, Box::pin(serve_native(state, &connection, &permit)))
                .await
                .code()
                .into()
        }
        Some(ALPN_H3) => to_http3_code(
            unless_evicted(&permit, Box::pin(serve_web_transport(state, &connection, &permit)))
                .await,
        ),
        _ => CloseReason::Protocol.code().into(),
    };
    // A no-op if the handler has already closed the connection.
    connection.close(code, &[]);
    drop(permit);
}

async fn unless_evicted(
    permit: &ConnectionPermit,
    serving: impl Future<Output = CloseReason>,
) -> CloseReason {
    tokio::select! {
        biased;
        () = permit.evicted() => CloseReason::TryAgainLater,
        reason = serving => reason,
    }
}

/// Accepts the single stream of a native connection and runs it as a framed connection.
async fn serve_native(
    state: &ListenerState,
    connection: &quinn::Connection,
    permit: &ConnectionPermit,
) -> CloseReason {
    let accepting = async { connection.accept_bi().await.map_err(|_| CloseReason::Normal) };
    match wait_for_first_stream(state, accepting).await {
        Ok((send, receive)) => run_stream(state, connection, permit, send, receive, None).await,
        Err(reason) => reason,
    }
}

/// Accepts a WebTransport session and runs its single stream as a framed connection.
async fn serve_web_transport(
    state: &ListenerState,
    connection: &quinn::Connection,
    permit: &ConnectionPermit,
) -> CloseReason {
    match wait_for_first_stream(state, Box::pin(web_transport::accept(connection))).await {
        Ok(((send, receive), session)) => {
            run_stream(state, connection, permit, send, receive, Some(session)).await
        }
        Err(reason) => reason,
    }
}

/// Awaits `accepting`, giving up at the first-request timeout or on shutdown.
async fn wait_for_first_stream<T>(
    state: &ListenerState,
    accepting: impl Future<Output = Result<T, CloseReason>>,
) -> Result<T, CloseReason> {
    let accepting = timeout(state.limits.first_request_timeout, accepting);
    match state.stop.run_until_cancelled(accepting).await {
        Some(Ok(accepted)) => accepted,
        Some(Err(_)) => Err(CloseReason::TimedOut),
        None => Err(CloseReason::GoingAway),
    }
}

async fn run_stream(
    state: &ListenerState,
    connection: &quinn::Connection,
    permit: &ConnectionPermit,
    send: SendStream,
    receive: RecvStream,
    session: Option<WebTransportSession>,
) -> CloseReason {
    let kind = if session.is_some() { TransportKind::WebTransport } else { TransportKind::Quic };
    let stop = StopSignal::child_of(&state.stop);
    let (mut reader, mut writer) = quic::new_halves(
        connection.clone(),
        send,
        receive,
        session,
        state.limits.write_timeout,
        stop,
    );
    let memory = state.memory_budget.track(connection.remote_address().ip(), 0);
    reader.set_reservation(memory.buffer_reservation());
    writer.set_reservation(memory.buffer_reservation());
    let framed = FramedConnection {
        reader: FrameReader::new(ReaderKind::Quic(Box::new(reader))),
        writer: FrameWriter::new(WriterKind::Quic(writer)),
        encoding: Encoding::Binary,
        kind,
        peer: Some(connection.remote_address()),
        bearer: None,
        device: None,
        resume_token: None,
        permit: Some(permit.clone()),
        memory,
        http_meter: None,
    };
    state.run_connection(framed).await;
    CloseReason::Normal
}

fn alpn_protocol(connection: &quinn::Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}
