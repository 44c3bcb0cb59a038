//! The wall clock trait. It is only used to timestamp proposed entries and for diagnostics; no
//! decision in this crate depends on it. Protocol timers use the async runtime's clock.

/// A source of wall clock time.
pub trait Clock: Send + Sync + 'static {
    /// Returns milliseconds since the Unix epoch. The value may jump; the state machine clamps it.
    fn now_ms(&self) -> u64;

    /// Returns microseconds since the Unix epoch, at the clock's own resolution. Used for
    /// diagnostics.
    fn now_us(&self) -> u64 {
        self.now_ms().saturating_mul(1000)
    }
}
