//! `synod bench login`: measures the time from dialling a node until the device has caught up, when
//! there are no new messages.
//!
//! The user has many conversations, each with one message that the device has already confirmed.
//! The device reconnects without a resume token, so the node has to check every conversation.

use std::collections::VecDeque;

use proto::frames::{Confirmed, server_frame::Frame};
use serde_json::json;
use tokio::time::Instant;
use transport::http;

use super::{
    accounts::{Account, Provisioner},
    driver::{self, WorkerState},
    history::fill_groups,
    stats::{BenchStats, with_timeout},
    target::TargetCluster,
    topology::{ConversationPlan, Topology},
    wire,
};
use crate::{
    args::BenchLoginArgs,
    exit::{CommandResult, Exit, Failure},
};

/// Runs the benchmark and prints the result.
pub(crate) async fn login(args: BenchLoginArgs) -> CommandResult {
    let target = TargetCluster::discover(&args.client, &args.operations).await?;
    let tls = target.config.tls().map_err(Failure::usage)?;
    let provisioner = Provisioner::new(http::Client::new(tls), &target);
    let accounts = provisioner.create_accounts(2).await?;
    let result = with_timeout(measure(&args, &target, &provisioner, &accounts)).await;
    provisioner.log_out_all(&accounts).await;
    let (stats, server_cpu) = result?;
    print_result(&args, &stats, server_cpu);
    Ok(if stats.acks.count() == 0 { Exit::Unavailable } else { Exit::Ok })
}

/// Creates the conversations, has the second account send one message to each, and times the logins
/// of the first account. Also returns the servers' CPU seconds.
async fn measure(
    args: &BenchLoginArgs,
    target: &TargetCluster,
    provisioner: &Provisioner<'_>,
    accounts: &[Account],
) -> Result<(BenchStats, Option<f64>), Failure> {
    eprintln!("creating {} conversations", args.conversations);
    let conversation = ConversationPlan { members: vec![1, 0], direct: false };
    let conversations = vec![conversation; args.conversations as usize];
    let topology = Topology { conversations, targets: Vec::new(), connected: accounts.len() };
    let groups = provisioner.create_groups(accounts, &topology).await?;
    let groups: Vec<String> = groups.into_iter().flatten().collect();
    let state = WorkerState::new(&target.config);
    fill_groups(&state, &accounts[1], &groups, args.conversations).await?;
    confirm_all(&state, &accounts[0], args.conversations).await?;
    let mut stats = BenchStats::new();
    let before = target.cpu_seconds().await;
    for _ in 0..args.logins {
        let started = Instant::now();
        if connect_and_catch_up(&state, &accounts[0]).await? {
            stats.acks.record(started.elapsed());
        } else {
            stats.errors += 1;
        }
    }
    let after = target.cpu_seconds().await;
    Ok((stats, before.zip(after).map(|(before, after)| after - before)))
}

/// Receives and confirms one message per conversation, waiting for any that the node has not
/// applied yet.
async fn confirm_all(
    state: &WorkerState,
    device: &Account,
    conversations: u32,
) -> Result<(), Failure> {
    let mut conn =
        driver::connect(state, device, device.node).await.map_err(Failure::unavailable)?;
    let (mut out, mut confirmed) = (VecDeque::new(), 0);
    while confirmed < conversations {
        match driver::read_frame(&mut conn).await? {
            Some(Frame::Deliver(deliver)) => {
                // Responses are only counted, so all requests can share one tag.
                let confirm = |message: proto::frames::Message| {
                    wire::confirm(1, message.conversation, message.seq)
                };
                out.extend(deliver.messages.into_iter().map(confirm));
                conn.writer.send(&mut out).await.map_err(Failure::unavailable)?;
            }
            Some(Frame::Confirmed(Confirmed { problem: Some(problem), .. })) => {
                return Err(driver::problem_to_failure(&problem));
            }
            Some(Frame::Confirmed(_)) => confirmed += 1,
            _ => {}
        }
    }
    Ok(())
}

/// Connects and reads until the `CaughtUp` frame. Returns `true` if no message was delivered before
/// it.
async fn connect_and_catch_up(state: &WorkerState, device: &Account) -> Result<bool, Failure> {
    let mut conn =
        driver::connect(state, device, device.node).await.map_err(Failure::unavailable)?;
    let mut up_to_date = true;
    loop {
        match driver::read_frame(&mut conn).await? {
            Some(Frame::CaughtUp(_)) => return Ok(up_to_date),
            Some(Frame::Deliver(_)) => up_to_date = false,
            _ => {}
        }
    }
}

fn print_result(args: &BenchLoginArgs, stats: &BenchStats, server_cpu: Option<f64>) {
    let cpu = server_cpu.map(|cpu| cpu * 1000.0 / f64::from(args.logins));
    if args.json {
        let mut output = json!({
            "schema": "synod/bench/v1",
            "kind": "login",
            "transport": args.client.transport.unwrap_or_default().name(),
            "conversations": args.conversations,
            "logins": args.logins,
            "login_ms": stats.acks.to_json(),
            "errors": stats.errors,
        });
        if let Some(cpu) = cpu {
            output["server_cpu_s_per_1000"] = cpu.into();
        }
        outln!("{output}");
        return;
    }
    outln!("{} conversations without new messages, {} logins", args.conversations, args.logins);
    outln!("login     {}", stats.acks.summary());
    outln!("errors    {}", stats.errors);
    if let Some(cpu) = cpu {
        outln!("CPU       {cpu:.3} s per 1,000 logins (servers)");
    }
}
