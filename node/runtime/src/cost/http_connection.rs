//! Charges for the work that an HTTP connection causes outside its request handlers. While the
//! connection's payer has overspent its budget, the node stops reading from the connection.
//!
//! This also slows down floods of requests that are refused immediately.

use std::any::Any;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use transport::TokenBucket;
use transport::client_listener::{ConnectionMeter, ConnectionMeters, address_bucket};

use super::{Budget, Budgets, CpuStopwatch, Payer};

/// The grace allowance: a connection counts as new until it has used this much CPU time.
///
/// New connections have a separate budget, so a client can present its credential even while other
/// connections from its address flood the node.
const GRACE_CPU_MICROS: u64 = 2_000;
/// Reading this many bytes uses up the whole grace allowance. The allowance is charged for bytes as
/// well as for CPU time, because bytes are buffered before they cost any CPU time.
const GRACE_BYTES: usize = 16 << 10;
/// The grace allowance refills at this rate, which is enough for keep-alive pings.
const GRACE_MICROS_PER_SECOND: u64 = 50;
/// How long an account keeps paying for a connection after the connection's last `ConnectionLease`
/// is dropped.
///
/// Without this limit, the holder of a revoked token could spend the account's budget forever.
const LEASE_LINGER_TIME: Duration = Duration::from_secs(30);

/// Keeps a connection's costs charged to an account. Each authenticated request or session on the
/// connection holds one.
#[derive(Debug, Clone, Default)]
pub struct ConnectionLease(Arc<()>);

#[derive(Debug)]
struct HttpConnectionMeter(Mutex<MeterState>);

#[derive(Debug)]
struct MeterState {
    address: Arc<Budget>,
    new_connections: Arc<Budget>,
    /// Whether the connection still counted as new at its last read, which means that it had not
    /// used up its grace allowance. If so, the work that follows is charged to `new_connections`,
    /// unless an account pays for it.
    is_new: bool,
    /// The budget of the account that last authenticated on this connection, and the last time at
    /// which a request held a `ConnectionLease`, which charges the connection to that account.
    account: Option<(Arc<Budget>, Instant)>,
    lease: ConnectionLease,
    /// What is left of the grace allowance, in microseconds of CPU time.
    grace: TokenBucket,
}

impl MeterState {
    fn budget(&self, is_new: bool) -> &Budget {
        match &self.account {
            Some((budget, _)) => budget,
            None if is_new => &self.new_connections,
            None => &self.address,
        }
    }
}

/// Charges the connection that `meter` measures to the current task's payer, for as long as the
/// returned lease is held.
pub fn pay_for_connection(meter: &dyn ConnectionMeter) -> Option<ConnectionLease> {
    let HttpConnectionMeter(state) = (meter as &dyn Any).downcast_ref()?;
    let mut state = state.lock();
    state.account = Some((super::current_budget()?, Instant::now()));
    Some(state.lease.clone())
}

impl ConnectionMeters for Budgets {
    fn open(&self, address: IpAddr) -> Arc<dyn ConnectionMeter> {
        let address = Some(address_bucket(address));
        Arc::new(HttpConnectionMeter(Mutex::new(MeterState {
            address: self.of(&Payer::Address(address)),
            new_connections: self.of(&Payer::NewConnections(address)),
            is_new: true,
            account: None,
            lease: ConnectionLease::default(),
            grace: TokenBucket::new(GRACE_MICROS_PER_SECOND, GRACE_CPU_MICROS),
        })))
    }
}

impl ConnectionMeter for HttpConnectionMeter {
    fn measure(&self, poll: &mut dyn FnMut()) {
        let stopwatch = CpuStopwatch::start();
        poll();
        let time = stopwatch.finish();
        let now = Instant::now();
        let state = &mut *self.0.lock();
        state.grace.charge(now, time.as_secs_f64() * 1e6);
        state.budget(state.is_new).charge_cpu(time);
        match &mut state.account {
            Some((_, leased_at)) if Arc::strong_count(&state.lease.0) > 1 => *leased_at = now,
            Some((_, leased_at)) if now - *leased_at > LEASE_LINGER_TIME => {
                state.account = None;
                state.grace = TokenBucket::new(GRACE_MICROS_PER_SECOND, GRACE_CPU_MICROS);
            }
            _ => {}
        }
    }

    fn paused_until(&self, read_bytes: usize) -> Option<Instant> {
        let mut state = self.0.lock();
        let now = Instant::now();
        state.grace.charge(now, GRACE_CPU_MICROS as f64 * read_bytes as f64 / GRACE_BYTES as f64);
        let is_new = state.grace.available(now) > 0;
        let until = state.budget(is_new).queue_for_cpu();
        if until.is_none() {
            state.is_new = is_new;
        }
        until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> chat::UserId {
        chat::UserId::parse(name).expect("valid")
    }

    #[tokio::test(start_paused = true)]
    async fn new_connections_of_an_address_share_a_limit_of_their_own() {
        let budgets = Budgets::new(&Default::default());
        let address = IpAddr::from([10, 0, 0, 1]);
        budgets.of(&Payer::Address(Some(address))).charge_cpu(Duration::from_secs(9));
        let meter = budgets.open(address);
        assert_eq!(meter.paused_until(0), None);
        assert!(meter.paused_until(GRACE_BYTES).is_some());
        budgets.of(&Payer::NewConnections(Some(address))).charge_cpu(Duration::from_secs(9));
        assert!(budgets.open(address).paused_until(0).is_some(), "reconnecting gains nothing");
        assert_eq!(budgets.open(IpAddr::from([10, 0, 0, 2])).paused_until(0), None);
    }

    #[tokio::test(start_paused = true)]
    async fn account_pays_for_a_connection_only_while_it_uses_it() {
        let budgets = Budgets::new(&Default::default());
        let meter = budgets.open(IpAddr::from([10, 0, 0, 1]));
        let alice = Some(budgets.of(&Payer::User(user("alice"))));
        let lease = super::super::metered(alice, async { pay_for_connection(&*meter) }).await;
        let account_pays_later = async || {
            tokio::time::advance(2 * LEASE_LINGER_TIME).await;
            meter.measure(&mut || {});
            let HttpConnectionMeter(state) = (&*meter as &dyn Any).downcast_ref().expect("ours");
            state.lock().account.is_some()
        };
        assert!(account_pays_later().await);
        drop(lease);
        assert!(!account_pays_later().await);
    }
}
