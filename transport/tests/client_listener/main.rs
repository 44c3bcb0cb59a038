//! Integration tests of the client listener over loopback sockets: all transports, REST, abuse,
//! timeouts and shutdown.
//!
//! Each test starts its own listener on a free port. Tests wait for conditions under one generous
//! timeout, and none asserts on elapsed time.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    missing_docs,
    reason = "tests use real time and panic on the first failure"
)]

mod abuse;
mod browsers;
mod connections;
mod insecure_verifier;
mod rest;
mod shutdown;
mod support;
mod timeouts;
