//! `synod bench connect`: opens many idle connections to one node, measuring its memory per
//! connection and its total CPU time.
//!
//! Each connection is a separate device. The baseline memory is read after the accounts are created
//! and before the first connection. Any memory that the node retains from password hashing is thus
//! in both the baseline and the final reading, and cancels out.

use std::{rc::Rc, time::Duration};

use common::address::Address;
use common::exit::{CommandResult, Exit, Failure};
use common::{operations, outln};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};
use transport::http;

use super::{
    accounts::Provisioner,
    driver::{ClientSlot, WorkerState},
    stats::{BenchStats, MeasurementWindow, count_to_f64},
    target::TargetCluster,
    workers::{WorkerPool, Workload},
};
use crate::args::BenchConnectArgs;

const MEMORY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Memory usage counts as settled once this many samples have been taken without a new minimum.
const STABLE_SAMPLES: u32 = 8;
/// Samples after which the benchmark stops waiting for memory usage to settle.
const SETTLE_SAMPLES_MAX: u32 = 90;
/// How long connections stay open after the measurement window, so that they are still open while
/// the final metrics are read.
const LINGER: Duration = Duration::from_secs(2);

/// Runs the benchmark and prints the result.
pub(crate) async fn connect(args: BenchConnectArgs) -> CommandResult {
    let target = TargetCluster::discover(&args.client, &args.operations).await?;
    let (Some(node), Some(operations)) = (target.config.nodes.first(), target.operations.first())
    else {
        return Err(Failure::usage(
            "this benchmark reads memory usage from the node's operations port: pass it with \
             --operations",
        ));
    };
    let tls = target.config.tls().map_err(Failure::usage)?;
    let provisioner = Provisioner::new(http::Client::new(tls), &target);
    let connections = args.connections as usize;
    eprintln!("logging in {connections} devices on {} nodes", target.config.nodes.len());
    let mut accounts = provisioner.create_devices(connections).await?;
    let signed_in = accounts.clone();
    accounts.iter_mut().for_each(|account| account.node = *node);
    let slots = accounts
        .into_iter()
        .map(|account| ClientSlot { account, targets: Vec::new(), ticks: None })
        .collect();
    let single_node =
        synod_client::Config { nodes: vec![*node], discover_nodes: false, ..target.config.clone() };
    let workload = IdleWorkload { config: single_node };
    let result = measure(&args, operations, workload, slots).await;
    provisioner.log_out_all(&signed_in).await;
    let result = result?;
    if args.timing.json {
        outln!("{}", result.to_json(&args));
    } else {
        result.print(&args);
    }
    Ok(if result.disconnects == 0 { Exit::Ok } else { Exit::Partial })
}

struct ConnectResult {
    /// Time from the first dial to the last `Welcome` frame.
    connect_time: Duration,
    /// The node's resident memory in bytes, before the first connection and with all of them open.
    memory: (f64, f64),
    /// The node's CPU seconds during the idle window.
    cpu: f64,
    seconds: f64,
    /// Connections that closed during the idle window.
    disconnects: u64,
}

async fn measure(
    args: &BenchConnectArgs,
    operations: &Address,
    workload: IdleWorkload,
    slots: Vec<ClientSlot>,
) -> Result<ConnectResult, Failure> {
    eprintln!("waiting for the node's memory usage to settle after login");
    let memory_before = settled_memory(operations).await?;
    let started = Instant::now();
    let workers = WorkerPool::start(vec![(workload, slots)])?;
    let workers = tokio::task::spawn_blocking(move || workers.wait_until_connected())
        .await
        .map_err(Failure::internal)??;
    let connect_time = started.elapsed();
    let window = MeasurementWindow::starting_in(args.timing.warmup, args.timing.duration);
    workers.start_load(window);
    tokio::time::sleep_until(window.start).await;
    let cpu_before = read_metric(operations, "process_cpu_seconds_total ").await?;
    // Take the minimum, so that temporary allocations are not attributed to the connections.
    let mut memory_after = f64::INFINITY;
    while Instant::now() < window.end {
        sleep(MEMORY_POLL_INTERVAL.min(window.end - Instant::now())).await;
        memory_after = memory_after.min(resident_memory(operations).await?);
    }
    let cpu_after = read_metric(operations, "process_cpu_seconds_total ").await?;
    let per_thread =
        tokio::task::spawn_blocking(move || workers.join()).await.map_err(Failure::internal)??;
    Ok(ConnectResult {
        connect_time,
        memory: (memory_before, memory_after),
        cpu: cpu_after - cpu_before,
        seconds: window.seconds(),
        disconnects: per_thread.iter().map(|stats| stats.errors).sum(),
    })
}

/// Returns the node's resident memory in bytes, once it has stopped falling.
pub(super) async fn settled_memory(operations: &Address) -> Result<f64, Failure> {
    let mut lowest = f64::INFINITY;
    let mut stable_samples = 0;
    for _ in 0..SETTLE_SAMPLES_MAX {
        let bytes = resident_memory(operations).await?;
        stable_samples = if bytes < lowest { 0 } else { stable_samples + 1 };
        lowest = lowest.min(bytes);
        if stable_samples == STABLE_SAMPLES {
            break;
        }
        sleep(MEMORY_POLL_INTERVAL).await;
    }
    Ok(lowest)
}

/// Returns the node's current resident memory in bytes.
async fn resident_memory(operations: &Address) -> Result<f64, Failure> {
    read_metric(operations, "process_resident_memory_bytes ").await
}

async fn read_metric(operations: &Address, name: &str) -> Result<f64, Failure> {
    let value = operations::fetch_metric(operations, name).await;
    value.map_err(|error| Failure::unavailable(format!("{operations}: {error}")))
}

/// Keeps connections open without sending anything.
struct IdleWorkload {
    config: synod_client::Config,
}

impl Workload for IdleWorkload {
    type Tally = BenchStats;

    fn create_state(&self) -> WorkerState {
        WorkerState::new(&self.config)
    }

    /// Reads and discards frames until the window ends. A closed connection counts as an error.
    async fn drive(
        state: Rc<WorkerState>,
        _slot: ClientSlot,
        mut conn: transport::FramedConnection,
        window: MeasurementWindow,
    ) {
        while let Ok(frame) = timeout_at(window.end + LINGER, conn.reader.next()).await {
            if !matches!(frame, Ok(Some(_))) {
                state.stats.borrow_mut().errors += 1;
                return;
            }
        }
    }

    fn finish(state: WorkerState) -> BenchStats {
        state.stats.into_inner()
    }
}

impl ConnectResult {
    fn memory_per_connection(&self, connections: u32) -> f64 {
        (self.memory.1 - self.memory.0) / count_to_f64(u64::from(connections))
    }

    fn to_json(&self, args: &BenchConnectArgs) -> Value {
        json!({
            "schema": "synod/bench/v1",
            "kind": "connect",
            "transport": args.client.transport.unwrap_or_default().name(),
            "connections": args.connections,
            "connect_s": self.connect_time.as_secs_f64(),
            "connected_per_s": count_to_f64(u64::from(args.connections)) / self.connect_time.as_secs_f64(),
            "server_memory_bytes": { "before": self.memory.0, "after": self.memory.1 },
            "memory_bytes_per_connection": self.memory_per_connection(args.connections),
            "idle_s": self.seconds,
            "server_cpu_cores": self.cpu / self.seconds,
            "errors": self.disconnects,
        })
    }

    fn print(&self, args: &BenchConnectArgs) {
        let kib = self.memory_per_connection(args.connections) / 1024.0;
        let seconds = self.connect_time.as_secs_f64();
        outln!("{} connections to one node in {seconds:.1} s", args.connections);
        outln!("memory    {kib:.1} KiB per connection");
        outln!("CPU       {:.2} % of one core in total", 100.0 * self.cpu / self.seconds);
        outln!("errors    {}", self.disconnects);
    }
}
