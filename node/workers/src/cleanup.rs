//! Cleans up after deleted users and ended (signed-out) devices, in shards other than the user's
//! own (decision 0064). Also purges the entries of key backups that were replaced or deleted.
//!
//! The user's shard records that work is pending ([`chat::Cleanup`]), and keeps an index of the
//! users with such work. The shard's leader learns of these users from shard events and from a scan
//! of that index. It runs a cleanup *pass* for each of them.
//!
//! A pass derives its steps from stored state, and is recorded as done only when it is complete. So
//! after a crash or a leader change, the next pass finds the remaining work.

mod pass;
mod shared;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use assets::AssetService;
use chat::{AccountState, UserEvent, UserId};
use futures::stream::{FuturesUnordered, StreamExt as _};
use proto::row::Account;
use runtime::clock::Clock;
use runtime::cost::{self, Budgets, Payer};
use shard::meta::cluster_view::ClusterView;
use shard::read::query::Shards;
use shard::state::{ShardEvent, ShardListener};
use shard::work_queue::{DirtySet, DueQueue, LeaderSlots};
use store::StoreError;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval};

pub use shared::{erase_reactions, hand_over, register_queries};

/// How often the worker collects its hints.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before a user is checked again: after a pass, and while their cleanup is not due.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most passes of each kind that run at once.
///
/// One kind is for ended devices, and the other for deleted users. Separate limits keep the long
/// erasure of a deleted user's data from delaying the removal of devices.
const PASSES_MAX: usize = 16;
/// The maximum number of cleanup passes that are running or waiting to run. Any further users with
/// pending work stay in the queue.
const STARTED_MAX: usize = 1024;
/// Most users in the queue, at about 200 bytes each.
const USERS_MAX: usize = 1 << 16;

/// The users with new cleanup work whom the worker has not collected yet. Cheap to clone.
#[derive(Clone, Default)]
pub struct CleanupHints(DirtySet<UserId>);

impl ShardListener for CleanupHints {
    fn on_events(&self, events: &[ShardEvent]) {
        for event in events {
            if let ShardEvent::User { user, event: UserEvent::CleanupPending } = event {
                self.0.insert(user.clone());
            }
        }
    }

    fn on_state_replaced(&self, slots: Range<u16>) {
        self.0.insert_slots(slots);
    }
}

/// The per-node task that cleans up after the users of the shards that this node leads.
pub struct CleanupWorker {
    /// The users who have new cleanup work. Shard events add to this set.
    pub hints: CleanupHints,
    /// Limits the CPU time of each user's passes.
    pub budgets: Arc<Budgets>,
    /// The cluster's settings, placement and leaders.
    pub cluster: ClusterView,
    /// Reads and writes any shard.
    pub shards: Shards,
    /// Stores files and controls access to them.
    pub assets: AssetService,
    /// The source of wall time.
    pub clock: Arc<dyn Clock>,
}

impl CleanupWorker {
    /// Runs passes. Never returns.
    pub async fn run(self) {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut queue = DueQueue::new("cleanup", USERS_MAX, Instant::now());
        let mut leader_slots = LeaderSlots::default();
        let for_devices = Semaphore::new(PASSES_MAX);
        let for_deletions = Semaphore::new(PASSES_MAX);
        let mut started = BTreeSet::new();
        let mut passes = FuturesUnordered::new();
        loop {
            let now = Instant::now();
            let can_start = started.len() < STARTED_MAX;
            if can_start && let Some(user) = queue.pop_due(now, &leader_slots) {
                match self.pending_account(&user) {
                    // This node cannot read the user's shard now, so check the user again later. If
                    // the shard has moved away, the node that leads it next will check the user.
                    Err(StoreError::NotLocal { .. }) => queue.insert(user, now + RECHECK_INTERVAL),
                    // It is enough to log the storage error. The shard's state machine uses the
                    // same tables, and will stop the process.
                    Err(error) => {
                        tracing::error!(%error, "cannot read an account from the local replica")
                    }
                    Ok(Some(account)) if !pass::is_due(&account.cleanup, self.clock.now()) => {
                        queue.insert(user, now + RECHECK_INTERVAL);
                    }
                    Ok(Some(account)) if started.insert(user.clone()) => {
                        let is_deleted = account.state == AccountState::Deleted;
                        let turns = if is_deleted { &for_deletions } else { &for_devices };
                        // Only the cleanup of devices is charged to the user's budget, because a
                        // user can cause that work repeatedly by signing out again and again. A
                        // user is deleted only once.
                        let budget =
                            (!is_deleted).then(|| self.budgets.of(&Payer::Jobs(user.clone())));
                        passes.push(cost::metered(budget, self.run_pass(user, turns)));
                    }
                    // Either nothing is pending, or a pass for this user is already running. In the
                    // second case, the user is checked again after that pass.
                    Ok(_) => {}
                }
            } else if can_start {
                let found = queue
                    .scan_next_slot(&self.shards, now, |shard, slot| shard.pending_cleanups(slot));
                found.into_iter().for_each(|user| queue.insert(user, now));
            }
            let has_work = queue.is_scanning() || queue.next_at().is_some_and(|at| at <= now);
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let now = Instant::now();
                    leader_slots = self.cluster.leader_slots();
                    for user in queue.take_dirty(&self.hints.0, now) {
                        queue.insert(user, now);
                    }
                    queue.start_scan(now, &leader_slots);
                }
                Some(user) = passes.next() => {
                    started.remove(&user);
                    queue.insert(user, Instant::now() + RECHECK_INTERVAL);
                }
                () = yield_now(), if can_start && has_work => {}
            }
        }
    }

    /// Returns the account of `user` if it has pending cleanup.
    fn pending_account(&self, user: &UserId) -> Result<Option<Account>, StoreError> {
        let slot = user.slot();
        let account =
            self.shards.local_shard(slot).ok_or(StoreError::NotLocal { slot })?.user(user)?;
        Ok(account.filter(|account| account.cleanup.is_pending()))
    }

    /// Runs one pass and returns `user`.
    async fn run_pass(&self, user: UserId, turns: &Semaphore) -> UserId {
        let _turn = turns.acquire().await;
        let result = self.clean_up(&user).await;
        let label = if result.is_ok() { "complete" } else { "failed" };
        metrics::counter!("synod_cleanup_passes_total", "result" => label).increment(1);
        if let Err(problem) = result {
            tracing::info!(%user, code = %problem.code, "cannot clean up after a deleted user or an ended device; will retry");
        }
        user
    }
}
