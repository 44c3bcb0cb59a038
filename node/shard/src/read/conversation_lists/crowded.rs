//! Decides when the idle entries of a conversation list are made dormant (`docs/design/inbox.md`).
//!
//! For a *live* entry, a request must look up the conversation in its shard. A *dormant* entry
//! holds a summary of the conversation instead, until a change of the conversation *wakes* the
//! entry.
//!
//! Making an entry dormant and waking it again costs several commands. That is worthwhile only for
//! a *crowded* list: one with so many live entries that looking them up makes requests expensive.
//! Most people never have such a list, and their messages cause no extra commands at all.
//!
//! A replica learns of a crowded list in two ways: a request finds many live entries, or the
//! replica applies commands that add or wake entries. In the second case it is possible that nobody
//! reads the list, so the replica waits longer before it acts. All of this state is only in memory.
//! If the replica forgets a crowded list, it notices the list again at the next request for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chat::UserId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A replica can notice a crowded list while applying commands, before any request has found the
/// list crowded. It then waits longer before it makes the entries dormant: for the list's idle time
/// multiplied by this factor.
const UNREQUESTED_DELAY_FACTOR: u32 = 20;
/// Maximum number of lists that one replica tracks. Once it tracks half this many, all of them
/// become due for processing at once.
const LISTS_MAX: usize = 32_768;

/// The thresholds that decide when list entries become dormant. Only the simulator changes them.
#[derive(Clone, Copy, Debug)]
pub struct DormancyLimits {
    /// A list is *crowded* if it has more live entries than this. It is *short* if its total number
    /// of entries is at most this.
    pub live_max: usize,
    /// How long a conversation must be idle before its list entry becomes dormant. This value
    /// applies to a list with only just over `live_max` live entries. With more live entries, the
    /// time is shorter.
    pub idle_time: Duration,
}

impl Default for DormancyLimits {
    fn default() -> Self {
        Self { live_max: 32, idle_time: Duration::from_secs(30) }
    }
}

impl DormancyLimits {
    /// Returns how long a conversation must be idle before its entry becomes dormant, in a list
    /// with this many `live` entries.
    ///
    /// With the default limits, this is 30 s for 32 live entries, 15 s for 64, and about 1 s for
    /// 1,000.
    pub fn idle_time_with(self, live: usize) -> Duration {
        let live_max = self.live_max.max(1);
        self.idle_time.mul_f64(live_max as f64 / live.max(live_max) as f64)
    }
}

/// The conversation lists on one replica that are crowded (have many live entries), or that may be.
pub struct CrowdedLists {
    limits: DormancyLimits,
    lists: Mutex<BTreeMap<UserId, Notice>>,
}

/// The signs that a replica has seen that one user's conversation list may be crowded.
struct Notice {
    since: Instant,
    /// How many entries were added or woken after `since`.
    ///
    /// The count may be too high. It counts a shard event that is also emitted for another reason,
    /// namely when the shard stores a summary in which a device is behind.
    additions: usize,
    /// When to make the list's idle entries dormant. It is `None` until a request finds the list
    /// crowded.
    ///
    /// The value is the time of that request plus the list's idle time (`idle_time_with`). By then,
    /// the conversations that have not changed since the request count as idle. If several requests
    /// find the list crowded, the earliest value is kept.
    due_after_request: Option<Instant>,
}

impl CrowdedLists {
    pub(crate) fn new(limits: DormancyLimits) -> Self {
        Self { limits, lists: Mutex::default() }
    }

    /// Returns the limits that it applies.
    pub fn limits(&self) -> DormancyLimits {
        self.limits
    }

    /// Records that an entry of the list of `user` was added or woken.
    pub(crate) fn record_addition(&self, user: &UserId) {
        self.update(user, |notice| notice.additions += 1);
    }

    /// Records that a request has found this many `live` entries in the list of `user`.
    pub(crate) fn record_request(&self, user: &UserId, live: usize) {
        if live > self.limits.live_max {
            let at = Instant::now() + self.limits.idle_time_with(live);
            self.update(user, |it| {
                it.due_after_request = Some(it.due_after_request.unwrap_or(at).min(at))
            });
        }
    }

    fn update(&self, user: &UserId, change: impl FnOnce(&mut Notice)) {
        let mut lists = self.lists.lock();
        if let Some(notice) = lists.get_mut(user) {
            change(notice);
        } else if lists.len() < LISTS_MAX {
            let notice = Notice { since: Instant::now(), additions: 0, due_after_request: None };
            change(lists.entry(user.clone()).or_insert(notice));
        }
    }

    /// Stops tracking the lists that are due, and returns those that this replica should process.
    ///
    /// Every replica sees the additions to a list. To avoid duplicate work, a list that was noticed
    /// only through additions is returned only if `is_leader` is set.
    ///
    /// `in_progress` has the lists that are being processed now. They stay tracked until that pass
    /// ends, because a second pass would repeat the work of the first.
    pub fn take_due(&self, is_leader: bool, in_progress: &BTreeSet<UserId>) -> Vec<UserId> {
        let now = Instant::now();
        let mut lists = self.lists.lock();
        let is_filling_up = lists.len() >= LISTS_MAX / 2;
        let due = lists.extract_if(.., |user, notice| {
            let delay = self.limits.idle_time_with(notice.additions) * UNREQUESTED_DELAY_FACTOR;
            let at = notice.since + delay;
            let is_due = is_filling_up || notice.due_after_request.unwrap_or(at).min(at) <= now;
            is_due && !in_progress.contains(user)
        });
        let own = due.filter(|(_, notice)| is_leader || notice.due_after_request.is_some());
        own.map(|(user, _)| user).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::testing::user;

    #[tokio::test(start_paused = true)]
    async fn list_is_due_sooner_the_more_crowded_it_is_and_if_it_is_read() {
        let lists = CrowdedLists::new(DormancyLimits::default());
        lists.record_request(&user("not-crowded"), 32);
        lists.record_request(&user("read"), 64);
        lists.record_addition(&user("one-addition"));
        (0..640).for_each(|_| lists.record_addition(&user("flooded")));
        let mut due = Vec::new();
        for second in 1..=1000 {
            advance(Duration::from_secs(1)).await;
            due.extend(
                lists.take_due(true, &BTreeSet::new()).into_iter().map(|user| (second, user)),
            );
        }
        let expected = [(15, "read"), (30, "flooded"), (600, "one-addition")];
        assert_eq!(due, expected.map(|(second, name)| (second, user(name))));
    }

    #[tokio::test(start_paused = true)]
    async fn follower_attends_only_to_the_lists_that_were_read_from_it() {
        let lists = CrowdedLists::new(DormancyLimits::default());
        lists.record_request(&user("read"), 64);
        lists.record_addition(&user("written"));
        advance(Duration::from_secs(600)).await;
        assert_eq!(lists.take_due(false, &BTreeSet::new()), [user("read")]);
        assert!(lists.take_due(true, &BTreeSet::new()).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn list_that_is_in_progress_becomes_due_afterwards() {
        let lists = CrowdedLists::new(DormancyLimits::default());
        lists.record_request(&user("ann"), 100_000);
        advance(Duration::from_secs(1)).await;
        assert!(lists.take_due(true, &[user("ann")].into()).is_empty());
        assert_eq!(lists.take_due(true, &BTreeSet::new()), [user("ann")]);
    }
}
