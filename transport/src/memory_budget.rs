//! The memory budget of the client listener: partial frames, unanswered requests, and frames and
//! responses that the client has not read yet.
//!
//! Each request and each framed connection has a [`ClientMemory`], which is charged to the client's
//! address until the client has authenticated, and then to its account. Every address and account
//! has a share of the budget, so clients without a credential cannot crowd out the signed-in users
//! at the same address.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

use crate::admission::address_bucket;

/// The bytes that one buffer of a connection, or a connection's only request, may always hold,
/// regardless of the budget.
///
/// The sum of all allowances is bounded, because the number of connections is capped. Most frames
/// and responses fit within the allowance.
pub(crate) const ALLOWANCE_BYTES: usize = 64 << 10;
/// A limit divided by this value is its *headroom*. The results of work that cannot be undone may
/// exceed the limit by the headroom.
const HEADROOM_DIVISOR: usize = 4;
/// All unauthenticated clients together may use at most the total budget divided by this value. The
/// same limit applies to each application backend.
const LARGE_SHARE_DIVISOR: usize = 4;

/// The client whose share of the budget is charged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Address(IpAddr),
    Account(String),
    Backend(String),
}

#[derive(Debug, Default)]
struct BudgetUsage {
    total: usize,
    /// The bytes charged to all addresses together, that is, to unauthenticated clients.
    anonymous: usize,
    per_owner: BTreeMap<Owner, usize>,
}

impl BudgetUsage {
    /// Replaces a charge of `before` bytes to `owner` with one of `after` bytes.
    fn replace(&mut self, owner: &Owner, before: usize, after: usize) {
        self.total = self.total - before + after;
        if matches!(owner, Owner::Address(_)) {
            self.anonymous = self.anonymous - before + after;
        }
        match self.per_owner.get(owner).unwrap_or(&0) - before + after {
            0 => self.per_owner.remove(owner),
            bytes => self.per_owner.insert(owner.clone(), bytes),
        };
    }
}

/// The memory budget of one listener. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct MemoryBudget {
    total_max: usize,
    share_max: usize,
    usage: Arc<Mutex<BudgetUsage>>,
}

impl MemoryBudget {
    /// Creates a budget of `total_max` bytes, of which an address or an account gets `share_max`.
    pub(crate) fn new(total_max: usize, share_max: usize) -> Self {
        Self { total_max, share_max, usage: Arc::default() }
    }

    /// Starts counting the memory of a request or connection from `address`. Its first
    /// `guaranteed_bytes` are charged, but never refused.
    pub(crate) fn track(&self, address: IpAddr, guaranteed_bytes: usize) -> ClientMemory {
        let owner = Owner::Address(address_bucket(address));
        let charge = Charge { budget: self.clone(), owner, bytes: 0, guaranteed_bytes };
        ClientMemory(Some(Arc::new(Mutex::new(charge))))
    }
}

/// The sum of the reservations of one [`ClientMemory`].
#[derive(Debug)]
struct Charge {
    budget: MemoryBudget,
    owner: Owner,
    bytes: usize,
    guaranteed_bytes: usize,
}

impl Charge {
    /// Returns whether this charge may grow by `more` bytes.
    fn has_space(&self, usage: &BudgetUsage, more: usize, with_headroom: bool) -> bool {
        let MemoryBudget { total_max, share_max, .. } = self.budget;
        let headroom = |max: usize| if with_headroom { max / HEADROOM_DIVISOR } else { 0 };
        let fits = |used: usize, max: usize| used + more <= max.saturating_add(headroom(max));
        let own = usage.per_owner.get(&self.owner).copied().unwrap_or(0);
        let large_share = total_max / LARGE_SHARE_DIVISOR;
        let fits_share = match self.owner {
            Owner::Address(_) => fits(own, share_max) && fits(usage.anonymous, large_share),
            Owner::Account(_) => fits(own, share_max),
            Owner::Backend(_) => fits(own, large_share),
        };
        self.bytes + more <= self.guaranteed_bytes || fits_share && fits(usage.total, total_max)
    }
}

/// Counts the memory that the server holds for one HTTP request or framed connection. Clones share
/// the count.
///
/// `ClientMemory::default()` has no budget and refuses nothing. Outgoing connections use it.
#[derive(Debug, Clone, Default)]
pub struct ClientMemory(Option<Arc<Mutex<Charge>>>);

impl ClientMemory {
    /// Moves all present and future reservations to the share of `account`, an opaque name.
    pub fn charge_to_account(&self, account: &str) {
        self.set_owner(Owner::Account(account.to_owned()));
    }

    /// Like [`Self::charge_to_account`], with the larger share of a client that acts for many users.
    pub fn charge_to_backend(&self, account: &str) {
        self.set_owner(Owner::Backend(account.to_owned()));
    }

    fn set_owner(&self, owner: Owner) {
        let Some(charge) = &self.0 else { return };
        let charge = &mut *charge.lock();
        let mut usage = charge.budget.usage.lock();
        usage.replace(&charge.owner, charge.bytes, 0);
        usage.replace(&owner, 0, charge.bytes);
        charge.owner = owner;
    }

    /// Returns false if this request or connection should be refused, because its address or
    /// account holds more than its share, or the whole budget is used.
    ///
    /// Always returns true while this request or connection itself holds no more than its
    /// guaranteed bytes.
    #[must_use]
    pub fn is_within_budget(&self) -> bool {
        self.0.as_ref().is_none_or(|charge| {
            let charge = charge.lock();
            charge.has_space(&charge.budget.usage.lock(), 0, false)
        })
    }

    /// Returns an empty reservation.
    #[must_use]
    pub fn reservation(&self) -> MemoryReservation {
        MemoryReservation { memory: self.clone(), bytes: 0, uncounted_bytes: 0 }
    }

    /// Returns an empty reservation for a connection's buffer. Only the bytes beyond
    /// [`ALLOWANCE_BYTES`] are charged, so that handling an ordinary frame does not have to lock
    /// the budget.
    pub(crate) fn buffer_reservation(&self) -> MemoryReservation {
        MemoryReservation { memory: self.clone(), bytes: 0, uncounted_bytes: ALLOWANCE_BYTES }
    }

    /// Reserves `bytes` that are already allocated, even if that exceeds the budget.
    pub(crate) fn force_reserve(&self, bytes: usize) -> MemoryReservation {
        let mut reservation = self.reservation();
        reservation.resize_if(bytes, |_, _, _| true);
        reservation
    }
}

/// A number of bytes that are charged to a [`ClientMemory`] until this is dropped.
#[derive(Debug, Default)]
pub struct MemoryReservation {
    memory: ClientMemory,
    bytes: usize,
    uncounted_bytes: usize,
}

impl MemoryReservation {
    /// Resizes the reservation to `bytes`. Returns false and changes nothing if that would exceed a
    /// limit. Shrinking always succeeds.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        self.resize_if(bytes, |charge, usage, more| charge.has_space(usage, more, false))
    }

    /// Like [`Self::try_resize`], but may exceed each limit by a quarter. That headroom is kept for
    /// the results of work that cannot be undone.
    pub(crate) fn try_resize_with_headroom(&mut self, bytes: usize) -> bool {
        self.resize_if(bytes, |charge, usage, more| charge.has_space(usage, more, true))
    }

    fn resize_if(
        &mut self,
        bytes: usize,
        may_grow: fn(&Charge, &BudgetUsage, usize) -> bool,
    ) -> bool {
        let before = self.bytes;
        let after = bytes.saturating_sub(self.uncounted_bytes);
        let Some(charge) = self.memory.0.as_ref().filter(|_| after != before) else { return true };
        let charge = &mut *charge.lock();
        let mut usage = charge.budget.usage.lock();
        if after > before && !may_grow(charge, &usage, after - before) {
            return false;
        }
        usage.replace(&charge.owner, before, after);
        charge.bytes = charge.bytes - before + after;
        self.bytes = after;
        true
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.try_resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn anonymous(budget: &MemoryBudget, host: u8) -> ClientMemory {
        budget.track(IpAddr::from([10, 0, 0, host]), 0)
    }

    fn reserve(memory: &ClientMemory, bytes: usize) -> Option<MemoryReservation> {
        let mut reservation = memory.reservation();
        reservation.try_resize(bytes).then_some(reservation)
    }

    #[test]
    fn anonymous_clients_leave_most_of_the_budget_to_accounts() {
        let budget = MemoryBudget::new(800, 100);
        let first = reserve(&anonymous(&budget, 1), 100).expect("within the share");
        assert!(reserve(&anonymous(&budget, 1), 1).is_none(), "the address has its share");
        let second = reserve(&anonymous(&budget, 2), 100).expect("another address");
        assert!(reserve(&anonymous(&budget, 3), 1).is_none(), "addresses have a quarter in all");
        let sign_in = |number: usize| {
            let memory = anonymous(&budget, 1);
            memory.charge_to_account(&format!("user-{number}"));
            assert!(reserve(&memory, 101).is_none());
            reserve(&memory, 100)
        };
        let accounts: Vec<_> = (0..).map_while(sign_in).collect();
        assert_eq!(accounts.len(), 6, "then the whole budget is used");
        drop((first, second, accounts));
        let usage = budget.usage.lock();
        assert!(usage.per_owner.is_empty() && usage.total == 0 && usage.anonymous == 0);
    }

    #[test]
    fn authentication_moves_what_is_already_reserved() {
        let budget = MemoryBudget::new(800, 100);
        let flood = anonymous(&budget, 1);
        let request = anonymous(&budget, 1);
        let _held = [flood.force_reserve(100), request.force_reserve(10)];
        assert!(!request.is_within_budget());
        request.charge_to_account("alice");
        assert!(request.is_within_budget() && flood.is_within_budget());
    }

    #[test]
    fn allowances_are_available_when_the_share_is_used() {
        let budget = MemoryBudget::new(800, 100);
        let _flood = anonymous(&budget, 1).force_reserve(100);
        let mut buffer = anonymous(&budget, 1).buffer_reservation();
        assert!(buffer.try_resize(ALLOWANCE_BYTES) && !buffer.try_resize(ALLOWANCE_BYTES + 1));
        let request = budget.track(IpAddr::from([10, 0, 0, 1]), 10);
        assert!(reserve(&request, 10).is_some() && reserve(&request, 11).is_none());
    }

    #[test]
    fn headroom_is_a_quarter_of_each_limit() {
        for budget in [MemoryBudget::new(400, usize::MAX), MemoryBudget::new(usize::MAX, 400)] {
            let memory = anonymous(&budget, 1);
            memory.charge_to_account("alice");
            let _first = memory.force_reserve(400);
            let mut second = memory.reservation();
            assert!(!second.try_resize(1));
            assert!(second.try_resize_with_headroom(100) && !second.try_resize_with_headroom(101));
        }
    }
}
