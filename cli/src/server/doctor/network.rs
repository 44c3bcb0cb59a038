//! The doctor's checks of UDP, listen ports, peer reachability and clock skew.

use std::{io, net::SocketAddr, time::Duration};

use api_types::cluster::NodeStatus;
use common::address::Address;
use common::operations;
use node::{Clock as _, SystemClock, config::ListenConfig};
use tokio::net::{TcpListener, UdpSocket};

use super::{CLOCK_SKEW_FIX, CLOCK_SKEW_MAX_MS, CheckResult};

/// Size of the test datagram: that of a QUIC Initial packet.
const DATAGRAM_BYTES: usize = 1200;
const DATAGRAM_TIMEOUT: Duration = Duration::from_secs(1);
/// The check warns if the clock skew is larger than this. Each message gets its timestamp from the
/// node that proposes it, so users would notice the skew.
const CLOCK_SKEW_WARNING_MS: u64 = 500;

/// Checks that UDP works on loopback. A firewall that drops datagrams would block QUIC.
pub(super) async fn check_udp() -> CheckResult {
    const NAME: &str = "udp";
    let result = tokio::time::timeout(DATAGRAM_TIMEOUT, send_loopback_datagram()).await;
    let fix = "allow UDP in the firewall; until then, clients fall back to WebSocket";
    match result {
        Ok(Ok(())) => CheckResult::ok(NAME, "UDP works on loopback"),
        Ok(Err(error)) => CheckResult::failed(NAME, format!("UDP fails on loopback: {error}"), fix),
        Err(_) => CheckResult::failed(NAME, "a UDP datagram sent on loopback did not arrive", fix),
    }
}

async fn send_loopback_datagram() -> io::Result<()> {
    let socket = UdpSocket::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
    socket.send_to(&[7; DATAGRAM_BYTES], socket.local_addr()?).await?;
    let mut bytes = [0; DATAGRAM_BYTES];
    let (length, _) = socket.recv_from(&mut bytes).await?;
    if length == DATAGRAM_BYTES {
        Ok(())
    } else {
        Err(io::Error::other("the datagram was truncated"))
    }
}

/// Checks that the node's ports are free or used by a running node, and that a running node reaches
/// its peers.
pub(super) async fn check_ports_and_peers(
    listen: &ListenConfig,
    running: Option<&NodeStatus>,
) -> Vec<CheckResult> {
    let mut in_use = Vec::new();
    for (key, address) in [
        ("listen.client", listen.client),
        ("listen.peer", listen.peer),
        ("listen.operations", listen.operations),
    ] {
        if let Err(error) = TcpListener::bind(address).await {
            in_use.push(format!("{key} {address}: {error}"));
        }
    }
    if let Err(error) = UdpSocket::bind(listen.client).await {
        in_use.push(format!("listen.client {} (UDP): {error}", listen.client));
    }
    // If a node responds on the operations port, assume that it also holds the other ports.
    vec![rate_ports(running.is_some(), &in_use), rate_peers(running)]
}

/// Checks that the node running on this machine reaches all its peers.
fn rate_peers(running: Option<&NodeStatus>) -> CheckResult {
    const NAME: &str = "peers";
    let Some(node) = running else {
        return CheckResult::skipped(NAME, "no node is running on this machine");
    };
    let unreachable = node.nodes.iter().filter(|other| !other.alive);
    let unreachable: Vec<String> = unreachable
        .map(|other| format!("{} (client address {})", other.id, other.client))
        .collect();
    if unreachable.is_empty() {
        return CheckResult::ok(NAME, "the local node reaches all its peers");
    }
    let finding = format!("the local node cannot reach node {}", unreachable.join(", "));
    let fix = "start that node; if it is running, allow TCP both ways between the peer ports \
         (default 7401)";
    CheckResult::warning(NAME, finding, fix)
}

fn rate_ports(running: bool, in_use: &[String]) -> CheckResult {
    const NAME: &str = "ports";
    match (running, in_use) {
        (true, _) => CheckResult::ok(NAME, "the running node is listening on its ports"),
        (false, []) => CheckResult::ok(NAME, "all ports are free"),
        (false, in_use) => CheckResult::failed(
            NAME,
            in_use.join("; "),
            "stop the process that uses them (`ss -lptn`), or change `listen` in the \
             configuration file",
        ),
    }
}

/// Checks the largest skew between this machine's clock and those of the other nodes.
pub(super) async fn check_clock_skew(others: &[Address]) -> CheckResult {
    const NAME: &str = "clock";
    let mut skews = Vec::new();
    for address in others {
        let before = SystemClock.now().0;
        let Ok(status) = operations::fetch_status(address).await else { continue };
        let after = SystemClock.now().0;
        if status.now_ms > 0 {
            skews.push((address, (before + (after - before) / 2).abs_diff(status.now_ms)));
        }
    }
    match skews.into_iter().max_by_key(|(_, skew)| *skew) {
        None => CheckResult::skipped(
            NAME,
            "no other node's operations port is reachable; `synod health` compares all clocks",
        ),
        Some((address, skew)) => rate_clock_skew(address, skew),
    }
}

fn rate_clock_skew(address: &Address, skew_ms: u64) -> CheckResult {
    const NAME: &str = "clock";
    let finding = format!("{skew_ms} ms off the clock of {address}");
    if skew_ms <= CLOCK_SKEW_WARNING_MS {
        CheckResult::ok(NAME, finding)
    } else if skew_ms <= CLOCK_SKEW_MAX_MS {
        CheckResult::warning(NAME, finding, CLOCK_SKEW_FIX)
    } else {
        CheckResult::failed(NAME, finding, CLOCK_SKEW_FIX)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::CheckStatus;
    use super::*;

    #[tokio::test]
    async fn udp_check_passes_on_loopback() {
        assert_eq!(check_udp().await.status, CheckStatus::Ok);
    }

    #[tokio::test]
    async fn port_check_names_a_port_in_use() {
        let other = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let free = || std::net::TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr());
        let [client, operations] = [free(), free()].map(|port| port.expect("a port"));
        let peer = other.local_addr().expect("bound");
        let listen = ListenConfig { client, peer, operations, ..ListenConfig::default() };
        let checks = check_ports_and_peers(&listen, None).await;
        assert_eq!(checks[0].status, CheckStatus::Failed);
        assert!(checks[0].finding.contains(&format!("listen.peer {peer}")), "{checks:?}");
        drop(other);
        assert_eq!(check_ports_and_peers(&listen, None).await[0].status, CheckStatus::Ok);
        assert_eq!(rate_ports(true, &["x".to_owned()]).status, CheckStatus::Ok);
    }

    #[test]
    fn peer_check_names_unreachable_nodes() {
        let status_with_peer = |alive: bool| {
            let other = json!({ "id": 3, "alive": alive, "client": "n3:7400" });
            let body = json!({ "node": 1, "nodes": [other], "shards": [] });
            serde_json::from_value::<NodeStatus>(body).expect("a status")
        };
        assert_eq!(rate_peers(None).status, CheckStatus::Skipped);
        assert_eq!(rate_peers(Some(&status_with_peer(true))).status, CheckStatus::Ok);
        let unreachable = rate_peers(Some(&status_with_peer(false)));
        assert_eq!(unreachable.status, CheckStatus::Warning);
        assert!(
            unreachable.finding.ends_with("node 3 (client address n3:7400)"),
            "{unreachable:?}"
        );
    }

    #[test]
    fn clock_status_depends_on_the_skew() {
        let address = "127.0.0.1:1".parse().expect("an address");
        let state = |skew| rate_clock_skew(&address, skew).status;
        assert_eq!(
            [state(3), state(900), state(9000)],
            [CheckStatus::Ok, CheckStatus::Warning, CheckStatus::Failed]
        );
    }
}
