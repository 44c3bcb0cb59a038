//! Shares a node's resources fairly between accounts (decision 0053).
//!
//! A [`FairPool`] has a fixed number of slots, and refuses work that would exceed an account's
//! share of them. [`AccountLocks`] runs each account's long scans one at a time, so that a scan
//! waits only for those of the same account.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use chat::UserId;
use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use proto::{Problem, ProblemCode};
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard};
use tokio::time::{Instant, timeout_at};

/// Limits one account's share of the pool. An account that holds `n` slots may take another only if
/// more than `n * FREE_PER_HELD` slots are free.
///
/// A single account can thus take a quarter of the pool, and each account's share shrinks as the
/// pool fills.
const FREE_PER_HELD: usize = 3;
/// The retry delay suggested to a refused client.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Iterations of a scan between two yields to other tasks.
const ITERATIONS_PER_YIELD: usize = 64;

/// A pool with a fixed number of slots, in which no single account can take all of them.
pub struct FairPool {
    /// What the slots are used for, as a plural noun such as "uploads". It appears in error
    /// messages.
    subject: &'static str,
    usage: Arc<Mutex<Usage>>,
}

struct Usage {
    free: usize,
    held: BTreeMap<UserId, usize>,
    /// For each account, a signal that wakes its callers that are waiting in [`FairPool::acquire`].
    waiting: BTreeMap<UserId, Weak<Notify>>,
}

/// One slot of a [`FairPool`], returned when dropped.
pub struct PoolPermit {
    usage: Arc<Mutex<Usage>>,
    account: UserId,
}

impl FairPool {
    /// Creates a pool of `capacity` slots for `subject`, such as "uploads".
    pub fn new(subject: &'static str, capacity: usize) -> Self {
        let usage = Usage { free: capacity, held: BTreeMap::new(), waiting: BTreeMap::new() };
        Self { subject, usage: Arc::new(Mutex::new(usage)) }
    }

    /// Takes one of the pool's permits for `account`.
    ///
    /// # Errors
    /// If too few permits are free. The code is `rate_limited` if the account already holds its
    /// share, and `overloaded` if other accounts hold all permits.
    pub fn try_acquire(&self, account: &UserId) -> Result<PoolPermit, Problem> {
        let mut usage = self.usage.lock();
        let held = usage.held.get(account).copied().unwrap_or(0);
        if usage.free <= held * FREE_PER_HELD {
            let (code, holder) = match held {
                0 => (ProblemCode::Overloaded, "this node"),
                _ => (ProblemCode::RateLimited, "this account"),
            };
            let detail = format!("{holder} has too many {} in progress; retry later", self.subject);
            return Err(Problem::new(code, detail).with_retry_after(RETRY_AFTER));
        }
        usage.free -= 1;
        usage.held.insert(account.clone(), held + 1);
        Ok(PoolPermit { usage: Arc::clone(&self.usage), account: account.clone() })
    }

    /// Like [`Self::try_acquire`], but waits up to `timeout` for a slot.
    ///
    /// # Errors
    /// As [`Self::try_acquire`].
    pub async fn acquire(
        &self,
        account: &UserId,
        timeout: Duration,
    ) -> Result<PoolPermit, Problem> {
        if let Ok(permit) = self.try_acquire(account) {
            return Ok(permit);
        }
        let deadline = Instant::now() + timeout;
        let released = self.release_signal(account);
        loop {
            let result = self.try_acquire(account);
            if result.is_ok() || timeout_at(deadline, released.notified()).await.is_err() {
                return result;
            }
        }
    }

    /// Returns a signal that wakes one waiter of `account` whenever any slot is returned.
    fn release_signal(&self, account: &UserId) -> Arc<Notify> {
        let mut usage = self.usage.lock();
        let signal = usage.waiting.get(account).and_then(Weak::upgrade).unwrap_or_default();
        usage.waiting.insert(account.clone(), Arc::downgrade(&signal));
        signal
    }
}

impl PoolPermit {
    /// Wraps `stream` so that it holds this permit until it is dropped.
    pub fn attach<S: Stream>(self, stream: S) -> impl Stream<Item = S::Item> {
        stream.inspect(move |_| {
            let _held = &self;
        })
    }
}

impl Drop for PoolPermit {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.free += 1;
        match usage.held.get_mut(&self.account) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(usage.held.remove(&self.account)),
        }
        usage.waiting.retain(|_, signal| signal.upgrade().map(|it| it.notify_one()).is_some());
    }
}

/// One first-come, first-served lock per account. It exists only while it is held or awaited.
#[derive(Default)]
pub struct AccountLocks(Mutex<BTreeMap<UserId, Weak<AsyncMutex<()>>>>);

impl AccountLocks {
    /// Waits for the lock of `account`.
    pub async fn lock(&self, account: &UserId) -> OwnedMutexGuard<()> {
        self.mutex_for(account).lock_owned().await
    }

    fn mutex_for(&self, account: &UserId) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(account).and_then(Weak::upgrade) {
            return lock;
        }
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        locks.insert(account.clone(), Arc::downgrade(&lock));
        lock
    }
}

/// Yields to other tasks every `ITERATIONS_PER_YIELD` iterations. Call it in a scan with the
/// iteration number.
pub async fn yield_periodically(iteration: usize) {
    if iteration % ITERATIONS_PER_YIELD == ITERATIONS_PER_YIELD - 1 {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn user(name: &str) -> chat::UserId {
        chat::UserId::parse(name).expect("valid")
    }

    fn take_all(pool: &FairPool, account: &str) -> Vec<PoolPermit> {
        std::iter::from_fn(|| pool.try_acquire(&user(account)).ok()).collect()
    }

    #[test]
    fn an_account_gets_a_quarter_of_the_free_slots() {
        let pool = FairPool::new("uploads", 64);
        let held: Vec<_> = (0..14).map(|n| take_all(&pool, &format!("user-{n}"))).collect();
        let shares: Vec<usize> = held.iter().map(Vec::len).collect();
        assert_eq!(shares, [16, 12, 9, 7, 5, 4, 3, 2, 2, 1, 1, 1, 1, 0]);
        let refusal = |account| pool.try_acquire(&user(account)).err().map(|problem| problem.code);
        assert_eq!(refusal("user-0"), Some(ProblemCode::RateLimited));
        assert_eq!(refusal("user-13"), Some(ProblemCode::Overloaded));
        drop(held);
        assert!(pool.usage.lock().held.is_empty());
        assert_eq!(take_all(&pool, "user-13").len(), 16);
    }

    #[tokio::test(start_paused = true)]
    async fn an_account_waits_for_its_share_without_delaying_others() {
        let pool = FairPool::new("calls", 8);
        let timeout = Duration::from_secs(1);
        let mallory = user("mallory");
        let mut held = take_all(&pool, "mallory");
        assert!(pool.acquire(&mallory, timeout).await.is_err());
        let mut waiting = Box::pin(pool.acquire(&mallory, timeout));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(matches!(pool.acquire(&user("alice"), timeout).now_or_never(), Some(Ok(_))));
        held.pop();
        assert!(waiting.await.is_ok());
    }

    #[test]
    fn a_stream_holds_its_permit_until_it_is_dropped() {
        let pool = FairPool::new("downloads", 1);
        let permit = pool.try_acquire(&user("alice")).expect("the pool is empty");
        let stream = permit.attach(futures::stream::pending::<()>());
        assert!(pool.try_acquire(&user("bob")).is_err());
        drop(stream);
        assert!(pool.try_acquire(&user("bob")).is_ok());
    }

    #[tokio::test]
    async fn an_account_waits_only_for_its_own_lock() {
        let locks = AccountLocks::default();
        let held = locks.lock(&user("alice")).await;
        assert!(locks.lock(&user("alice")).now_or_never().is_none());
        assert!(locks.lock(&user("bob")).now_or_never().is_some());
        drop(held);
        assert!(locks.lock(&user("alice")).now_or_never().is_some());
        assert_eq!(locks.0.lock().len(), 1, "unused locks are removed");
    }
}
