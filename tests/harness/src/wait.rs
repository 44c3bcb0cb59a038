//! Waits for conditions, with deadlines.

use std::time::{Duration, Instant};

/// How long a test waits for a condition, allowing for a loaded machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(90);
/// The initial pause between two checks of a condition.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);

/// How long and how often a condition is checked.
#[derive(Debug, Clone, Copy)]
pub struct Polling {
    /// When to give up.
    pub timeout: Duration,
    /// The pause between two checks grows to this during a long wait.
    pub interval_max: Duration,
}

impl Polling {
    /// The polling settings for tests. The interval grows large during a long wait, because many
    /// conditions start a process each time they are checked.
    pub const TEST: Self = Self { timeout: TEST_TIMEOUT, interval_max: Duration::from_millis(500) };
    /// The polling settings for measurement runs. The timeout is long because these runs store
    /// gigabytes. The interval is short because they report how long they waited.
    pub const MEASUREMENT: Self =
        Self { timeout: Duration::from_secs(300), interval_max: Duration::from_millis(100) };

    /// Polls `condition` until it is true, retrying on errors.
    ///
    /// # Errors
    /// After the timeout, returns a message with `what` and the last error.
    pub fn until(
        self,
        what: &str,
        mut condition: impl FnMut() -> Result<bool, String>,
    ) -> Result<(), String> {
        let started = Instant::now();
        let mut error = String::new();
        loop {
            match condition() {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(reason) => error = format!(": {reason}"),
            }
            let waited = started.elapsed();
            if waited >= self.timeout {
                return Err(format!("timed out waiting until {what}{error}"));
            }
            std::thread::sleep((waited / 8).clamp(POLL_INTERVAL_MIN, self.interval_max));
        }
    }
}

/// Polls until `condition` holds. Panics with `description` after [`TEST_TIMEOUT`].
pub fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    Polling::TEST.until(description, || Ok(condition())).unwrap_or_else(|error| panic!("{error}"));
}
