//! Chooses the transport for each connection, and saves the tokens when they are renewed.
//!
//! - In the foreground, the client tries both QUIC and WebSocket, and QUIC has a head start.
//! - If QUIC fails but WebSocket works, the client concludes that UDP is blocked. It then uses
//!   WebSocket at once, for an hour or until the network changes. This is remembered across
//!   restarts.
//! - In the background, the connection is a WebSocket that is pinged rarely. A QUIC connection
//!   cannot be pinged that rarely: a node sets the keep-alive interval before it knows the client,
//!   and routers forget an idle UDP flow after 30 s.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use tokio_util::sync::CancellationToken;
use transport::dial::websocket_with_keepalive;
use transport::{DialError, Encoding, FramedConnection, KeepAlive, TransportKind};

use super::session::Session;
use super::shared::Shared;
use super::{ConnectionState, TransportInUse};
use crate::connector::{NetworkConnector, QUIC_HEAD_START};
use crate::rest::RestClient;
use crate::{Connector, Credentials, RestError, entropy};

/// How long the client does not try QUIC after finding that UDP is blocked.
const UDP_BLOCKED_FOR: Duration = Duration::from_secs(3600);

type Dial = Result<FramedConnection, DialError>;

#[derive(Clone)]
pub(super) struct Network {
    pub(super) shared: Weak<Shared>,
    pub(super) session: Arc<Session>,
    pub(super) rest: RestClient,
    /// Resolves host names, and passes the current node addresses to `rest`.
    pub(super) directory: NetworkConnector,
    pub(super) cancel: CancellationToken,
}

impl Network {
    async fn connect(self, node: SocketAddr) -> Dial {
        let blocked_for_ms = self
            .session
            .read(|file| file.udp_blocked_until_ms.saturating_sub(entropy::unix_time_ms()));
        // The block is never set for longer than `UDP_BLOCKED_FOR`. If more time than that remains,
        // the clock must have been set back, so ignore the block.
        let is_udp_blocked = (1..=UDP_BLOCKED_FOR.as_millis()).contains(&blocked_for_ms.into());
        let connection = if self.session.is_in_background() {
            self.websocket(node, KeepAlive::Slow).await?
        } else if is_udp_blocked {
            self.websocket(node, KeepAlive::Fast).await?
        } else {
            self.race(node).await?
        };
        if let Some(shared) = self.shared.upgrade() {
            let is_quic = connection.kind == TransportKind::Quic;
            shared.activity.lock().transport =
                if is_quic { TransportInUse::Quic } else { TransportInUse::WebSocket };
        }
        Ok(connection)
    }

    /// Opens a WebSocket. If that fails, the client is reported as offline at once, without waiting
    /// for a QUIC attempt, which could only fail by timing out.
    async fn websocket(&self, node: SocketAddr, keepalive: KeepAlive) -> Dial {
        let tls = self.rest.http().tls();
        let dialled = websocket_with_keepalive(tls, node, Encoding::Binary, None, keepalive).await;
        if let (Err(error), Some(shared)) = (&dialled, self.shared.upgrade()) {
            let offline = ConnectionState::Offline { reason: error.to_string() };
            shared.set_connection(offline, |old| *old == ConnectionState::Connecting);
        }
        dialled
    }

    async fn race(&self, node: SocketAddr) -> Dial {
        let tls = self.rest.http().tls().clone();
        let quic = Box::pin(async move { transport::dial::quic(&tls, node).await });
        let websocket = Box::pin(async {
            tokio::time::sleep(QUIC_HEAD_START).await;
            self.websocket(node, KeepAlive::Fast).await
        });
        match select(quic, websocket).await {
            Either::Left((Ok(connection), _)) => Ok(connection),
            Either::Left((Err(_), websocket)) => {
                let connection = websocket.await?;
                remember_blocked_udp(&self.session).await;
                Ok(connection)
            }
            Either::Right((Err(error), quic)) => quic.await.map_err(|_| error),
            Either::Right((Ok(connection), quic)) => {
                // WebSocket can also win the race because a single packet was lost. So let the QUIC
                // attempt run to its end before concluding that UDP is blocked.
                let session = self.session.clone();
                tokio::spawn(self.cancel.clone().run_until_cancelled_owned(async move {
                    if quic.await.is_err() {
                        remember_blocked_udp(&session).await;
                    }
                }));
                Ok(connection)
            }
        }
    }
}

async fn remember_blocked_udp(session: &Arc<Session>) {
    let until_ms = entropy::unix_time_ms() + UDP_BLOCKED_FOR.as_secs() * 1000;
    session.change(|file| file.udp_blocked_until_ms = until_ms);
    // Ignore a failure to save. The next start then discovers again that UDP is blocked.
    let _ = session.save().await;
}

impl Connector for Network {
    fn dial(&self, node: SocketAddr) -> BoxFuture<'static, Dial> {
        Box::pin(self.clone().connect(node))
    }

    /// Renews the tokens, and saves the new ones before they are used.
    ///
    /// If they were used first, a crash could make the client restart with the old refresh token.
    /// The cluster ends the session if an old refresh token is used after its successor has been.
    fn refresh(&self, old: Credentials) -> BoxFuture<'static, Result<Credentials, RestError>> {
        let Network { session, rest, .. } = self.clone();
        Box::pin(async move {
            let new = session.renew(&rest, &old).await?;
            session.set_credentials(Some(new.clone()));
            session.save().await.map_err(|error| RestError::Unavailable(error.to_string()))?;
            Ok(new)
        })
    }

    fn resolve(&self, addresses: Vec<String>) -> BoxFuture<'static, Vec<SocketAddr>> {
        self.directory.resolve(addresses)
    }

    fn set_nodes(&self, nodes: &[SocketAddr]) {
        self.directory.set_nodes(nodes);
    }
}
