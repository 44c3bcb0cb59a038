//! Cleans up after deleted users and ended devices, in shards other than the user's own (decision
//! 0064).
//!
//! The user's shard records that work is pending ([`chat::Cleanup`]) and indexes such users. Every
//! node tracks them, from events and from a scan of the index, and the shard's leader runs a
//! pass for each. A pass derives its steps from stored state and is recorded only when it is
//! complete, so after a crash or a leader change the next one finds what is left.

mod pass;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chat::{AccountState, SLOTS, UserEvent, UserId};
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::assets::AssetService;
use crate::runtime::clock::Clock;
use crate::runtime::pool::yield_periodically;
use crate::shard::history::Replica;
use crate::shard::router::Router;
use crate::shard::state::{ShardEvent, ShardListener};

/// How often a tracked user is checked again: after a failure, and while another node leads.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most concurrent passes of each kind: for ended devices, and for deleted users. Separate limits
/// keep long erasures from delaying the removal of devices.
const PASSES_MAX: usize = 16;
/// Most passes that run or wait for their turn. Further users stay in the schedule.
const QUEUED_MAX: usize = 1024;
/// Most tracked users, at about 100 bytes each. Further ones are found by another scan.
const USERS_MAX: usize = 1 << 16;

#[derive(Default)]
struct Tracked {
    /// The time of each user's next check.
    users: Mutex<BTreeMap<UserId, Instant>>,
    /// The index may list users who are not tracked.
    needs_scan: AtomicBool,
    changed: Notify,
}

/// The users who may have pending cleanup. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct CleanupSchedule(Arc<Tracked>);

impl CleanupSchedule {
    /// Schedules a check of `user` no later than `at`.
    fn insert(&self, user: UserId, at: Instant) {
        let mut users = self.0.users.lock();
        if users.len() < USERS_MAX || users.contains_key(&user) {
            users.entry(user).and_modify(|next| *next = at.min(*next)).or_insert(at);
        } else {
            self.0.needs_scan.store(true, Ordering::Relaxed);
        }
    }

    /// Removes and returns the users whose check is due.
    fn take_due(&self, now: Instant) -> Vec<UserId> {
        self.0.users.lock().extract_if(.., |_, at| *at <= now).map(|(user, _)| user).collect()
    }

    /// Returns whether to scan the index now, which is when there is room for its result.
    fn take_needs_scan(&self) -> bool {
        self.0.users.lock().len() < USERS_MAX / 2
            && self.0.needs_scan.swap(false, Ordering::Relaxed)
    }
}

impl ShardListener for CleanupSchedule {
    fn on_events(&self, events: &[ShardEvent]) {
        for event in events {
            if let ShardEvent::User { user, event: UserEvent::CleanupPending } = event {
                self.insert(user.clone(), Instant::now());
                self.0.changed.notify_one();
            }
        }
    }

    fn on_state_replaced(&self, _slots: Range<u16>) {
        self.0.needs_scan.store(true, Ordering::Relaxed);
    }
}

/// The per-node task that cleans up after the users of the shards that this node leads.
pub(crate) struct CleanupWorker {
    pub(crate) schedule: CleanupSchedule,
    /// Whether this node leads a slot's shard.
    pub(crate) is_leader: Arc<dyn Fn(u16) -> bool + Send + Sync>,
    pub(crate) replica: Arc<dyn Replica>,
    pub(crate) router: Router,
    pub(crate) assets: AssetService,
    pub(crate) clock: Arc<dyn Clock>,
}

impl CleanupWorker {
    /// Runs passes until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.run_passes()).await;
    }

    async fn run_passes(&self) {
        self.scan_index().await;
        let (for_devices, for_deletions) = (Semaphore::new(PASSES_MAX), Semaphore::new(PASSES_MAX));
        let (mut queued, mut passes) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            if self.schedule.take_needs_scan() {
                self.scan_index().await;
            }
            for (count, user) in self.schedule.take_due(Instant::now()).into_iter().enumerate() {
                yield_periodically(count).await;
                let account = match self.replica.user(&user) {
                    Ok(Some(account)) if account.cleanup.is_pending() => account,
                    Ok(_) => continue,
                    // The shard's state machine uses the same tables and stops the process.
                    Err(error) => {
                        tracing::error!(%error, "cannot read an account from the local replica");
                        continue;
                    }
                };
                let is_deleted = account.state == AccountState::Deleted;
                let may_start = queued.len() < QUEUED_MAX
                    && pass::is_due(&account.cleanup, self.clock.now())
                    && (self.is_leader)(user.slot());
                if may_start && queued.insert(user.clone()) {
                    let turns = if is_deleted { &for_deletions } else { &for_devices };
                    passes.push(self.run_pass(user, turns));
                } else {
                    self.schedule.insert(user, Instant::now() + RECHECK_INTERVAL);
                }
            }
            tokio::select! {
                biased;
                Some(user) = passes.next() => drop(queued.take(&user)),
                () = self.schedule.0.changed.notified() => {}
                () = sleep(RECHECK_INTERVAL) => {}
            }
        }
    }

    /// Runs one pass, schedules a check for what it left, and returns `user`.
    async fn run_pass(&self, user: UserId, turns: &Semaphore) -> UserId {
        let _turn = turns.acquire().await;
        let result = self.clean_up(&user).await;
        let label = if result.is_ok() { "complete" } else { "failed" };
        metrics::counter!("synod_cleanup_passes_total", "result" => label).increment(1);
        if let Err(problem) = result {
            tracing::info!(%user, code = %problem.code, "cannot clean up after a deleted user or an ended device; will retry");
        }
        self.schedule.insert(user.clone(), Instant::now() + RECHECK_INTERVAL);
        user
    }

    async fn scan_index(&self) {
        for (count, slot) in self.replica.occupied_slots(0..SLOTS).into_iter().enumerate() {
            yield_periodically(count).await;
            match self.replica.pending_cleanups(slot) {
                Ok(users) => {
                    users.into_iter().for_each(|user| self.schedule.insert(user, Instant::now()));
                }
                Err(error) => {
                    tracing::error!(%error, "cannot scan the local replica for pending cleanups")
                }
            }
        }
    }
}
