//! What the commands of `synod`, the demo and the benchmarks have in common.
//!
//! A command is a function from its arguments to an [`exit::CommandResult`]. It works in three
//! steps:
//!
//! 1. It finds its cluster. The options in [`args`] either name a [`context`], which is a saved
//!    cluster profile, or give each [`address`] directly. A command can also reach a node on this
//!    machine through the node's [`operations`] port. [`node_config`] finds that port in the node's
//!    configuration, and [`scrape`] parses the metrics that the port serves.
//! 2. It does its work. Async work runs inside [`block_on`]. A long-running command listens for
//!    [`signals`].
//! 3. It prints the result through [`output`], and makes untrusted text safe to print with
//!    [`style`]. An error is an [`exit::Failure`], whose exit code tells a script whether to retry.

pub mod address;
pub mod args;
pub mod context;
pub mod exit;
pub mod node_config;
pub mod operations;
pub mod output;
pub mod random;
pub mod scrape;
pub mod signals;
pub mod style;

use exit::{CommandResult, Failure};

/// Worker threads for commands other than `start`, which builds its own runtime.
const COMMAND_THREADS: usize = 2;

/// Runs an async command to completion on a new runtime.
pub fn block_on(command: impl Future<Output = CommandResult>) -> CommandResult {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(COMMAND_THREADS)
        .enable_all()
        .build()
        .map_err(|e| Failure::internal(format!("cannot start the async runtime: {e}")))?;
    let outcome = runtime.block_on(command);
    // Do not let unfinished background tasks delay the exit.
    runtime.shutdown_background();
    outcome
}
