//! The doctor's check of host names: those that this node advertises, and those of its peers.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use api_types::cluster::NodeStatus;
use common::address::{Address, AddressError};
use common::output::{counted, join_ids};
use futures::future::join_all;
use node::SavedPeer;
use node::config::Config;
use tokio::time::Instant;

use super::{CheckResult, CheckStatus};

const NAME: &str = "dns";
/// A DNS lookup that takes longer than this is too slow. A node treats it as failed, because the
/// node has only one second in total to connect.
const SLOW_LOOKUP: Duration = Duration::from_millis(800);
const LOOKUP_FIX: &str = "check the name's record, and the name servers in /etc/resolv.conf";

/// A host name that the node or its clients depend on.
struct HostName {
    /// Where the name comes from, such as `advertise.peer`.
    origin: String,
    address: Address,
    expected: Expected,
}

/// The address that a host name is expected to resolve to.
#[derive(Clone, Copy)]
enum Expected {
    /// Any address, because the name may belong to a load balancer.
    Anywhere,
    /// An address of this node's peer port. The field is the IP address that the port listens on,
    /// which may be a wildcard.
    PeerPort(IpAddr),
    /// An address of another node. The field is the address at which this node last reached the
    /// other node, if it ever has.
    OtherNode(Option<SocketAddr>),
}

/// Resolves every host name in the configuration and in the node's list of peers.
pub(super) async fn check(config: &Config, running: Option<&NodeStatus>) -> CheckResult {
    let mut names = configured_names(config);
    names.extend(peer_names(node::load_peers(&config.data).unwrap_or_default(), running));
    let checks = names.iter().map(async |name| {
        let start = Instant::now();
        let answer = name.address.resolve().await;
        name.rate(answer, start.elapsed())
    });
    combine(join_all(checks).await)
}

fn configured_names(config: &Config) -> Vec<HostName> {
    let advertise = &config.advertise;
    let peer_port = Expected::PeerPort(config.listen.peer.ip());
    let mut names = Vec::new();
    let mut add = |origin: &str, address: &str, expected| {
        names.extend(HostName::parse(origin.to_owned(), address, expected));
    };
    for (origin, address, expected) in [
        ("advertise.peer", &advertise.peer, peer_port),
        ("advertise.client", &advertise.client, Expected::Anywhere),
        ("advertise.operations", &advertise.operations, Expected::Anywhere),
    ] {
        if let Some(address) = address {
            add(origin, address, expected);
        }
    }
    for (origin, hosts) in
        [("advertise.names", &advertise.names), ("acme.names", &config.acme.names)]
    {
        // These host names have no port. Any port will do for a lookup, so use 0.
        hosts.iter().for_each(|host| add(origin, &format!("{host}:0"), Expected::Anywhere));
    }
    config.peers.iter().for_each(|address| add("peers", address, Expected::Anywhere));
    names
}

fn peer_names(mut peers: BTreeMap<u64, SavedPeer>, running: Option<&NodeStatus>) -> Vec<HostName> {
    // Also use the peers that the running node reports. The saved list of peers may be unavailable:
    // the user may not be allowed to read it.
    if let Some(status) = running {
        for peer in status.nodes.iter().filter(|peer| peer.id != status.node) {
            let address = peer.peer.clone();
            peers.entry(peer.id).or_insert(SavedPeer { address, last_reached: None });
        }
    }
    let name = |(id, peer): (u64, SavedPeer)| {
        HostName::parse(format!("node {id}"), &peer.address, Expected::OtherNode(peer.last_reached))
    };
    peers.into_iter().filter_map(name).collect()
}

impl HostName {
    /// Parses `address` as `host:port`. Returns `None` if it has no port, or has an IP address
    /// instead of a host name.
    fn parse(origin: String, address: &str, expected: Expected) -> Option<HostName> {
        if address.parse::<SocketAddr>().is_ok() {
            return None;
        }
        // Do not validate the syntax of the host name here. A node leaves that to the resolver too.
        let (host, port) = address.rsplit_once(':')?;
        let address = Address::Name(host.to_owned(), port.parse().ok()?);
        Some(HostName { origin, address, expected })
    }

    fn rate(&self, answer: Result<Vec<SocketAddr>, AddressError>, took: Duration) -> CheckResult {
        let subject = match &self.address {
            Address::Name(host, _) => format!("{host} ({})", self.origin),
            Address::Ip(address) => format!("{address} ({})", self.origin),
        };
        let ips: Vec<IpAddr> = match answer {
            Ok(addresses) => addresses.iter().map(SocketAddr::ip).collect(),
            Err(error) => return self.rate_failure(&subject, error),
        };
        let finding = format!("{subject} resolves to {}", join_ids(&ips));
        match self.expected {
            Expected::PeerPort(listen) if !ips.iter().any(|ip| accepts(listen, *ip)) => {
                CheckResult::warning(
                    NAME,
                    format!("{finding}, where this node does not listen"),
                    "correct the name's record, `advertise.peer` or `listen.peer`, unless that \
                     address forwards to this node",
                )
            }
            Expected::OtherNode(Some(reached)) if !ips.contains(&reached.ip()) => {
                CheckResult::warning(
                    NAME,
                    format!("{finding}, but that node was last reached at {}", reached.ip()),
                    "correct the name's record or /etc/hosts, unless that node has moved",
                )
            }
            _ if took > SLOW_LOOKUP => {
                let finding = format!("{finding}, but only after {} ms", took.as_millis());
                CheckResult::warning(NAME, finding, LOOKUP_FIX)
            }
            _ => CheckResult::ok(NAME, finding),
        }
    }

    fn rate_failure(&self, subject: &str, error: AddressError) -> CheckResult {
        let reason = match error {
            AddressError::Unresolved { reason, .. } => reason,
            other @ AddressError::Malformed(_) => other.to_string(),
        };
        let finding = format!("{subject} does not resolve: {reason}");
        match self.expected {
            // This is only a warning, because the name may still resolve for clients. They may not
            // use the same name servers as this machine.
            Expected::Anywhere => CheckResult::warning(NAME, finding, LOOKUP_FIX),
            Expected::OtherNode(Some(reached)) => {
                let finding = format!("{finding}; this node dials {reached} meanwhile");
                CheckResult::warning(NAME, finding, LOOKUP_FIX)
            }
            Expected::PeerPort(_) | Expected::OtherNode(None) => {
                CheckResult::failed(NAME, finding, LOOKUP_FIX)
            }
        }
    }
}

/// Returns whether a socket that listens on `listen` gets the connections to `ip`.
fn accepts(listen: IpAddr, ip: IpAddr) -> bool {
    // A wildcard listener accepts connections to any address of this machine. To test whether `ip`
    // is one, try to bind it. A listener on `[::]` also accepts IPv4, but one on `0.0.0.0` does not
    // accept IPv6.
    let is_local = || UdpSocket::bind((ip, 0)).is_ok();
    ip == listen || listen.is_unspecified() && (listen.is_ipv6() || ip.is_ipv4()) && is_local()
}

/// Combines the results for all names into one, with a line for each name that has a problem.
fn combine(mut results: Vec<CheckResult>) -> CheckResult {
    let Some(status) = results.iter().map(|result| result.status).max() else {
        return CheckResult::skipped(NAME, "this node uses no host names");
    };
    if status == CheckStatus::Ok {
        return CheckResult::ok(NAME, format!("resolved {}", counted(results.len(), "host name")));
    }
    results.retain(|result| result.status != CheckStatus::Ok);
    let findings: Vec<&str> = results.iter().map(|result| result.finding.as_str()).collect();
    let mut fixes: Vec<&str> = results.iter().filter_map(|result| result.fix.as_deref()).collect();
    fixes.sort_unstable();
    fixes.dedup();
    CheckResult { name: NAME, status, finding: findings.join("\n"), fix: Some(fixes.join("; ")) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// An address for documentation (RFC 5737), which no machine has.
    const FOREIGN: &str = "192.0.2.7";

    fn rate(expected: Expected, answer: Option<&str>, took_ms: u64) -> CheckResult {
        let name = HostName::parse("a test".to_owned(), "db:7401", expected).expect("a name");
        let answer = answer.map(|ip| vec![SocketAddr::new(ip.parse().expect("an address"), 7401)]);
        let error = AddressError::Unresolved { name: "db".to_owned(), reason: "no".to_owned() };
        name.rate(answer.ok_or(error), Duration::from_millis(took_ms))
    }

    #[test]
    fn status_depends_on_where_a_name_should_lead() {
        let peer_port = |listen: &str| Expected::PeerPort(listen.parse().expect("an address"));
        let reached = Expected::OtherNode("10.0.0.2:7401".parse().ok());
        for (row, (expected, answer, status)) in [
            (peer_port("0.0.0.0"), Some("127.0.0.1"), CheckStatus::Ok),
            (peer_port("0.0.0.0"), Some("::1"), CheckStatus::Warning),
            (peer_port("0.0.0.0"), Some(FOREIGN), CheckStatus::Warning),
            (peer_port("10.0.0.1"), Some("127.0.0.1"), CheckStatus::Warning),
            (peer_port("0.0.0.0"), None, CheckStatus::Failed),
            (reached, Some("10.0.0.2"), CheckStatus::Ok),
            (reached, Some(FOREIGN), CheckStatus::Warning),
            (reached, None, CheckStatus::Warning),
            (Expected::OtherNode(None), None, CheckStatus::Failed),
            (Expected::Anywhere, Some(FOREIGN), CheckStatus::Ok),
            (Expected::Anywhere, None, CheckStatus::Warning),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(rate(expected, answer, 1).status, status, "row {row}");
        }
        assert_eq!(rate(reached, Some("10.0.0.2"), 2000).status, CheckStatus::Warning);
    }

    #[test]
    fn report_has_the_worst_status_and_only_the_names_with_a_problem() {
        let good = rate(Expected::Anywhere, Some(FOREIGN), 1);
        let bad = rate(Expected::OtherNode(None), None, 1);
        assert_eq!(combine(vec![good.clone(), bad.clone()]), bad);
        assert_eq!(combine(vec![good]).status, CheckStatus::Ok);
        assert_eq!(combine(Vec::new()).status, CheckStatus::Skipped);
    }

    #[test]
    fn configured_host_names_are_checked_and_ip_addresses_are_not() {
        let text = "peers = [\"seed:7401\", \"[fd00::1]:7401\"]\n\
                    [advertise]\npeer = \"db1:7401\"\nclient = \"10.0.0.1:7400\"\n\
                    names = [\"lb.example.org\"]\n[acme]\nnames = [\"chat.example.org\"]\n";
        let config = Config::parse(text, Path::new("/srv")).expect("valid");
        let origins: Vec<_> = configured_names(&config).into_iter().map(|it| it.origin).collect();
        assert_eq!(origins, ["advertise.peer", "advertise.names", "acme.names", "peers"]);
    }
}
