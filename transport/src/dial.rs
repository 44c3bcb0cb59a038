//! Client-side connection setup over QUIC, WebTransport or WebSocket.
//!
//! Each function returns the same framed connection type that the server uses. Retrying, resuming
//! and choosing another node are left to the caller.

mod error;
mod quic;
mod tcp;
mod web_transport;
mod websocket;

use std::time::Duration;

pub use self::{
    error::DialError,
    quic::quic,
    web_transport::web_transport,
    websocket::{websocket, websocket_with_keepalive},
};

pub(crate) use self::{quic::QuicEndpoints, tcp::connect, websocket::bearer_header};

/// Timeout for establishing a connection, including all handshakes.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
