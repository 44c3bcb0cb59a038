//! The workload `train`: mixed use, during which `cargo xtask pgo` records a profile
//! (`docs/decisions/0101-profile-guided-optimisation.md`).
//!
//! Code that never runs here is optimised for size, so covering many code paths matters more than a
//! high request rate. A process writes its profile only if it exits cleanly.

mod json_users;

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

use harness::Polling;
use serde_json::json;

use super::cluster::{Cluster, NODES};
use super::people::{self, Population};
use super::soak::Users;
use super::{PerfOptions, Result};

/// The arguments of `synod bench`, whose clients use the binary encoding.
const BENCHMARKS: [&str; 6] = [
    "send --clients 2",
    "send --clients 200 --size 120",
    "send --clients 40 --conversations 2000 --readers all --confirm",
    "send --clients 20 --size 2000 --rate 200 --readers all --confirm --search",
    "fanout --members 200 --confirm",
    "history --clients 4",
];
/// How many JSON clients are connected in each round.
const JSON_CLIENTS: [usize; 3] = [3, 30, 180];
const IMPORTED_MESSAGES: u32 = 20_000;

/// Runs the workload.
pub(super) fn run(binary: &Path, options: &PerfOptions) -> Result<()> {
    let plain: Vec<_> = (0..=NODES).map(|node| options.plain_address(node)).collect();
    let config = |node| format!("plain = \"{}\"\n", options.plain_address(node));
    let mut cluster = Cluster::start_with(binary, options, config)?;
    let key = cluster.create_api_key("train")?;
    // These users run during the whole workload. They exercise the other transports, files, search
    // and push notifications.
    let users = Users::start(&cluster, plain[..NODES.into()].to_vec())?;
    let round = Duration::from_secs(options.seconds.into());
    for clients in JSON_CLIENTS {
        json_users::run(&plain[..NODES.into()], &key, clients, round)?;
    }
    let population = Population { people: 300, pause: Duration::from_secs(1), duration: round };
    people::run(&cluster, &plain[..NODES.into()], &key, population)?;
    let timing = format!("--warmup 0s --duration {}s", options.seconds);
    for arguments in BENCHMARKS {
        cluster.bench_output(&format!("{arguments} {timing}"))?;
    }
    import(&cluster)?;
    cluster.run("backup now")?;
    // Add a fourth node. This exercises snapshot transfers, and afterwards every node has to query
    // some shards that it does not hold.
    cluster.add_node(options, &config(NODES))?;
    json_users::run(&plain, &key, JSON_CLIENTS[1], round)?;
    cluster.bench_output(&format!("{} {timing}", BENCHMARKS[2]))?;
    cluster.run("backup now")?;
    // The benchmarks overload the cluster, so some failures are expected. Require only that each
    // kind of activity has succeeded at least once.
    let is_broad = users.have_done_everything();
    println!("{}", users.stop().0);
    if !is_broad {
        return Err("an activity never succeeded, so its code was not trained".into());
    }
    for node in &mut cluster.cluster.nodes {
        node.stop(Polling::MEASUREMENT)?;
    }
    Ok(())
}

fn import(cluster: &Cluster) -> Result<()> {
    let mut lines = String::new();
    for user in ["ann", "ben"] {
        writeln!(lines, "{}", json!({ "type": "user", "userId": user }))?;
    }
    for number in 0..IMPORTED_MESSAGES {
        let message = json!({
            "type": "message", "senderId": "ann", "receiverId": "ben", "messageId": number.to_string(),
            "timestamp": "2021-03-04T09:00:00Z", "messageText": format!("Old message {number}"),
        });
        writeln!(lines, "{message}")?;
    }
    let path = cluster.cluster.home.path.join("history.jsonl");
    fs::write(&path, lines)?;
    cluster.run_args(&["import", &path.to_string_lossy()])?;
    Ok(())
}
