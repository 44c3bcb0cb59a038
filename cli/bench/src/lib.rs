//! `synod bench`: load generators that use real, authenticated client connections.
//!
//! The load generator shares a machine with the servers that it measures, so it is kept lean. It
//! sends frames directly over `transport` connections, bypassing the client library. Each worker
//! thread runs its connections on one single-threaded runtime, and threads share nothing but the
//! measurement window.
//!
//! # A run
//!
//! `send`, `fanout`, `channel`, `connect` and `history` are one benchmark each, built from the same
//! parts:
//!
//! 1. `target` finds the nodes, `topology` assigns clients to conversations, and `accounts` creates
//!    the users and groups.
//! 2. `workers` spreads the connections over threads, where a `driver` runs each one. In a closed
//!    loop, the driver sends the next message when a response arrives. In an open loop, the `pacer`
//!    triggers the sends at a fixed rate.
//! 3. After the warm-up, `stats` records latencies and errors, and `usage` the CPU time of the
//!    servers and of the load generator.

mod accounts;
mod args;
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

use common::block_on;
use common::exit::CommandResult;

pub use args::BenchCommand;

/// Runs one benchmark and prints its result.
pub fn run(command: BenchCommand) -> CommandResult {
    match command {
        BenchCommand::Send(args) => block_on(send::send(args)),
        BenchCommand::Fanout(args) => block_on(fanout::fanout(args)),
        BenchCommand::Channel(args) => block_on(channel::channel(args)),
        BenchCommand::Connect(args) => block_on(connect::connect(args)),
        BenchCommand::History(args) => block_on(history::history(args)),
    }
}
