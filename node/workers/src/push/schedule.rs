//! The pusher's timers and retry state. They are kept only in memory; a scan rediscovers the users
//! who need them.

use std::collections::BTreeMap;

use chat::{PushId, UserId};
use shard::work_queue::SlotKey;
use tokio::time::Instant;

/// The retry state of a registration's oldest outstanding notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RetryState {
    /// The notification's number within the registration.
    pub(super) number: u64,
    pub(super) attempts: u32,
    pub(super) due: Instant,
}

/// The retry state of each of one user's registrations.
pub(super) type UserRetries = BTreeMap<PushId, RetryState>;

/// When to run the next job for a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NextRun {
    pub(super) at: Instant,
    /// Whether the grace period is over at the time `at`. A message is pushed only after it has
    /// stayed undelivered for the grace period.
    pub(super) grace_elapsed: bool,
}

/// One of the two independent timers that the push worker keeps for a user.
///
/// The timer with `grace_elapsed` set fires at the end of the grace period. The other timer starts
/// the next job that runs for any other reason, such as a retry.
///
/// A single timer would not work. If jobs ran more often than the grace period, each of them would
/// restart that period, and it would never end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timer {
    pub(super) user: UserId,
    pub(super) grace_elapsed: bool,
}

impl SlotKey for Timer {
    fn slot(&self) -> u16 {
        self.user.slot()
    }
}
