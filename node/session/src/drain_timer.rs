//! Schedules when a connection's client is asked to move to another node, and when the connection
//! is closed, while this node is draining.
//!
//! Each client is asked to move at a random time within the drain window, so that the other nodes
//! are not hit by all of them at once. The connection is closed if it is still open after a grace
//! period.

use std::time::Duration;

use runtime::timing::DRAIN_GRACE_PERIOD;
use tokio::sync::watch;
use tokio::time::Instant;

/// The time over which this node's clients are to be moved away. `None` while the node is not
/// draining.
pub(crate) type DrainWindow = watch::Receiver<Option<Duration>>;

/// The next step of draining a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DrainStep {
    /// Ask the client to move, and keep serving it meanwhile.
    SendGoAway,
    /// Close the connection: the grace period has passed.
    Close,
}

/// The drain schedule of one connection.
#[derive(Debug, Default)]
pub(crate) struct DrainTimer {
    next: Option<(Instant, DrainStep)>,
}

impl DrainTimer {
    /// Schedules `GoAway` at a time within `window` that `random` selects. `None` cancels the
    /// drain.
    pub(crate) fn schedule(&mut self, window: Option<Duration>, now: Instant, random: u64) {
        self.next = window.map(|window| {
            let offset_ms = random % (u64::try_from(window.as_millis()).unwrap_or(u64::MAX).max(1));
            (now + Duration::from_millis(offset_ms), DrainStep::SendGoAway)
        });
    }

    /// Returns when the next step is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.next.map(|(at, _)| at)
    }

    /// Returns the step that is due, if any, and schedules the one after it.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<DrainStep> {
        let (_, step) = self.next.filter(|(at, _)| *at <= now)?;
        self.next = match step {
            DrainStep::SendGoAway => Some((now + DRAIN_GRACE_PERIOD, DrainStep::Close)),
            DrainStep::Close => None,
        };
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_away_is_spread_over_window_and_close_follows_grace_period() {
        let now = Instant::now();
        let window = Duration::from_secs(20);
        let delay = |random: u64| {
            let mut timer = DrainTimer::default();
            timer.schedule(Some(window), now, random);
            timer.deadline().expect("a step is scheduled") - now
        };
        let mut seconds = [0; 20];
        for random in 0..2_000u64 {
            seconds[delay(random.wrapping_mul(0x9e37_79b9_7f4a_7c15)).as_secs() as usize] += 1;
        }
        assert!(seconds.iter().all(|count| (50..200).contains(count)), "{seconds:?}");
        let mut timer = DrainTimer::default();
        timer.schedule(Some(window), now, 3_000);
        let at = timer.deadline().expect("a step is scheduled");
        assert_eq!(timer.take_due(at - Duration::from_millis(1)), None);
        assert_eq!(timer.take_due(at), Some(DrainStep::SendGoAway));
        assert_eq!(timer.take_due(at), None, "GoAway is sent once");
        assert_eq!(timer.take_due(at + DRAIN_GRACE_PERIOD), Some(DrainStep::Close));
        assert_eq!(timer.deadline(), None);
        timer.schedule(Some(window), now, 1);
        timer.schedule(None, now, 1);
        assert_eq!(timer.deadline(), None, "the drain was cancelled");
    }
}
