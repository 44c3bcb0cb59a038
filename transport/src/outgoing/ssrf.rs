//! Classifies hosts and IP addresses as public or not, for SSRF protection.
//!
//! Loopback, private and other special-purpose ranges (RFC 6890 and its registries) are not public.
//! An IPv6 address that embeds an IPv4 address is classified as that address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::time::timeout;
use url::Host;

use super::Error;

/// Maximum addresses tried per host name and IP version. `reqwest` divides the connect timeout
/// among the addresses, and each attempt needs enough time to retransmit a lost SYN.
const ADDRESSES_PER_FAMILY_MAX: usize = 4;
/// How long a request that goes through a proxy waits for the local DNS lookup. A firewall may
/// block that lookup.
const PROXIED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Domain suffixes of private networks: the unreserved top-level names listed in RFC 6762, appendix
/// G, those of Kubernetes and Consul, and the one of RFC 8375.
const INTERNAL_SUFFIXES: [&str; 9] =
    [".intranet", ".private", ".corp", ".home", ".lan", ".localdomain", ".svc", ".consul", ".arpa"];

/// A DNS resolver that rejects names with a non-public address. `reqwest` does not call it for a
/// literal IP address, so URLs must also pass [`may_be_public`].
pub(super) struct CheckedResolver {
    pub(super) allow_private: bool,
}

impl Resolve for CheckedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let allow_private = self.allow_private;
        Box::pin(async move {
            let resolved = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let addresses = limit_per_family(resolved);
            if !allow_private && !addresses.iter().all(|address| is_public(address.ip())) {
                return Err(Error::PrivateAddress.into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

/// Checks a host name that a proxy is going to resolve.
///
/// A node that can reach the outside only through a proxy often cannot resolve outside names
/// itself. Such a name is allowed and left to the proxy, unless its form shows that it is internal.
/// The proxy may get a different DNS answer than this node, so only the proxy's own rules can rule
/// out private targets completely.
///
/// # Errors
/// [`Error::PrivateAddress`].
pub(super) async fn check_proxied(name: &str) -> Result<(), Error> {
    let resolved = timeout(PROXIED_LOOKUP_TIMEOUT, tokio::net::lookup_host((name, 0))).await;
    let is_allowed = match resolved {
        Ok(Ok(mut addresses)) => addresses.all(|address| is_public(address.ip())),
        _ => {
            let name = name.trim_end_matches('.');
            name.contains('.') && !INTERNAL_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        }
    };
    is_allowed.then_some(()).ok_or(Error::PrivateAddress)
}

/// Keeps the first `ADDRESSES_PER_FAMILY_MAX` addresses of each IP version, in their original
/// order.
fn limit_per_family(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut v4 = 0;
    let mut v6 = 0;
    let is_within_limit = |address: &SocketAddr| {
        let count = if address.is_ipv4() { &mut v4 } else { &mut v6 };
        *count += 1;
        *count <= ADDRESSES_PER_FAMILY_MAX
    };
    addresses.filter(is_within_limit).collect()
}

/// Whether `host` is a public IP address, or a name that is not reserved for local use.
pub(super) fn may_be_public(host: Host<&str>) -> bool {
    match host {
        Host::Ipv4(address) => is_public_v4(address),
        Host::Ipv6(address) => is_public_v6(address),
        Host::Domain(name) => {
            let name = name.trim_end_matches('.');
            let suffixes = [".localhost", ".local", ".internal"];
            name != "localhost" && !suffixes.iter().any(|suffix| name.ends_with(suffix))
        }
    }
}

/// Whether `address` is globally routable.
pub(super) fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    let [a, b, c, _] = address.octets();
    let special = match (a, b, c) {
        // The "this network" range (0.0.0.0/8), loopback, and multicast together with all higher
        // addresses.
        (0 | 127 | 224.., _, _) => true,
        // Carrier-grade NAT (RFC 6598), protocol assignments, benchmarking (RFC 2544).
        (100, 64..=127, _) | (192, 0, 0) | (198, 18 | 19, _) => true,
        _ => false,
    };
    !(special || address.is_private() || address.is_link_local() || address.is_documentation())
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    let segments = address.segments();
    if let Some(inner) = address.to_ipv4_mapped() {
        return is_public_v4(inner);
    }
    let embedded = |high: u16, low: u16| {
        let [a, b] = high.to_be_bytes();
        let [c, d] = low.to_be_bytes();
        is_public_v4(Ipv4Addr::new(a, b, c, d))
    };
    match segments {
        // NAT64 and 6to4 embed an IPv4 address.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] => embedded(high, low),
        [0x2002, high, low, ..] => embedded(high, low),
        // These ranges are not public: Teredo and other protocol assignments (2001::/23), and the
        // two ranges for documentation.
        [0x2001, 0..=0x01ff, ..] | [0x2001, 0x0db8, ..] | [0x3fff, 0..=0x0fff, ..] => false,
        // Of the rest, only global unicast (2000::/3) is allocated.
        [first, ..] => first & 0xe000 == 0x2000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_limited_per_family() {
        let addresses = |count: u8| {
            let v6 = (1..=count).map(|n| SocketAddr::from(([n; 16], 0)));
            v6.chain((1..=count).map(|n| SocketAddr::from(([n; 4], 0))))
        };
        assert_eq!(limit_per_family(addresses(9)), addresses(4).collect::<Vec<_>>());
    }
}
