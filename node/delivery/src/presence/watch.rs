//! Presence watch lists: a connection names some users, and is told when they go online or offline.
//!
//! The [`WatchRegistry`] holds the lists of all connections on this node. The [`WatchService`] asks
//! the [directory](crate::directory) to watch every contact who is on any of the lists, and passes
//! each presence change to the lists that contain that user. The service does no work while nothing
//! changes.
//!
//! A user may watch only their contacts, which is the same rule as for a single presence query.
//! This is checked when a list is set, and again when a membership or a setting changes. The remote
//! event stream carries those changes to every node that has sessions. Presence updates never delay
//! messages, because each connection has a separate buffer for them, which holds only the latest
//! update per user.

mod lists;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chat::{Seq, UserEvent, UserId};
use parking_lot::{Mutex, MutexGuard};
use proto::ProblemCode;
use shard::state::{ShardEvent, ShardListener};
use tokio::sync::Notify;

pub use service::{WatchService, register_queries};

use super::PresenceStatus;
use lists::WatchLists;

/// Maximum number of users on one watch list. It is more than a screen shows.
pub const WATCHED_MAX: usize = 500;
/// Maximum number of users that are recorded individually because their contacts have changed. If
/// the contacts of more users change before they are checked, all watch lists are checked again.
const CHANGED_USERS_MAX: usize = 4096;

/// An update about a watched user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PresenceUpdate {
    /// The user's current presence.
    Status(PresenceStatus),
    /// The user cannot be watched, or can no longer be watched. The code gives the reason.
    Refused(ProblemCode),
}

/// The updates that a connection has not taken yet.
#[derive(Default)]
struct PendingUpdates {
    updates: Mutex<BTreeMap<UserId, PresenceUpdate>>,
    updated: Notify,
}

impl PendingUpdates {
    fn push(&self, user: &UserId, update: PresenceUpdate) {
        self.updates.lock().insert(user.clone(), update);
        self.updated.notify_one();
    }
}

/// Users whose contacts have changed. If `all` is set, any user's contacts may have changed.
#[derive(Default)]
struct ChangedUsers {
    users: BTreeSet<UserId>,
    all: bool,
}

#[derive(Default)]
struct Inner {
    lists: Mutex<WatchLists>,
    list_count: AtomicUsize,
    /// Users who may have lost a contact or ceased to be someone's contact. Raft threads record
    /// such users here instead of updating `lists`, because a Raft thread must not wait for the
    /// lock on `lists`.
    lost: Mutex<ChangedUsers>,
    /// The users who may have gained a contact, or may have become someone's contact.
    gained: Mutex<ChangedUsers>,
    /// Notified when a list may need a contact check.
    needs_check: Notify,
    /// Notified when the directory may have to start or to stop watching a user.
    watched_changed: Notify,
}

/// The watch lists of all connections on this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct WatchRegistry(Arc<Inner>);

impl WatchRegistry {
    /// Registers an empty watch list for a connection of `user`. Dropping the handle removes it.
    pub fn register(&self, user: &UserId) -> WatchHandle {
        let pending = Arc::<PendingUpdates>::default();
        let id = self.0.lists.lock().add(user, Arc::clone(&pending));
        self.0.list_count.fetch_add(1, Ordering::Relaxed);
        WatchHandle { registry: self.clone(), id, pending }
    }

    /// Locks the lists for a caller that is about to report presence from them.
    ///
    /// Before returning, it marks every watched user who may no longer be a contact as unverified,
    /// so that nothing more is reported about them.
    fn lock_and_invalidate(&self) -> MutexGuard<'_, WatchLists> {
        let mut lists = self.0.lists.lock();
        let lost = std::mem::take(&mut *self.0.lost.lock());
        lists.invalidate_contacts(&lost);
        lists
    }

    /// Schedules a new contact check by adding `users` to `pending`. If `all` is set, the check
    /// covers every user.
    fn schedule_check(&self, pending: &Mutex<ChangedUsers>, users: &[UserId], all: bool) {
        if self.0.list_count.load(Ordering::Relaxed) == 0 || (users.is_empty() && !all) {
            return;
        }
        let mut pending = pending.lock();
        pending.users.extend(users.iter().cloned());
        pending.all |= all || pending.users.len() > CHANGED_USERS_MAX;
        if pending.all {
            pending.users.clear();
        }
        self.0.needs_check.notify_one();
    }
}

/// A connection's handle to its watch list.
pub struct WatchHandle {
    registry: WatchRegistry,
    id: u64,
    pending: Arc<PendingUpdates>,
}

impl WatchHandle {
    /// Replaces the watch list. The connection receives one initial update for each user, and then
    /// one for each change.
    ///
    /// If the account or the node has reached its limit of list entries, the remaining users are
    /// refused with `rate_limited` or `overloaded`, and are not kept on the list.
    pub fn set(&self, users: BTreeSet<UserId>) {
        assert!(users.len() <= WATCHED_MAX, "the codec enforces the watch list limit");
        self.registry.0.lists.lock().set(self.id, users);
        self.registry.0.watched_changed.notify_one();
        self.registry.0.needs_check.notify_one();
    }

    /// Waits for updates and takes all that are pending. Cancel-safe.
    pub async fn next_updates(&self) -> Vec<(UserId, PresenceUpdate)> {
        loop {
            let updates = std::mem::take(&mut *self.pending.updates.lock());
            if !updates.is_empty() {
                return updates.into_iter().collect();
            }
            self.pending.updated.notified().await;
        }
    }
}

impl Drop for WatchHandle {
    fn drop(&mut self) {
        self.registry.0.lists.lock().remove(self.id);
        self.registry.0.list_count.fetch_sub(1, Ordering::Relaxed);
        self.registry.0.watched_changed.notify_one();
    }
}

/// Schedules checks of the watches whose contacts may have changed.
impl ShardListener for WatchRegistry {
    fn on_events(&self, events: &[ShardEvent]) {
        let Inner { lost, gained, .. } = &*self.0;
        let check = |pending, users| self.schedule_check(pending, users, false);
        for event in events {
            match event {
                ShardEvent::Members { added, removed, .. } => {
                    check(lost, removed.as_slice());
                    check(gained, added);
                }
                ShardEvent::User { user, event: UserEvent::VisibilityChanged } => {
                    check(lost, slice::from_ref(user));
                    check(gained, slice::from_ref(user));
                }
                ShardEvent::User { user, event: UserEvent::AddedToList { .. } } => {
                    check(gained, slice::from_ref(user))
                }
                ShardEvent::Message { message, .. } if message.seq == Seq(1) => {
                    check(gained, slice::from_ref(&message.sender))
                }
                _ => {}
            }
        }
    }

    fn on_state_replaced(&self, _slots: Range<u16>) {
        for pending in [&self.0.lost, &self.0.gained] {
            self.schedule_check(pending, &[], true);
        }
    }
}

#[cfg(test)]
mod tests;
