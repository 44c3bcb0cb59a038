//! Holds committed entries back from the state machine while its replica is repaired.
//!
//! Entries are held back for two reasons:
//!
//! - An entry needs a row that is damaged. The replica is then *stalled*.
//! - A repair is comparing rows with another replica, so the rows must not change. The repair sets
//!   a *limit* on the index that may be applied.
//!
//! In both cases the replica goes on voting and storing entries, so the group keeps its quorum.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// How often a stalled replica retries its entries.
///
/// The replica has to poll. Damage to a file often turns out not to have destroyed any row. No
/// repair follows in that case, so nothing else would wake the replica.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct ApplyGate(watch::Sender<GateState>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct GateState {
    /// During a repair, the first index that must not be applied.
    pub(crate) limit: Option<u64>,
    /// Whether applying the next entry failed on a damaged row.
    pub(crate) is_stalled: bool,
    /// Whether the group has no other replica, so that no repair is possible.
    pub(crate) is_sole_replica: bool,
    /// Whether the group is stopping, so that held entries will never be applied.
    pub(crate) is_stopped: bool,
}

impl GateState {
    pub(crate) fn admits(&self, index: u64) -> bool {
        self.limit.is_none_or(|limit| index < limit)
    }
}

impl ApplyGate {
    pub(crate) fn state(&self) -> GateState {
        *self.0.borrow()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut GateState)) {
        self.0.send_if_modified(|state| {
            let before = *state;
            change(state);
            *state != before
        });
    }

    /// Returns whether the replica is stalled or being repaired, and so should not lead.
    pub(crate) fn is_closed(&self) -> bool {
        let state = self.state();
        state.is_stalled || state.limit.is_some()
    }

    /// Waits until it is worth trying to apply the entry at `index` again.
    pub(crate) async fn wait_for_retry(&self, index: u64) {
        let may_apply =
            |state: &GateState| state.is_stopped || (state.admits(index) && !state.is_stalled);
        let _ = timeout(RETRY_INTERVAL, self.wait_for(may_apply)).await;
    }

    pub(crate) async fn wait_for(&self, condition: impl FnMut(&GateState) -> bool) {
        // `self` owns the sender, so the wait cannot fail.
        let _ = self.0.subscribe().wait_for(condition).await;
    }
}
