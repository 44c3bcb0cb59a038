//! Decides when to look up a user's key packages, which show the devices that the user has
//! approved.
//!
//! If a conversation has a device of a verified user that this user has not approved, sending in
//! that conversation is *paused*. The conversation then waits for a lookup that shows the approval.
//! There is at most one lookup per user, however many conversations wait for it. A lookup is
//! repeated only while a conversation still waits for it, or after it has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use chat::{ConversationId, UserId};

/// The first interval between repeated lookups. It doubles up to [`INTERVAL_MAX`].
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The minimum time between two lookups of a user that are caused by new messages or handshakes. It
/// does not apply while a conversation is paused.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Lookup {
    not_before: Duration,
    interval: Duration,
    in_flight: bool,
    /// Whether the response to the lookup in flight may be older than something that this device
    /// has learnt in the meantime.
    is_stale: bool,
    /// Another lookup must follow the one in flight.
    repeats: bool,
    /// The conversations in which sending is paused because of this user's unapproved devices. The
    /// value is true if the conversation was still paused after a lookup.
    paused: BTreeMap<ConversationId, bool>,
}

#[derive(Default)]
pub(crate) struct LookupSchedule {
    pending: BTreeMap<UserId, Lookup>,
    finished_at: BTreeMap<UserId, Duration>,
}

impl LookupSchedule {
    /// Schedules a lookup at once.
    pub(crate) fn request(&mut self, user: &UserId) {
        let lookup = self.pending.entry(user.clone()).or_default();
        lookup.not_before = Duration::ZERO;
        lookup.interval = Duration::ZERO;
        lookup.is_stale = lookup.in_flight;
    }

    /// Notes that an unapproved device of `user` has paused the conversation `id`. Lookups of the
    /// user are then repeated until the pause ends.
    pub(crate) fn on_paused(&mut self, user: &UserId, id: ConversationId) {
        let lookup = self.pending.entry(user.clone()).or_default();
        if let std::collections::btree_map::Entry::Vacant(entry) = lookup.paused.entry(id) {
            entry.insert(false);
            lookup.not_before = Duration::ZERO;
            lookup.interval = Duration::ZERO;
        }
    }

    /// Schedules a lookup of `user` after a handshake, which may announce a new identity key. The
    /// lookup must start after this call, so one that is already in flight is followed by another.
    pub(crate) fn on_handshake(&mut self, user: &UserId) {
        let not_before = self.finished_at.get(user).map_or(Duration::ZERO, |at| *at + INTERVAL_MIN);
        let new = Lookup { not_before, ..Lookup::default() };
        let lookup = self.pending.entry(user.clone()).or_insert(new);
        lookup.repeats = lookup.in_flight;
    }

    /// Called when a message or handshake occurs in a verified conversation with `user`.
    ///
    /// If a lookup of the user is pending, it is brought forward. Otherwise a new lookup is
    /// requested, unless the last one finished within `REFRESH_INTERVAL`.
    pub(crate) fn on_activity(&mut self, now: Duration, user: &UserId) {
        let last = self.finished_at.get(user).copied();
        if let Some(lookup) = self.pending.get_mut(user) {
            lookup.interval = Duration::ZERO;
            lookup.not_before = lookup.not_before.min(last.unwrap_or_default() + INTERVAL_MIN);
        } else if last.is_none_or(|last| last + REFRESH_INTERVAL <= now) {
            self.request(user);
        }
    }

    /// Notes that a request other than a lookup has just read the user's key packages. If a lookup
    /// is in flight, its response may be older than what that request read, so the lookup is marked
    /// as stale.
    pub(crate) fn on_overtaken(&mut self, user: &UserId) {
        if let Some(lookup) = self.pending.get_mut(user) {
            lookup.is_stale = lookup.in_flight;
        }
    }

    /// Returns a user whose lookup is due, and marks it as in flight.
    pub(crate) fn start_next(&mut self, now: Duration) -> Option<UserId> {
        let mut all = self.pending.iter_mut();
        let (user, lookup) = all.find(|(_, it)| !it.in_flight && it.not_before <= now)?;
        lookup.in_flight = true;
        lookup.repeats = false;
        Some(user.clone())
    }

    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let waiting = self.pending.values().filter(|it| !it.in_flight && it.not_before > now);
        waiting.map(|lookup| lookup.not_before).min()
    }

    /// Notes that the response to the lookup of `user` has arrived, and returns whether it is
    /// usable. A stale response is not usable, and the lookup is then due again.
    pub(crate) fn accept_response(&mut self, user: &UserId) -> bool {
        self.pending.get_mut(user).is_some_and(|lookup| {
            lookup.in_flight = false;
            !std::mem::take(&mut lookup.is_stale)
        })
    }

    pub(crate) fn paused_conversations(&self, user: &UserId) -> Vec<ConversationId> {
        self.pending.get(user).map(|it| it.paused.keys().copied().collect()).unwrap_or_default()
    }

    /// Whether sending in conversation `id` is paused until a pending lookup of some user has
    /// ended.
    pub(crate) fn is_paused(&self, id: ConversationId) -> bool {
        self.pending.values().any(|lookup| lookup.paused.contains_key(&id))
    }

    /// Records that a lookup of `user` has ended.
    ///
    /// Another lookup is scheduled if this one failed, if a repeat was requested, or if sending is
    /// still paused in some conversations (those in `paused`).
    pub(crate) fn finish(
        &mut self,
        now: Duration,
        user: &UserId,
        paused: Vec<ConversationId>,
        has_failed: bool,
    ) {
        self.finished_at.insert(user.clone(), now);
        let repeats = self.pending.get(user).is_some_and(|lookup| lookup.repeats);
        if paused.is_empty() && !has_failed && !repeats {
            self.pending.remove(user);
        } else if let Some(lookup) = self.pending.get_mut(user) {
            lookup.paused = paused.into_iter().map(|id| (id, true)).collect();
            lookup.interval = (lookup.interval * 2).clamp(INTERVAL_MIN, INTERVAL_MAX);
            lookup.not_before = now + lookup.interval;
        }
    }

    /// Whether a lookup of `user` has ended in this run.
    pub(crate) fn has_finished(&self, user: &UserId) -> bool {
        self.finished_at.contains_key(user)
    }

    /// Whether sending in conversation `id` is still paused by an unapproved device of `user`,
    /// although that user's approved devices have been looked up since the pause began.
    pub(crate) fn is_pause_confirmed(&self, user: &UserId, id: ConversationId) -> bool {
        self.pending.get(user).is_some_and(|lookup| lookup.paused.get(&id) == Some(&true))
    }
}
