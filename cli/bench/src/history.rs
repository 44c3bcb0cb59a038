//! `synod bench history`: measures the throughput and latency of reading history pages.

use std::{collections::VecDeque, rc::Rc};

use bytes::Bytes;
use common::exit::{CommandResult, Exit, Failure};
use common::outln;
use proto::frames::{Consistency, send, sent, server_frame::Frame};
use serde_json::json;
use tokio::time::Instant;
use transport::http;

use super::{
    accounts::{Account, Provisioner},
    driver::{self, ClientSlot, WorkerState},
    stats::{BenchStats, MeasurementWindow},
    target::TargetCluster,
    topology::{ConversationPlan, Topology},
    wire::{self, PendingSend},
    workers::{WorkerPool, Workload},
};
use crate::args::BenchHistoryArgs;

/// Messages in flight while a conversation is being filled.
const FILL_IN_FLIGHT_MAX: usize = 64;
const TEXT_BYTES: usize = 300;

/// Fills a conversation, has every client read it, and prints the result.
pub(crate) async fn history(args: BenchHistoryArgs) -> CommandResult {
    let target = TargetCluster::discover(&args.load.client, &args.load.operations).await?;
    let tls = target.config.tls().map_err(Failure::usage)?;
    let provisioner = Provisioner::new(http::Client::new(tls), &target);
    let readers = args.load.clients as usize;
    let accounts = provisioner.create_accounts(readers.max(2)).await?;
    let conversation = ConversationPlan { members: (0..accounts.len()).collect(), direct: false };
    let topology = Topology {
        conversations: vec![conversation],
        targets: vec![vec![0]; readers],
        connected: readers,
    };
    let groups = provisioner.create_groups(&accounts, &topology).await?;
    let group = groups.into_iter().next().flatten().expect("one group was created");
    let workload = HistoryWorkload {
        config: target.config.clone(),
        page_size: args.page_size,
        pages: args.pages,
        consistency: if args.local { Consistency::Local } else { Consistency::Linearizable },
    };
    let result = measure(&args, &target, workload, &accounts, group).await;
    provisioner.log_out_all(&accounts).await;
    let (stats, window, server_cpu) = result?;
    print_result(&args, &stats, window, server_cpu);
    Ok(if stats.acks.count() == 0 { Exit::Unavailable } else { Exit::Ok })
}

async fn measure(
    args: &BenchHistoryArgs,
    target: &TargetCluster,
    workload: HistoryWorkload,
    accounts: &[Account],
    group: String,
) -> Result<(BenchStats, MeasurementWindow, Option<f64>), Failure> {
    let messages = args.pages.saturating_mul(args.page_size);
    eprintln!("filling a conversation with {messages} messages");
    fill_group(&workload.worker_state(), &accounts[0], &group, messages).await?;
    let slots = accounts[..args.load.clients as usize].iter().map(|account| ClientSlot {
        account: account.clone(),
        targets: vec![send::To::Group(group.clone())],
        ticks: None,
    });
    let workers = WorkerPool::start(vec![(workload, slots.collect())])?;
    let workers = tokio::task::spawn_blocking(move || workers.wait_until_connected())
        .await
        .map_err(Failure::internal)??;
    let window = MeasurementWindow::starting_in(args.load.timing.warmup, args.load.timing.duration);
    workers.start_load(window);
    tokio::time::sleep_until(window.start).await;
    let before = target.cpu_seconds().await;
    tokio::time::sleep_until(window.end).await;
    let after = target.cpu_seconds().await;
    let per_thread =
        tokio::task::spawn_blocking(move || workers.join()).await.map_err(Failure::internal)??;
    let mut stats = BenchStats::new();
    per_thread.iter().for_each(|thread_stats| stats.merge(thread_stats));
    Ok((stats, window, before.zip(after).map(|(before, after)| after - before)))
}

fn print_result(
    args: &BenchHistoryArgs,
    stats: &BenchStats,
    window: MeasurementWindow,
    server_cpu: Option<f64>,
) {
    #[expect(clippy::cast_precision_loss, reason = "benchmark counts fit in an f64")]
    let pages = stats.acks.count() as f64;
    let per_second = pages / window.seconds();
    let cpu = server_cpu.filter(|_| pages > 0.0).map(|cpu| cpu * 1000.0 / pages);
    if args.load.timing.json {
        let mut output = json!({
            "schema": "synod/bench/v1",
            "kind": "history",
            "clients": args.load.clients,
            "pages": args.pages,
            "page_size": args.page_size,
            "consistency": if args.local { "local" } else { "linearizable" },
            "duration_s": window.seconds(),
            "pages_per_s": per_second,
            "page_ms": stats.acks.to_json(),
            "errors": stats.errors,
        });
        if let Some(cpu) = cpu {
            output["server_cpu_s_per_1000"] = cpu.into();
        }
        outln!("{output}");
        return;
    }
    outln!("{} readers, {} messages per page", args.load.clients, args.page_size);
    outln!("pages     {per_second:.0}/s   errors {}", stats.errors);
    outln!("latency   {}", stats.acks.summary());
    if let Some(cpu) = cpu {
        outln!("CPU       {cpu:.3} s per 1,000 pages (servers)");
    }
}

/// Sends `count` messages to `group`, pipelined.
async fn fill_group(
    state: &WorkerState,
    account: &Account,
    group: &str,
    count: u32,
) -> Result<(), Failure> {
    let mut conn =
        driver::connect(state, account, account.node).await.map_err(Failure::unavailable)?;
    let mut sent_count = 0u32;
    let mut stored = 0u32;
    let mut out = VecDeque::new();
    while stored < count {
        while sent_count < count && ((sent_count - stored) as usize) < FILL_IN_FLIGHT_MAX {
            sent_count += 1;
            let message = PendingSend {
                tag: u64::from(sent_count),
                target_index: 0,
                to: send::To::Group(group.to_owned()),
                order: u64::from(sent_count),
                scheduled_at: Instant::now(),
            };
            out.push_back(message.encode(state.clock, TEXT_BYTES));
        }
        conn.writer.send(&mut out).await.map_err(Failure::unavailable)?;
        if let Some(Frame::Sent(response)) = driver::read_frame(&mut conn).await? {
            match response.result {
                Some(sent::Result::Stored(_)) => stored += 1,
                Some(sent::Result::Problem(problem)) => {
                    return Err(driver::problem_to_failure(&problem));
                }
                None => {}
            }
        }
    }
    Ok(())
}

struct HistoryWorkload {
    config: synod_client::Config,
    page_size: u32,
    pages: u32,
    consistency: Consistency,
}

impl HistoryWorkload {
    fn worker_state(&self) -> WorkerState {
        let page_size = self.page_size;
        let pages = self.pages;
        let consistency = self.consistency;
        let pages = Some(driver::HistoryParams { page_size, pages, consistency });
        WorkerState { size: TEXT_BYTES, pages, ..WorkerState::new(&self.config) }
    }
}

impl Workload for HistoryWorkload {
    type Tally = BenchStats;

    fn create_state(&self) -> WorkerState {
        HistoryWorkload::worker_state(self)
    }

    async fn drive(
        state: Rc<WorkerState>,
        slot: ClientSlot,
        conn: transport::FramedConnection,
        window: MeasurementWindow,
    ) {
        let errors = read_pages(&state, &slot, conn, window).await;
        state.stats.borrow_mut().errors += errors;
    }

    fn finish(state: WorkerState) -> BenchStats {
        state.stats.into_inner()
    }
}

/// Reads one page after another until the window ends. Returns the number of errors.
async fn read_pages(
    state: &WorkerState,
    slot: &ClientSlot,
    mut conn: transport::FramedConnection,
    window: MeasurementWindow,
) -> u64 {
    let params = state.pages.expect("the history workload sets its parameters");
    let conversation = match &slot.targets[0] {
        send::To::Group(group) => match chat::GroupId::parse(group) {
            Ok(group) => Bytes::copy_from_slice(chat::ConversationId::group(&group).as_bytes()),
            Err(_) => return 1,
        },
        _ => return 1,
    };
    let mut errors = 0;
    let mut out = VecDeque::new();
    for tag in 0u64.. {
        let started = Instant::now();
        if started >= window.end {
            break;
        }
        let after = (tag % u64::from(params.pages)) * u64::from(params.page_size);
        let frame =
            wire::read_page(tag, conversation.clone(), after, params.page_size, params.consistency);
        out.push_back(frame);
        if conn.writer.send(&mut out).await.is_err() {
            return errors + 1;
        }
        match wait_for_page(&mut conn, tag).await {
            Some(true) if window.contains(Instant::now()) => {
                state.stats.borrow_mut().acks.record(started.elapsed());
            }
            Some(true) => {}
            Some(false) => errors += 1,
            None => return errors + 1,
        }
    }
    errors
}

/// Waits for the page with this tag. Returns whether it has messages and no error, or `None` if the
/// connection broke.
async fn wait_for_page(conn: &mut transport::FramedConnection, tag: u64) -> Option<bool> {
    loop {
        let frame = conn.reader.next().await.ok()??;
        if let Some(Frame::HistoryPage(page)) = wire::decode(frame).ok()?
            && page.tag == tag
        {
            return Some(page.problem.is_none() && !page.messages.is_empty());
        }
    }
}
