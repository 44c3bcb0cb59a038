//! The virtual network of a run: a bridge in its own namespace, with one veth link to each host.
//!
//! It is isolated from the machine's network. `firewall` drops packets. `emulator` delays,
//! duplicates, reorders and corrupts them by routing a link through this process.

mod emulator;
mod firewall;
mod name_server;
mod namespace;
mod tap;

use std::collections::BTreeMap;

pub use emulator::{LinkEmulator, LinkProfile, LinkStats};
pub use firewall::{Firewall, PacketCounter};
pub use name_server::NameServers;
pub use namespace::Namespace;

use crate::cluster::{ClusterPlan, HarnessError, Host, RESOURCE_PREFIX};

/// The clients' second address, used to simulate an address change.
pub const CLIENT_ALT_ADDRESS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(198, 18, 0, 201);
/// The name of the bridge in the switch's namespace.
const BRIDGE: &str = "br";

/// The namespaces and links of a run, and the network faults in effect.
#[derive(Debug)]
pub struct Network {
    switch: Namespace,
    hosts: BTreeMap<Host, Namespace>,
    emulators: BTreeMap<Host, LinkEmulator>,
    partitions: BTreeMap<&'static str, PartitionRules>,
}

/// The packets that one partition drops.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionRules {
    /// For each receiver, the senders whose packets it drops.
    pub blocked: BTreeMap<Host, Vec<Host>>,
    /// Whether TCP packets are rejected with a reset instead of dropped silently.
    pub reset: bool,
}

impl PartitionRules {
    fn blocked_at(&self, receiver: Host) -> &[Host] {
        self.blocked.get(&receiver).map_or(&[], Vec::as_slice)
    }
}

impl Network {
    /// Returns the prefix of a run's namespace names.
    #[must_use]
    pub fn prefix(run_id: &str) -> String {
        format!("{RESOURCE_PREFIX}-{run_id}-")
    }

    /// Creates the bridge, the hosts' namespaces and the links.
    ///
    /// # Errors
    /// If this process lacks the privileges, or the namespaces already exist.
    pub fn create(plan: &ClusterPlan) -> Result<Self, HarnessError> {
        let prefix = Self::prefix(&plan.run_id);
        let switch = Namespace::new(format!("{prefix}s"));
        switch.create()?;
        let mut network = Self {
            switch,
            hosts: Default::default(),
            emulators: Default::default(),
            partitions: Default::default(),
        };
        let all = plan.all_planned_nodes().map(Host::Node).chain([Host::Client]);
        match network.create_hosts(&prefix, all) {
            Ok(()) => Ok(network),
            Err(error) => {
                network.remove();
                Err(error)
            }
        }
    }

    fn create_hosts(
        &mut self,
        prefix: &str,
        hosts: impl Iterator<Item = Host>,
    ) -> Result<(), HarnessError> {
        self.switch
            .ip(&format!("link add name {BRIDGE} type bridge stp_state 0 forward_delay 0"))?;
        self.switch.ip(&format!("link set dev {BRIDGE} up"))?;
        for host in hosts {
            let namespace = Namespace::new(format!("{prefix}{}", host.name()));
            namespace.create()?;
            self.hosts.insert(host, namespace);
            self.connect(host)?;
            self.firewall(host).install()?;
        }
        let client = self.host(Host::Client);
        client.ip(&format!("addr add {CLIENT_ALT_ADDRESS}/24 dev eth0")).map(drop)
    }

    fn connect(&self, host: Host) -> Result<(), HarnessError> {
        let namespace = self.host(host);
        let port = Self::bridge_port(host);
        self.switch.ip(&format!(
            "link add name {port} type veth peer name eth0 netns {}",
            namespace.name()
        ))?;
        self.switch.ip(&format!("link set dev {port} master {BRIDGE} up"))?;
        namespace.ip(&format!("addr add {}/24 dev eth0", host.address()))?;
        namespace.ip("link set eth0 up").map(drop)
    }

    /// Returns the name of the bridge's end of a host's link.
    fn bridge_port(host: Host) -> String {
        format!("v{}", host.name())
    }

    /// Returns a host's namespace.
    ///
    /// # Panics
    /// If the plan has no such host.
    #[must_use]
    pub fn host(&self, host: Host) -> &Namespace {
        self.hosts.get(&host).expect("every host of the plan has a namespace")
    }

    /// Returns all hosts.
    pub fn hosts(&self) -> impl Iterator<Item = Host> + '_ {
        self.hosts.keys().copied()
    }

    /// Returns a host's firewall.
    #[must_use]
    pub fn firewall(&self, host: Host) -> Firewall<'_> {
        Firewall { namespace: self.host(host) }
    }

    /// Sets a host's link up or down at the bridge.
    ///
    /// # Errors
    /// If the interface cannot be changed.
    pub fn set_link_up(&self, host: Host, up: bool) -> Result<(), HarnessError> {
        let state = if up { "up" } else { "down" };
        self.switch.ip(&format!("link set dev {} {state}", Self::bridge_port(host))).map(drop)
    }

    /// Limits a host's bandwidth in both directions to `kilobits` per second. `None` removes the
    /// limit.
    ///
    /// # Errors
    /// If the qdisc cannot be changed.
    pub fn throttle(&self, host: Host, kilobits: Option<u32>) -> Result<(), HarnessError> {
        let port = Self::bridge_port(host);
        for (namespace, device) in [(&self.switch, port.as_str()), (self.host(host), "eth0")] {
            match kilobits {
                Some(rate) => namespace.tc(&format!(
                    "qdisc replace dev {device} root tbf rate {rate}kbit burst 16kb latency 300ms"
                ))?,
                // Ignore the error, because deleting fails if the device has no qdisc.
                None => namespace.tc(&format!("qdisc del dev {device} root")).unwrap_or_default(),
            };
        }
        Ok(())
    }

    /// Returns how often the bandwidth limit delayed a packet to or from `host`.
    ///
    /// # Errors
    /// If the qdiscs cannot be read.
    pub fn throttled_packets(&self, host: Host) -> Result<u64, HarnessError> {
        let down = self.switch.tc(&format!("-s qdisc show dev {}", Self::bridge_port(host)))?;
        let up = self.host(host).tc("-s qdisc show dev eth0")?;
        Ok(sum_overlimits(&down) + sum_overlimits(&up))
    }

    /// Sets the MTU of a host's interface.
    ///
    /// # Errors
    /// If the interface cannot be changed.
    pub fn set_mtu(&self, host: Host, bytes: u32) -> Result<(), HarnessError> {
        self.host(host).ip(&format!("link set eth0 mtu {bytes}")).map(drop)
    }

    /// Installs a partition under the name `owner`. Partitions of different owners can overlap.
    ///
    /// # Errors
    /// If the firewall rules cannot be changed.
    pub fn add_partition(
        &mut self,
        owner: &'static str,
        rules: PartitionRules,
    ) -> Result<(), HarnessError> {
        let hosts: Vec<Host> = rules.blocked.keys().copied().collect();
        self.partitions.insert(owner, rules);
        self.apply_partitions(&hosts)
    }

    /// Isolates `node` from all other nodes. Clients can still reach it.
    ///
    /// The rules are installed at the bridge, so that they take effect for all hosts at once. That
    /// is not possible with the hosts' own firewalls, which can only be changed one at a time.
    pub fn isolate_at_bridge(&self, node: u8) -> Result<(), HarnessError> {
        let node = Host::Node(node).address();
        let clients = Host::Client.address();
        let table = format!(
            "table bridge severed {{
               chain passing {{
                 type filter hook forward priority 0
                 ip saddr {node} ip daddr != {clients} drop
                 ip daddr {node} ip saddr != {clients} drop
               }}
             }}
            "
        );
        self.switch.nft(&table).map(drop)
    }

    /// Undoes [`Self::isolate_at_bridge`].
    ///
    /// # Errors
    /// If no node is isolated.
    pub fn reconnect_at_bridge(&self) -> Result<(), HarnessError> {
        self.switch.nft("delete table bridge severed\n").map(drop)
    }

    /// Removes the partition of `owner`, if any.
    ///
    /// # Errors
    /// If the firewall rules cannot be changed.
    pub fn remove_partition(&mut self, owner: &'static str) -> Result<(), HarnessError> {
        let Some(rules) = self.partitions.remove(owner) else { return Ok(()) };
        self.apply_partitions(&rules.blocked.into_keys().collect::<Vec<_>>())
    }

    fn apply_partitions(&self, hosts: &[Host]) -> Result<(), HarnessError> {
        for host in hosts {
            let blocked_hosts = |reset: bool| {
                let mut senders: Vec<Host> = self
                    .partitions
                    .values()
                    .filter(|rules| rules.reset == reset)
                    .flat_map(|rules| rules.blocked_at(*host).to_vec())
                    .collect();
                senders.sort_unstable();
                senders.dedup();
                senders
            };
            let firewall = self.firewall(*host);
            firewall.drop_from(&blocked_hosts(false))?;
            firewall.reject_from(&blocked_hosts(true))?;
        }
        Ok(())
    }

    /// Changes the profile of a host's link. The link goes through an emulator while its profile is
    /// not the default.
    ///
    /// # Errors
    /// If the emulator cannot be attached or detached.
    pub fn update(
        &mut self,
        host: Host,
        update: impl FnOnce(&mut LinkProfile),
    ) -> Result<(), HarnessError> {
        let mut profile = self.emulators.get(&host).map(LinkEmulator::profile).unwrap_or_default();
        update(&mut profile);
        if profile == LinkProfile::default() {
            return self.remove_emulator(host);
        }
        if !self.emulators.contains_key(&host) {
            let emulator =
                LinkEmulator::attach(&self.switch, host, BRIDGE, &Self::bridge_port(host))?;
            self.emulators.insert(host, emulator);
        }
        if let Some(emulator) = self.emulators.get(&host) {
            emulator.set_profile(profile);
        }
        Ok(())
    }

    /// Connects a host's link directly to the bridge again.
    fn remove_emulator(&mut self, host: Host) -> Result<(), HarnessError> {
        let Some(emulator) = self.emulators.remove(&host) else { return Ok(()) };
        emulator.detach(&self.switch, BRIDGE, &Self::bridge_port(host))
    }

    /// Returns the statistics of a host's link emulator, if it has one.
    #[must_use]
    pub fn link_stats(&self, host: Host) -> Option<LinkStats> {
        self.emulators.get(&host).map(LinkEmulator::stats)
    }

    /// Undoes all network faults on all hosts.
    ///
    /// # Errors
    /// If a fault cannot be undone.
    pub fn heal(&mut self) -> Result<(), HarnessError> {
        self.partitions.clear();
        let hosts: Vec<Host> = self.hosts().collect();
        self.apply_partitions(&hosts)?;
        for host in hosts {
            self.remove_emulator(host)?;
            let firewall = self.firewall(host);
            firewall.set_loss(0)?;
            firewall.drop_larger_than(None)?;
            firewall.rewrite_source(host.address(), None, 0)?;
            self.throttle(host, None)?;
            self.set_mtu(host, 1500)?;
            self.set_link_up(host, true)?;
        }
        Ok(())
    }

    /// Describes each network fault that is still in effect.
    ///
    /// # Errors
    /// If a host cannot be inspected.
    pub fn unhealed_faults(&self) -> Result<Vec<String>, HarnessError> {
        let mut unhealed = Vec::new();
        for (host, namespace) in &self.hosts {
            let name = host.name();
            if !self.firewall(*host).is_clean()? {
                unhealed.push(format!("{name} still has firewall rules"));
            }
            if self.emulators.contains_key(host) {
                unhealed.push(format!("{name} still has a link emulator"));
            }
            let link = namespace.ip("link show eth0")?;
            if !link.contains("state UP") || !link.contains("mtu 1500") || link.contains("tbf") {
                unhealed.push(format!("{name}: {}", link.lines().next().unwrap_or_default()));
            }
        }
        Ok(unhealed)
    }

    /// Removes every namespace, and with them all interfaces.
    pub fn remove(&mut self) {
        self.emulators.clear();
        for namespace in std::mem::take(&mut self.hosts).into_values().chain([self.switch.clone()])
        {
            // The namespace may be gone already.
            let _ = namespace.remove();
        }
    }
}

fn sum_overlimits(text: &str) -> u64 {
    let mut words = text.split_whitespace();
    let mut sum = 0;
    while let Some(word) = words.next() {
        if word == "overlimits" {
            sum += words.next().and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlimits_are_summed_over_all_qdiscs() {
        let text = "qdisc tbf 8001: root rate 1Mbit\n Sent 5 bytes 1 pkt (dropped 0, overlimits 7 requeues 0)\n";
        assert_eq!(sum_overlimits(&format!("{text}{text}")), 14);
        assert_eq!(sum_overlimits("qdisc noqueue 0: root"), 0);
    }
}
