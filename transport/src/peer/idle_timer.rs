//! An idle timer that is cheap enough for busy streams.
//!
//! Recording activity only stores a timestamp. The underlying tokio timer is not reset then, but
//! only when it fires.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use proto::peer::{Batch, Heartbeat, Packet, packet::Kind};
use tokio::time::{Instant, Sleep};

/// Fires after one period without activity.
pub(super) struct IdleTimer {
    started: Instant,
    last_activity: Instant,
    period: Duration,
    sleep: Pin<Box<Sleep>>,
}

impl IdleTimer {
    pub(super) fn new(period: Duration) -> IdleTimer {
        let now = Instant::now();
        let sleep = Box::pin(tokio::time::sleep_until(now + period));
        IdleTimer { started: now, last_activity: now, period, sleep }
    }

    /// Restarts the period.
    pub(super) fn record_activity(&mut self) {
        self.last_activity = Instant::now();
    }

    /// Ready when a period has passed without activity.
    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            std::task::ready!(self.sleep.as_mut().poll(cx));
            let due = self.last_activity + self.period;
            let now = Instant::now();
            if due <= now {
                self.last_activity = now;
                self.sleep.as_mut().reset(now + self.period);
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(due);
        }
    }

    /// Yields a heartbeat batch when a period has passed without activity.
    pub(super) fn poll_heartbeat(&mut self, cx: &mut Context<'_>) -> Poll<Batch> {
        std::task::ready!(self.poll_expired(cx));
        let at_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let heartbeat = Packet { call_id: 0, kind: Some(Kind::Heartbeat(Heartbeat { at_ms })) };
        Poll::Ready(Batch { packets: vec![heartbeat], ..Batch::default() })
    }
}
