//! Admission control: how many connections a listener holds, in total and per address, and which
//! one it evicts when it is full (decision 0053).
//!
//! A connection is counted from its first packet, before any cryptography is spent on it, until its
//! last task ends. A full listener makes room by evicting an unauthenticated connection: it picks
//! the address with the most such connections, and evicts that address's oldest one.
//!
//! Authenticating protects a connection from eviction, but each account has only a fixed number of
//! protected connections. Its further connections are *surplus* and can still be evicted. Beyond a
//! cap per account, they are refused.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use proto::problem::{Problem, ProblemCode};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

/// How many evicted connections may still hold their file descriptor. If there are more, the
/// listener pauses accepting new connections.
const CLOSING_MAX: usize = 16;
/// The maximum number of connections of one account that are protected from eviction. It allows
/// three for each of the account's devices.
const PROTECTED_PER_ACCOUNT_MAX: usize = 32;
/// The maximum number of connections of one account. It is limited because each connection has
/// buffers that the memory budget does not cover.
const PER_ACCOUNT_MAX: usize = 128;
/// When an account has `PER_ACCOUNT_MAX` connections, a new one may evict a surplus connection that
/// has presented no credential for this long.
///
/// Otherwise dead connections, or those of a revoked session, would lock the account out.
const SURPLUS_STALE_AFTER: Duration = Duration::from_secs(60);
/// Decides which kind of connection is evicted when a cap is reached.
///
/// While at most `cap / UNAUTHENTICATED_FRACTION` connections are unauthenticated, surplus
/// connections are evicted first. These are the connections that an account has beyond its
/// protected ones.
///
/// Unauthenticated connections must not always be evicted first. One account could then hold nearly
/// all connections, and new clients would keep evicting each other.
const UNAUTHENTICATED_FRACTION: usize = 8;

/// The connections of one listener. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Admission(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    total_max: usize,
    per_address_max: usize,
    on_eviction: fn(),
    table: Mutex<Table>,
    /// Notified when an evicted connection has closed.
    closed: Notify,
}

/// Connections by id. Ids grow, so the smallest is the oldest.
#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    records: BTreeMap<u64, Record>,
    per_address: BTreeMap<IpAddr, usize>,
    protected_per_account: BTreeMap<String, usize>,
    /// The surplus connections of each account, ordered by when they last authenticated.
    /// Connections of proxies are not included.
    surplus_per_account: BTreeMap<String, BTreeSet<(Instant, u64)>>,
    unauthenticated: EvictionQueue,
    surplus: EvictionQueue,
    /// Evicted connections whose tasks have not ended yet.
    closing: usize,
}

#[derive(Debug)]
struct Record {
    address: IpAddr,
    status: Status,
    /// The connection is a proxy's, and may carry the requests of many accounts.
    is_shared: bool,
    outcome: Arc<EvictionOutcome>,
}

#[derive(Debug)]
enum Status {
    Unauthenticated,
    Surplus { account: String, authenticated_at: Instant },
    Protected { account: String },
}

/// Records whether a connection was evicted or became protected. Once either has happened, the
/// outcome never changes.
#[derive(Debug, Default)]
struct EvictionOutcome {
    evicted: OnceLock<bool>,
    decided: CancellationToken,
}

impl EvictionOutcome {
    fn decide(&self, evicted: bool) {
        self.evicted.get_or_init(|| evicted);
        self.decided.cancel();
    }
}

/// Candidates for eviction, grouped by address.
#[derive(Debug, Default)]
struct EvictionQueue {
    len: usize,
    by_address: BTreeMap<IpAddr, BTreeSet<u64>>,
    /// One element per address: its number of candidates, and the id of its oldest candidate. The
    /// set is sorted so that its last element belongs to the address from which to evict next.
    ranking: BTreeSet<(usize, Reverse<u64>)>,
}

impl EvictionQueue {
    fn set_membership(&mut self, address: IpAddr, id: u64, is_member: bool) {
        let rank = |ids: &BTreeSet<u64>| ids.first().map(|oldest| (ids.len(), Reverse(*oldest)));
        let mut ids = self.by_address.remove(&address).unwrap_or_default();
        if let Some(before) = rank(&ids) {
            self.ranking.remove(&before);
        }
        if is_member {
            self.len += usize::from(ids.insert(id))
        } else {
            self.len -= usize::from(ids.remove(&id))
        }
        if let Some(after) = rank(&ids) {
            self.ranking.insert(after);
            self.by_address.insert(address, ids);
        }
    }

    /// Returns the number of eviction candidates and the one to evict next. Considers only the
    /// connections of `address`, or all connections for `None`.
    fn next_victim(&self, address: Option<IpAddr>) -> (usize, Option<u64>) {
        match address.map(|address| self.by_address.get(&address)) {
            None => (self.len, self.ranking.last().map(|(_, Reverse(oldest))| *oldest)),
            Some(None) => (0, None),
            Some(Some(ids)) => (ids.len(), ids.first().copied()),
        }
    }
}

impl Table {
    fn insert(&mut self, id: u64, record: Record) {
        *self.per_address.entry(record.address).or_default() += 1;
        match &record.status {
            Status::Unauthenticated => {
                self.unauthenticated.set_membership(record.address, id, true)
            }
            Status::Surplus { account, authenticated_at } => {
                self.surplus.set_membership(record.address, id, true);
                if !record.is_shared {
                    self.surplus_per_account
                        .entry(account.clone())
                        .or_default()
                        .insert((*authenticated_at, id));
                }
            }
            Status::Protected { account } => {
                *self.protected_per_account.entry(account.clone()).or_default() += 1;
            }
        }
        self.records.insert(id, record);
    }

    fn remove(&mut self, id: u64) -> Option<Record> {
        let record = self.records.remove(&id)?;
        decrement(&mut self.per_address, &record.address);
        match &record.status {
            Status::Unauthenticated => {
                self.unauthenticated.set_membership(record.address, id, false)
            }
            Status::Surplus { account, authenticated_at } => {
                self.surplus.set_membership(record.address, id, false);
                if let Some(ids) = self.surplus_per_account.get_mut(account)
                    && ids.remove(&(*authenticated_at, id))
                    && ids.is_empty()
                {
                    self.surplus_per_account.remove(account);
                }
            }
            Status::Protected { account } => decrement(&mut self.protected_per_account, account),
        }
        Some(record)
    }
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(key)),
    }
}

impl Shared {
    /// Makes space for one more connection, evicting one if necessary. With an `address`, it
    /// enforces the cap per address for that address. With `None`, it enforces the total cap.
    ///
    /// Returns false if the cap is reached and every connection that counts towards it is
    /// protected.
    fn evict_if_full(&self, table: &mut Table, address: Option<IpAddr>) -> bool {
        let (count, cap) = match address {
            Some(address) => {
                (table.per_address.get(&address).copied().unwrap_or(0), self.per_address_max)
            }
            None => (table.records.len(), self.total_max),
        };
        if count < cap {
            return true;
        }
        let (unauthenticated_count, unauthenticated) = table.unauthenticated.next_victim(address);
        let (_, surplus) = table.surplus.next_victim(address);
        let victim = if unauthenticated_count > cap / UNAUTHENTICATED_FRACTION {
            unauthenticated
        } else {
            surplus.or(unauthenticated)
        };
        self.evict(table, victim)
    }

    /// Makes space for one more surplus connection of `account`, evicting a stale one if necessary.
    /// Returns false if the account is at its cap and none can be evicted.
    fn evict_if_account_is_full(&self, table: &mut Table, account: &str) -> bool {
        let Some(ids) = table.surplus_per_account.get(account) else { return true };
        let stale =
            ids.first().filter(|(at, _)| at.elapsed() >= SURPLUS_STALE_AFTER).map(|(_, id)| *id);
        PROTECTED_PER_ACCOUNT_MAX + ids.len() < PER_ACCOUNT_MAX || self.evict(table, stale)
    }

    fn evict(&self, table: &mut Table, victim: Option<u64>) -> bool {
        let Some(victim) = victim.and_then(|id| table.remove(id)) else { return false };
        table.closing += 1;
        victim.outcome.decide(true);
        (self.on_eviction)();
        true
    }
}

impl Admission {
    /// Creates an empty table with these caps. `on_eviction` is called for each evicted connection.
    pub(crate) fn new(total_max: usize, per_address_max: usize, on_eviction: fn()) -> Self {
        Self(Arc::new(Shared {
            total_max,
            per_address_max,
            on_eviction,
            table: Default::default(),
            closed: Default::default(),
        }))
    }

    /// Counts a connection of this address, evicting another one if a cap is reached.
    ///
    /// # Errors
    /// The name of the cap, `address` or `total`, if it is reached and no connection is evictable.
    pub(crate) fn admit(&self, address: IpAddr) -> Result<ConnectionPermit, &'static str> {
        let mut table = self.0.table.lock();
        if !self.0.evict_if_full(&mut table, Some(address_bucket(address))) {
            return Err("address");
        }
        self.register(&mut table, address, false)
    }

    /// As [`Admission::admit`] without the cap per address: a proxy connects for many clients.
    pub(crate) fn admit_proxy(&self, address: IpAddr) -> Result<ConnectionPermit, &'static str> {
        self.register(&mut self.0.table.lock(), address, true)
    }

    fn register(
        &self,
        table: &mut Table,
        address: IpAddr,
        is_shared: bool,
    ) -> Result<ConnectionPermit, &'static str> {
        if !self.0.evict_if_full(table, None) {
            return Err("total");
        }
        let id = table.next_id;
        let outcome = Arc::<EvictionOutcome>::default();
        table.next_id += 1;
        let address = address_bucket(address);
        let status = Status::Unauthenticated;
        table.insert(id, Record { address, status, is_shared, outcome: Arc::clone(&outcome) });
        Ok(ConnectionPermit(Arc::new(PermitInner { id, outcome, shared: Arc::clone(&self.0) })))
    }

    /// Waits until the number of evicted connections that are still open is small enough to accept
    /// another connection.
    ///
    /// The accept loop must call this. Otherwise it could open file descriptors faster than the
    /// tasks of evicted connections close theirs.
    pub(crate) async fn ready(&self) {
        loop {
            let closed = self.0.closed.notified();
            if self.0.table.lock().closing < CLOSING_MAX {
                return;
            }
            closed.await;
        }
    }

    /// Whether more than half of the total cap is used. New QUIC clients must then validate their
    /// address.
    pub(crate) fn is_over_half_full(&self) -> bool {
        self.0.table.lock().records.len() > self.0.total_max / 2
    }
}

/// A permit for one admitted connection. The connection counts towards the caps until the last
/// clone of the permit is dropped.
#[derive(Clone)]
pub struct ConnectionPermit(Arc<PermitInner>);

struct PermitInner {
    id: u64,
    outcome: Arc<EvictionOutcome>,
    shared: Arc<Shared>,
}

impl std::fmt::Debug for ConnectionPermit {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("ConnectionPermit").field(&self.0.id).finish()
    }
}

impl ConnectionPermit {
    /// Records that the peer has authenticated as `account`, an opaque name. From now on the
    /// connection is protected from eviction, unless the account already has 32 protected
    /// connections.
    ///
    /// # Errors
    /// `rate_limited` if the account has 128 other connections. This connection then stays
    /// unauthenticated.
    pub fn authenticate(&self, account: &str) -> Result<(), Problem> {
        if self.protect(account, PROTECTED_PER_ACCOUNT_MAX) {
            return Ok(());
        }
        let detail = format!(
            "this account has {PER_ACCOUNT_MAX} connections to this node; close one of them"
        );
        Err(Problem::new(ProblemCode::RateLimited, detail).with_retry_after(Duration::from_secs(1)))
    }

    /// Like [`Self::authenticate`], for a peer that acts for many users. All of its connections are
    /// protected from eviction, however many there are.
    pub fn authenticate_backend(&self, account: &str) {
        self.protect(account, usize::MAX);
    }

    /// Marks the connection as protected from eviction. If `account` already has `protected_max`
    /// protected connections, marks it as surplus instead, which means that it can still be
    /// evicted.
    ///
    /// Returns false if the account cannot have another connection of either kind.
    fn protect(&self, account: &str, protected_max: usize) -> bool {
        let PermitInner { id, outcome, shared } = &*self.0;
        if outcome.evicted.get().is_some() {
            return true;
        }
        let mut table = shared.table.lock();
        let Some(mut record) = table.remove(*id) else { return true };
        let mut is_admitted = true;
        if matches!(record.status, Status::Protected { .. }) {
            // Nothing to do: an earlier request has already made this connection protected.
        } else if table.protected_per_account.get(account).is_none_or(|n| *n < protected_max) {
            record.status = Status::Protected { account: account.to_owned() };
            outcome.decide(false);
        } else if record.is_shared || shared.evict_if_account_is_full(&mut table, account) {
            record.status =
                Status::Surplus { account: account.to_owned(), authenticated_at: Instant::now() };
        } else {
            is_admitted = false;
        }
        table.insert(*id, record);
        is_admitted
    }

    /// Counts a connection that came through a proxy towards the address `client`, instead of
    /// towards the proxy's address. The connection must carry the traffic of that client only.
    ///
    /// Returns false if the address `client` is at its connection limit, and all of its connections
    /// are protected from eviction.
    pub(crate) fn reassign(&self, client: IpAddr) -> bool {
        let PermitInner { id, shared, .. } = &*self.0;
        let client = address_bucket(client);
        let mut table = shared.table.lock();
        let Some(mut record) = table.remove(*id) else { return false };
        let admitted = shared.evict_if_full(&mut table, Some(client));
        if admitted {
            record.address = client;
            record.is_shared = false;
        }
        table.insert(*id, record);
        admitted
    }

    /// Completes when the connection is evicted. Every task that holds the permit must then end.
    ///
    /// Once the connection is protected from eviction, polling this future costs nothing.
    pub(crate) async fn evicted(&self) {
        self.0.outcome.decided.cancelled().await;
        if self.0.outcome.evicted.get() != Some(&true) {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for PermitInner {
    fn drop(&mut self) {
        let mut table = self.shared.table.lock();
        if table.remove(self.id).is_none() {
            table.closing -= 1;
            self.shared.closed.notify_waiters();
        }
    }
}

/// Returns the key under which per-address limits count `address`: the /64 prefix for IPv6, and the
/// plain IPv4 address for IPv4 and IPv4-mapped addresses.
#[must_use]
#[cfg_attr(not(feature = "server"), expect(unreachable_pub, reason = "the listener exports it"))]
pub fn address_bucket(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn connect(admission: &Admission, from: &str) -> ConnectionPermit {
        admission.admit(address(from)).expect("capacity is available")
    }

    fn sign_in(admission: &Admission, from: &str) -> ConnectionPermit {
        let permit = connect(admission, from);
        permit.authenticate("alice").expect("below the cap");
        permit
    }

    fn is_evicted(permit: &ConnectionPermit) -> bool {
        permit.evicted().now_or_never().is_some()
    }

    #[test]
    fn protected_connections_count_against_caps_until_dropped() {
        let admission = Admission::new(2, 1, || {});
        let first = sign_in(&admission, "10.0.0.1");
        assert_eq!(admission.admit(address("10.0.0.1")).err(), Some("address"));
        let second = sign_in(&admission, "10.0.0.2");
        assert_eq!(admission.admit(address("10.0.0.3")).err(), Some("total"));
        drop(first);
        assert!(admission.admit(address("10.0.0.3")).is_ok());
        drop(second);
        let table = admission.0.table.lock();
        assert!(table.per_address.is_empty() && table.protected_per_account.is_empty());
        assert!(table.unauthenticated.ranking.is_empty());
    }

    #[test]
    fn ipv6_prefix_counts_as_one_address() {
        let admission = Admission::new(9, 1, || {});
        let _first = sign_in(&admission, "2001:db8:1:2::1");
        assert!(admission.admit(address("2001:db8:1:2:ffff::9")).is_err());
        let _mapped = sign_in(&admission, "::ffff:10.0.0.1");
        assert!(admission.admit(address("10.0.0.1")).is_err());
    }

    #[test]
    fn evicts_oldest_unauthenticated_connection_of_busiest_address() {
        let admission = Admission::new(4, 4, || {});
        let protected = sign_in(&admission, "10.0.0.2");
        let bystander = connect(&admission, "10.0.0.1");
        let older = connect(&admission, "10.0.0.2");
        let newer = connect(&admission, "10.0.0.2");
        let _newcomer = connect(&admission, "10.0.0.3");
        let evicted = [&protected, &bystander, &older, &newer].map(is_evicted);
        assert_eq!(evicted, [false, false, true, false]);
    }

    #[test]
    fn one_account_cannot_lock_others_out() {
        let cap = 2 * PROTECTED_PER_ACCOUNT_MAX;
        let admission = Admission::new(cap, cap, || {});
        let permits: Vec<_> = (0..cap).map(|_| sign_in(&admission, "10.0.0.1")).collect();
        let newcomers = [connect(&admission, "10.0.0.2"), connect(&admission, "10.0.0.3")];
        assert!(!newcomers.iter().any(is_evicted));
        let _flood: Vec<_> = (0..cap).map(|_| connect(&admission, "10.0.0.4")).collect();
        let (protected, surplus) = permits.split_at(PROTECTED_PER_ACCOUNT_MAX);
        assert!(!protected.iter().any(is_evicted));
        let evicted = surplus.iter().filter(|permit| is_evicted(permit)).count();
        assert_eq!(evicted, cap / UNAUTHENTICATED_FRACTION + 1, "then the flood evicts itself");
    }

    #[tokio::test(start_paused = true)]
    async fn connections_of_an_account_are_capped_except_those_of_a_proxy() {
        let admission = Admission::new(1000, 1000, || {});
        let mut permits: Vec<_> =
            (0..PER_ACCOUNT_MAX).map(|_| sign_in(&admission, "10.0.0.1")).collect();
        let extra = connect(&admission, "10.0.0.2");
        assert!(extra.authenticate("alice").is_err());
        assert!(permits.iter().all(|permit| permit.authenticate("alice").is_ok()));
        permits.pop();
        assert!(extra.authenticate("alice").is_ok());
        let proxy = admission.admit_proxy(address("10.0.0.3")).expect("capacity is available");
        assert!(proxy.authenticate("alice").is_ok());
        tokio::time::advance(SURPLUS_STALE_AFTER).await;
        let _newcomer = sign_in(&admission, "10.0.0.4");
        assert_eq!(permits.iter().filter(|permit| is_evicted(permit)).count(), 1);
    }

    #[test]
    fn listener_waits_for_evicted_connections_to_close() {
        let admission = Admission::new(1, 1, || {});
        let mut open: Vec<_> = (0..=CLOSING_MAX).map(|_| connect(&admission, "10.0.0.1")).collect();
        assert!(admission.ready().now_or_never().is_none());
        open.remove(0);
        assert!(admission.ready().now_or_never().is_some());
    }

    #[test]
    fn proxied_connections_count_against_the_client_address() {
        let admission = Admission::new(9, 1, || {});
        let [first, second] = [(); 2].map(|()| {
            let permit = admission.admit_proxy(address("10.0.0.1")).expect("no cap per address");
            permit.authenticate("alice").expect("below the cap");
            permit
        });
        assert!(first.reassign(address("192.0.2.1")));
        assert!(!second.reassign(address("192.0.2.1")));
        assert!(second.reassign(address("192.0.2.2")));
    }
}
