//! Hints for the pusher, derived from shard events: which users have push registrations, and which
//! of them just received a message.
//!
//! The listener runs on the Raft threads and never waits. A new-message hint may be lost; the sweep
//! then finds the message. Every replica tracks the registered users, so a new leader already knows
//! them. They are loaded by a table scan at startup, periodically, and after a shard's state is
//! replaced.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chat::{UserEvent, UserId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::shard::state::{ShardEvent, ShardListener};

/// Maximum number of hinted users that the pusher has not taken yet. The sweep finds any others.
const HINTED_USERS_MAX: usize = 16_384;
/// Maximum number of tracked users with registrations, at about 100 bytes each. A node is not
/// designed for more.
const REGISTERED_USERS_MAX: usize = 1 << 20;

#[derive(Default)]
struct Inner {
    registered: RwLock<BTreeSet<UserId>>,
    hinted: Mutex<BTreeSet<UserId>>,
    wake: Notify,
    state_replaced: AtomicBool,
}

/// The users on this node that have push registrations or may need a notification. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct PushHints(Arc<Inner>);

impl PushHints {
    fn handle_event(&self, event: &ShardEvent) {
        match event {
            ShardEvent::Message { message, audience } => {
                let registered = self.0.registered.read();
                let is_recipient = |user: &&UserId| **user != message.sender;
                // Iterate over the smaller set.
                if registered.len() < audience.members.len() {
                    let members =
                        registered.iter().filter(|user| audience.members.contains_key(user));
                    members.filter(is_recipient).for_each(|user| self.add_hint(user));
                } else {
                    let registered =
                        audience.members.keys().filter(|user| registered.contains(*user));
                    registered.filter(is_recipient).for_each(|user| self.add_hint(user));
                }
            }
            ShardEvent::User { user, event: UserEvent::PushAdded { .. } } => {
                self.add_registered(user)
            }
            _ => {}
        }
    }

    /// Records that `user` has registrations. Users stay in the set until the process exits,
    /// because checking one without registrations is cheap.
    pub(super) fn add_registered(&self, user: &UserId) {
        let mut registered = self.0.registered.write();
        if registered.len() < REGISTERED_USERS_MAX {
            registered.insert(user.clone());
        }
    }

    /// Records that `user` may need a notification, and wakes the pusher.
    pub(super) fn add_hint(&self, user: &UserId) {
        let mut hinted = self.0.hinted.lock();
        if hinted.len() < HINTED_USERS_MAX && hinted.insert(user.clone()) {
            self.0.wake.notify_one();
        }
    }

    /// Waits for hints and takes all that are pending. Cancel-safe.
    pub(super) async fn next_hints(&self) -> BTreeSet<UserId> {
        loop {
            let hinted = std::mem::take(&mut *self.0.hinted.lock());
            if !hinted.is_empty() {
                return hinted;
            }
            self.0.wake.notified().await;
        }
    }

    pub(super) fn registered_count(&self) -> usize {
        self.0.registered.read().len()
    }

    /// Returns up to `limit` registered users after `last`, in id order. The Raft threads read this
    /// set for every message, so callers page through it to hold the lock briefly.
    pub(super) fn registered_after(&self, last: Option<&UserId>, limit: usize) -> Vec<UserId> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let registered = self.0.registered.read();
        registered.range::<UserId, _>((from, Bound::Unbounded)).take(limit).cloned().collect()
    }

    /// Returns whether a shard's state was replaced since the last call, which may have changed the
    /// registered users.
    pub(super) fn take_state_replaced(&self) -> bool {
        self.0.state_replaced.swap(false, Ordering::Relaxed)
    }
}

impl ShardListener for PushHints {
    fn on_events(&self, events: &[ShardEvent]) {
        events.iter().for_each(|event| self.handle_event(event));
    }

    fn on_state_replaced(&self, _slots: Range<u16>) {
        self.0.state_replaced.store(true, Ordering::Relaxed);
    }
}
