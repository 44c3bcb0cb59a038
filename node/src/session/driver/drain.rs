//! Moves a connection's client to another node while this node drains.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::super::drain_timer::{DrainStep, DrainWindow};
use super::super::{AddressProvider, NodeAddresses};
use super::Driver;

/// The stop and drain signals of this node, and the addresses that its clients can move to.
pub(in super::super) struct NodeSignals {
    pub(in super::super) node_addresses: NodeAddresses,
    pub(in super::super) address_provider: AddressProvider,
    pub(in super::super) drain: DrainWindow,
    pub(in super::super) stop: CancellationToken,
}

impl Driver {
    /// Schedules `GoAway` at a random time within `window`. `None` cancels it.
    pub(super) fn schedule_drain(&mut self, window: Option<Duration>) {
        self.drain_timer.schedule(window, Instant::now(), self.context.entropy.next_u64());
    }

    /// Sends `GoAway` when it is due, and closes the connection if the client is still there after
    /// the grace period.
    pub(super) fn poll_drain(&mut self, signals: &NodeSignals) {
        let Some(step) = self.drain_timer.take_due(Instant::now()) else { return };
        let (addresses, resume) = ((signals.address_provider)(), self.resume_token());
        match step {
            // There is no other node to move to, so keep serving.
            _ if addresses.is_empty() => {}
            DrainStep::SendGoAway => self.session.handle_drain(addresses, resume),
            DrainStep::Close => self.session.handle_stop(addresses, resume),
        }
    }
}
