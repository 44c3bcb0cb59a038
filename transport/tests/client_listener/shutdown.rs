//! Listener shutdown: clients are notified, connections close, and no connection can delay it
//! indefinitely.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use transport::{
    BrowserIdentity, ClientTls, ConnectionHandler, Encoding, ServerIdentity, TransportError,
    ca::CertificateAuthority,
    client_listener::{self, ClientListener, Config, Limits},
    dial,
};

use super::support::{NOW_MS, frames, start, wait_for};

/// Starts a listener with the given handler. Returns it with a client configuration that trusts it.
async fn serve(
    on_connection: ConnectionHandler,
    limits: Limits,
    stop: &CancellationToken,
) -> (ClientListener, ClientTls) {
    let (ca, _) = CertificateAuthority::create("test").unwrap();
    let issued = ca.issue_server_certificate(&[]).unwrap();
    let tls =
        ServerIdentity::from_pem(issued.certificate_pem.as_bytes(), issued.key_pem.as_bytes())
            .unwrap();
    let browsers = BrowserIdentity::generate(NOW_MS).unwrap();
    let listen = "127.0.0.1:0".parse().unwrap();
    let proxies = Default::default();
    let config = Config {
        listen,
        plain_listen: None,
        tls,
        browser_identity: browsers,
        limits,
        proxies,
        meters: None,
        background_runtime: None,
    };
    let handle = client_listener::serve(config, axum::Router::new(), on_connection, stop.clone())
        .await
        .unwrap();
    (handle, ClientTls::from_ca_pem(ca.certificate_pem().as_bytes()).unwrap())
}

#[tokio::test]
async fn shutdown_closes_every_connection_with_going_away() {
    let mut server = start().await;
    let mut connections = vec![
        dial::quic(&server.tls, server.address).await.unwrap(),
        dial::websocket(&server.tls, server.address, Encoding::Text, None).await.unwrap(),
        server.web_transport().await,
    ];
    for conn in &mut connections {
        conn.writer.send(&mut frames(["hello"])).await.unwrap();
        assert_eq!(wait_for("an echo", conn.reader.next()).await.unwrap().unwrap(), "hello");
    }
    server.stop.cancel();
    for conn in &mut connections {
        let end = wait_for("the close", conn.reader.next()).await;
        assert_eq!(end, Err(TransportError::Closed { code: 1001 }));
        assert_eq!(server.next_closed().await, Err(TransportError::ShuttingDown));
    }
    wait_for("the listener to stop", server.handle.stopped()).await;
}

#[tokio::test]
async fn shutdown_is_not_reported_by_try_next_or_after_ignore_stop() {
    for (websocket, ignored) in [(false, false), (false, true), (true, false), (true, true)] {
        let stop = CancellationToken::new();
        let (result_tx, mut results) = mpsc::unbounded_channel();
        let stopping = stop.clone();
        let on_connection: ConnectionHandler = Arc::new(move |mut conn| {
            let results = result_tx.clone();
            let stop = stopping.clone();
            async move {
                conn.reader.next().await.unwrap();
                if ignored {
                    conn.reader.ignore_stop();
                }
                stop.cancel();
                results.send((conn.reader.try_next(), conn.reader.next().now_or_never())).unwrap();
                drop(conn);
            }
            .boxed()
        });
        let (handle, ca) = serve(on_connection, Limits::default(), &stop).await;
        let mut conn = if websocket {
            dial::websocket(&ca, handle.address(), Encoding::Text, None).await.unwrap()
        } else {
            dial::quic(&ca, handle.address()).await.unwrap()
        };
        conn.writer.send(&mut frames(["hello"])).await.unwrap();
        let results = wait_for("the reader's results", results.recv()).await.unwrap();
        assert_eq!(results, (None, (!ignored).then_some(Err(TransportError::ShuttingDown))));
    }
}

#[tokio::test]
async fn stuck_connection_is_aborted_after_the_shutdown_timeout() {
    let (started_tx, mut started) = mpsc::unbounded_channel();
    let on_connection: ConnectionHandler = Arc::new(move |conn| {
        let started = started_tx.clone();
        async move {
            started.send(()).unwrap();
            std::future::pending::<()>().await;
            drop(conn);
        }
        .boxed()
    });
    let limits = Limits { shutdown_timeout: Duration::from_millis(100), ..Limits::default() };
    let stop = CancellationToken::new();
    let (handle, ca) = serve(on_connection, limits, &stop).await;
    let mut quic = dial::quic(&ca, handle.address()).await.unwrap();
    quic.writer.send(&mut frames(["hello"])).await.unwrap();
    let mut websocket = dial::websocket(&ca, handle.address(), Encoding::Text, None).await.unwrap();
    wait_for("both connections", async { (started.recv().await, started.recv().await) }).await;
    stop.cancel();
    wait_for("the listener to stop", handle.stopped()).await;
    let end = wait_for("the disconnect", quic.reader.next()).await;
    assert_eq!(end, Err(TransportError::Closed { code: 1001 }));
    let end = wait_for("the disconnect", websocket.reader.next()).await;
    assert!(matches!(end, Err(TransportError::Lost(_))), "{end:?}");
}

#[tokio::test]
async fn ports_are_released_after_shutdown() {
    let server = start().await;
    let address = server.address;
    server.stop.cancel();
    wait_for("the listener to stop", server.handle.stopped()).await;
    std::net::TcpListener::bind(address).unwrap();
    std::net::UdpSocket::bind(address).unwrap();
}
