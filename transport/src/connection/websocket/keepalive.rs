//! WebSocket keep-alive: when to ping an idle peer, when to time it out, and how many pings to
//! accept.
//!
//! The server pings when it has received nothing for two fifths of the timeout, and repeats at that
//! interval. After the full timeout it reports the client as silent, so that presence shows the
//! client as offline. It closes the connection only after [`SERVER_GRACE_TIMEOUTS`] further
//! timeouts, because the ping may be queued behind a large frame on a slow link.
//!
//! A client pings after three fifths of the timeout, which happens only if the server's ping is
//! late. It closes the connection after one timeout, because it can use another node.
//!
//! Times come from the tokio clock. Ping times are rounded down to a time grid that all connections
//! of a thread share, so that one wakeup serves many idle connections. A ping may therefore go out
//! up to a tenth of its interval early.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep_until};

use super::codec::Role;
use crate::TransportError;
use crate::connection::SERVER_GRACE_TIMEOUTS;

/// Maximum pings accepted per interval. Browsers send none, and libraries one every few seconds.
const PINGS_MAX: u32 = 64;

/// Called with `true` when the peer becomes silent, and with `false` when it sends data again.
struct SilenceListener(Box<dyn Fn(bool) + Send>);

impl std::fmt::Debug for SilenceListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SilenceListener")
    }
}

#[derive(Debug)]
pub(super) struct KeepAlive {
    timeout: Duration,
    interval: Duration,
    /// How long a silent peer stays connected.
    grace: Duration,
    is_silent: bool,
    listener: Option<SilenceListener>,
    last_received: Instant,
    /// When the first ping since the last received data was sent.
    unanswered_ping_at: Option<Instant>,
    next_check: Instant,
    pings: u32,
    ping_window_start: Instant,
}

impl KeepAlive {
    pub(super) fn new(role: Role, timeout: Duration, now: Instant) -> Self {
        // With the default timeout of 5 s, the ping interval is 2 s for a server and 3 s for a
        // client.
        let (interval, grace) = match role {
            Role::Server => (timeout * 2 / 5, timeout * SERVER_GRACE_TIMEOUTS),
            Role::Client => (timeout * 3 / 5, Duration::ZERO),
        };
        let next_check = ping_time(now, interval);
        Self {
            timeout,
            interval,
            grace,
            is_silent: false,
            listener: None,
            last_received: now,
            unanswered_ping_at: None,
            next_check,
            pings: 0,
            ping_window_start: now,
        }
    }

    pub(super) fn next_check(&self) -> Instant {
        self.next_check
    }

    /// Records that bytes were received. Any data shows that the peer is alive.
    pub(super) fn record_activity(&mut self) {
        self.last_received = Instant::now();
        self.unanswered_ping_at = None;
        self.set_silent(false);
    }

    pub(super) fn on_silence(&mut self, listener: Box<dyn Fn(bool) + Send>) {
        // Reset the flag, so that if the peer is already silent, the next check reports that to the
        // new listener.
        self.is_silent = false;
        self.listener = Some(SilenceListener(listener));
    }

    pub(super) fn set_silent(&mut self, is_silent: bool) {
        if std::mem::replace(&mut self.is_silent, is_silent) != is_silent
            && let Some(SilenceListener(listener)) = &self.listener
        {
            listener(is_silent);
        }
    }

    /// Counts a ping from the peer, and fails if there are too many.
    pub(super) fn record_ping(&mut self) -> Result<(), TransportError> {
        let now = Instant::now();
        if now - self.ping_window_start > self.interval {
            self.ping_window_start = now;
            self.pings = 0;
        }
        self.pings += 1;
        if self.pings > PINGS_MAX { Err(TransportError::Flood("pings")) } else { Ok(()) }
    }

    /// Returns true if a ping is due, or an error if the peer has timed out. Call it at
    /// `next_check`, after reading all available input.
    ///
    /// A peer never times out before it has been pinged. So if the session itself stalled and did
    /// not read for a while, that does not count against the peer.
    pub(super) fn check(&mut self) -> Result<bool, TransportError> {
        let now = Instant::now();
        let due = ping_time(self.last_received, self.interval);
        if self.unanswered_ping_at.is_none() && now < due {
            self.next_check = due;
            return Ok(false);
        }
        let unanswered_ping_at = *self.unanswered_ping_at.get_or_insert(now);
        let silent_at = (self.last_received + self.timeout)
            .max(unanswered_ping_at + (self.timeout - self.interval));
        self.set_silent(now >= silent_at);
        let deadline = if self.is_silent { silent_at + self.grace } else { silent_at };
        if now >= deadline {
            return Err(TransportError::KeepAliveTimeout);
        }
        self.next_check = ping_time(now, self.interval).min(deadline);
        Ok(true)
    }
}

/// Returns the time for the next ping: `interval` after `since`, rounded down to the time grid that
/// all connections of this thread share.
fn ping_time(since: Instant, interval: Duration) -> Instant {
    thread_local! {
        // The start of the time grid to which ping times are rounded. Each thread has its own grid,
        // because each simulation runs on its own thread with its own paused clock.
        static GRID_START: Instant = Instant::now();
    }
    let latest = since + interval;
    let step_ns = (interval / 10).as_nanos().max(1);
    let elapsed = GRID_START.with(|start| latest.duration_since(*start));
    latest - Duration::from_nanos_u128(elapsed.as_nanos() % step_ns)
}

/// The keep-alive timer of a connection.
#[derive(Debug)]
pub(super) struct Timer(Pin<Box<Sleep>>);

impl Timer {
    pub(super) fn new(at: Instant) -> Self {
        Self(Box::pin(sleep_until(at)))
    }

    pub(super) fn reset(&mut self, at: Instant) {
        self.0.as_mut().reset(at);
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        self.0.as_mut().poll(cx) == Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Sleeps until the next check. Returns its time in seconds since `start`, and its result.
    async fn next_check_result(
        keepalive: &mut KeepAlive,
        start: Instant,
    ) -> (f64, Result<bool, TransportError>) {
        sleep_until(keepalive.next_check()).await;
        ((Instant::now() - start).as_secs_f64().round(), keepalive.check())
    }

    async fn assert_silent_then_closed(keepalive: &mut KeepAlive, start: Instant, silent_at: u32) {
        assert!(!keepalive.is_silent);
        for second in (silent_at..silent_at + 25).step_by(2) {
            assert_eq!(next_check_result(keepalive, start).await, (second.into(), Ok(true)));
            assert!(keepalive.is_silent);
        }
        let closed = ((silent_at + 25).into(), Err(TransportError::KeepAliveTimeout));
        assert_eq!(next_check_result(keepalive, start).await, closed);
    }

    #[tokio::test(start_paused = true)]
    async fn dead_client_is_silent_after_five_seconds_and_times_out_after_thirty() {
        let start = Instant::now();
        let mut keepalive = KeepAlive::new(Role::Server, TIMEOUT, start);
        assert_eq!(next_check_result(&mut keepalive, start).await, (2.0, Ok(true)));
        assert_eq!(next_check_result(&mut keepalive, start).await, (4.0, Ok(true)));
        assert_silent_then_closed(&mut keepalive, start, 5).await;
    }

    #[test]
    fn idle_connections_share_ten_wakeups_per_interval() {
        let start = Instant::now() + Duration::from_secs(86_400);
        let opened = (0..2000).map(|ms| start + Duration::from_millis(ms));
        let pings = opened.map(|at| KeepAlive::new(Role::Server, TIMEOUT, at).next_check());
        assert!((10..=11).contains(&std::collections::BTreeSet::from_iter(pings).len()));
        assert!(ping_time(start, TIMEOUT) <= start + TIMEOUT, "never late");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "each simulation has a thread of its own")]
    fn ping_times_in_virtual_time_do_not_depend_on_earlier_runs() {
        #[tokio::main(flavor = "current_thread", start_paused = true)]
        async fn time_to_first_ping() -> Duration {
            let now = Instant::now();
            KeepAlive::new(Role::Server, TIMEOUT, now).next_check() - now
        }
        let run = || std::thread::spawn(time_to_first_ping).join().expect("no panic");
        assert_eq!(run(), run());
    }

    #[tokio::test(start_paused = true)]
    async fn client_pings_later_but_has_the_same_timeout() {
        let start = Instant::now();
        let mut keepalive = KeepAlive::new(Role::Client, TIMEOUT, start);
        assert_eq!(next_check_result(&mut keepalive, start).await, (3.0, Ok(true)));
        assert_eq!(
            next_check_result(&mut keepalive, start).await,
            (5.0, Err(TransportError::KeepAliveTimeout))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn active_peer_is_never_pinged() {
        let start = Instant::now();
        let mut keepalive = KeepAlive::new(Role::Server, TIMEOUT, start);
        for _ in 0..100 {
            tokio::time::advance(Duration::from_secs(1)).await;
            keepalive.record_activity();
            if keepalive.next_check() <= Instant::now() {
                assert_eq!(keepalive.check(), Ok(false));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn received_data_resets_the_timeout() {
        let start = Instant::now();
        let mut keepalive = KeepAlive::new(Role::Server, TIMEOUT, start);
        assert_eq!(next_check_result(&mut keepalive, start).await, (2.0, Ok(true)));
        tokio::time::advance(Duration::from_secs(1)).await;
        keepalive.record_activity();
        assert_eq!(next_check_result(&mut keepalive, start).await, (4.0, Ok(false)));
        assert_eq!(next_check_result(&mut keepalive, start).await, (5.0, Ok(true)));
        assert_eq!(next_check_result(&mut keepalive, start).await, (7.0, Ok(true)));
        assert_silent_then_closed(&mut keepalive, start, 8).await;
    }

    #[tokio::test(start_paused = true)]
    async fn peer_does_not_time_out_before_it_is_pinged() {
        let start = Instant::now();
        let mut keepalive = KeepAlive::new(Role::Server, TIMEOUT, start);
        // The session was busy elsewhere and did not read for a minute.
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(keepalive.check(), Ok(true));
        assert_eq!(next_check_result(&mut keepalive, start).await, (62.0, Ok(true)));
        assert_silent_then_closed(&mut keepalive, start, 63).await;
    }

    #[tokio::test(start_paused = true)]
    async fn occasional_pings_are_allowed_but_a_flood_is_not() {
        let mut keepalive = KeepAlive::new(Role::Server, TIMEOUT, Instant::now());
        for _ in 0..1000 {
            keepalive.record_ping().unwrap();
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        let flood = (0..1000).find_map(|_| keepalive.record_ping().err());
        assert_eq!(flood, Some(TransportError::Flood("pings")));
    }
}
