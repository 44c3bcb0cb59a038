//! Stores the presence watch lists of a node's connections. Does no I/O.
//!
//! Each *entry* of a list is one watched user. A list's owner may watch only their contacts, and a
//! *check* finds out which of the watched users are contacts. The others are *refused*.
//!
//! The lists are indexed, so that handling an event touches only the lists that it affects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chat::{Timestamp, UserId};
use proto::ProblemCode;
use shard::read::history::contacts::ContactSearch;
use tokio::time::Instant;

use super::{ChangedUsers, PendingUpdates, PresenceUpdate};
use crate::presence::PresenceStatus;

/// The number of entries that every list is guaranteed, however many entries the other lists have.
/// That is more than the web client needs for a screen of conversations.
pub(super) const RESERVED_ENTRIES: usize = 16;
/// The number of entries in the pool that all watch lists of a node share. A list takes from this
/// pool once it has more than `RESERVED_ENTRIES` entries.
pub(super) const SHARED_ENTRIES_MAX: usize = 1 << 18;
/// Maximum number of entries across all lists of one account on this node.
pub(super) const ACCOUNT_ENTRIES_MAX: usize = 4096;
/// Maximum number of lists whose contacts are checked at once.
const CHECKS_PER_ROUND_MAX: usize = 64;
/// Maximum number of watch lists of a single account whose contacts are checked at once.
pub(super) const ACCOUNT_CHECKS_PER_ROUND_MAX: usize = 2;
/// The pause before continuing a contact check, repeating one, or retrying a read.
///
/// A list's owner may watch only the presence of their contacts. A watched user is refused only
/// after two checks have both found that the user is not a contact. One check is not enough,
/// because a new member may learn of a conversation before it appears on their conversation list.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(400);
/// How long a user must be disconnected before they are reported as offline. A user who reconnects
/// to another node within this time is not reported.
///
/// The delay must be short: a connection takes 5 s to notice a dead client, and the protocol
/// promises a report within 6 s.
pub(super) const OFFLINE_DELAY: Duration = Duration::from_millis(500);

/// Whether the owner of a list may see a user's presence.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    /// It is not known yet whether the user is a contact. If a check has already finished without
    /// finding the user among the contacts, this holds the start time of the first such check.
    Unverified(Option<Instant>),
    Contact,
    NonContact,
}

/// What a connection was last told about the presence of a watched user.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reported {
    Nothing,
    Online(bool),
    NotAllowed,
}

struct Entry {
    access: Access,
    reported: Reported,
}

struct WatchList {
    owner: UserId,
    entries: BTreeMap<UserId, Entry>,
    pending: Arc<PendingUpdates>,
    /// When the unverified entries are checked next.
    check_at: Option<Instant>,
    /// An unfinished check, which continues at `check_at`.
    check: Option<Box<ContactCheck>>,
    /// Incremented to invalidate a running check. The result of a check that started at an earlier
    /// version is discarded.
    version: u64,
}

/// One pass over the conversations of a list's owner, which finds out whether the unverified users
/// on the list are the owner's contacts.
pub(super) struct ContactCheck {
    pub(super) search: ContactSearch,
    started_at: Instant,
    /// The users that an earlier check did not find. If this check does not find them either, it
    /// may refuse them.
    pub(super) missed_before: Vec<UserId>,
    /// Whether the check has successfully waited for its read barriers, so that it reads up-to-date
    /// state. `None` until the barriers have been tried.
    pub(super) has_caught_up: Option<bool>,
}

/// A [`ContactCheck`] that has been taken out of its list while it reads from the shards.
pub(super) struct RunningCheck {
    list: u64,
    version: u64,
    pub(super) owner: UserId,
    pub(super) check: Box<ContactCheck>,
}

/// A user who is on at least one list.
#[derive(Default)]
struct WatchedUser {
    lists: Vec<u64>,
    /// Whether the directory was asked to watch the user. It is asked only once the user is
    /// confirmed to be a contact, so that made-up user ids cause no work on other nodes.
    is_requested: bool,
    /// The user's presence. `None` until the directory has answered. If the user is offline, it
    /// stays `None` until `lastSeen` has also been read.
    status: Option<PresenceStatus>,
    /// When to report that the user is offline, unless they are back by then.
    offline_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct WatchLists {
    by_id: BTreeMap<u64, WatchList>,
    by_owner: BTreeMap<UserId, Vec<u64>>,
    by_user: BTreeMap<UserId, WatchedUser>,
    last_id: u64,
    /// The lists in the order of their `check_at`.
    check_queue: BTreeSet<(Instant, u64)>,
    /// The users in the order of their `offline_at`. Some items may be outdated and no longer match
    /// the user's `offline_at`.
    offline_queue: BTreeSet<(Instant, UserId)>,
    /// The users who are offline, and whose last-seen time must be read before they are reported.
    without_last_seen: BTreeSet<UserId>,
    /// The users whom the directory has yet to start or to stop watching.
    added_or_removed: BTreeSet<UserId>,
    entries: usize,
    /// How many entries count against [`SHARED_ENTRIES_MAX`].
    shared_entries: usize,
}

impl WatchList {
    /// Reports the `status` of `user` to the connection, if the connection is allowed to see it and
    /// has not received it yet.
    fn report(&mut self, user: &UserId, status: PresenceStatus) {
        let news = Reported::Online(status.online);
        if let Some(entry) = self.entries.get_mut(user)
            && entry.access == Access::Contact
            && std::mem::replace(&mut entry.reported, news) != news
        {
            self.pending.push(user, PresenceUpdate::Status(status));
        }
    }

    fn start_check(&self, now: Instant) -> ContactCheck {
        let mut candidates = BTreeSet::new();
        let mut missed_before = Vec::new();
        for (user, entry) in &self.entries {
            let Access::Unverified(missed_at) = entry.access else { continue };
            candidates.insert(user.clone());
            if missed_at.is_some_and(|at| at + RETRY_INTERVAL <= now) {
                missed_before.push(user.clone());
            }
        }
        let search = ContactSearch::new(candidates);
        ContactCheck { search, started_at: now, missed_before, has_caught_up: None }
    }

    /// Records that `check` has finished without finding `user` among the contacts.
    ///
    /// One such result is not enough to refuse the user. The user is refused only if a check that
    /// started at least `RETRY_INTERVAL` earlier had the same result, and this check has read
    /// up-to-date state.
    fn record_non_contact(&mut self, user: &UserId, check: &ContactCheck) {
        let Some(entry) = self.entries.get_mut(user) else { return };
        let Access::Unverified(missed_at) = &mut entry.access else { return };
        let missed_at = *missed_at.get_or_insert(check.started_at);
        if check.has_caught_up == Some(true) && missed_at + RETRY_INTERVAL <= check.started_at {
            entry.access = Access::NonContact;
            if std::mem::replace(&mut entry.reported, Reported::NotAllowed) != Reported::NotAllowed
            {
                self.pending.push(user, PresenceUpdate::Refused(ProblemCode::NotAllowed));
            }
        }
    }
}

impl WatchLists {
    /// Adds an empty list, and returns its id.
    pub(super) fn add(&mut self, owner: &UserId, pending: Arc<PendingUpdates>) -> u64 {
        self.last_id += 1;
        let list = WatchList {
            owner: owner.clone(),
            entries: BTreeMap::new(),
            pending,
            check_at: None,
            check: None,
            version: 0,
        };
        self.by_id.insert(self.last_id, list);
        self.by_owner.entry(owner.clone()).or_default().push(self.last_id);
        self.last_id
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.set(id, BTreeSet::new());
        let Some(list) = self.by_id.remove(&id) else { return };
        if let Some(at) = list.check_at {
            self.check_queue.remove(&(at, id));
        }
        let ids = self.by_owner.entry(list.owner.clone()).or_default();
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.by_owner.remove(&list.owner);
        }
    }

    /// Replaces the entries of a list with as many of `users` as the limits allow.
    pub(super) fn set(&mut self, id: u64, users: BTreeSet<UserId>) {
        let Some(owner) = self.by_id.get(&id).map(|list| list.owner.clone()) else { return };
        let siblings = self.by_owner.get(&owner).into_iter().flatten().filter(|it| **it != id);
        let in_siblings: usize = siblings.map(|other| self.by_id[other].entries.len()).sum();
        let Some(list) = self.by_id.get_mut(&id) else { return };
        let mut before = std::mem::take(&mut list.entries);
        self.entries -= before.len();
        self.shared_entries -= before.len().saturating_sub(RESERVED_ENTRIES);
        list.version += 1;
        list.check = None;
        list.pending.updates.lock().clear();

        for user in users {
            let is_shared = list.entries.len() >= RESERVED_ENTRIES;
            if in_siblings + list.entries.len() >= ACCOUNT_ENTRIES_MAX {
                refuse(&list.pending, &user, ProblemCode::RateLimited, "account");
            } else if is_shared && self.shared_entries >= SHARED_ENTRIES_MAX {
                refuse(&list.pending, &user, ProblemCode::Overloaded, "node");
            } else {
                if before.remove(&user).is_none() {
                    self.by_user.entry(user.clone()).or_default().lists.push(id);
                }
                self.shared_entries += usize::from(is_shared);
                let entry = Entry { access: Access::Unverified(None), reported: Reported::Nothing };
                list.entries.insert(user, entry);
            }
        }
        self.entries += list.entries.len();
        metrics::gauge!("synod_presence_watches").set(self.entries as f64);
        if !list.entries.is_empty() {
            self.schedule_check(id, Instant::now());
        }
        for user in before.into_keys() {
            let Some(watched) = self.by_user.get_mut(&user) else { continue };
            watched.lists.retain(|other| *other != id);
            if watched.lists.is_empty()
                && self.by_user.remove(&user).is_some_and(|watched| watched.is_requested)
            {
                self.without_last_seen.remove(&user);
                self.added_or_removed.insert(user);
            }
        }
    }

    /// Removes and returns up to `limit` users, each with whether the directory must start (`true`)
    /// or stop (`false`) watching them.
    pub(super) fn take_added_or_removed(&mut self, limit: usize) -> Vec<(UserId, bool)> {
        let users = std::iter::from_fn(|| self.added_or_removed.pop_first()).take(limit);
        let is_requested = |user: &UserId| self.by_user.get(user).is_some_and(|it| it.is_requested);
        users.map(|user| (user.clone(), is_requested(&user))).collect()
    }

    /// Makes the check of a list due at `at`, unless it is due earlier.
    fn schedule_check(&mut self, id: u64, at: Instant) {
        let Some(list) = self.by_id.get_mut(&id) else { return };
        if list.check_at.is_none_or(|due| at < due) {
            if let Some(due) = list.check_at.replace(at) {
                self.check_queue.remove(&(due, id));
            }
            self.check_queue.insert((at, id));
        }
    }

    /// Calls `update` for each watch list entry that `changed` affects. An entry is affected if
    /// `changed` includes the watched user or the owner of the list.
    ///
    /// `update` receives the entry's list and the entry's current access. If it returns a new
    /// access, this function stores that in the entry and schedules a check of the list.
    fn recheck(
        &mut self,
        changed: &ChangedUsers,
        update: impl Fn(&mut WatchList, Access) -> Option<Access>,
    ) {
        let mut ids = BTreeSet::<u64>::new();
        if changed.all {
            ids.extend(self.by_id.keys());
        }
        for user in &changed.users {
            ids.extend(self.by_owner.get(user).into_iter().flatten());
            ids.extend(self.by_user.get(user).into_iter().flat_map(|watched| &watched.lists));
        }
        for id in ids {
            let Some(list) = self.by_id.get_mut(&id) else { continue };
            let all = changed.all || changed.users.contains(&list.owner);
            let mut entries = std::mem::take(&mut list.entries);
            let mut needs_check = false;
            for (_, entry) in entries.iter_mut().filter(|it| all || changed.users.contains(it.0)) {
                if let Some(access) = update(list, entry.access) {
                    entry.access = access;
                    needs_check = true;
                }
            }
            list.entries = entries;
            if needs_check {
                self.schedule_check(id, Instant::now());
            }
        }
    }

    /// Makes the watch lists verify again that a watched user is a contact of the list's owner.
    /// This affects the entries for which `lost` includes either of the two, because they may no
    /// longer be contacts.
    pub(super) fn invalidate_contacts(&mut self, lost: &ChangedUsers) {
        self.recheck(lost, |list, access| match access {
            Access::Contact => Some(Access::Unverified(None)),
            // A check that is in progress may have read a membership that has since ended. It would
            // then wrongly confirm the user as a contact, so discard that check.
            Access::Unverified(_) => {
                list.version += 1;
                list.check = None;
                Some(access)
            }
            Access::NonContact => None,
        });
    }

    /// Schedules a new check for watched users who were refused as non-contacts, but may now be
    /// contacts of the list's owner. That applies if `gained` includes either the refused user or
    /// the owner.
    ///
    /// Must not be called while a check is running.
    pub(super) fn retry_refused(&mut self, gained: &ChangedUsers) {
        self.recheck(gained, |list, access| match access {
            Access::NonContact => Some(Access::Unverified(None)),
            // The two users may have just become contacts. An earlier check did not find the
            // watched user, and the list's unfinished check may have missed the new contact too.
            // That would be the second miss, which refuses the user. So forget the earlier miss,
            // because one miss alone cannot refuse them.
            Access::Unverified(Some(_)) if list.check.is_some() => Some(Access::Unverified(None)),
            Access::Unverified(_) | Access::Contact => None,
        });
    }

    pub(super) fn next_check_at(&self) -> Option<Instant> {
        self.check_queue.first().map(|(at, _)| *at)
    }

    /// Takes the checks that are due, oldest first. At most `ACCOUNT_CHECKS_PER_ROUND_MAX` of the
    /// returned checks belong to any one account.
    pub(super) fn take_due_checks(&mut self, now: Instant) -> Vec<RunningCheck> {
        let mut checks: Vec<RunningCheck> = Vec::new();
        let mut taken = Vec::new();
        for &(at, id) in self.check_queue.iter().take_while(|(at, _)| *at <= now) {
            let Some(list) = self.by_id.get_mut(&id) else { continue };
            let of_account = checks.iter().filter(|other| other.owner == list.owner).count();
            if of_account >= ACCOUNT_CHECKS_PER_ROUND_MAX {
                continue;
            }
            taken.push((at, id));
            list.check_at = None;
            let check = list.check.take().unwrap_or_else(|| Box::new(list.start_check(now)));
            let owner = list.owner.clone();
            checks.push(RunningCheck { list: id, version: list.version, owner, check });
            if checks.len() == CHECKS_PER_ROUND_MAX {
                break;
            }
        }
        for item in &taken {
            self.check_queue.remove(item);
        }
        checks
    }

    /// Records the result of one step of a check. `contacts` has the contacts that the step found,
    /// or is `None` if the step failed.
    pub(super) fn finish_check(
        &mut self,
        running: RunningCheck,
        contacts: Option<Vec<UserId>>,
        now: Timestamp,
    ) {
        let RunningCheck { list: id, version, check, .. } = running;
        // Discard the result if the list's version has changed. The code that changed it has
        // already scheduled another check.
        let Some(list) = self.by_id.get_mut(&id).filter(|it| it.version == version) else { return };
        if let Some(contacts) = contacts {
            for user in contacts {
                let Some(entry) = list.entries.get_mut(&user) else { continue };
                entry.access = Access::Contact;
                let Some(watched) = self.by_user.get_mut(&user) else { continue };
                if !std::mem::replace(&mut watched.is_requested, true) {
                    self.added_or_removed.insert(user);
                } else if let Some(mut status) = watched.status {
                    status.last_seen = if status.online { Some(now) } else { status.last_seen };
                    list.report(&user, status);
                }
            }
            match check.search.non_contacts() {
                Some(users) => users.iter().for_each(|user| list.record_non_contact(user, &check)),
                None => list.check = Some(check),
            }
        }
        if list.entries.values().any(|entry| matches!(entry.access, Access::Unverified(_))) {
            self.schedule_check(id, Instant::now() + RETRY_INTERVAL);
        }
    }

    /// Records the presence change that the directory reported for `user`. `now` is the wall time.
    pub(super) fn handle_change(&mut self, user: UserId, is_online: bool, now: Timestamp) {
        let Some(watched) = self.by_user.get_mut(&user).filter(|it| it.is_requested) else {
            return;
        };
        match &mut watched.status {
            _ if is_online => {
                self.publish(&user, PresenceStatus { online: true, last_seen: Some(now) })
            }
            Some(status) if status.online && watched.offline_at.is_none() => {
                status.last_seen = Some(now);
                let at = Instant::now() + OFFLINE_DELAY;
                watched.offline_at = Some(at);
                self.offline_queue.insert((at, user));
            }
            Some(_) => {}
            None => {
                self.without_last_seen.insert(user);
            }
        }
    }

    pub(super) fn next_offline_at(&self) -> Option<Instant> {
        self.offline_queue.first().map(|(at, _)| *at)
    }

    /// Reports as offline the users who have been disconnected for [`OFFLINE_DELAY`].
    pub(super) fn report_departures(&mut self, now: Instant) {
        while self.next_offline_at().is_some_and(|at| at <= now) {
            let Some((at, user)) = self.offline_queue.pop_first() else { break };
            let watched = self.by_user.get(&user).filter(|it| it.offline_at == Some(at));
            if let Some(status) = watched.and_then(|watched| watched.status) {
                self.publish(&user, PresenceStatus { online: false, ..status });
            }
        }
    }

    /// Removes and returns up to `limit` users whose last-seen time must be read.
    pub(super) fn take_without_last_seen(&mut self, limit: usize) -> Vec<UserId> {
        std::iter::from_fn(|| self.without_last_seen.pop_first()).take(limit).collect()
    }

    /// Reports a user as offline with the last-seen time from their shard, unless they have come
    /// online meanwhile. If `stored` is `None`, the read has failed and must be repeated.
    pub(super) fn handle_last_seen(&mut self, user: UserId, stored: Option<Option<Timestamp>>) {
        if self.by_user.get(&user).is_some_and(|it| it.is_requested && it.status.is_none()) {
            match stored {
                Some(last_seen) => self.publish(&user, PresenceStatus { online: false, last_seen }),
                None => {
                    self.without_last_seen.insert(user);
                }
            }
        }
    }

    fn publish(&mut self, user: &UserId, status: PresenceStatus) {
        let Some(watched) = self.by_user.get_mut(user) else { return };
        watched.offline_at = None;
        if watched.status.replace(status).is_some_and(|before| before.online == status.online) {
            return;
        }
        for id in &watched.lists {
            if let Some(list) = self.by_id.get_mut(id) {
                list.report(user, status);
            }
        }
    }
}

fn refuse(pending: &PendingUpdates, user: &UserId, code: ProblemCode, limit: &'static str) {
    metrics::counter!("synod_presence_watches_refused_total", "limit" => limit).increment(1);
    pending.push(user, PresenceUpdate::Refused(code));
}
