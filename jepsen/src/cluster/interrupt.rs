//! Turns Ctrl-C and SIGTERM into a flag that the nemesis polls, so that the cluster is torn down
//! cleanly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};

use super::error::{ErrorContext as _, HarnessError};

/// Installs handlers for Ctrl-C and SIGTERM that set the returned flag instead of terminating the
/// process.
///
/// # Errors
/// If the handlers cannot be installed.
#[expect(clippy::disallowed_methods, reason = "signals are handled on a dedicated thread")]
pub fn install_interrupt_flag() -> Result<Arc<AtomicBool>, HarnessError> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&interrupted);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("starting a runtime for signals")?;
    let (mut interrupt, mut terminate) = runtime
        .block_on(async {
            Ok::<_, std::io::Error>((
                signal(SignalKind::interrupt())?,
                signal(SignalKind::terminate())?,
            ))
        })
        .context("listening for signals")?;
    std::thread::spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                flag.store(true, Ordering::Relaxed);
            }
        });
    });
    Ok(interrupted)
}
