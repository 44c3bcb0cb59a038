//! Networking for Synod: client connections, node-to-node RPC and outgoing HTTP.
//!
//! - The client side ([`client_listener`], [`dial`], [`http`]) presents QUIC, WebTransport and
//!   WebSocket connections as one type, [`FramedConnection`], which sends and receives whole
//!   frames. Every phase has a timeout and every size a limit.
//! - The peer transport ([`peer`]) carries calls between the nodes of a cluster over mutual TLS.
//! - [`outgoing`] sends requests to third-party servers.
//!
//! This crate treats frames as opaque bytes and does not authenticate users. Malformed input closes
//! the connection with a typed error and never panics. No other product crate depends directly on a
//! TLS stack, a QUIC stack or an HTTP server.

mod admission;
pub mod ca;
pub mod client_listener;
pub mod connection;
pub mod dial;
pub mod error;
mod expiry;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod happy_eyeballs;
pub mod http;
mod memory_budget;
pub mod outgoing;
pub mod peer;
mod public_certificates;
mod reqwest_support;
pub mod tls;
pub mod web_transport_cert;

pub use admission::ConnectionPermit;
pub use client_listener::ConnectionHandler;
pub use connection::{
    CloseReason, Encoding, FrameReader, FrameWriter, FramedConnection, TransportError,
    TransportKind, memory_connection,
};
pub use dial::DialError;
pub use error::{Certainty, Retry};
pub use expiry::expires_at_ms;
pub use memory_budget::{ClientMemory, MemoryReservation};
pub use public_certificates::PublicCertificates;
pub use tls::{ClientTls, ServerIdentity, TlsError};
pub use web_transport_cert::BrowserIdentity;
