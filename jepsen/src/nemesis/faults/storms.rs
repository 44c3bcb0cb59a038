//! Storms: repeated restarts, leader kills, client reconnects, address changes and snapshot
//! transfers.

use std::time::Duration;

use crate::cluster::{
    CLIENT_PORT, Cluster, HarnessError, Host, SNAPSHOTS_RECEIVED, poll_until, sleep, sum_counter,
};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::net::{CLIENT_ALT_ADDRESS, PacketCounter, PartitionRules};
use crate::rng::SeededRng;

use super::{POLL_INTERVAL, RESTART_LIVE_TIMEOUT, restart};

const LEADER_KILLS: u32 = 3;
/// How long clients are cut off. Longer than any client waits before reconnecting.
const CLIENT_OUTAGE: Duration = Duration::from_millis(5500);

/// How long a node stays down in a snapshot storm. This is long enough for the other nodes to purge
/// the log entries that it lacks, provided that they are configured to keep only a short log.
const SNAPSHOT_DOWNTIME: Duration = Duration::from_secs(10);
/// How long to wait for a node's metrics to be up to date. A node that is ready again has caught
/// up, but its metrics may not show that yet.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of nodes that a snapshot storm takes down, one at a time.
const SNAPSHOT_NODES: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum StormKind {
    /// Gracefully restarts every node, one at a time.
    RollingRestart,
    /// Kills the busiest leader several times.
    KillLeader,
    /// Breaks all client connections at once.
    Reconnect,
    /// Changes the source address of all QUIC clients.
    AddressChange,
    /// Keeps nodes down until the others have purged the entries that they lack, forcing snapshot
    /// transfers.
    Snapshot,
}

/// A fault that causes a burst of disruptions, such as restarts or reconnects. For most values of
/// `StormKind`, the whole burst happens inside `install`.
#[derive(Debug)]
pub(in crate::nemesis) struct StormFault {
    name: &'static str,
    kind: StormKind,
    evidence: String,
    initial_packets: u64,
    /// The number of nodes that received a snapshot.
    snapshot_receivers: usize,
}

impl StormFault {
    pub(in crate::nemesis) fn new(name: &'static str, kind: StormKind) -> Self {
        Self { name, kind, evidence: String::new(), initial_packets: 0, snapshot_receivers: 0 }
    }

    fn rolling_restart(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let mut graceful = 0;
        for node in cluster.all_nodes() {
            graceful += u32::from(restart(cluster, node)?);
        }
        self.evidence = format!("{graceful} of {} stopped gracefully", cluster.node_count());
        Ok(())
    }

    fn kill_leaders(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let mut killed = Vec::new();
        let groups = cluster.leaders().len();
        for _ in 0..LEADER_KILLS {
            let Some(leader) = cluster.busiest_leader() else { break };
            cluster.kill(leader)?;
            let probe = cluster.probe();
            poll_until(RESTART_LIVE_TIMEOUT, POLL_INTERVAL, || {
                let leaders = probe.leaders();
                (leaders.len() >= groups && leaders.values().all(|(node, _)| *node != leader))
                    .then_some(())
            })
            .ok_or_else(|| {
                HarnessError::new(format!("no node took over the groups of n{leader}"))
            })?;
            restart(cluster, leader)?;
            killed.push(leader);
        }
        self.evidence = format!("leaders killed: {}", super::format_nodes(&killed));
        Ok(())
    }

    fn force_reconnects(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        let blocked =
            cluster.all_nodes().into_iter().map(|node| (Host::Node(node), vec![Host::Client]));
        let rules = PartitionRules { blocked: blocked.collect(), reset: true };
        cluster.network_mut().add_partition(self.name, rules)?;
        sleep(CLIENT_OUTAGE);
        cluster.network_mut().remove_partition(self.name)
    }

    fn force_snapshots(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
    ) -> Result<(), HarnessError> {
        let probe = cluster.probe();
        let mut nodes = cluster.all_nodes();
        let mut received = Vec::new();
        for _ in 0..SNAPSHOT_NODES.min(nodes.len()) {
            let node = nodes.swap_remove(rng.index(nodes.len()));
            cluster.kill(node)?;
            sleep(SNAPSHOT_DOWNTIME);
            restart(cluster, node)?;
            // The restart reset the node's counters, so they count only snapshots received since
            // then.
            let count = || {
                probe.metrics(node).ok().map(|page| sum_counter(&page, SNAPSHOTS_RECEIVED) as u64)
            };
            let snapshots = poll_until(METRICS_TIMEOUT, POLL_INTERVAL, || {
                count().filter(|snapshots| *snapshots > 0)
            });
            self.snapshot_receivers += usize::from(snapshots.is_some());
            received.push(format!("{} to n{node}", snapshots.unwrap_or(0)));
        }
        self.evidence = format!("snapshots sent: {}", received.join(", "));
        Ok(())
    }

    fn packet_count(&self, cluster: &Cluster) -> Result<u64, HarnessError> {
        let firewall = |host| cluster.network().firewall(host);
        match self.kind {
            StormKind::AddressChange => firewall(Host::Client).count(PacketCounter::Rewritten),
            StormKind::Reconnect => {
                let nodes = cluster.all_nodes().into_iter();
                nodes.map(|node| firewall(Host::Node(node)).count(PacketCounter::Rejected)).sum()
            }
            StormKind::RollingRestart | StormKind::KillLeader | StormKind::Snapshot => Ok(0),
        }
    }
}

impl Fault for StormFault {
    fn spec(&self) -> FaultSpec {
        let impact = if self.kind == StormKind::AddressChange {
            FaultImpact::Degraded
        } else {
            FaultImpact::Exclusive
        };
        FaultSpec { name: self.name, impact, targets_leader: false }
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        _scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        self.evidence.clear();
        self.snapshot_receivers = 0;
        self.initial_packets = self.packet_count(cluster)?;
        let detail = match self.kind {
            StormKind::RollingRestart => {
                self.rolling_restart(cluster)?;
                "every node, one at a time".to_owned()
            }
            StormKind::KillLeader => {
                self.kill_leaders(cluster)?;
                format!("{LEADER_KILLS} times")
            }
            StormKind::Snapshot => {
                self.force_snapshots(cluster, rng)?;
                format!("{SNAPSHOT_NODES} nodes, {} s each", SNAPSHOT_DOWNTIME.as_secs())
            }
            StormKind::Reconnect => {
                self.force_reconnects(cluster)?;
                format!("all clients, {} ms", CLIENT_OUTAGE.as_millis())
            }
            StormKind::AddressChange => {
                let firewall = cluster.network().firewall(Host::Client);
                firewall.rewrite_source(
                    Host::Client.address(),
                    Some(CLIENT_ALT_ADDRESS),
                    CLIENT_PORT,
                )?;
                format!("all QUIC clients now use {CLIENT_ALT_ADDRESS}")
            }
        };
        Ok(InstalledFault::new(detail))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let packets = self
            .packet_count(cluster)
            .map_err(|error| error.to_string())?
            .saturating_sub(self.initial_packets);
        match self.kind {
            StormKind::Snapshot if self.snapshot_receivers == 0 => Err(self.evidence.clone()),
            StormKind::RollingRestart | StormKind::KillLeader | StormKind::Snapshot => {
                Ok(self.evidence.clone())
            }
            _ if packets == 0 => Err("no client packet was affected".to_owned()),
            StormKind::AddressChange => {
                Ok(format!("{packets} datagrams sent from the new address"))
            }
            StormKind::Reconnect => Ok(format!("{packets} client packets rejected")),
        }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        match self.kind {
            StormKind::AddressChange => cluster.network().firewall(Host::Client).rewrite_source(
                Host::Client.address(),
                None,
                0,
            ),
            StormKind::Reconnect => cluster.network_mut().remove_partition(self.name),
            StormKind::RollingRestart | StormKind::KillLeader | StormKind::Snapshot => {
                for node in cluster.all_nodes() {
                    cluster.start(node)?;
                }
                Ok(())
            }
        }
    }
}
