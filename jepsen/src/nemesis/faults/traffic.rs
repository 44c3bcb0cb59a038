//! Network degradation: packet loss, delay, reordering, duplication, corruption, low bandwidth,
//! link flapping and MTU problems.

use std::time::Duration;

use crate::cluster::{Cluster, HarnessError, Host, sleep};
use crate::nemesis::schedule::{FaultImpact, FaultSpec};
use crate::nemesis::{Fault, FaultScope, InstalledFault, SkippedFault};
use crate::net::{LinkProfile, LinkStats, PacketCounter};
use crate::rng::SeededRng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nemesis) enum NetworkFaultKind {
    /// 10 % of packets are lost, on all links.
    Loss,
    /// Every packet is delayed, on all links.
    Delay,
    /// Packets are reordered, on all links.
    Reorder,
    /// 10 % of packets are duplicated, on all links.
    Duplicate,
    /// 2 % of packets have a bit flipped, on all links.
    Corrupt,
    /// One node's link is limited to 1 Mbit/s.
    LowBandwidth,
    /// One node's link goes down and up several times.
    Flap,
    /// One node has a small MTU.
    SmallMtu,
    /// Large packets to one node are dropped silently.
    MtuBlackHole,
}

/// The number of packets per 1,000 that are lost. With more loss than this, TCP barely makes
/// progress.
const LOST_PER_MILLE: u32 = 100;
const DUPLICATED_PER_MILLE: u64 = 100;
const CORRUPTED_PER_MILLE: u64 = 20;
/// The bandwidth of a slow link, in kbit/s.
const SLOW_KILOBITS: u32 = 1000;
/// Slightly above the smallest MTU that QUIC supports.
const SMALL_MTU_BYTES: u32 = 1280;
const BLACK_HOLE_ABOVE_BYTES: u32 = 1300;
/// The number of times a link goes down.
const FLAPS: u32 = 4;
/// How long the link stays down, and then up, in each flap.
const FLAP_INTERVAL: Duration = Duration::from_millis(350);

/// Degrades one link or all links.
#[derive(Debug)]
pub(in crate::nemesis) struct NetworkFault {
    name: &'static str,
    kind: NetworkFaultKind,
    hosts: Vec<Host>,
    initial_lost: u64,
    flaps_seen: u32,
}

impl NetworkFault {
    pub(in crate::nemesis) fn new(name: &'static str, kind: NetworkFaultKind) -> Self {
        Self { name, kind, hosts: Vec::new(), initial_lost: 0, flaps_seen: 0 }
    }

    /// Applies this fault to a link profile and describes it. Returns `None` for the kinds that do
    /// not use the emulator.
    fn degrade(&self, rng: &mut SeededRng, profile: &mut LinkProfile) -> Option<String> {
        match self.kind {
            NetworkFaultKind::Delay => {
                profile.delay = rng.duration_between(10, 60);
                Some(format!("{} ms each way", profile.delay.as_millis()))
            }
            NetworkFaultKind::Reorder => {
                profile.jitter = rng.duration_between(2, 15);
                profile.reorder = true;
                Some(format!("up to {} ms", profile.jitter.as_millis()))
            }
            NetworkFaultKind::Duplicate => {
                profile.duplicate_per_mille = DUPLICATED_PER_MILLE;
                Some(format!("{DUPLICATED_PER_MILLE} of 1000"))
            }
            NetworkFaultKind::Corrupt => {
                profile.corrupt_per_mille = CORRUPTED_PER_MILLE;
                Some(format!("{CORRUPTED_PER_MILLE} of 1000"))
            }
            _ => None,
        }
    }

    fn restore(&self, profile: &mut LinkProfile) {
        match self.kind {
            NetworkFaultKind::Delay => profile.delay = Duration::ZERO,
            NetworkFaultKind::Reorder => {
                (profile.jitter, profile.reorder) = (Duration::ZERO, false)
            }
            NetworkFaultKind::Duplicate => profile.duplicate_per_mille = 0,
            NetworkFaultKind::Corrupt => profile.corrupt_per_mille = 0,
            _ => {}
        }
    }

    fn uses_emulator(&self) -> bool {
        matches!(
            self.kind,
            NetworkFaultKind::Delay
                | NetworkFaultKind::Reorder
                | NetworkFaultKind::Duplicate
                | NetworkFaultKind::Corrupt
        )
    }

    fn flap(&mut self, cluster: &Cluster, host: Host) -> Result<String, SkippedFault> {
        for _ in 0..FLAPS {
            cluster.network().set_link_up(host, false)?;
            sleep(FLAP_INTERVAL);
            let link = cluster.network().host(host).ip("link show eth0")?;
            self.flaps_seen += u32::from(!link.contains("LOWER_UP"));
            cluster.network().set_link_up(host, true)?;
            sleep(FLAP_INTERVAL);
        }
        Ok(format!("{FLAPS} times {} ms", FLAP_INTERVAL.as_millis()))
    }

    fn lost_packets(&self, cluster: &Cluster) -> Result<u64, HarnessError> {
        let mut lost = 0;
        for host in &self.hosts {
            lost += cluster.network().firewall(*host).count(PacketCounter::Lost)?;
        }
        Ok(lost)
    }

    fn total_stats(&self, cluster: &Cluster) -> LinkStats {
        let mut sum = LinkStats::default();
        for stats in self.hosts.iter().filter_map(|host| cluster.network().link_stats(*host)) {
            sum.forwarded += stats.forwarded;
            sum.reordered += stats.reordered;
            sum.duplicated += stats.duplicated;
            sum.corrupted += stats.corrupted;
            sum.total_delay_us += stats.total_delay_us;
        }
        sum
    }

    /// Describes the effect observed so far, or returns an empty string if there is none.
    fn evidence(&self, cluster: &Cluster) -> Result<String, HarnessError> {
        let describe = |count: u64, what: &str| {
            if count > 0 { format!("{count} {what}") } else { String::new() }
        };
        let stats = self.total_stats(cluster);
        Ok(match self.kind {
            NetworkFaultKind::Loss | NetworkFaultKind::MtuBlackHole => {
                describe(self.lost_packets(cluster)? - self.initial_lost, "packets lost")
            }
            NetworkFaultKind::Delay if stats.forwarded == 0 => String::new(),
            NetworkFaultKind::Delay => {
                let mean = stats.total_delay_us / stats.forwarded;
                format!("{} frames delayed by {mean} µs on average", stats.forwarded)
            }
            NetworkFaultKind::Reorder => {
                describe(stats.reordered, &format!("of {} frames reordered", stats.forwarded))
            }
            NetworkFaultKind::Duplicate => {
                describe(stats.duplicated, &format!("of {} frames duplicated", stats.forwarded))
            }
            NetworkFaultKind::Corrupt => {
                describe(stats.corrupted, &format!("of {} frames corrupted", stats.forwarded))
            }
            NetworkFaultKind::LowBandwidth => {
                describe(cluster.network().throttled_packets(self.hosts[0])?, "packets throttled")
            }
            NetworkFaultKind::Flap => describe(self.flaps_seen.into(), "times without a carrier"),
            NetworkFaultKind::SmallMtu => {
                let link = cluster.network().host(self.hosts[0]).ip("link show eth0")?;
                let small = link.contains(&format!("mtu {SMALL_MTU_BYTES}"));
                if small { format!("mtu {SMALL_MTU_BYTES}") } else { String::new() }
            }
        })
    }
}

impl Fault for NetworkFault {
    fn spec(&self) -> FaultSpec {
        let impact = match self.kind {
            NetworkFaultKind::Flap
            | NetworkFaultKind::LowBandwidth
            | NetworkFaultKind::MtuBlackHole => FaultImpact::Victims,
            _ => FaultImpact::Degraded,
        };
        FaultSpec { name: self.name, impact, targets_leader: false }
    }

    fn may_crash_nodes(&self) -> bool {
        false
    }

    fn install(
        &mut self,
        cluster: &mut Cluster,
        rng: &mut SeededRng,
        scope: &FaultScope,
    ) -> Result<InstalledFault, SkippedFault> {
        let victim = Host::Node(*rng.pick(&scope.victims));
        let everywhere = self.uses_emulator() || self.kind == NetworkFaultKind::Loss;
        self.hosts = if everywhere { cluster.network().hosts().collect() } else { vec![victim] };
        self.initial_lost = self.lost_packets(cluster)?;
        self.flaps_seen = 0;
        let mut detail = victim.name();
        match self.kind {
            NetworkFaultKind::Loss => {
                for host in &self.hosts {
                    cluster.network().firewall(*host).set_loss(LOST_PER_MILLE)?;
                }
                detail = format!("{LOST_PER_MILLE} of 1000 everywhere");
            }
            NetworkFaultKind::LowBandwidth => {
                cluster.network().throttle(victim, Some(SLOW_KILOBITS))?;
                detail += &format!(", {SLOW_KILOBITS} kbit/s");
            }
            NetworkFaultKind::Flap => detail += &format!(", {}", self.flap(cluster, victim)?),
            NetworkFaultKind::SmallMtu => cluster.network().set_mtu(victim, SMALL_MTU_BYTES)?,
            NetworkFaultKind::MtuBlackHole => {
                cluster
                    .network()
                    .firewall(victim)
                    .drop_larger_than(Some(BLACK_HOLE_ABOVE_BYTES))?;
            }
            _ => {
                for host in self.hosts.clone() {
                    let mut description = None;
                    cluster
                        .network_mut()
                        .update(host, |profile| description = self.degrade(rng, profile))?;
                    detail = format!("{}, everywhere", description.unwrap_or_default());
                }
            }
        }
        Ok(InstalledFault::new(detail))
    }

    fn verify(&mut self, cluster: &mut Cluster) -> Result<String, String> {
        let evidence = self.evidence(cluster).map_err(|error| error.to_string())?;
        if evidence.is_empty() { Err("no packet was affected".to_owned()) } else { Ok(evidence) }
    }

    fn heal(&mut self, cluster: &mut Cluster) -> Result<(), HarnessError> {
        for host in std::mem::take(&mut self.hosts) {
            match self.kind {
                NetworkFaultKind::Loss => cluster.network().firewall(host).set_loss(0)?,
                NetworkFaultKind::LowBandwidth => cluster.network().throttle(host, None)?,
                NetworkFaultKind::Flap => cluster.network().set_link_up(host, true)?,
                NetworkFaultKind::SmallMtu => cluster.network().set_mtu(host, 1500)?,
                NetworkFaultKind::MtuBlackHole => {
                    cluster.network().firewall(host).drop_larger_than(None)?
                }
                _ => cluster.network_mut().update(host, |profile| self.restore(profile))?,
            }
        }
        Ok(())
    }
}
