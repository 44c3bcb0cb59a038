//! Shutdown signals for long-running commands. The first Ctrl-C requests a graceful stop, in which
//! a demo still prints its verdict. A second Ctrl-C, SIGTERM or SIGHUP requests an immediate stop.
//! The command cleans up in both cases.

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use crate::exit::Failure;

/// Cancellation tokens for the two kinds of shutdown.
pub struct ShutdownSignals {
    /// Cancelled when a graceful stop is requested.
    pub graceful: CancellationToken,
    /// Cancelled when an immediate stop is requested. This also cancels `graceful`.
    pub immediate: CancellationToken,
    task: JoinHandle<()>,
}

impl ShutdownSignals {
    /// Installs the signal handlers.
    pub fn listen() -> Result<ShutdownSignals, Failure> {
        let listen = |kind: SignalKind| signal(kind).map_err(Failure::internal);
        let interrupt = listen(SignalKind::interrupt())?;
        let terminate = listen(SignalKind::terminate())?;
        let hangup = listen(SignalKind::hangup())?;
        let immediate = CancellationToken::new();
        let graceful = immediate.child_token();
        let task = tokio::spawn(handle_signals(
            interrupt,
            terminate,
            hangup,
            graceful.clone(),
            immediate.clone(),
        ));
        Ok(ShutdownSignals { graceful, immediate, task })
    }
}

impl Drop for ShutdownSignals {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn handle_signals(
    mut interrupt: Signal,
    mut terminate: Signal,
    mut hangup: Signal,
    graceful: CancellationToken,
    immediate: CancellationToken,
) {
    loop {
        tokio::select! {
            _ = interrupt.recv() => if graceful.is_cancelled() {
                immediate.cancel();
            } else {
                graceful.cancel();
            },
            _ = terminate.recv() => immediate.cancel(),
            _ = hangup.recv() => immediate.cancel(),
        }
    }
}
