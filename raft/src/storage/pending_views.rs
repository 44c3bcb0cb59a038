//! Requests for a view of the state machine at a log index that is not applied yet.
//!
//! Comparing replicas requires each one's state after exactly the same entry. Only the apply loop
//! passes through that state, so callers register here and the apply loop ends its batch at the
//! requested index.

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{AppliedState, RowReader};

/// Maximum pending requests per group. This is enough for the request of one running comparison of
/// replicas, plus abandoned requests whose cancellation has not been noticed yet.
const PENDING_VIEWS_MAX: usize = 4;

/// A consistent view of the rows, with the applied state that it reflects.
pub(crate) type StateView = (AppliedState, Box<dyn RowReader>);

/// Whether and when a view at a requested index is available.
pub(crate) enum ViewAvailability {
    /// The replica is at exactly that index.
    Now(StateView),
    /// The index is not applied yet, and the view will arrive on this channel. The channel is
    /// closed without a view if a snapshot skips past the index.
    Later(oneshot::Receiver<StateView>),
    /// The replica is past that index, or too many requests are pending.
    Never,
}

/// Pending requests, each with its log index. Only used on the group's thread; the lock just makes
/// the type `Sync`.
#[derive(Default)]
pub(crate) struct PendingViews(Mutex<Vec<(u64, oneshot::Sender<StateView>)>>);

impl PendingViews {
    /// Requests a view after the entry at `index`, which is not applied yet. Returns `None` if too
    /// many requests are pending.
    pub(crate) fn register(&self, index: u64) -> Option<oneshot::Receiver<StateView>> {
        let mut pending = self.0.lock();
        pending.retain(|(_, sender)| !sender.is_closed());
        if pending.len() >= PENDING_VIEWS_MAX {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        pending.push((index, sender));
        Some(receiver)
    }

    /// Returns whether a view after exactly this entry was requested.
    pub(crate) fn is_requested(&self, index: u64) -> bool {
        self.0.lock().iter().any(|(at, _)| *at == index)
    }

    /// Removes all requests up to the applied `index`. Returns those for exactly that index and
    /// drops the earlier ones.
    pub(crate) fn take_due(&self, index: u64) -> Vec<oneshot::Sender<StateView>> {
        let mut pending = self.0.lock();
        let (passed, later) = pending.drain(..).partition(|(at, _)| *at <= index);
        *pending = later;
        let passed: Vec<(u64, oneshot::Sender<StateView>)> = passed;
        let due = passed.into_iter().filter(|(at, sender)| *at == index && !sender.is_closed());
        due.map(|(_, sender)| sender).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_skipped_indexes_are_dropped() {
        let pending_views = PendingViews::default();
        let [mut early, mut exact, mut later] =
            [4, 5, 6].map(|index| pending_views.register(index).expect("below the limit"));
        assert!(pending_views.is_requested(5) && !pending_views.is_requested(7));
        assert_eq!(pending_views.take_due(5).len(), 1);
        let closed = |view: &mut oneshot::Receiver<StateView>| {
            matches!(view.try_recv(), Err(oneshot::error::TryRecvError::Closed))
        };
        // The sender of `exact` is closed too: `take_due` returned it, and the test dropped it
        // above without sending a view.
        assert!(closed(&mut early) && closed(&mut exact) && !closed(&mut later));
    }

    #[test]
    fn pending_requests_are_bounded_and_cancelled_ones_do_not_count() {
        let pending_views = PendingViews::default();
        let pending: Vec<_> =
            (0..PENDING_VIEWS_MAX as u64).map(|at| pending_views.register(at)).collect();
        assert!(pending.iter().all(Option::is_some) && pending_views.register(9).is_none());
        drop(pending);
        assert!(pending_views.register(9).is_some());
    }
}
