//! Charges what an HTTP connection costs apart from its handlers, and stops reading from it while
//! its payer is in debt. That also slows floods of requests that are refused at once.

use std::any::Any;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use transport::client_listener::{ConnectionMeter, ConnectionMeters, address_bucket};

use super::{Budget, Budgets, CpuStopwatch, Payer};

/// A new connection is read until it has used this much CPU time, so that it can present a
/// credential during a flood from its address.
const GRACE_CPU_TIME: Duration = Duration::from_millis(2);

#[derive(Debug)]
struct HttpConnectionMeter(Mutex<MeterState>);

#[derive(Debug)]
struct MeterState {
    /// That of the account that last authenticated on the connection, or else that of its address.
    budget: Arc<Budget>,
    cpu_used: Duration,
}

/// Makes the current task's payer pay for the connection of `meter` from now on.
pub(crate) fn pay_for_connection(meter: &dyn ConnectionMeter) {
    if let Some(HttpConnectionMeter(state)) = (meter as &dyn Any).downcast_ref()
        && let Some(budget) = super::current_budget()
    {
        state.lock().budget = budget;
    }
}

impl ConnectionMeters for Budgets {
    fn open(&self, address: IpAddr) -> Arc<dyn ConnectionMeter> {
        let budget = self.of(&Payer::Address(Some(address_bucket(address))));
        Arc::new(HttpConnectionMeter(Mutex::new(MeterState { budget, cpu_used: Duration::ZERO })))
    }
}

impl ConnectionMeter for HttpConnectionMeter {
    fn measure(&self, poll: &mut dyn FnMut()) {
        let stopwatch = CpuStopwatch::start();
        poll();
        let (time, mut state) = (stopwatch.finish(), self.0.lock());
        state.cpu_used += time;
        state.budget.charge_cpu(time);
    }

    fn paused_until(&self) -> Option<Instant> {
        let state = self.0.lock();
        if state.cpu_used < GRACE_CPU_TIME { None } else { state.budget.queue_for_cpu() }
    }
}
