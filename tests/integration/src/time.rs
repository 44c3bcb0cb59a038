//! Runs a test in virtual or in real time, and lets time pass in either.
//!
//! In virtual time, the test and all nodes share one thread. The clock stands still while any task
//! can run, and otherwise jumps to the next timer, so the machine's speed cannot change the result.
//! Every random choice follows from one seed.

use std::cell::Cell;
use std::panic::resume_unwind;
use std::sync::Once;
use std::thread;
use std::time::Duration;

use chat::Timestamp;
use futures::future::LocalBoxFuture;
use node::{Clock, Entropy as _, SystemClock, SystemEntropy};
use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::EnvFilter;

use crate::Cluster;

/// The path of a `synod` binary. If it is set, every cluster runs as processes of that binary.
pub(crate) const BINARY_VARIABLE: &str = "SYNOD_TEST_BINARY";
/// The seed of tests in virtual time: a number, or `random`.
const SEED_VARIABLE: &str = "SYNOD_TEST_SEED";
const DEFAULT_SEED: u64 = 1;
/// The wall-clock time at which a test in virtual time begins: 2027-01-01, in Unix milliseconds.
const VIRTUAL_EPOCH_MS: u64 = 1_798_761_600_000;
/// A test that has not ended after this much virtual or real time is considered to hang.
const TEST_DURATION_MAX: Duration = Duration::from_secs(3600);
/// The stack size of a test's thread. It is large because unoptimised futures are large, and are
/// built on the stack.
const STACK_BYTES: usize = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    /// When the test on this thread began, if it runs in virtual time.
    static VIRTUAL_START: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Whether anything has panicked on this thread. The flag is needed because the runtime
    /// swallows the panic of a task that nobody awaits.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn is_virtual() -> bool {
    VIRTUAL_START.get().is_some()
}

/// Runs the body of a [`cluster_test`](crate::cluster_test).
pub fn run(test: impl AsyncFnOnce() + Send + 'static) {
    let seed = std::env::var_os(BINARY_VARIABLE).is_none().then(choose_seed);
    run_boxed(Box::new(|| Box::pin(test())), seed);
}

/// Like [`run`], but always runs in virtual time with this seed, regardless of the environment
/// variables.
pub fn run_with_seed(seed: u64, test: impl AsyncFnOnce() + Send + 'static) {
    run_boxed(Box::new(|| Box::pin(test())), Some(seed));
}

type BoxedTest = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

fn run_boxed(test: BoxedTest, seed: Option<u64>) {
    install_hooks();
    if seed.is_some() {
        warm_up();
    }
    run_on_new_thread(test, seed);
}

/// Runs a cluster once before the first test.
///
/// Some state is initialised only once per process, and initialising it draws random numbers.
/// Without the warm-up, a test would therefore behave differently when run alone than when run
/// after another test.
fn warm_up() {
    static WARM_UP: Once = Once::new();
    let chat_once = async || {
        let cluster = Cluster::start().await;
        let user = cluster.create_user(1, "warm-up").await;
        user.open_chat().await.send_text_ok("warm-up", "m1", "hello").await;
        user.request_ok("GET", "/v1/search?q=hello", None).await;
    };
    // `call_once_force` makes each later test run the warm-up again if it panicked. Each of those
    // tests then reports the real cause instead of a poisoned `Once`.
    WARM_UP.call_once_force(|_| {
        run_on_new_thread(
            Box::new(move || Box::pin(async move { chat_once().await })),
            Some(DEFAULT_SEED),
        );
    });
}

#[expect(clippy::disallowed_methods, reason = "only a new thread has unseeded random generators")]
fn run_on_new_thread(test: BoxedTest, seed: Option<u64>) {
    let name = thread::current().name().unwrap_or_default().to_owned();
    let builder = thread::Builder::new().name(name.clone()).stack_size(STACK_BYTES);
    let spawned = builder.spawn(move || run_on_this_thread(test, seed));
    let Err(panic) = spawned.expect("a thread can be started").join() else { return };
    if let Some(seed) = seed {
        eprintln!(
            "repeat with: {SEED_VARIABLE}={seed} cargo test --workspace --test integration {name}"
        );
    }
    resume_unwind(panic);
}

/// Without a seed, the test runs in real time.
fn run_on_this_thread(test: BoxedTest, seed: Option<u64>) {
    let runtime = match seed {
        Some(seed) => {
            sim::seed_thread(seed);
            node::run_blocking_work_inline();
            sim::build_runtime(seed)
        }
        None => tokio::runtime::Runtime::new().expect("threads can be started"),
    };
    runtime.block_on(async {
        VIRTUAL_START.set(seed.map(|_| Instant::now()));
        timeout(TEST_DURATION_MAX, test()).await.expect("the test ends");
    });
    assert!(!HAS_PANICKED.get(), "a task has panicked; see above");
}

fn choose_seed() -> u64 {
    match std::env::var(SEED_VARIABLE).as_deref() {
        Err(_) => DEFAULT_SEED,
        Ok("random") => SystemEntropy.next_u64(),
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{SEED_VARIABLE} must be a number or `random`: {text}")),
    }
}

/// Installs hooks that record every panic and add the nodes' logs to the output of their test. Only
/// warnings are logged, unless `RUST_LOG` selects something else.
fn install_hooks() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let filter = EnvFilter::try_from_default_env();
        let filter = filter.unwrap_or_else(|_| EnvFilter::new("warn,openraft=off"));
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_test_writer().init();
        let print_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            print_panic(info);
        }));
    });
}

/// The wall clock of the current test and its nodes.
pub(crate) struct TestClock;

impl Clock for TestClock {
    fn now(&self) -> Timestamp {
        Timestamp(now_ms())
    }
}

/// Returns the nodes' wall-clock time in Unix milliseconds.
#[must_use]
pub fn now_ms() -> u64 {
    match VIRTUAL_START.get() {
        Some(start) => VIRTUAL_EPOCH_MS + start.elapsed().as_millis() as u64,
        None => SystemClock.now().0,
    }
}

/// Lets the cluster run for `duration`.
pub async fn advance(duration: Duration) {
    sleep(duration).await;
}

/// Asserts that the cluster needs at most `delay` to make `condition` true.
///
/// In virtual time, this advances the clock by `delay` and checks the condition once. Real
/// processes may be arbitrarily slow, so with them it polls like [`wait_until`].
///
/// # Panics
/// If the condition does not hold.
pub async fn holds_after(delay: Duration, what: &str, mut condition: impl AsyncFnMut() -> bool) {
    if !is_virtual() {
        return wait_until(what, condition).await;
    }
    advance(delay).await;
    assert!(condition().await, "not true after {delay:?}: {what}");
}

/// Polls until `condition` holds. For tests of real processes; prefer [`holds_after`].
///
/// # Panics
/// After [`harness::TEST_TIMEOUT`].
pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = timeout(harness::TEST_TIMEOUT, poll).await;
    result.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}
