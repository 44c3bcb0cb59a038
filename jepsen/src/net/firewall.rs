//! A host's firewall: an nftables table in its namespace, with counters that show whether a fault
//! took effect.
//!
//! A partition, one-way or symmetric, is stored as a set of source addresses, so updating the set
//! changes the partition atomically. Dropping packets by source address breaks TCP in both
//! directions. To break only the connections that other hosts open to this one, block a port
//! instead.

use crate::cluster::{HarnessError, Host};

use super::namespace::Namespace;

/// The nftables table that is installed on each host. It always accepts loopback traffic, which
/// includes the harness's status requests.
const TABLE: &str = "
table inet jepsen {
  set cut { type ipv4_addr; }
  set refused { type ipv4_addr; }
  counter cut {}
  counter refused {}
  counter lost {}
  counter moved {}
  chain loss { }
  chain large { }
  chain port { }
  chain in {
    type filter hook input priority -10; policy accept;
    iif lo accept
    ip saddr @cut counter name cut drop
    ip saddr @refused meta l4proto tcp counter name refused reject with tcp reset
    ip saddr @refused counter name refused drop
    jump loss
    jump large
    jump port
  }
  chain leaving { type filter hook postrouting priority -150; policy accept; }
  chain arriving { type filter hook prerouting priority -310; policy accept; }
}
";

/// A packet counter in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketCounter {
    /// Packets dropped by a partition.
    Dropped,
    /// Packets rejected with a TCP reset, or dropped if they are not TCP.
    Rejected,
    /// Packets dropped at random or because of their size.
    Lost,
    /// Packets sent with a rewritten source address.
    Rewritten,
}

impl PacketCounter {
    fn name(self) -> &'static str {
        match self {
            Self::Dropped => "cut",
            Self::Rejected => "refused",
            Self::Lost => "lost",
            Self::Rewritten => "moved",
        }
    }
}

/// The firewall of one host.
#[derive(Debug)]
pub struct Firewall<'a> {
    pub(super) namespace: &'a Namespace,
}

impl Firewall<'_> {
    /// Creates the table with no faults in it.
    pub(super) fn install(&self) -> Result<(), HarnessError> {
        self.namespace.nft(TABLE).map(drop)
    }

    /// Replaces the set of hosts whose packets are dropped.
    ///
    /// # Errors
    /// If the rules cannot be changed.
    pub(super) fn drop_from(&self, from: &[Host]) -> Result<(), HarnessError> {
        self.replace_set("cut", from)
    }

    /// Replaces the set of hosts whose TCP packets get a reset and whose other packets are dropped.
    ///
    /// # Errors
    /// If the rules cannot be changed.
    pub(super) fn reject_from(&self, from: &[Host]) -> Result<(), HarnessError> {
        self.replace_set("refused", from)
    }

    fn replace_set(&self, set: &str, hosts: &[Host]) -> Result<(), HarnessError> {
        let mut script = format!("flush set inet jepsen {set}\n");
        if !hosts.is_empty() {
            let list: Vec<String> = hosts.iter().map(|host| host.address().to_string()).collect();
            script += &format!("add element inet jepsen {set} {{ {} }}\n", list.join(", "));
        }
        self.namespace.nft(&script).map(drop)
    }

    /// Drops `per_mille` of every 1,000 incoming packets at random. 0 turns this off.
    ///
    /// # Errors
    /// If the rules cannot be changed.
    pub fn set_loss(&self, per_mille: u32) -> Result<(), HarnessError> {
        let mut script = "flush chain inet jepsen loss\n".to_owned();
        if per_mille > 0 {
            script += &format!(
                "add rule inet jepsen loss numgen random mod 1000 < {per_mille} counter name lost drop\n"
            );
        }
        self.namespace.nft(&script).map(drop)
    }

    /// Silently drops incoming packets larger than `bytes`. `None` turns this off.
    ///
    /// # Errors
    /// If the rules cannot be changed.
    pub fn drop_larger_than(&self, bytes: Option<u32>) -> Result<(), HarnessError> {
        let mut script = "flush chain inet jepsen large\n".to_owned();
        if let Some(bytes) = bytes {
            script += &format!(
                "add rule inet jepsen large meta length > {bytes} counter name lost drop\n"
            );
        }
        self.namespace.nft(&script).map(drop)
    }

    /// Silently drops incoming TCP packets for `port`. `None` turns this off.
    ///
    /// # Errors
    /// If the rules cannot be changed.
    pub fn block_port(&self, port: Option<u16>) -> Result<(), HarnessError> {
        let mut script = "flush chain inet jepsen port\n".to_owned();
        if let Some(port) = port {
            script +=
                &format!("add rule inet jepsen port tcp dport {port} counter name cut drop\n");
        }
        self.namespace.nft(&script).map(drop)
    }

    /// Changes the source address of outgoing UDP datagrams from `own` to `other`, if their
    /// destination port is `port`. The address in replies is translated back.
    ///
    /// This simulates NAT rebinding or a phone that changes networks. If `other` is `None`, the
    /// rewriting is turned off.
    ///
    /// # Errors
    /// If the rules cannot be changed.
    pub fn rewrite_source(
        &self,
        own: std::net::Ipv4Addr,
        other: Option<std::net::Ipv4Addr>,
        port: u16,
    ) -> Result<(), HarnessError> {
        let mut script =
            "flush chain inet jepsen leaving\nflush chain inet jepsen arriving\n".to_owned();
        if let Some(other) = other {
            script += &format!(
                "add rule inet jepsen leaving ip saddr {own} udp dport {port} \
                 counter name moved ip saddr set {other}\n\
                 add rule inet jepsen arriving ip daddr {other} udp sport {port} ip daddr set {own}\n"
            );
        }
        self.namespace.nft(&script).map(drop)
    }

    /// Returns a counter's packet count since the start of the run.
    ///
    /// # Errors
    /// If the counter cannot be read.
    pub fn count(&self, counter: PacketCounter) -> Result<u64, HarnessError> {
        let mut command = self.namespace.command("nft");
        command.args(["list", "counter", "inet", "jepsen", counter.name()]);
        let text = crate::cluster::shell::run_command(command, None)?;
        parse_packet_count(&text)
            .ok_or_else(|| HarnessError::new(format!("no packet count in nft output `{text}`")))
    }

    /// Returns whether the table has no fault rules.
    ///
    /// # Errors
    /// If the table cannot be read.
    pub fn is_clean(&self) -> Result<bool, HarnessError> {
        let mut command = self.namespace.command("nft");
        command.args(["list", "table", "inet", "jepsen"]);
        let text = crate::cluster::shell::run_command(command, None)?;
        Ok(has_no_fault_rules(&text))
    }
}

/// Parses the number that follows `packets`.
fn parse_packet_count(text: &str) -> Option<u64> {
    let mut words = text.split_whitespace().skip_while(|word| *word != "packets");
    words.nth(1)?.parse().ok()
}

/// Returns whether the sets and fault chains in a table listing are all empty.
fn has_no_fault_rules(text: &str) -> bool {
    let fault_rules =
        ["elements = ", "numgen", "meta length", "tcp dport", "saddr set", "daddr set"];
    !fault_rules.iter().any(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_packet_count_from_nft_output() {
        let text = "table inet jepsen {\n\tcounter cut {\n\t\tpackets 42 bytes 2520\n\t}\n}\n";
        assert_eq!(parse_packet_count(text), Some(42));
        assert_eq!(parse_packet_count("table inet jepsen {}"), None);
    }

    #[test]
    fn initial_table_is_clean_and_fault_rules_are_detected() {
        assert!(has_no_fault_rules(TABLE));
        for rule in [
            "elements = { 198.18.0.11 }",
            "numgen random mod 1000 < 100 drop",
            "ip saddr set 198.18.0.201",
        ] {
            assert!(!has_no_fault_rules(&format!("{TABLE}{rule}")), "{rule}");
        }
    }
}
