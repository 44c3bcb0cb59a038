//! The workload `soak`: an hour of mixed use, with a fault every few minutes. It fails unless memory,
//! descriptors and disk level off.
//!
//! Retention, erasure and backups run with periods of minutes instead of days, so that the hour has
//! many of each. The first node is only ever paused, because a restart would hide a leak.

mod usage;
mod users;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use harness::{Polling, signal};

use self::usage::Sample;
use self::users::Users;
use super::cluster::{Cluster, NODES};
use super::{PerfOptions, Result, update_page, workspace_root};

/// The length of a whole run, whose results go into the docs.
pub(super) const MINUTES: u32 = 60;
const CONFIG: &str = "[storage]\nerase_within_seconds = 480\n\
                      [backup]\nevery_seconds = 240\nkeep = 2\n\
                      [assets]\nsweep_seconds = 60\nunsent_seconds = 120\n";
const SETTINGS: &str = "settings set message_retention=300 event_retention=300";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// A fault starts every three minutes, and lasts for two samples.
const SAMPLES_PER_FAULT: u32 = 18;
const FAULT_SAMPLES: u32 = 2;
/// The faults in turn, each with its node, counted from 0.
const FAULTS: [(Fault, usize); 5] =
    [(Fault::Kill, 1), (Fault::Pause, 0), (Fault::Stop, 2), (Fault::Pause, 1), (Fault::Kill, 2)];

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Stop,
    Pause,
}

/// Runs the workload and prints its results.
pub(super) fn run(binary: &Path, options: &PerfOptions) -> Result<()> {
    let plain = |node: u16| SocketAddr::from(([127, 0, 0, 1], options.port_base + 10 * node + 3));
    let config = |node| format!("plain = \"{}\"\n{CONFIG}", plain(node));
    let mut cluster = Cluster::start_with(binary, options, config)?;
    cluster.run(SETTINGS)?;
    let users = Users::start(&cluster, (0..NODES).map(plain).collect())?;
    let (started, mut samples, mut faults) = (Instant::now(), Vec::new(), 0);
    let sample_count = options.minutes * 60 / SAMPLE_INTERVAL.as_secs() as u32;
    for number in 1..=sample_count {
        std::thread::sleep((SAMPLE_INTERVAL * number).saturating_sub(started.elapsed()));
        let sample = Sample::take(started.elapsed(), users.sent(), &mut cluster.cluster.nodes)?;
        eprintln!("{sample}");
        samples.push(sample);
        let (fault, node) = FAULTS[faults % FAULTS.len()];
        match (number + SAMPLES_PER_FAULT / 2) % SAMPLES_PER_FAULT {
            0 if number + FAULT_SAMPLES <= sample_count => inject(&mut cluster, fault, node)?,
            FAULT_SAMPLES => {
                heal(&mut cluster, fault, node)?;
                faults += 1;
            }
            _ => {}
        }
    }
    let (activity, were_users_served) = users.stop();
    let (table, does_level_off) = usage::compare_thirds(&samples);
    let (version, minutes) = (cluster.version()?, options.minutes);
    let text = format!("{version}, {minutes} minutes, {faults} faults. {activity}\n\n{table}");
    println!("{text}");
    let svg = usage::to_svg(&samples);
    fs::write(cluster.cluster.home.path.join("soak.svg"), &svg)?;
    // This fails unless the cluster is healthy.
    cluster.run("health")?;
    if !does_level_off {
        return Err("a resource keeps growing".into());
    }
    if !were_users_served || cluster.pushes_received() == 0 {
        return Err("users were not served".into());
    }
    if minutes >= MINUTES {
        update_page("soak", &text)?;
        fs::write(workspace_root().join("docs/soak.svg"), svg)?;
    }
    Ok(())
}

fn inject(cluster: &mut Cluster, fault: Fault, node: usize) -> Result<()> {
    eprintln!("{fault:?} node {}", node + 1);
    let node = &mut cluster.cluster.nodes[node];
    match fault {
        Fault::Kill => node.kill(),
        Fault::Stop => node.stop(Polling::MEASUREMENT)?,
        Fault::Pause => signal(node.pid(), "STOP"),
    }
    Ok(())
}

fn heal(cluster: &mut Cluster, fault: Fault, node: usize) -> Result<()> {
    let (home, node) = (&cluster.cluster.home, &mut cluster.cluster.nodes[node]);
    match fault {
        Fault::Kill | Fault::Stop => node.try_start(home, None)?,
        Fault::Pause => signal(node.pid(), "CONT"),
    }
    Ok(())
}
