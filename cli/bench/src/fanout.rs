//! `synod bench fanout`: one sender and one group whose members are all connected. Measures
//! deliveries per second, and the latency until the last member has a message.

use std::{cell::RefCell, rc::Rc};

use common::exit::{CommandResult, Exit, Failure};
use common::outln;
use proto::frames::send;
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::Instant};
use transport::http;

use super::{
    accounts::{Account, Provisioner},
    arrivals::ArrivalTracker,
    driver::{ClientSlot, ConnectionDriver, WorkerState},
    pacer,
    stats::{BenchStats, MeasurementWindow, count_to_f64},
    target::TargetCluster,
    topology::ConversationPlan,
    usage::Usage,
    workers::{WorkerPool, Workload},
};
use crate::args::BenchFanoutArgs;

/// Runs the benchmark and prints the result.
pub(crate) async fn fanout(args: BenchFanoutArgs) -> CommandResult {
    let target = TargetCluster::discover(&args.client, &args.operations).await?;
    let tls = target.config.tls().map_err(Failure::usage)?;
    let provisioner = Provisioner::new(http::Client::new(tls), &target);
    let members = args.members as usize;
    eprintln!("creating {} accounts on {} nodes", members + 1, target.config.nodes.len());
    let accounts = provisioner.create_accounts(members + 1).await?;
    let conversation = ConversationPlan { members: (0..accounts.len()).collect(), direct: false };
    let group = provisioner.create_group(&accounts, &conversation).await?;
    let result = measure(&args, &target, &accounts, group).await;
    provisioner.log_out_all(&accounts).await;
    let result = result?;
    if args.timing.json {
        outln!("{}", result.to_json(&args, &target));
    } else {
        result.print(&args);
    }
    Ok(if result.stats.deliveries.count() == 0 { Exit::Unavailable } else { Exit::Ok })
}

struct FanoutResult {
    stats: BenchStats,
    seconds: f64,
    usage: Usage,
}

async fn measure(
    args: &BenchFanoutArgs,
    target: &TargetCluster,
    accounts: &[Account],
    group: String,
) -> Result<FanoutResult, Failure> {
    let (tick_senders, ticks) = match args.rate {
        Some(_) => {
            let (tick_senders, ticks) = mpsc::channel(pacer::BACKLOG_MAX);
            (vec![tick_senders], Some(ticks))
        }
        None => (Vec::new(), None),
    };
    // Run all connections on one thread. Arrivals are counted per thread, and a message's last
    // arrival can be detected only if all of its arrivals are counted together.
    let workers = WorkerPool::start(vec![(
        fanout_workload(args, target),
        client_slots(accounts, group, ticks),
    )])?;
    let workers = tokio::task::spawn_blocking(move || workers.wait_until_connected())
        .await
        .map_err(Failure::internal)??;
    let window = MeasurementWindow::starting_in(args.timing.warmup, args.timing.duration);
    workers.start_load(window);
    let pacer = args.rate.map(|rate| {
        tokio::task::spawn_blocking(move || {
            pacer::send_ticks(rate, &tick_senders, Instant::now(), window.end)
        })
    });
    let usage = Usage::observe(target, window).await;
    let missed = match pacer {
        Some(pacer) => pacer.await.map_err(Failure::internal)?,
        None => 0,
    };
    let per_thread =
        tokio::task::spawn_blocking(move || workers.join()).await.map_err(Failure::internal)??;
    let mut stats = BenchStats::new();
    per_thread.iter().for_each(|thread_stats| stats.merge(thread_stats));
    stats.errors += missed;
    Ok(FanoutResult { stats, seconds: window.seconds(), usage })
}

/// Makes the first account the sender and all others receivers.
fn client_slots(
    accounts: &[Account],
    group: String,
    mut ticks: Option<mpsc::Receiver<Instant>>,
) -> Vec<ClientSlot> {
    let slot = |(number, account): (usize, &Account)| ClientSlot {
        account: account.clone(),
        targets: if number == 0 { vec![send::To::Group(group.clone())] } else { Vec::new() },
        ticks: ticks.take_if(|_| number == 0),
    };
    accounts.iter().enumerate().map(slot).collect()
}

fn fanout_workload(args: &BenchFanoutArgs, target: &TargetCluster) -> FanoutWorkload {
    FanoutWorkload {
        config: target.config.clone(),
        members: args.members,
        size: args.size as usize,
        confirm: args.confirm,
        in_flight_max: args.in_flight as usize,
    }
}

struct FanoutWorkload {
    config: synod_client::Config,
    members: u32,
    size: usize,
    confirm: bool,
    in_flight_max: usize,
}

impl Workload for FanoutWorkload {
    type Tally = BenchStats;

    fn create_state(&self) -> WorkerState {
        WorkerState {
            size: self.size,
            confirm: self.confirm,
            arrivals: Some(RefCell::new(ArrivalTracker::new(self.members))),
            in_flight_max: self.in_flight_max,
            ..WorkerState::new(&self.config)
        }
    }

    async fn drive(
        state: Rc<WorkerState>,
        slot: ClientSlot,
        conn: transport::FramedConnection,
        window: MeasurementWindow,
    ) {
        ConnectionDriver::new(state, slot, conn, window).run().await;
    }

    fn finish(state: WorkerState) -> BenchStats {
        state.stats.into_inner()
    }
}

impl FanoutResult {
    fn deliveries_per_second(&self) -> f64 {
        count_to_f64(self.stats.deliveries.count()) / self.seconds
    }

    fn cpu_per_thousand(&self) -> Option<f64> {
        let deliveries = self.stats.deliveries.count();
        self.usage
            .server_cpu
            .filter(|_| deliveries > 0)
            .map(|cpu| cpu * 1000.0 / count_to_f64(deliveries))
    }

    fn to_json(&self, args: &BenchFanoutArgs, target: &TargetCluster) -> Value {
        let mut output = json!({
            "schema": "synod/bench/v1",
            "kind": "fanout",
            "transport": args.client.transport.unwrap_or_default().name(),
            "nodes": target.config.nodes.len(),
            "members": args.members,
            "size": args.size,
            "duration_s": self.seconds,
            "rate": args.rate,
            "in_flight": args.in_flight,
            "acked": self.stats.acks.count(),
            "acked_per_s": count_to_f64(self.stats.acks.count()) / self.seconds,
            "ack_ms": self.stats.acks.to_json(),
            "delivered": self.stats.deliveries.count(),
            "delivered_per_s": self.deliveries_per_second(),
            "deliver_ms": self.stats.deliveries.to_json(),
            "last_member_ms": self.stats.last_arrivals.to_json(),
            "backlog": self.usage.backlog.to_json(),
            "refused": self.stats.refused,
            "errors": self.stats.errors,
        });
        if let Some(cpu) = self.cpu_per_thousand() {
            output["server_cpu_s_per_1000"] = cpu.into();
        }
        output
    }

    fn print(&self, args: &BenchFanoutArgs) {
        outln!("1 sender, {} members, {}-byte messages", args.members, args.size);
        let BenchStats { refused, errors, .. } = self.stats;
        let rate = self.deliveries_per_second();
        outln!("deliveries  {rate:.0}/s   refused {refused}   errors {errors}");
        outln!("ack         {}", self.stats.acks.summary());
        outln!("delivery    {}", self.stats.deliveries.summary());
        outln!("last member {}", self.stats.last_arrivals.summary());
        outln!("backlog     {}", self.usage.backlog.summary());
        if let Some(cpu) = self.cpu_per_thousand() {
            outln!("server CPU  {cpu:.4} s per 1,000 deliveries");
        }
    }
}
