//! Presence watch lists: a connection subscribes to users and is notified when they go online or
//! offline.
//!
//! One task per node polls the presence of all watched users in rounds. It checks the local
//! sessions and sends a batched query to each other node, so the result does not depend on where a
//! user is connected or which node leads. The last response of an unresponsive node stays valid for
//! as long as its connections may be alive. A user is offline only after two consecutive rounds
//! miss them, so moving between nodes does not show as a disconnect.
//!
//! Only contacts may be watched, as for single presence queries. This is checked when a list is
//! set, and again when a membership or a setting changes. The remote event stream carries those events
//! to every node that has sessions. Updates never delay messages: each
//! connection has a separate buffer that holds only the latest update per user.

mod poller;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use chat::{Seq, UserEvent, UserId};
use parking_lot::Mutex;
use proto::ProblemCode;
use shard::read::history::contacts::ContactSearch;
use shard::state::{ShardEvent, ShardListener};
use tokio::sync::Notify;
use tokio::time::Instant;

pub use poller::{PresencePoller, register_queries};

use super::PresenceStatus;

/// Maximum number of users on one watch list. It is more than a screen shows, and every round
/// queries all of them.
pub const WATCHED_MAX: usize = 500;
/// How long a user must appear to be a non-contact before the watch is refused. A new member may
/// learn of a conversation before it is on their conversation list. After this long it is on the
/// list, unless their shard has no leader.
const CONTACT_GRACE_PERIOD: Duration = Duration::from_millis(400);
/// Maximum number of changed users that await a contact check. Beyond it, all watch lists are
/// checked again.
const CHANGED_USERS_MAX: usize = 4096;

/// An update about a watched user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PresenceUpdate {
    /// The user's current presence.
    Status(PresenceStatus),
    /// The user cannot be watched, or no longer, for this reason.
    Refused(ProblemCode),
}

/// A connection's watch list. Each user maps to the online state last reported to the connection.
#[derive(Debug, Default)]
struct WatchList {
    contacts: BTreeMap<UserId, Option<bool>>,
    /// Users not yet verified to be contacts.
    unverified: BTreeMap<UserId, Option<bool>>,
    /// Unverified users found to share no conversation with the watcher, and when that was first
    /// found.
    non_contact_since: BTreeMap<UserId, Instant>,
    /// Users last reported as `not_allowed`. They are reported again once they become contacts.
    refused: BTreeSet<UserId>,
    /// The check of `unverified` that continues in the next round.
    check: Option<ContactCheck>,
    /// Changes whenever the client replaces the list.
    version: u64,
    /// Lists are checked in this order; a list that was served goes to the back.
    ticket: u64,
}

/// One pass over the watcher's conversations that searches for the unverified users of a list.
#[derive(Debug)]
struct ContactCheck {
    search: ContactSearch,
    started_at: Instant,
    /// Whether read barriers succeeded before the pass started.
    is_fresh: bool,
}

impl WatchList {
    /// Returns whether `user` was first found to be a non-contact at least [`CONTACT_GRACE_PERIOD`]
    /// before `now`.
    fn is_grace_over(&self, user: &UserId, now: Instant) -> bool {
        self.non_contact_since
            .get(user)
            .is_some_and(|since| now.duration_since(*since) >= CONTACT_GRACE_PERIOD)
    }

    /// Records that `user` is not a contact. Removes the user and returns `true` only if the grace
    /// period is over and the check read fresh state, because a new conversation takes a moment to
    /// reach both users' conversation lists.
    fn reject_non_contact(&mut self, user: &UserId, check: &ContactCheck) -> bool {
        self.non_contact_since.entry(user.clone()).or_insert(check.started_at);
        let is_final = check.is_fresh && self.is_grace_over(user, check.started_at);
        is_final
            && self.non_contact_since.remove(user).is_some()
            && self.unverified.remove(user).is_some()
    }
}

/// The watch list of one connection and its undelivered updates.
struct WatchState {
    id: u64,
    owner: UserId,
    list: Mutex<WatchList>,
    updates: Mutex<BTreeMap<UserId, PresenceUpdate>>,
    updated: Notify,
}

impl WatchState {
    fn push_update(&self, user: &UserId, update: PresenceUpdate) {
        self.updates.lock().insert(user.clone(), update);
        self.updated.notify_one();
    }
}

/// Users whose contacts changed since the last round. If `all` is set, that may be anyone.
#[derive(Default)]
struct ChangedUsers {
    users: BTreeSet<UserId>,
    all: bool,
}

#[derive(Default)]
struct Inner {
    by_id: Mutex<BTreeMap<u64, Arc<WatchState>>>,
    count: AtomicUsize,
    next_number: AtomicU64,
    /// Users who may have lost a contact or ceased to be one.
    lost: Mutex<ChangedUsers>,
    /// Users who may have gained a contact or become one.
    gained: Mutex<ChangedUsers>,
    wake: Notify,
}

/// The watch lists of all connections on this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct WatchRegistry(Arc<Inner>);

impl WatchRegistry {
    /// Registers an empty watch list for a connection of `user`. Dropping the handle removes it.
    pub fn register(&self, user: &UserId) -> WatchHandle {
        let number = self.0.next_number.fetch_add(1, Ordering::Relaxed);
        let watch = Arc::new(WatchState {
            id: number,
            owner: user.clone(),
            list: Mutex::new(WatchList { ticket: number, ..WatchList::default() }),
            updates: Mutex::default(),
            updated: Notify::new(),
        });
        self.0.by_id.lock().insert(number, Arc::clone(&watch));
        self.0.count.fetch_add(1, Ordering::Relaxed);
        WatchHandle { registry: self.clone(), watch }
    }

    fn snapshot(&self) -> Vec<Arc<WatchState>> {
        self.0.by_id.lock().values().cloned().collect()
    }

    fn is_empty(&self) -> bool {
        self.0.count.load(Ordering::Relaxed) == 0
    }

    /// Schedules a new contact check by adding `users` to `pending`, or everyone if `all` is set.
    fn schedule_check(&self, pending: &Mutex<ChangedUsers>, users: &[UserId], all: bool) {
        if self.is_empty() || (users.is_empty() && !all) {
            return;
        }
        let mut pending = pending.lock();
        pending.users.extend(users.iter().cloned());
        pending.all |= all || pending.users.len() > CHANGED_USERS_MAX;
        if pending.all {
            pending.users.clear();
        }
    }
}

/// A connection's handle to its watch list.
pub struct WatchHandle {
    registry: WatchRegistry,
    watch: Arc<WatchState>,
}

impl WatchHandle {
    /// Replaces the watch list. The connection receives one update for each user, and then one for
    /// each change.
    pub fn set(&self, users: BTreeSet<UserId>) {
        assert!(users.len() <= WATCHED_MAX, "the codec enforces the watch list limit");
        let mut list = self.watch.list.lock();
        list.contacts.clear();
        list.refused.clear();
        list.non_contact_since.clear();
        list.check = None;
        list.version += 1;
        list.unverified = users.into_iter().map(|user| (user, None)).collect();
        self.watch.updates.lock().clear();
        drop(list);
        self.registry.0.wake.notify_one();
    }

    /// Waits for updates and takes all that are pending. Cancel-safe.
    pub async fn next_updates(&self) -> Vec<(UserId, PresenceUpdate)> {
        loop {
            let updates = std::mem::take(&mut *self.watch.updates.lock());
            if !updates.is_empty() {
                return updates.into_iter().collect();
            }
            self.watch.updated.notified().await;
        }
    }
}

impl Drop for WatchHandle {
    fn drop(&mut self) {
        self.registry.0.by_id.lock().remove(&self.watch.id);
        self.registry.0.count.fetch_sub(1, Ordering::Relaxed);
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
