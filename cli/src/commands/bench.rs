//! `synod bench`: load generators that use real, authenticated client connections.
//!
//! The load generator shares a machine with the servers that it measures, so it is kept lean. It
//! sends frames directly over `transport` connections, bypassing the client library. Each worker
//! thread runs its connections on one single-threaded runtime, and threads share nothing but the
//! measurement window.

mod accounts;
mod arrivals;
mod channel;
mod connect;
mod driver;
mod fanout;
mod feed;
mod history;
mod pacer;
mod rest;
mod search;
mod send;
mod stats;
mod target;
mod text;
mod topology;
mod usage;
mod wire;
mod workers;

pub(crate) use channel::channel;
pub(crate) use connect::connect;
pub(crate) use fanout::fanout;
pub(crate) use history::history;
pub(crate) use send::send;
