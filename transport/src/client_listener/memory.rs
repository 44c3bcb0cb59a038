//! Serves plain HTTP and WebSocket on in-memory streams, for nodes that run in virtual time. Only
//! the socket is replaced: all layers above it use the same code as for TCP.

use std::{io, net::SocketAddr, sync::Arc};

use axum::{Router, serve::Listener};
use tokio::{io::DuplexStream, sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use super::tcp::{self, TcpConnection};
use super::{
    ConnectionHandler, ConnectionMeters, Limits, ListenerState, TrustedProxies, websocket_upgrade,
};

/// The in-memory counterpart of a listening socket.
#[derive(Debug)]
pub struct MemoryListener {
    /// The address at which clients find this listener.
    pub address: SocketAddr,
    /// The server's end of each new connection, and the client's address.
    pub incoming: mpsc::UnboundedReceiver<(DuplexStream, SocketAddr)>,
}

impl Listener for MemoryListener {
    type Io = DuplexStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (DuplexStream, SocketAddr) {
        match self.incoming.recv().await {
            Some(accepted) => accepted,
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// Serves `listener` as [`serve`](super::serve) serves its plain HTTP port, except that it reads no
/// PROXY header. Returns once `stop` is cancelled and the connections have ended.
pub async fn serve_in_memory(
    mut listener: MemoryListener,
    limits: Limits,
    proxies: TrustedProxies,
    meters: Arc<dyn ConnectionMeters>,
    router: Router,
    on_connection: ConnectionHandler,
    stop: CancellationToken,
) {
    let state = Arc::new(ListenerState::new(limits, proxies, Some(meters), on_connection, stop));
    let router = websocket_upgrade::add_route(router, &state);
    while let Some((stream, peer)) = state.stop.run_until_cancelled(listener.accept()).await {
        let Some(permit) = state.admit(peer.ip()) else { continue };
        let connection = Arc::new(TcpConnection::new(peer, permit));
        state.tasks.spawn(tcp::serve(Arc::clone(&state), connection, stream, router.clone()));
    }
    drop(listener);
    state.tasks.close();
    let _ = timeout(state.limits.shutdown_timeout, state.tasks.wait()).await;
    state.connection_tasks.abort_all();
}
