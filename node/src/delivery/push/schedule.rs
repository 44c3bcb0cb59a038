//! The pusher's timers and retry state. They are kept only in memory; the sweep rediscovers
//! anything that is lost.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use chat::{PushId, UserId};
use tokio::time::Instant;

/// Maximum number of timers. The sweep finds the users whose timers are dropped.
const TIMERS_MAX: usize = 100_000;
/// Maximum number of users with retry state. Users beyond it are retried earlier than their backoff
/// allows.
const RETRY_USERS_MAX: usize = 100_000;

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
    /// Whether the grace period is over at that time, so that pending messages may be pushed.
    pub(super) grace_elapsed: bool,
}

/// The scheduled push jobs.
///
/// Each user has two independent timers: the end of the grace period (`grace_elapsed`), and the
/// next job for any other reason, such as the sweep or a retry. With a single timer, jobs that run
/// more often than the grace period would restart it forever.
#[derive(Default)]
pub(super) struct JobSchedule {
    by_time: BTreeSet<(Instant, TimerKey)>,
    by_timer: HashMap<TimerKey, Instant>,
    retries: HashMap<UserId, UserRetries>,
}

/// A user, and whether this is their grace period timer.
type TimerKey = (UserId, bool);

impl JobSchedule {
    /// Schedules a job, unless the same timer is already set to an earlier time.
    pub(super) fn insert(&mut self, user: UserId, next: NextRun) {
        let timer = (user, next.grace_elapsed);
        match self.by_timer.get(&timer).copied() {
            Some(at) if at <= next.at => return,
            Some(at) => {
                self.by_time.remove(&(at, timer.clone()));
            }
            None if self.by_timer.len() >= TIMERS_MAX => return,
            None => {}
        }
        self.by_time.insert((next.at, timer.clone()));
        self.by_timer.insert(timer, next.at);
    }

    /// Returns when the next job is due.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Removes the next due timer. Returns its user and whether the grace period is over.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(UserId, bool)> {
        if self.next_at()? > now {
            return None;
        }
        let (_, timer) = self.by_time.pop_first()?;
        self.by_timer.remove(&timer);
        Some(timer)
    }

    /// Removes and returns the user's retry state.
    pub(super) fn take_retries(&mut self, user: &UserId) -> UserRetries {
        self.retries.remove(user).unwrap_or_default()
    }

    /// Stores the user's retry state.
    pub(super) fn store_retries(&mut self, user: UserId, retries: UserRetries) {
        if !retries.is_empty() && self.retries.len() < RETRY_USERS_MAX {
            self.retries.insert(user, retries);
        }
    }
}
