//! A memory budget for connection buffers: partial frames, unanswered requests, and frames and
//! responses that the client has not read yet.
//!
//! Each connection has a small uncounted allowance. Anything beyond it is charged against a
//! per-address and a total limit, so a client cannot exhaust memory by opening many connections.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

use crate::admission::address_bucket;

/// Bytes per reservation that are not charged. Most frames and responses are smaller.
pub(crate) const UNCOUNTED_BYTES: usize = 64 << 10;
/// The headroom above each limit is the limit divided by this.
const HEADROOM_DIVISOR: usize = 4;

#[derive(Debug, Default)]
struct BudgetUsage {
    total: usize,
    per_address: BTreeMap<IpAddr, usize>,
}

/// The memory budget of one listener. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct MemoryBudget {
    total_max: usize,
    per_address_max: usize,
    usage: Arc<Mutex<BudgetUsage>>,
}

/// A share of a [`MemoryBudget`], released on drop. The default, used by clients, has no budget and
/// never fails.
#[derive(Debug, Default)]
pub(crate) struct MemoryReservation {
    owner: Option<(MemoryBudget, IpAddr)>,
    bytes: usize,
    may_use_headroom: bool,
}

impl MemoryBudget {
    pub(crate) fn new(total_max: usize, per_address_max: usize) -> Self {
        Self { total_max, per_address_max, usage: Arc::default() }
    }

    /// Returns an empty reservation charged to `address`.
    pub(crate) fn reservation_for(&self, address: IpAddr) -> MemoryReservation {
        let owner = Some((self.clone(), address_bucket(address)));
        MemoryReservation { owner, bytes: 0, may_use_headroom: false }
    }
}

impl MemoryReservation {
    /// Lets this reservation exceed each limit by a quarter. Other reservations cannot take that
    /// headroom, so it stays available for the results of work that cannot be undone.
    pub(crate) fn allow_headroom(&mut self) {
        self.may_use_headroom = true;
    }

    /// Resizes the reservation to `bytes`. Returns false and changes nothing if that would exceed a
    /// limit.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> bool {
        let (before, wanted) = (self.bytes, bytes.saturating_sub(UNCOUNTED_BYTES));
        let Some((budget, address)) = self.owner.as_ref().filter(|_| wanted != before) else {
            return true;
        };
        let mut usage = budget.usage.lock();
        let per_address = usage.per_address.get(address).copied().unwrap_or(0) - before + wanted;
        let total = usage.total - before + wanted;
        let headroom = |max: usize| if self.may_use_headroom { max / HEADROOM_DIVISOR } else { 0 };
        let fits = |used: usize, max: usize| used <= max.saturating_add(headroom(max));
        let fits_both = fits(total, budget.total_max) && fits(per_address, budget.per_address_max);
        if wanted > before && !fits_both {
            return false;
        }
        usage.total = total;
        if per_address == 0 {
            usage.per_address.remove(address);
        } else {
            usage.per_address.insert(*address, per_address);
        }
        self.bytes = wanted;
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

    #[test]
    fn budget_enforces_both_limits_and_reuses_released_memory() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let budget = MemoryBudget::new(3 * UNCOUNTED_BYTES, 2 * UNCOUNTED_BYTES);
        let (mut first, mut second) =
            (budget.reservation_for(address(1)), budget.reservation_for(address(1)));
        assert!(first.try_resize(3 * UNCOUNTED_BYTES), "the allowance is not charged");
        assert!(second.try_resize(UNCOUNTED_BYTES), "a small buffer is not charged");
        assert!(!second.try_resize(UNCOUNTED_BYTES + 1), "the per-address limit is reached");
        let (mut other, mut third) =
            (budget.reservation_for(address(2)), budget.reservation_for(address(3)));
        assert!(other.try_resize(2 * UNCOUNTED_BYTES));
        assert!(!third.try_resize(UNCOUNTED_BYTES + 1), "the total limit is reached");
        assert!(first.try_resize(2 * UNCOUNTED_BYTES) && second.try_resize(2 * UNCOUNTED_BYTES));
        drop((first, second, other));
        assert!(third.try_resize(3 * UNCOUNTED_BYTES));
        drop(third);
        let usage = budget.usage.lock();
        assert!(usage.per_address.is_empty() && usage.total == 0);
    }

    #[test]
    fn headroom_is_a_quarter_of_each_limit_and_needs_permission() {
        let (address, limit) = (IpAddr::from([10, 0, 0, 1]), 400);
        for budget in [MemoryBudget::new(limit, usize::MAX), MemoryBudget::new(usize::MAX, limit)] {
            let (mut first, mut second) =
                (budget.reservation_for(address), budget.reservation_for(address));
            assert!(first.try_resize(UNCOUNTED_BYTES + limit));
            assert!(!second.try_resize(UNCOUNTED_BYTES + 1));
            second.allow_headroom();
            assert!(second.try_resize(UNCOUNTED_BYTES + 100));
            assert!(!second.try_resize(UNCOUNTED_BYTES + 101));
            drop((first, second));
            assert_eq!(budget.usage.lock().total, 0);
        }
    }
}
