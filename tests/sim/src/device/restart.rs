//! Simulates restarts of a client that has no persistent store.
//!
//! On a restart, the client abandons its unanswered sends and forgets its order numbers (the
//! numbers with which it counts its messages to each conversation). The network still holds some of
//! those sends, and delivers them later.
//!
//! The history that the checkers read does not use the order numbers. It records each message under
//! a separate count of the device's messages, which survives a restart. The `session` check can
//! therefore detect an abandoned send that is stored after a later one.

use chat::{Fingerprint, MessageId};
use proto::frames;

use super::{Device, DeviceContext};
use crate::network::{MS, Time};

/// The node sees the old connection close this long after its last frame.
const CLOSE_DELAY: Time = 200 * MS;

/// A device's numbering state for one conversation, which it loses when it restarts.
#[derive(Debug, Default)]
pub(super) struct Numbering {
    /// The difference between the device's own count of its messages and the order numbers that the
    /// cluster uses for them. `None` until a send is acknowledged.
    skipped: Option<u64>,
    /// The fingerprint of the device's last stored message, as far as the device knows.
    pub(super) last: u64,
}

impl Numbering {
    /// Returns the order number to send for the device's `count`th message. Returns 0 while the
    /// numbering is unknown, which lets the cluster assign the number.
    pub(super) fn order(&self, count: u64) -> u64 {
        self.skipped.map_or(0, |skipped| count.saturating_sub(skipped))
    }

    /// Whether more than one send may be in flight.
    pub(super) fn pipelines(&self) -> bool {
        self.skipped.is_some()
    }

    pub(super) fn on_stored(&mut self, count: u64, id: &str, order: u64) {
        self.skipped.get_or_insert(count.saturating_sub(order));
        self.last = fingerprint(id);
    }

    /// Updates the numbering state from a refusal. Returns whether the device should repeat the
    /// send.
    pub(super) fn on_refused(&mut self, problem: &frames::Problem, is_oldest: bool) -> bool {
        match problem.code.as_str() {
            "wrong_predecessor" => self.last = problem.expected,
            "conflict" | "out_of_order" => self.skipped = self.skipped.filter(|_| !is_oldest),
            _ => return problem.retryable || problem.unknown,
        }
        true
    }
}

pub(super) fn fingerprint(id: &str) -> u64 {
    Fingerprint::from_id(&MessageId::parse(id).expect("a valid id")).0
}

/// The next step towards a restart.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Restart {
    #[default]
    Unscheduled,
    /// The network starts to hold back the device's frames at this time.
    StallAt(Time),
    /// The device restarts at `at`. The frames that the network has held back arrive at `released`.
    Due { at: Time, released: Time },
}

impl Device {
    /// Restarts the device every few seconds, if the run's random settings enable restarts.
    pub(super) fn restart_when_due(&mut self, ctx: &mut DeviceContext<'_>) {
        let is_drawn = ctx.settings.restarts && !self.overrides.scripted_restarts;
        if !is_drawn || !ctx.workload_active || self.is_second_connection() {
            return;
        }
        let now = ctx.now;
        self.restart = match self.restart {
            Restart::Unscheduled => Restart::StallAt(now + self.rng.between(100, 4000) * MS),
            Restart::StallAt(at) if now >= at => {
                let at = now + self.rng.between(20, 800) * MS;
                let released = at + self.rng.between(20, 800) * MS;
                ctx.network.stall(self.index, self.node(), released);
                Restart::Due { at, released }
            }
            Restart::Due { at, released } if now >= at => {
                self.restart(released, ctx);
                Restart::Unscheduled
            }
            waiting => waiting,
        };
    }

    /// Restarts the device now. The frames that it has already sent arrive by the time `released`.
    pub(crate) fn restart(&mut self, released: Time, ctx: &mut DeviceContext<'_>) {
        ctx.network.stall(self.index, self.node(), released + CLOSE_DELAY);
        self.disconnect(ctx);
        for lane in self.lanes.iter_mut().filter(|lane| lane.numbering.is_some()) {
            lane.abandon_all(self.device_ref, ctx.now, ctx.run_log);
            lane.numbering = Some(Numbering::default());
        }
    }
}
