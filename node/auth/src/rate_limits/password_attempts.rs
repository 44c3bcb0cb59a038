//! Limits the number of wrong passwords that can be tried for one account (decision 0048).
//!
//! Each address, and each session, must wait longer and longer after its own failures. In addition,
//! all addresses that have not signed in to the account share one allowance of attempts, which
//! limits an attacker who has many addresses. Known addresses and sessions do not use that
//! allowance, so the attacker cannot lock the owner out.
//!
//! An attempt counts as soon as it begins, so that concurrent attempts cannot bypass the limit. The
//! limits are the same whether or not the account exists.

use std::net::IpAddr;
use std::time::Duration;

use chat::{AddressDigest, DeviceId, UserId};
use lru::LruCache;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use super::{KEYS_MAX, RateLimitError};

/// The number of attempts that are allowed before the first delay. It is enough for all of a user's
/// devices to sign in at once, each with a typo or two.
const FREE_ATTEMPTS: u32 = 30;
/// The first delay; each further attempt doubles it.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum number of times that the delay doubles. This caps the delay at about a minute, which
/// leaves an attacker on the order of a thousand attempts a day.
const DOUBLINGS_MAX: u32 = 6;
/// The attempts of an address or session are forgotten after this long without another attempt.
const FORGET_AFTER: Duration = Duration::from_secs(15 * 60);
/// The number of wrong passwords that all unknown addresses together may try for one account in a
/// burst.
///
/// A single address is throttled by its own backoff before it uses up this allowance, so a single
/// attacker cannot delay other clients.
const ACCOUNT_BURST: u32 = 40;
/// The allowance of `ACCOUNT_BURST` is refilled by one attempt at this interval. All unknown
/// addresses together can therefore try 5,760 passwords a day for one account.
const ACCOUNT_INTERVAL: Duration = Duration::from_secs(15);

/// How the source of a password attempt relates to the account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptOrigin {
    /// An address that is not among those of the account's latest sign-ins.
    UnknownAddress,
    /// An address that is among those of the account's latest sign-ins.
    KnownAddress,
    /// An open session of the account, whose user is asked to confirm the password.
    Session(DeviceId),
}

/// Returns the digest that an account stores for the address of a sign-in. The same address has a
/// different digest for each account, so the records do not show who shares an address.
pub fn address_digest(user: &UserId, address: Option<IpAddr>) -> AddressDigest {
    let address = address.map(|address| address.to_string()).unwrap_or_default();
    let digest = digest(&SHA256, format!("{user} {address}").as_bytes());
    let (first, _) = digest.as_ref().split_first_chunk().expect("SHA-256 has 32 bytes");
    AddressDigest(u64::from_be_bytes(*first))
}

/// The key under which consecutive failures are counted.
#[derive(PartialEq, Eq, Hash)]
enum BackoffKey {
    Address(Option<IpAddr>),
    Session(DeviceId),
}

impl BackoffKey {
    fn new(address: Option<IpAddr>, origin: AttemptOrigin) -> Self {
        match origin {
            AttemptOrigin::UnknownAddress | AttemptOrigin::KnownAddress => Self::Address(address),
            AttemptOrigin::Session(device) => Self::Session(device),
        }
    }
}

struct BackoffState {
    count: u32,
    last_at: Instant,
    allowed_at: Instant,
}

/// The recent password attempts at each account.
pub(super) struct PasswordAttempts(Mutex<AttemptCounts>);

struct AttemptCounts {
    by_source: LruCache<(UserId, BackoffKey), BackoffState>,
    /// Password attempts from unknown addresses share one allowance per account. This holds the
    /// time at which each account's allowance is full again (as in the generic cell rate algorithm,
    /// GCRA).
    full_at: LruCache<UserId, Instant>,
}

impl Default for PasswordAttempts {
    fn default() -> Self {
        Self(Mutex::new(AttemptCounts {
            by_source: LruCache::unbounded(),
            full_at: LruCache::unbounded(),
        }))
    }
}

impl PasswordAttempts {
    /// Counts one attempt, or refuses it. A refused attempt is not counted. It also adds no entry
    /// to the caches, so refused attempts cannot evict the counts of others.
    pub(super) fn begin(
        &self,
        now: Instant,
        user: &UserId,
        address: Option<IpAddr>,
        origin: AttemptOrigin,
    ) -> Result<(), RateLimitError> {
        let mut counts = self.0.lock();
        let key = (user.clone(), BackoffKey::new(address, origin));
        let is_recent =
            |backoff: &&BackoffState| now.saturating_duration_since(backoff.last_at) < FORGET_AFTER;
        let count = match counts.by_source.get(&key).filter(is_recent) {
            Some(backoff) if now < backoff.allowed_at => {
                return Err(RateLimitError { retry_after: backoff.allowed_at - now });
            }
            Some(backoff) => backoff.count.saturating_add(1),
            None => 1,
        };
        if origin == AttemptOrigin::UnknownAddress {
            counts.take(now, user)?;
        }
        let doublings = count.checked_sub(FREE_ATTEMPTS).map(|beyond| beyond.min(DOUBLINGS_MAX));
        let wait =
            doublings.map_or(Duration::ZERO, |doublings| INITIAL_BACKOFF * 2_u32.pow(doublings));
        counts.by_source.put(key, BackoffState { count, last_at: now, allowed_at: now + wait });
        if counts.by_source.len() > KEYS_MAX {
            counts.by_source.pop_lru();
        }
        Ok(())
    }

    /// Refunds an attempt whose password was never verified, since the client learned nothing from
    /// it.
    pub(super) fn cancel(
        &self,
        now: Instant,
        user: &UserId,
        address: Option<IpAddr>,
        origin: AttemptOrigin,
    ) {
        let mut counts = self.0.lock();
        let key = (user.clone(), BackoffKey::new(address, origin));
        if let Some(BackoffState { count, last_at: last, .. }) = counts.by_source.pop(&key)
            && count > 1
        {
            counts
                .by_source
                .put(key, BackoffState { count: count - 1, last_at: last, allowed_at: last });
        }
        counts.refund(now, user, origin);
    }

    /// Records a correct password: resets the source's backoff and refunds the attempt.
    pub(super) fn record_success(
        &self,
        now: Instant,
        user: &UserId,
        address: Option<IpAddr>,
        origin: AttemptOrigin,
    ) {
        let mut counts = self.0.lock();
        counts.by_source.pop(&(user.clone(), BackoffKey::new(address, origin)));
        counts.refund(now, user, origin);
    }
}

impl AttemptCounts {
    /// Takes one attempt from the allowance that all unknown addresses share for the account
    /// `user`.
    fn take(&mut self, now: Instant, user: &UserId) -> Result<(), RateLimitError> {
        let full_at = self.full_at.get(user).map_or(now, |at| now.max(*at)) + ACCOUNT_INTERVAL;
        let retry_after = (full_at - now).saturating_sub(ACCOUNT_INTERVAL * ACCOUNT_BURST);
        if !retry_after.is_zero() {
            return Err(RateLimitError { retry_after });
        }
        self.full_at.put(user.clone(), full_at);
        if self.full_at.len() > KEYS_MAX {
            self.full_at.pop_lru();
        }
        Ok(())
    }

    /// Undoes the counting of one password attempt for `user`.
    ///
    /// All attempts from unknown addresses share one allowance per user, and this gives one attempt
    /// back to it. Does nothing if `origin` is not an unknown address.
    fn refund(&mut self, now: Instant, user: &UserId, origin: AttemptOrigin) {
        if origin == AttemptOrigin::UnknownAddress
            && let Some(full_at) = self.full_at.pop(user)
            && full_at > now + ACCOUNT_INTERVAL
        {
            self.full_at.put(user.clone(), full_at - ACCOUNT_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn backoff_doubles_per_address_and_account() {
        let attempts = PasswordAttempts::default();
        let [alice, bob] = ["alice", "bob"].map(|name| UserId::parse(name).expect("valid"));
        let [attacker, bystander] = [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last])));
        let mut now = Instant::now();
        for _ in 0..FREE_ATTEMPTS {
            assert_eq!(attempts.begin(now, &alice, attacker, AttemptOrigin::KnownAddress), Ok(()));
        }
        for wait in [1, 2, 4, 8, 16, 32, 64, 64] {
            let wait = Duration::from_secs(wait);
            let rejected = attempts.begin(now, &alice, attacker, AttemptOrigin::KnownAddress);
            assert_eq!(rejected, Err(RateLimitError { retry_after: wait }));
            assert_eq!(
                attempts.begin(now, &alice, bystander, AttemptOrigin::KnownAddress),
                Ok(()),
                "other addresses are not locked out"
            );
            assert_eq!(attempts.begin(now, &bob, attacker, AttemptOrigin::KnownAddress), Ok(()));
            now += wait;
            assert_eq!(attempts.begin(now, &alice, attacker, AttemptOrigin::KnownAddress), Ok(()));
        }
        attempts.record_success(now, &alice, attacker, AttemptOrigin::KnownAddress);
        assert_eq!(attempts.begin(now, &alice, attacker, AttemptOrigin::KnownAddress), Ok(()));
        assert_eq!(attempts.begin(now, &alice, attacker, AttemptOrigin::KnownAddress), Ok(()));
    }

    #[tokio::test]
    async fn cancelled_attempts_are_not_counted() {
        let attempts = PasswordAttempts::default();
        let alice = UserId::parse("alice").expect("valid");
        let now = Instant::now();
        for n in 0..FREE_ATTEMPTS * 3 {
            assert_eq!(
                attempts.begin(now, &alice, None, AttemptOrigin::KnownAddress),
                Ok(()),
                "{n}"
            );
            attempts.cancel(now, &alice, None, AttemptOrigin::KnownAddress);
        }
        for _ in 0..FREE_ATTEMPTS {
            assert_eq!(attempts.begin(now, &alice, None, AttemptOrigin::KnownAddress), Ok(()));
        }
        assert!(
            attempts.begin(now, &alice, None, AttemptOrigin::KnownAddress).is_err(),
            "attempts that were not cancelled count"
        );
    }

    #[tokio::test]
    async fn backoff_resets_after_inactivity() {
        let attempts = PasswordAttempts::default();
        let alice = UserId::parse("alice").expect("valid");
        let start = Instant::now();
        for _ in 0..FREE_ATTEMPTS {
            assert_eq!(attempts.begin(start, &alice, None, AttemptOrigin::KnownAddress), Ok(()));
        }
        assert!(attempts.begin(start, &alice, None, AttemptOrigin::KnownAddress).is_err());
        let later = start + FORGET_AFTER;
        for _ in 0..FREE_ATTEMPTS {
            assert_eq!(attempts.begin(later, &alice, None, AttemptOrigin::KnownAddress), Ok(()));
        }
    }

    fn address(n: u32) -> Option<IpAddr> {
        Some(IpAddr::from(n.to_be_bytes()))
    }

    #[tokio::test]
    async fn distributed_attack_slows_only_unknown_addresses_of_that_account() {
        let attempts = PasswordAttempts::default();
        let [alice, bob] = ["alice", "bob"].map(|name| UserId::parse(name).expect("valid"));
        let now = Instant::now();
        let unknown =
            |now, user, n| attempts.begin(now, user, address(n), AttemptOrigin::UnknownAddress);
        for n in 0..ACCOUNT_BURST {
            assert_eq!(unknown(now, &alice, n), Ok(()));
        }
        assert_eq!(
            unknown(now, &alice, 100),
            Err(RateLimitError { retry_after: ACCOUNT_INTERVAL })
        );
        assert_eq!(unknown(now, &bob, 100), Ok(()));
        for origin in [AttemptOrigin::KnownAddress, AttemptOrigin::Session(DeviceId(1))] {
            assert_eq!(attempts.begin(now, &alice, address(100), origin), Ok(()));
            attempts.record_success(now, &alice, address(100), origin);
        }
        assert!(unknown(now, &alice, 100).is_err(), "the owner's sign-in resets nothing");
        assert_eq!(unknown(now + ACCOUNT_INTERVAL, &alice, 100), Ok(()));
        assert!(unknown(now + ACCOUNT_INTERVAL, &alice, 101).is_err());
    }

    #[tokio::test]
    async fn one_address_or_correct_passwords_never_exhaust_account_allowance() {
        let attempts = PasswordAttempts::default();
        let alice = UserId::parse("alice").expect("valid");
        let mut now = Instant::now();
        let unknown = AttemptOrigin::UnknownAddress;
        for n in 1..1000 {
            while attempts.begin(now, &alice, address(0), unknown).is_ok() {}
            assert_eq!(attempts.begin(now, &alice, address(n), unknown), Ok(()));
            attempts.record_success(now, &alice, address(n), unknown);
            now += Duration::from_secs(1);
        }
    }

    #[tokio::test]
    async fn session_attempts_are_counted_regardless_of_address() {
        let attempts = PasswordAttempts::default();
        let alice = UserId::parse("alice").expect("valid");
        let now = Instant::now();
        let session = AttemptOrigin::Session(DeviceId(1));
        while attempts.begin(now, &alice, address(0), AttemptOrigin::UnknownAddress).is_ok() {}
        for n in 0..FREE_ATTEMPTS {
            assert_eq!(attempts.begin(now, &alice, address(n), session), Ok(()));
        }
        assert!(attempts.begin(now, &alice, address(FREE_ATTEMPTS), session).is_err());
    }
}
