//! Errors from connecting to a node or sending it an HTTP request.

use std::net::SocketAddr;

use crate::{Certainty, Retry, TlsError};

/// An error connecting to a node or sending it an HTTP request. [`DialError::certainty`] says
/// whether a request may have taken effect.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The TLS configuration is invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The connection was refused, or broke during setup.
    #[error("cannot reach {address}: {detail}")]
    Unreachable {
        /// The address that was dialed.
        address: SocketAddr,
        /// The underlying error.
        detail: String,
    },
    /// The server's certificate failed verification.
    #[error("{address} presented an untrusted certificate: {detail}")]
    Untrusted {
        /// The address that was dialed.
        address: SocketAddr,
        /// The TLS error.
        detail: String,
    },
    /// The connection was not established within the timeout.
    #[error("timed out connecting to {address}")]
    TimedOut {
        /// The address that was dialed.
        address: SocketAddr,
    },
    /// The server rejected the WebSocket or WebTransport handshake.
    #[error("the server refused the connection with HTTP status {status}")]
    Refused {
        /// The HTTP status of the response.
        status: u16,
    },
    /// The request could not be built, or the response violates the protocol.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// A request was sent, but the response timed out, was cut short or exceeded the size limit.
    #[error("no complete response: {0}")]
    Interrupted(String),
}

impl DialError {
    /// Returns whether the request may have taken effect. If no connection was established, it
    /// definitely had no effect.
    #[must_use]
    pub fn certainty(&self) -> Certainty {
        match self {
            Self::Interrupted(_) | Self::Protocol(_) => Certainty::Unknown,
            _ => Certainty::Definite,
        }
    }

    /// Returns whether and where to retry.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Tls(_) | Self::Untrusted { .. } | Self::Protocol(_) => Retry::Never,
            Self::Refused { status } if *status < 500 && *status != 429 => Retry::Never,
            _ => Retry::Elsewhere,
        }
    }
}
