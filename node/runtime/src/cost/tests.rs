//! Tests of metering and pacing. Those about rates run on a virtual clock.

use futures::FutureExt as _;
use futures::future::join_all;

use super::*;
use crate::background::BackgroundRuntime;
use crate::blocking::blocking;
use crate::config::{LimitsConfig, RateLimit};

const STEP: Duration = Duration::from_millis(5);

fn user(name: &str) -> Payer {
    Payer::User(UserId::parse(name).expect("valid"))
}

/// Runs `tasks` concurrent tasks that cost [`STEP`] each, and returns the virtual time that passed.
async fn run_tasks(budget: &Arc<Budget>, tasks: usize) -> Duration {
    let started_at = Instant::now();
    let task = |_| metered(Some(Arc::clone(budget)), pace().map(|()| charge_cpu(STEP)));
    join_all((0..tasks).map(task)).await;
    started_at.elapsed()
}

#[tokio::test(start_paused = true)]
async fn concurrent_tasks_share_the_peak_rate_and_then_the_sustained_rate() {
    let budgets = Budgets::new(&LimitsConfig::default());
    let mallory = budgets.of(&user("mallory"));
    let burst = run_tasks(&mallory, 100).await.as_secs_f64();
    assert!((0.9..1.2).contains(&burst), "half a second of work at half of a core: {burst}");
    run_tasks(&mallory, 1000).await;
    let sustained = run_tasks(&mallory, 100).await.as_secs_f64();
    assert!((1.9..2.2).contains(&sustained), "the same at a quarter of a core: {sustained}");
    assert_eq!(run_tasks(&budgets.of(&user("alice")), 2).await, Duration::ZERO);
    let key = budgets.of(&Payer::ApiKey("backend".to_owned()));
    assert_eq!(run_tasks(&key, 1000).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn task_that_is_no_longer_polled_holds_no_other_back() {
    let budget = Budgets::new(&LimitsConfig::default()).of(&user("alice"));
    budget.charge_cpu(10 * STEP);
    let mut stalled = Box::pin(budget.wait_for_cpu());
    assert!(stalled.as_mut().now_or_never().is_none());
    assert!(run_tasks(&budget, 1).await < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn reloaded_limit_applies_to_a_budget_in_use() {
    let budgets = Budgets::new(&LimitsConfig::default());
    let budget = budgets.of(&user("alice"));
    let log_bytes = RateLimit { per_second: 100, burst: 200 };
    budgets.set_limits(&LimitsConfig { log_bytes, ..LimitsConfig::default() });
    budget.charge_log(200);
    assert_eq!(budget.log_available_at(), None);
    budget.charge_log(300);
    assert_eq!(budget.log_available_at(), Some(Instant::now() + Duration::from_secs(3)));
}

#[tokio::test(start_paused = true)]
async fn debt_does_not_make_a_read_time_out() {
    let budget = Budgets::new(&LimitsConfig::default()).of(&user("alice"));
    budget.charge_cpu(100 * STEP);
    let read = async {
        charge_cpu(100 * STEP);
        pace().await;
    };
    assert!(metered(Some(Arc::clone(&budget)), paced_timeout(STEP, read)).await.is_ok());
    assert!(budget.is_in_debt());
}

#[tokio::test]
async fn work_before_authentication_and_on_other_threads_is_charged() {
    fn compute() {
        let stopwatch = CpuStopwatch::start();
        while stopwatch.elapsed() < STEP {}
    }
    let background = BackgroundRuntime::start();
    let budget = Arc::new(Budget::unlimited());
    let request = async {
        compute();
        tokio::task::yield_now().await;
        set_budget(Arc::clone(&budget));
        background.run(async { compute() }).await;
        background.run(blocking(compute)).await;
    };
    metered(None, request).await;
    assert!(budget.cpu_used() >= 3 * STEP);
    background.shutdown().await;
}
