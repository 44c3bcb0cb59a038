//! Injects faults one at a time and reports whether each takes effect on this machine. This
//! confirms in practice what `doctor` predicts.

use std::fs::File;
use std::net::{TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::cluster::{Cluster, Host, now_ns, poll_until, sleep};
use crate::net::Namespace;
use crate::rng::SeededRng;

use super::{Fault, FaultScope};

/// Time allowed for a fault to take effect.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay between two rounds of probe traffic.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for a probe connection.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);

/// Messages per second during a trial. Disk faults need writes to take effect.
const LOAD_RATE: &str = "300";
const LOAD_CLIENTS: &str = "12";
/// Time allowed for the load to register its accounts and start sending.
const LOAD_START_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of trying one fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultTrial {
    /// The fault's name.
    pub name: &'static str,
    /// A description of the installed fault, or why it was skipped.
    pub installed: Result<String, String>,
    /// The observed effect, or why none was observed.
    pub effect: Result<String, String>,
    /// The result of healing.
    pub healed: Result<(), String>,
    /// The time from the start of the installation until the effect was observed.
    pub effect_after: Duration,
    /// The time from the start of healing until all nodes were ready.
    pub healed_after: Duration,
}

/// Tries each fault, with the busiest leader as the first victim, and calls `on_trial` with each
/// result. Stops at the first fault that does not heal.
pub fn try_each(
    cluster: &mut Cluster,
    faults: Vec<Box<dyn Fault>>,
    seed: u64,
    on_trial: &mut dyn FnMut(&FaultTrial),
) -> Vec<FaultTrial> {
    let stop = AtomicBool::new(false);
    let addresses: Vec<_> =
        cluster.all_nodes().iter().map(|node| cluster.client_addr(*node)).collect();
    let clients = cluster.network().host(Host::Client).clone();
    std::thread::scope(|scope| {
        scope.spawn(|| send_probe_traffic(&clients, &addresses, &stop));
        let mut load = BenchProcess(None);
        let mut trials: Vec<FaultTrial> = Vec::new();
        for (index, fault) in faults.into_iter().enumerate() {
            load.ensure_running(cluster);
            let trial = try_one(cluster, fault, seed + index as u64);
            on_trial(&trial);
            trials.push(trial);
            if trials.last().is_some_and(|trial| trial.healed.is_err()) {
                break;
            }
        }
        stop.store(true, Ordering::Relaxed);
        trials
    })
}

/// A `synod bench send` process that provides background load, restarted whenever a fault ends it.
struct BenchProcess(Option<Child>);

impl BenchProcess {
    /// Starts the load unless it is running, and waits for it to make progress. If that fails,
    /// faults that need load report no effect.
    fn ensure_running(&mut self, cluster: &Cluster) {
        if self.0.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None))) {
            return;
        }
        let applied = || -> u64 {
            let status = cluster
                .all_nodes()
                .into_iter()
                .filter_map(|node| cluster.probe().status(node).ok());
            status.flat_map(|status| status.shards).map(|shard| shard.applied).sum()
        };
        let before = applied();
        self.0 = start_load(cluster);
        poll_until(LOAD_START_TIMEOUT, POLL_INTERVAL, || (applied() > before + 1000).then_some(()));
    }
}

impl Drop for BenchProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn start_load(cluster: &Cluster) -> Option<Child> {
    let mut command = Command::new(&cluster.plan().synod);
    command.args(["bench", "send", "--json", "--clients", LOAD_CLIENTS, "--rate", LOAD_RATE]);
    command
        .args(["--duration", "3600s", "--warmup", "0s", "--ca"])
        .arg(cluster.run_dir().join("ca.pem"));
    for node in cluster.all_nodes() {
        command.arg("--addr").arg(cluster.client_addr(node).to_string());
    }
    command.env("HOME", cluster.run_dir());
    let log = File::create(cluster.run_dir().join("load.log")).ok()?;
    let mut command = cluster.in_client_namespace(command);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().ok()
}

fn try_one(cluster: &mut Cluster, mut fault: Box<dyn Fault>, seed: u64) -> FaultTrial {
    let mut victims = cluster.all_nodes();
    if let Some(leader) = cluster.busiest_leader() {
        victims.swap(0, usize::from(leader - 1));
    }
    victims.truncate(usize::from(cluster.plan().max_failures().max(1)));
    let scope = FaultScope { victims };
    let mut trial = FaultTrial {
        name: fault.spec().name,
        installed: Err(String::new()),
        effect: Err("not installed".to_owned()),
        healed: Ok(()),
        effect_after: Duration::ZERO,
        healed_after: Duration::ZERO,
    };
    let started = now_ns();
    match fault.install(cluster, &mut SeededRng::new(seed, 1), &scope) {
        Err(skipped) => trial.installed = Err(skipped.reason),
        Ok(installed) => {
            trial.installed = Ok(installed.detail);
            let mut last_reason = String::new();
            let evidence = poll_until(VERIFY_TIMEOUT, POLL_INTERVAL, || {
                fault.verify(cluster).map_err(|reason| last_reason = reason).ok()
            });
            trial.effect = evidence.ok_or(last_reason);
            trial.effect_after = Duration::from_nanos(now_ns() - started);
        }
    }
    let started = now_ns();
    let healed = fault.heal(cluster).and_then(|()| cluster.heal());
    trial.healed = healed.map_err(|error| error.to_string());
    trial.healed_after = Duration::from_nanos(now_ns() - started);
    trial
}

/// Repeatedly sends a datagram and opens a TCP connection to every node from the client namespace.
fn send_probe_traffic(clients: &Namespace, addresses: &[std::net::SocketAddr], stop: &AtomicBool) {
    // If this fails, faults that need client traffic report no effect.
    let _ = clients.run_inside(|| {
        let socket = UdpSocket::bind(("0.0.0.0", 0)).ok();
        while !stop.load(Ordering::Relaxed) {
            for address in addresses {
                if let Some(socket) = &socket {
                    let _ = socket.send_to(&[0xc0; 1300], address);
                }
                let _ = TcpStream::connect_timeout(address, PROBE_TIMEOUT);
            }
            sleep(PROBE_INTERVAL);
        }
    });
}
