//! Tracks the users whose presence is watched, and when to send that list again.
//!
//! A node that is at one of its limits drops entries from the list, and does not restore them when
//! it has capacity again. The client therefore repeats the list until no entry is refused.

use std::time::Duration;

use chat::UserId;

use super::backoff::Jitter;
use super::limits::{WATCH_RETRY_INITIAL, WATCH_RETRY_MAX};

#[derive(Debug, Default)]
pub(super) struct WatchList {
    /// `None` until the application sets a list.
    users: Option<Vec<UserId>>,
    retry_at: Option<Duration>,
    /// How often the list was refused on this connection.
    refusals: u32,
}

impl WatchList {
    pub(super) fn set(&mut self, users: Vec<UserId>) {
        self.users = Some(users);
    }

    /// Returns the list to send now, and cancels any pending retry.
    pub(super) fn start_sending(&mut self) -> Option<&[UserId]> {
        self.retry_at = None;
        self.users.as_deref()
    }

    pub(super) fn reset_backoff(&mut self) {
        self.refusals = 0;
    }

    /// Schedules another attempt to send the list, after the node refused some of its entries.
    ///
    /// Does nothing if a retry is already pending, because a node can spread its refusals for one
    /// list over several frames.
    pub(super) fn on_refused(&mut self, now: Duration, jitter: &mut Jitter) {
        if self.retry_at.is_none() {
            let doubled = WATCH_RETRY_INITIAL.saturating_mul(2_u32.saturating_pow(self.refusals));
            self.retry_at = Some(now + jitter.randomize(doubled.min(WATCH_RETRY_MAX)));
            self.refusals = self.refusals.saturating_add(1);
        }
    }

    /// Returns when the list is to be sent again.
    pub(super) fn retry_at(&self) -> Option<Duration> {
        self.retry_at
    }
}
