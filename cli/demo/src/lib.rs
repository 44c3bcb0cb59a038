//! `synod demo`: runs a cluster with chatting bots, injects faults, and verifies the result.
//!
//! Nothing is simulated. The nodes are child processes of this executable with their own data
//! directories, TLS and fsync. The bots use real clients over QUIC and WebSocket. The faults are
//! SIGKILL and network partitions that silently drop packets. A checker then compares what the bots
//! sent and received with the history on every node. No process or temporary directory outlives the
//! demo, however it ends.
//!
//! # A run
//!
//! 1. `directory` writes a CA and each node's configuration, and `cluster` starts the nodes.
//! 2. `run` creates the accounts, and saves the contexts (cluster profiles) with which other
//!    `synod` commands connect to the demo. Browsers reach it through `gateway`.
//! 3. In each round the `bots` chat and record what they see in `bot_log`, while `chaos` injects
//!    the faults that `schedule` derives from the seed.
//! 4. The bots pause, `readback` fetches every history from every node, and `checker` looks for
//!    lost, duplicated and reordered messages.
//! 5. `report` prints the verdict, which is also the exit code.
//!
//! Every step updates the `dashboard`, which `view` renders and `screen` displays.

mod args;
mod bot_log;
mod bots;
mod chaos;
mod checker;
mod clock;
mod cluster;
mod dashboard;
mod directory;
mod gateway;
mod process;
mod readback;
mod report;
mod roster;
mod run;
mod schedule;
mod screen;
mod stalls;
mod view;

use std::sync::Arc;

use common::exit::{CommandResult, Exit, Failure};
use common::signals::ShutdownSignals;
use common::{context, random};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use args::DemoArgs;
use checker::{Verdict, decide_verdict};
use clock::DemoClock;
use cluster::DemoCluster;
use dashboard::{Dashboard, Phase};
use directory::DemoDir;
use report::FinalReport;
use run::DemoRun;
use screen::OutputMode;

/// The contexts that the demo writes, one per human user. The first is the default context.
const CONTEXTS: [&str; 2] = [context::DEMO, "demo-bob"];

/// Runs the demo and prints its verdict.
pub fn run(args: DemoArgs) -> CommandResult {
    // Run the future here instead of returning it to the caller. A future's code is compiled in the
    // crate that polls it, and the demo's code should be compiled in this crate, which is optimised
    // for size.
    common::block_on(demo(args))
}

async fn demo(args: DemoArgs) -> CommandResult {
    let started = Instant::now();
    if !args.no_chaos && args.run_for.is_some_and(|time| time < schedule::RUN_TIME_MIN) {
        let seconds_min = schedule::RUN_TIME_MIN.as_secs();
        let message = format!(
            "the run is too short to inject a fault and recover: use --for {seconds_min}s or \
             more, or --no-chaos"
        );
        return Err(Failure::usage(message));
    }
    let signals = ShutdownSignals::listen()?;
    let output_mode = OutputMode::detect(args.json);
    let seed = args.seed.unwrap_or_else(random::fresh_seed);
    let data = args.data.as_deref();
    let dir = DemoDir::open(data, args.port_base, args.nodes, args.shards, !args.no_chaos)?;
    let dashboard = Arc::new(Mutex::new(Dashboard::new(seed, !args.no_chaos, args.run_for)));
    let clock = DemoClock::default();
    let cluster = match DemoCluster::new(&dir, dashboard.clone(), clock.clone()) {
        Ok(cluster) => Arc::new(cluster),
        Err(failure) => {
            dir.close();
            return Err(failure);
        }
    };
    let stop_screen = CancellationToken::new();
    // A demo without `--for` stops when its output pipe is closed, as with `| head`.
    let output_closed = match args.run_for {
        None => signals.graceful.clone(),
        Some(_) => CancellationToken::new(),
    };
    let screen = screen::show(
        dashboard.clone(),
        clock.clone(),
        output_mode,
        stop_screen.clone(),
        output_closed,
    );
    let screen = tokio::spawn(screen);
    let run = DemoRun {
        started,
        args: &args,
        seed,
        dir: &dir,
        dashboard: dashboard.clone(),
        clock: clock.clone(),
        cluster: cluster.clone(),
        stop: signals.graceful.clone(),
    };
    let outcome = tokio::select! {
        biased;
        () = signals.immediate.cancelled() => None,
        () = interrupted_during_startup(&signals, &clock) => None,
        outcome = Box::pin(run.run()) => Some(outcome),
    };
    dashboard.lock().phase = Phase::Stopping;
    cluster.stop().await;
    CONTEXTS.into_iter().for_each(context::remove_if_owned);
    dir.close();
    stop_screen.cancel();
    // Print the verdict even if the screen task failed.
    let _ = screen.await;
    report_verdict(&args, output_mode, &dashboard.lock(), outcome, signals.graceful.is_cancelled())
}

/// Completes if the user interrupts the demo before the bots have started. At that point there is
/// nothing to verify yet.
async fn interrupted_during_startup(signals: &ShutdownSignals, clock: &DemoClock) {
    signals.graceful.cancelled().await;
    if clock.has_started() {
        std::future::pending().await
    }
}

/// Prints the verdict and returns the exit code.
fn report_verdict(
    args: &DemoArgs,
    output_mode: OutputMode,
    dashboard: &Dashboard,
    outcome: Option<Result<checker::RunSummary, Failure>>,
    stop_requested: bool,
) -> CommandResult {
    let interrupted = outcome.is_none();
    let (summary, failure) = match outcome {
        Some(Ok(summary)) => (summary, None),
        Some(Err(failure)) => (checker::RunSummary::default(), Some(failure)),
        None => (checker::RunSummary::default(), None),
    };
    let verdict = if interrupted {
        Verdict::Incomplete("interrupted before verification")
    } else {
        decide_verdict(&dashboard.findings, summary)
    };
    let reason = failure.as_ref().map(|failure| failure.message.as_str());
    let report = FinalReport { dashboard, verdict, failure: reason };
    // Ignore write errors: the exit code also carries the result.
    for line in report.lines(output_mode.paint()) {
        let _ = output_mode.print(&line);
    }
    if args.json {
        let _ = OutputMode::Stdout.print(&report.to_json().to_string());
    }
    match (failure, verdict) {
        (Some(failure), _) => Ok(failure.exit),
        (None, Verdict::Pass) => Ok(Exit::Ok),
        // An incomplete run is not a failure if the user stopped it early.
        (None, Verdict::Incomplete(_)) if stop_requested => Ok(Exit::Ok),
        (None, Verdict::Incomplete(_) | Verdict::Fail) => Ok(Exit::VerificationFailed),
    }
}
