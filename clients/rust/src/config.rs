//! Client configuration (node addresses, trusted CAs, timeouts) and session credentials.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use chat::{DeviceId, InstallationId, Timestamp, UserId};
use transport::ClientTls;

use crate::{RestError, TokenCallback};

/// The default for [`Config::send_timeout`].
pub const DEFAULT_SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The default for [`Config::request_timeout`].
pub const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The transport protocol of the client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Transport {
    /// QUIC, with a fallback to WebSocket where UDP is blocked.
    #[default]
    Any,
    /// QUIC only, with the ALPN protocol `synod/1`.
    Quic,
    /// WebSocket with binary frames.
    WebSocket,
    /// WebTransport, as used by browsers.
    WebTransport,
}

/// The settings of a [`Client`](crate::Client). Start from [`Config::new`] and change fields as
/// needed.
#[derive(Debug, Clone)]
pub struct Config {
    /// The client addresses of one or more nodes. Any node can serve any user. They are tried in
    /// order, along with the nodes that the client discovers.
    pub nodes: Vec<SocketAddr>,
    /// The host names from which addresses in `nodes` were resolved. The certificate of such a node
    /// must match its host name; that of any other node must match its IP address.
    pub host_names: BTreeMap<SocketAddr, String>,
    /// Whether to also connect to the addresses that the cluster advertises. If off, only `nodes`
    /// are used. On by default.
    pub discover_nodes: bool,
    /// The PEM-encoded certificates of the CAs that sign the nodes' certificates. No other CA is
    /// trusted.
    pub ca_pem: Vec<u8>,
    /// Whether to trust the CAs of the operating system in place of `ca_pem`. Off by default.
    pub trusts_system_cas: bool,
    /// The transport protocol to connect with.
    pub transport: Transport,
    /// How long to retry a send before it fails with a [`SendError`](crate::SendError). The timeout
    /// restarts whenever a slow transfer makes progress.
    pub send_timeout: Duration,
    /// How long to retry a confirmation, a history read or a REST request. A history read or a REST
    /// response that is making progress on a slow link may take longer.
    pub request_timeout: Duration,
    /// Whether to confirm a message or change as delivered when the application requests the next
    /// item from the [`Inbox`](crate::Inbox). If off, the application must confirm them itself. On
    /// by default.
    pub auto_confirm: bool,
    /// Whether this is the only process that sends as this device. On by default.
    ///
    /// If on, the client numbers its messages itself, and sends several without waiting for their
    /// acknowledgements. If off, another process could use the same numbers. The client then keeps
    /// only one message per conversation in flight.
    pub exclusive_sender: bool,
    /// Whether a node may skip a long backlog of messages in an unencrypted conversation, so that
    /// sends and history reads do not wait behind the backlog.
    ///
    /// The inbox then yields [`ClientEvent::MessagesSkipped`](crate::ClientEvent::MessagesSkipped)
    /// in place of those messages. Off by default, because a bot must see every message.
    pub skip_backlog: bool,
    /// A callback that supplies JWTs from the application's identity provider. It is used instead
    /// of a refresh token.
    ///
    /// It is called by [`login_with_token`](crate::login_with_token), before a token expires, and
    /// after the cluster has rejected a token. The connection stays open across renewals.
    pub token_callback: Option<TokenCallback>,
    /// Identifies this installation, so that [`login_with_token`](crate::login_with_token) signs in
    /// as the same device each time.
    ///
    /// Take the id from `SqliteStore::installation_id`. Without an id, each login is a new device,
    /// which has to join its encrypted conversations again and counts towards the user's limit of
    /// ten sessions.
    pub installation_id: Option<InstallationId>,
}

impl Config {
    /// Returns the default configuration for the given node addresses and PEM-encoded CA
    /// certificates.
    pub fn new(nodes: Vec<SocketAddr>, ca_pem: Vec<u8>) -> Config {
        Config {
            nodes,
            host_names: BTreeMap::new(),
            discover_nodes: true,
            ca_pem,
            trusts_system_cas: false,
            transport: Transport::default(),
            send_timeout: DEFAULT_SEND_TIMEOUT,
            request_timeout: DEFAULT_REQUEST_TIMEOUT,
            auto_confirm: true,
            exclusive_sender: true,
            skip_backlog: false,
            token_callback: None,
            installation_id: None,
        }
    }

    /// Builds the TLS configuration for connections to the nodes.
    ///
    /// # Errors
    /// [`RestError::InvalidConfig`] if the CA certificates are invalid.
    pub fn tls(&self) -> Result<ClientTls, RestError> {
        let tls = if self.trusts_system_cas {
            ClientTls::from_system()
        } else {
            ClientTls::from_ca_pem(&self.ca_pem)
        };
        let tls = tls.map_err(|error| RestError::InvalidConfig(error.to_string()))?;
        Ok(tls.with_hosts(self.host_names.clone()))
    }
}

/// The tokens of one device's session. They allow acting as that device, so keep them secret. The
/// `Debug` output omits them.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The logged-in user.
    pub user: UserId,
    /// The device that the session belongs to.
    pub device: DeviceId,
    /// Authenticates connections and REST requests until it expires.
    pub access_token: String,
    /// Can be exchanged once for a new pair of tokens.
    pub refresh_token: String,
    /// When the access token expires by the cluster's clock, if known.
    pub expires_at: Option<Timestamp>,
    /// The id that tells the cluster which device this is, when the token comes from an external
    /// issuer and names no device itself.
    pub installation_id: Option<InstallationId>,
}

impl Credentials {
    /// Parses a session that the application's backend opened with
    /// `POST /v1/admin/users/{id}/sessions`. The client refreshes its tokens itself.
    ///
    /// # Errors
    /// [`RestError::InvalidResponse`] if `json` is not such a response.
    pub fn from_json(json: &[u8]) -> Result<Credentials, RestError> {
        crate::rest::parse_credentials(json, None)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.user)
            .field("device", &self.device)
            .field("expires_at", &self.expires_at)
            .finish_non_exhaustive()
    }
}
