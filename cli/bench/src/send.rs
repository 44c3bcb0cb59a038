//! `synod bench send`: measures message throughput, acknowledgement latency and delivery latency.

use std::rc::Rc;

use common::args::TransportArg;
use common::exit::{CommandResult, Exit, Failure};
use common::outln;
use proto::frames::send;
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::Instant};
use transport::http;

use super::{
    accounts::{Account, Provisioner},
    driver::{ClientSlot, ConnectionDriver, WorkerState},
    feed::{FeedConsumer, FeedStats},
    pacer, rest,
    search::{SearchProbe, SearchStats},
    stats::{BenchStats, MeasurementWindow, count_to_f64},
    target::TargetCluster,
    topology::Topology,
    usage::Usage,
    wire::RunClock,
    workers::{WorkerPool, Workload},
};
use crate::args::{BenchSendArgs, ReaderMode};

/// Connections per worker thread. One thread handles about 20,000 responses per second.
const CLIENTS_PER_THREAD: usize = 128;
/// Maximum number of worker threads. It is low in order to leave the remaining cores to the
/// servers.
const THREADS_MAX: usize = 2;

/// Runs the benchmark and prints the result.
pub(crate) async fn send(args: BenchSendArgs) -> CommandResult {
    let mut client = args.load.client.clone();
    if client.transport == Some(TransportArg::Rest) {
        // With the REST transport, only the senders use REST. Receivers still need a persistent
        // connection, so use WebSocket for them.
        client.transport = Some(TransportArg::Ws);
    }
    let target = TargetCluster::discover(&client, &args.load.operations).await?;
    let tls = target.config.tls().map_err(Failure::usage)?;
    let clients = args.load.clients as usize;
    let conversations = args.conversations.unwrap_or(args.load.clients) as usize;
    let topology = Topology::new(clients, conversations, args.readers == ReaderMode::All);
    let provisioner = Provisioner::new(http::Client::new(tls), &target);
    // The search probe uses the last two accounts.
    let users = topology.targets.len() + if args.search { 2 } else { 0 };
    eprintln!("creating {users} accounts on {} nodes", target.config.nodes.len());
    let accounts = provisioner.create_accounts(users).await?;
    let groups = provisioner.create_groups(&accounts, &topology).await?;
    if let Some(url) = &args.push {
        provisioner.register_push(&accounts, url).await?;
    }
    let result = measure(&args, &target, &accounts, &topology, &groups).await;
    provisioner.log_out_all(&accounts).await;
    let result = result?;
    if args.load.timing.json {
        outln!("{}", result.to_json(&args, &target));
    } else {
        result.print(&args);
    }
    Ok(if result.stats.acks.count() == 0 { Exit::Unavailable } else { Exit::Ok })
}

struct SendResult {
    stats: BenchStats,
    seconds: f64,
    feed: Option<FeedStats>,
    search: Option<SearchStats>,
    usage: Usage,
}

async fn measure(
    args: &BenchSendArgs,
    target: &TargetCluster,
    accounts: &[Account],
    plan: &Topology,
    groups: &[Option<String>],
) -> Result<SendResult, Failure> {
    let consumer = match &args.feed {
        Some(key_file) => Some(FeedConsumer::start(target, key_file).await?),
        None => None,
    };
    let probe = match accounts {
        [.., sender, receiver] if args.search => Some(SearchProbe {
            http: http::Client::new(target.config.tls().map_err(Failure::usage)?),
            nodes: target.config.nodes.clone(),
            sender: sender.clone(),
            receiver: receiver.clone(),
        }),
        _ => None,
    };
    let (tick_senders, tick_receivers) = tick_channels(args, plan.connected);
    let mut slots = client_slots(accounts, plan, groups, tick_receivers);
    if args.load.client.transport == Some(TransportArg::Rest) {
        slots.extend(rest::receiver_slots(accounts, plan));
    }
    let workers = WorkerPool::start(split_across_threads(args, target, slots))?;
    let workers = tokio::task::spawn_blocking(move || workers.wait_until_connected())
        .await
        .map_err(Failure::internal)??;
    let window = MeasurementWindow::starting_in(args.load.timing.warmup, args.load.timing.duration);
    workers.start_load(window);
    let consumer = consumer.map(|consumer| tokio::spawn(consumer.run(window)));
    let probe = probe.map(|probe| tokio::spawn(probe.run(window)));
    let pacer = args.rate.map(|rate| {
        // The pacer also runs during the warm-up, so the load is steady when the window starts.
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
    let feed = match consumer {
        Some(consumer) => Some(consumer.await.map_err(Failure::internal)?),
        None => None,
    };
    let search = match probe {
        Some(probe) => Some(probe.await.map_err(Failure::internal)?),
        None => None,
    };
    Ok(SendResult { stats, seconds: window.seconds(), feed, search, usage })
}

type TickChannels = (Vec<mpsc::Sender<Instant>>, Vec<Option<mpsc::Receiver<Instant>>>);

/// If the benchmark sends at a fixed rate (an open loop), creates a channel for each sending
/// client, through which the pacer tells it when to send. Every other user gets `None` instead of a
/// receiver.
fn tick_channels(args: &BenchSendArgs, users: usize) -> TickChannels {
    let mut senders = Vec::new();
    let tick_receivers = (0..users).map(|user| {
        let is_paced = args.rate.is_some() && user < args.load.clients as usize;
        is_paced.then(|| {
            let (sender, receiver) = mpsc::channel(pacer::BACKLOG_MAX);
            senders.push(sender);
            receiver
        })
    });
    let tick_receivers = tick_receivers.collect();
    (senders, tick_receivers)
}

fn client_slots(
    accounts: &[Account],
    topology: &Topology,
    groups: &[Option<String>],
    tick_receivers: Vec<Option<mpsc::Receiver<Instant>>>,
) -> Vec<ClientSlot> {
    let address = |user: usize, conversation: usize| match &groups[conversation] {
        Some(group) => send::To::Group(group.clone()),
        None => {
            let other =
                topology.conversations[conversation].members.iter().find(|member| **member != user);
            let other = other.expect("a direct conversation has two members");
            send::To::Receiver(accounts[*other].user.clone())
        }
    };
    let slot = |(user, ticks): (usize, Option<mpsc::Receiver<Instant>>)| ClientSlot {
        account: accounts[user].clone(),
        targets: topology.targets[user]
            .iter()
            .map(|conversation| address(user, *conversation))
            .collect(),
        ticks,
    };
    tick_receivers.into_iter().enumerate().map(slot).collect()
}

/// Distributes the client slots over the worker threads.
fn split_across_threads(
    args: &BenchSendArgs,
    target: &TargetCluster,
    slots: Vec<ClientSlot>,
) -> Vec<(SendWorkload, Vec<ClientSlot>)> {
    let threads = slots.len().div_ceil(CLIENTS_PER_THREAD).clamp(1, THREADS_MAX);
    let clock = RunClock::new();
    let workload = || SendWorkload {
        config: target.config.clone(),
        clock,
        size: args.size as usize,
        confirm: args.confirm,
        in_flight_max: args.in_flight as usize,
        rest: args.load.client.transport == Some(TransportArg::Rest),
    };
    let mut parts: Vec<_> = (0..threads).map(|_| (workload(), Vec::new())).collect();
    for (number, slot) in slots.into_iter().enumerate() {
        parts[number % threads].1.push(slot);
    }
    parts
}

struct SendWorkload {
    config: synod_client::Config,
    clock: RunClock,
    size: usize,
    confirm: bool,
    in_flight_max: usize,
    rest: bool,
}

impl Workload for SendWorkload {
    type Tally = BenchStats;

    fn create_state(&self) -> WorkerState {
        WorkerState {
            clock: self.clock,
            size: self.size,
            confirm: self.confirm,
            in_flight_max: self.in_flight_max,
            rest: self.rest,
            ..WorkerState::new(&self.config)
        }
    }

    async fn drive(
        state: Rc<WorkerState>,
        slot: ClientSlot,
        conn: transport::FramedConnection,
        window: MeasurementWindow,
    ) {
        if state.rest && !slot.targets.is_empty() {
            // A client that sends by REST does not need this connection. If the client also
            // receives messages, it has a second `ClientSlot` for that.
            drop(conn);
            return rest::send_messages(&state, slot, window).await;
        }
        ConnectionDriver::new(state, slot, conn, window).run().await;
    }

    fn finish(state: WorkerState) -> BenchStats {
        state.stats.into_inner()
    }
}

impl SendResult {
    fn acks_per_second(&self) -> f64 {
        count_to_f64(self.stats.acks.count()) / self.seconds
    }

    fn cpu_per_thousand(&self, cpu: Option<f64>) -> Option<f64> {
        let acked = self.stats.acks.count();
        (acked > 0).then(|| cpu.map(|cpu| cpu * 1000.0 / count_to_f64(acked))).flatten()
    }

    fn to_json(&self, args: &BenchSendArgs, target: &TargetCluster) -> Value {
        let mut output = json!({
            "schema": "synod/bench/v1",
            "kind": "send",
            "transport": args.load.client.transport.unwrap_or_default().name(),
            "nodes": target.config.nodes.len(),
            "clients": args.load.clients,
            "readers": args.readers.name(),
            "conversations": args.conversations.unwrap_or(args.load.clients),
            "size": args.size,
            "duration_s": self.seconds,
            "rate": args.rate,
            "in_flight": args.in_flight,
            "acked": self.stats.acks.count(),
            "acked_per_s": self.acks_per_second(),
            "ack_ms": self.stats.acks.to_json(),
            "delivered": self.stats.deliveries.count(),
            "deliver_ms": self.stats.deliveries.to_json(),
            "backlog": self.usage.backlog.to_json(),
            "refused": self.stats.refused,
            "errors": self.stats.errors,
            "error": self.stats.sample_error,
        });
        let Usage { server_cpu, client_cpu, .. } = self.usage;
        for (name, cpu) in
            [("server_cpu_s_per_1000", server_cpu), ("client_cpu_s_per_1000", client_cpu)]
        {
            if let Some(cpu) = self.cpu_per_thousand(cpu) {
                output[name] = cpu.into();
            }
        }
        if let Some(feed) = &self.feed {
            output["feed"] = feed.to_json();
        }
        if let Some(search) = &self.search {
            output["search"] = search.to_json();
        }
        output
    }

    fn print(&self, args: &BenchSendArgs) {
        let conversations = args.conversations.unwrap_or(args.load.clients);
        outln!(
            "{} clients, {conversations} conversations, {}-byte messages",
            args.load.clients,
            args.size
        );
        let BenchStats { refused, errors, .. } = self.stats;
        outln!("acked     {:.0}/s   refused {refused}   errors {errors}", self.acks_per_second());
        if let Some(error) = &self.stats.sample_error {
            outln!("          example error: {error}");
        }
        outln!("ack       {}", self.stats.acks.summary());
        outln!("delivery  {}", self.stats.deliveries.summary());
        self.feed.iter().for_each(FeedStats::print);
        self.search.iter().for_each(SearchStats::print);
        outln!("backlog   {}", self.usage.backlog.summary());
        let Usage { server_cpu, client_cpu, .. } = self.usage;
        for (name, cpu) in [("servers", server_cpu), ("load generator", client_cpu)] {
            if let Some(cpu) = self.cpu_per_thousand(cpu) {
                outln!("CPU       {cpu:.3} s per 1,000 messages ({name})");
            }
        }
    }
}
