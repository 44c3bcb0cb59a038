//! Captures the panics of a run. A node must never panic, and its runtime would swallow most
//! panics.

use std::cell::RefCell;

thread_local! {
    static CAPTURED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Starts capturing the panics of the current thread.
pub(crate) fn start_capturing() {
    CAPTURED.set(Some(Vec::new()));
}

/// Installs a panic hook that records the panics of capturing threads instead of printing them.
pub(crate) fn install_hook() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let was_captured = CAPTURED.try_with(|captured| match &mut *captured.borrow_mut() {
            Some(captured) => {
                captured.push(info.to_string());
                true
            }
            None => false,
        });
        if !was_captured.unwrap_or(false) {
            previous_hook(info);
        }
    }));
}

/// Returns the panics captured since the last call.
pub(crate) fn take_captured() -> Vec<String> {
    CAPTURED.with_borrow_mut(|captured| captured.as_mut().map(std::mem::take).unwrap_or_default())
}
