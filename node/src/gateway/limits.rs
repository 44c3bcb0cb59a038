//! Rate limits: how fast users send, and how fast addresses, users and devices call.
//!
//! Generous on purpose: they stop a runaway client, not a busy one; real backpressure is the credit of a session
//! and the permits of a shard. Monotonic time, so that a jumping wall clock neither locks out nor lets through. Each
//! node counts for itself; a restart forgives. What keeps a busy client from disturbing others is its fair share.

mod bucket;
mod guesses;
mod shares;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use chat::UserId;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::time::Instant;

use self::bucket::Keyed;
pub(crate) use self::bucket::{Bucket, Left};
use self::guesses::Guesses;
use self::shares::Shares;
pub(crate) use self::shares::{Cost, NextTurn, Spender};
use super::tokens::Identity;
use crate::config::{self, Rate};
use crate::figures;

/// Keys remembered per limit; the least recently used is forgotten, which can only be in its favour.
const KEYS_MAX: usize = 65_536;
/// The part of an address's sign-ins that may be wrong, whatever the accounts: 500 at once where the file says nothing, which is
/// what a large office mistypes in a morning, and little for whoever tries one password on many accounts.
const WRONG_PART: u32 = 10;

/// An allowance is spent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too many requests; the next one is allowed in {retry_after:?}")]
pub(crate) struct TooFast {
    /// When the next one is allowed.
    pub(crate) retry_after: Duration,
}

/// What kind of call it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Costs a password hash.
    SignIn,
    /// Makes an account.
    Register,
    /// Changes nothing.
    Read,
    /// Changes something.
    Write,
    /// Brings a file.
    Upload,
}

/// The limits of one class.
struct Quota {
    address: Keyed<Option<IpAddr>>,
    user: Option<Keyed<UserId>>,
    device: Option<Keyed<Identity>>,
}

impl Quota {
    /// Nobody is known yet when it counts.
    fn of_strangers(name: &'static str, rate: Rate) -> Self {
        Self { address: Keyed::new(name, rate), user: None, device: None }
    }

    fn new(names: [&'static str; 3], quota: config::Quota) -> Self {
        let [address, user, device] = names;
        Self {
            address: Keyed::new(address, quota.address),
            user: Some(Keyed::new(user, quota.user)),
            device: Some(Keyed::new(device, quota.device)),
        }
    }
}

/// All limits of a node.
pub(crate) struct Limits {
    sends: Keyed<UserId>,
    sign_in: Quota,
    register: Quota,
    read: Quota,
    write: Quota,
    upload: Quota,
    guesses: Guesses,
    wrong: Keyed<Option<IpAddr>>,
    shares: Mutex<Shares>,
}

impl Limits {
    /// Limits at the rates of a node's file.
    #[must_use]
    pub(crate) fn new(limits: &config::Limits) -> Self {
        Self {
            sends: Keyed::new("sends", limits.sends),
            sign_in: Quota::of_strangers("sign-in-address", limits.sign_in),
            register: Quota::of_strangers("register-address", limits.register),
            read: Quota::new(["read-address", "read-user", "read-device"], limits.read),
            write: Quota::new(["write-address", "write-user", "write-device"], limits.write),
            upload: Quota::new(["upload-address", "upload-user", "upload-device"], limits.upload),
            guesses: Guesses::default(),
            wrong: Keyed::new("wrong-passwords", wrong(limits.sign_in)),
            shares: Mutex::new(Shares::new(limits.fair_share)),
        }
    }

    /// Goes on at other rates. What was spent stays spent; whoever links to this node now is held to the new ones as well.
    pub(crate) fn change(&self, to: &config::Limits) {
        self.sends.change(to.sends);
        self.shares.lock().change(to.fair_share);
        self.sign_in.address.change(to.sign_in);
        self.wrong.change(wrong(to.sign_in));
        self.register.address.change(to.register);
        for (quota, to) in
            [(&self.read, to.read), (&self.write, to.write), (&self.upload, to.upload)]
        {
            quota.address.change(to.address);
            quota.user.iter().for_each(|keyed| keyed.change(to.user));
            quota.device.iter().for_each(|keyed| keyed.change(to.device));
        }
    }

    fn of(&self, class: Class) -> &Quota {
        match class {
            Class::SignIn => &self.sign_in,
            Class::Register => &self.register,
            Class::Read => &self.read,
            Class::Write => &self.write,
            Class::Upload => &self.upload,
        }
    }

    /// What `user` may send, shared by all of the user's links on this node.
    pub(crate) fn sends(&self, user: &UserId) -> Arc<Bucket> {
        self.sends.bucket(user.clone())
    }

    /// Takes one call from what `address` may do; addresses that are not known share one allowance.
    pub(crate) fn address(&self, now: Instant, class: Class, address: Option<IpAddr>) -> Told {
        self.of(class).address.take(now, address)
    }

    /// Takes one call from what this user and this device may do.
    pub(crate) fn caller(&self, now: Instant, class: Class, who: &Identity) -> [Option<Told>; 2] {
        let quota = self.of(class);
        let user = quota.user.as_ref().map(|keyed| keyed.take(now, who.user.clone()));
        // Whoever is refused as a user does not pay as a device too.
        let refused = user.as_ref().is_some_and(|told| told.left.is_err());
        let device = quota.device.as_ref().filter(|_| !refused);
        [user, device.map(|keyed| keyed.take(now, who.clone()))]
    }

    /// When `who` has its next turn, which may be now. Only those take turns who took more than their fair share, or much
    /// of it at once, while others chat here.
    pub(crate) fn turn(&self, now: Instant, who: &Spender) -> Option<NextTurn> {
        self.shares.lock().turn(now, who)
    }

    /// Takes that turn, for something that costs so much, and answers when it is.
    pub(crate) fn spend(&self, now: Instant, who: &Spender, cost: Cost) -> Option<NextTurn> {
        let turn = self.shares.lock().spend(now, who, cost);
        turn.inspect(|_| figures::held_back(who).increment(1))
    }

    /// `who` has sent a message, and may be somebody for whom others wait.
    pub(crate) fn spoke(&self, now: Instant, who: &Spender) {
        self.shares.lock().spoke(now, who);
    }

    /// Whether any password is looked at that comes from this address.
    ///
    /// # Errors
    /// [`TooFast`] when it was wrong too often.
    pub(crate) fn may_guess(&self, now: Instant, address: Option<IpAddr>) -> Result<(), TooFast> {
        self.wrong.bucket(address).look(now)?;
        let turn = self.turn(now, &Spender::Guessing(address)).filter(|turn| turn.at > now);
        turn.map_or(Ok(()), |turn| Err(TooFast { retry_after: turn.at - now }))
    }

    /// Begins a guess at the password of `user`. Whoever guesses wrong again and again from one address waits longer
    /// and longer; others, and other addresses, do not. An address that was wrong too often at any accounts waits for all.
    ///
    /// # Errors
    /// [`TooFast`] while it must wait.
    pub(crate) fn guess(
        &self,
        now: Instant,
        user: &UserId,
        address: Option<IpAddr>,
    ) -> Result<(), TooFast> {
        self.may_guess(now, address)?;
        let who = Spender::Guessing(address);
        if self.turn(now, &who).is_some() {
            // Until it is known what this one was, no other begins.
            self.spend(now, &who, Cost::CALL);
        }
        self.guesses.begin(now, user, address)
    }

    /// What came of the guess; `None` when nobody looked at it, so that it was none.
    pub(crate) fn guessed(
        &self,
        now: Instant,
        user: &UserId,
        address: Option<IpAddr>,
        right: Option<bool>,
    ) {
        match right {
            Some(true) => self.guesses.right(user, address),
            Some(false) => {
                self.wrong.take(now, address);
                self.spend(now, &Spender::Guessing(address), Cost::PASSWORD);
            }
            None => self.guesses.take_back(user, address),
        }
    }
}

/// How often an address may be wrong that may sign in so often.
pub(super) fn wrong(sign_in: Rate) -> Rate {
    let part = |number: u32| (number / WRONG_PART).max(1);
    Rate { per_second: part(sign_in.per_second), burst: part(sign_in.burst) }
}

impl Default for Limits {
    fn default() -> Self {
        Self::new(&config::Limits::default())
    }
}

/// What came of taking one from an allowance, for the client to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Told {
    /// Which allowance.
    pub(crate) name: &'static str,
    pub(crate) rate: Rate,
    /// What is left, or how long there is nothing.
    pub(crate) left: Result<Left, TooFast>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_do_not_share_but_one_address_does() {
        let sign_in = Rate { per_second: 1, burst: 1 };
        let limits = Limits::new(&config::Limits { sign_in, ..config::Limits::default() });
        let (one, two) = (Some(IpAddr::from([10, 0, 0, 1])), Some(IpAddr::from([10, 0, 0, 2])));
        let now = Instant::now();
        let take = |address| limits.address(now, Class::SignIn, address).left;
        assert!(take(one).is_ok());
        assert!(take(one).is_err());
        assert!(take(two).is_ok());
        assert!(limits.address(now, Class::Read, one).left.is_ok(), "classes do not share");
    }

    #[tokio::test]
    async fn a_device_that_spends_its_own_leaves_something_to_the_others() {
        let rate = |burst| Rate { per_second: 1, burst };
        let quota = config::Quota { address: rate(9), user: rate(3), device: rate(2) };
        let limits = Limits::new(&config::Limits { read: quota, ..config::Limits::default() });
        let user = UserId::parse("alice").expect("legal");
        let device = |n| Identity { user: user.clone(), device: chat::DeviceId(n) };
        let now = Instant::now();
        let take = |n| {
            limits.caller(now, Class::Read, &device(n)).map(|told| told.map(|t| t.left.is_ok()))
        };
        assert_eq!(take(1), [Some(true), Some(true)]);
        assert_eq!(take(1), [Some(true), Some(true)]);
        assert_eq!(take(1), [Some(true), Some(false)]);
        assert_eq!(take(2), [Some(false), None], "three of the user are spent");
    }

    #[tokio::test]
    async fn whoever_tries_one_password_on_many_accounts_waits_for_all_of_them() {
        let (limits, file) = (Limits::default(), config::Limits::default());
        let [here, there] = [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last])));
        let now = Instant::now();
        let user = |n: u32| UserId::parse(&format!("user-{n}")).expect("legal");
        let most = wrong(file.sign_in).burst;
        for right in [Some(true), None, Some(false)] {
            for n in 0..most {
                assert_eq!(limits.guess(now, &user(n), here), Ok(()), "{n}, {right:?}");
                limits.guessed(now, &user(n), here, right);
            }
        }
        let other = user(most);
        let wait = limits.guess(now, &other, here).expect_err("all are spent").retry_after;
        assert_eq!(limits.guess(now, &other, there), Ok(()), "another address does not wait");
        assert_eq!(limits.guess(now + wait, &other, here), Ok(()));
        // Where all clients come from one address, its operator says so.
        let sign_in = Rate { burst: file.sign_in.burst * 2, ..file.sign_in };
        limits.change(&config::Limits { sign_in, ..file });
        assert_eq!(limits.guess(now, &user(most + 1), here), Ok(()));
    }
}
