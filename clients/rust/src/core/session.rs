//! Tracks the session's tokens: when to refresh them, and whether they can be used to connect. The
//! driver performs the refresh.

use std::time::Duration;

use super::limits::{BACKOFF_MAX, REFRESH_INTERVAL_MIN, REFRESH_MARGIN_MAX};
use crate::Credentials;

#[derive(Debug)]
pub(super) struct Session {
    credentials: Credentials,
    /// The local time of the last `Welcome`, and the cluster time that it reported, in Unix
    /// milliseconds.
    cluster_time: Option<(Duration, u64)>,
    /// When to refresh the access token. Known once a node has reported the cluster time.
    refresh_at: Option<Duration>,
    refresh_state: RefreshState,
    /// Whether a node rejected the current token. If so, the client dials no node until the token
    /// is refreshed.
    rejected: bool,
    /// When the current token replaced the previous one.
    replaced_at: Duration,
    /// Whether the current token replaced a rejected one and has not been accepted by any node yet.
    unproven: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RefreshState {
    /// Waiting until a refresh is due.
    Idle,
    InFlight,
    /// The refresh failed and is retried at this time.
    Backoff(Duration),
}

/// What to do when a node rejects the access token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RejectionAction {
    /// Refresh it now.
    Refresh,
    /// Do nothing for now. Either a refresh is in progress, or the node may have rejected the
    /// previous token and not the current one.
    Wait,
    /// A token was rejected and refreshed, and the new token was rejected too. The session is over.
    EndSession,
}

impl Session {
    pub(super) fn new(credentials: Credentials) -> Session {
        Session {
            credentials,
            cluster_time: None,
            refresh_at: None,
            refresh_state: RefreshState::Idle,
            rejected: false,
            replaced_at: Duration::ZERO,
            unproven: false,
        }
    }

    pub(super) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Whether a connection attempt with the current token can succeed.
    pub(super) fn may_dial(&self) -> bool {
        !self.rejected
    }

    /// Notes that a node accepted the token and reported the cluster time.
    pub(super) fn on_accepted(&mut self, now: Duration, at_ms: u64) {
        self.unproven = false;
        self.cluster_time = Some((now, at_ms));
        self.refresh_at = self.due_at(now);
    }

    /// Returns when to refresh the current token, based on the last reported cluster time.
    fn due_at(&self, now: Duration) -> Option<Duration> {
        let (synced_at, at_ms) = self.cluster_time?;
        let expires_at = self.credentials.expires_at?;
        let valid_for = Duration::from_millis(expires_at.0.saturating_sub(at_ms));
        let left = (synced_at + valid_for).saturating_sub(now);
        Some(now + left - (left / 4).min(REFRESH_MARGIN_MAX))
    }

    /// Handles the rejection of the token on a connection that was started at `started_at`.
    pub(super) fn on_rejected(&mut self, started_at: Duration) -> RejectionAction {
        // If the connection was started before the token was last replaced, the rejection may be
        // about the previous token. It then says nothing about the current token.
        if started_at < self.replaced_at {
            return RejectionAction::Wait;
        }
        if self.unproven {
            return RejectionAction::EndSession;
        }
        self.rejected = true;
        match self.refresh_state {
            RefreshState::InFlight | RefreshState::Backoff(_) => RejectionAction::Wait,
            RefreshState::Idle => {
                self.refresh_state = RefreshState::InFlight;
                RejectionAction::Refresh
            }
        }
    }

    pub(super) fn on_refreshed(&mut self, now: Duration, credentials: Credentials) {
        self.credentials = credentials;
        self.refresh_state = RefreshState::Idle;
        // Schedule the next refresh now. Normally a `Welcome` schedules it, but a connection can
        // last for days without another `Welcome`.
        self.refresh_at = self.due_at(now).map(|at| at.max(now + REFRESH_INTERVAL_MIN));
        self.unproven = std::mem::take(&mut self.rejected);
        self.replaced_at = now;
    }

    /// Schedules a retry after a transient refresh error.
    pub(super) fn on_refresh_failed(&mut self, now: Duration) {
        self.refresh_state = RefreshState::Backoff(now + BACKOFF_MAX);
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        match self.refresh_state {
            RefreshState::Idle => self.refresh_at,
            RefreshState::Backoff(until) => Some(until),
            RefreshState::InFlight => None,
        }
    }

    /// Marks a refresh as in flight and returns true, provided that `token` is the current token
    /// and no refresh is under way.
    pub(super) fn start_refresh_of(&mut self, token: &str) -> bool {
        let starts =
            self.refresh_state == RefreshState::Idle && self.credentials.access_token == token;
        if starts {
            self.refresh_state = RefreshState::InFlight;
        }
        starts
    }

    /// If a refresh is due, marks it as in flight and returns true. Later calls return false until
    /// the next refresh is due.
    pub(super) fn start_refresh_if_due(&mut self, now: Duration) -> bool {
        let due = self.timeout().is_some_and(|at| at <= now);
        if due {
            self.refresh_state = RefreshState::InFlight;
        }
        due
    }
}
