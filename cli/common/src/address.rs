//! Node addresses of the form `host:port`, where the host is a DNS name or an IP address.
//!
//! Names are resolved on every use, because the addresses behind them can change.

use std::{fmt, net::SocketAddr, str::FromStr, time::Duration};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{net::lookup_host, time::timeout};

/// Timeout for one DNS lookup.
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
/// Length limits for a host name and for each of its labels (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A host and a port. DNS names sort before IP addresses, because a name is the more stable address
/// for a node that is known by both.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Address {
    /// A DNS name in lower case, and a port.
    Name(String, u16),
    /// An IP address and a port.
    Ip(SocketAddr),
}

/// An address cannot be parsed or resolved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The text is not `host:port`.
    #[error("invalid address `{0}`: write HOST:PORT, such as node1:7400 or [::1]:7400")]
    Malformed(String),
    /// The DNS lookup failed or timed out.
    #[error("cannot resolve host `{name}`: {reason}; check the name or use an IP address")]
    Unresolved {
        /// The host name.
        name: String,
        /// What the resolver reported.
        reason: String,
    },
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Address, AddressError> {
        if let Ok(address) = text.parse() {
            return Ok(Address::Ip(address));
        }
        let malformed = || AddressError::Malformed(text.to_owned());
        let (host, port) = text.rsplit_once(':').ok_or_else(malformed)?;
        match port.parse() {
            Ok(port) if is_valid_hostname(host) => {
                Ok(Address::Name(host.to_ascii_lowercase(), port))
            }
            _ => Err(malformed()),
        }
    }
}

/// Returns whether `host` is a host name that is valid in DNS and in a certificate.
fn is_valid_hostname(host: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.chars().all(is_allowed)
            && !label.ends_with('-')
    };
    // Reject a host whose last label is numeric, because it is a mistyped IP address.
    let ends_in_number =
        host.rsplit('.').next().is_some_and(|last| last.chars().all(|c| c.is_ascii_digit()));
    host.len() <= NAME_BYTES_MAX && host.split('.').all(is_label) && !ends_in_number
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Name(name, port) => write!(f, "{name}:{port}"),
            Address::Ip(address) => write!(f, "{address}"),
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address::Ip(address)
    }
}

impl From<Address> for String {
    fn from(address: Address) -> String {
        address.to_string()
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Address, AddressError> {
        text.parse()
    }
}

impl Address {
    /// Resolves the address. A name may resolve to several socket addresses, not all of which need
    /// be reachable.
    pub async fn resolve(&self) -> Result<Vec<SocketAddr>, AddressError> {
        let (name, port) = match self {
            Address::Ip(address) => return Ok(vec![*address]),
            Address::Name(name, port) => (name, *port),
        };
        let unresolved = |reason: String| AddressError::Unresolved { name: name.clone(), reason };
        match timeout(DNS_TIMEOUT, lookup_host((name.as_str(), port))).await {
            Ok(Ok(resolved)) => Ok(resolved.collect()),
            Ok(Err(error)) => Err(unresolved(error.to_string())),
            Err(_) => Err(unresolved("DNS lookup timed out".to_owned())),
        }
    }
}

/// Resolves `addresses` and builds a client configuration for them. Names that do not resolve are
/// skipped; the call fails only if no address is left.
pub async fn client_config(
    addresses: &[Address],
    ca_pem: Vec<u8>,
) -> Result<synod_client::Config, AddressError> {
    let mut config = synod_client::Config::new(Vec::new(), ca_pem);
    let mut last_failure = Ok(());
    let resolved = join_all(addresses.iter().map(Address::resolve)).await;
    for (address, resolved) in addresses.iter().zip(resolved) {
        let resolved = resolved.unwrap_or_else(|error| {
            last_failure = Err(error);
            Vec::new()
        });
        for node in resolved {
            if config.nodes.contains(&node) {
                continue;
            }
            config.nodes.push(node);
            if let Address::Name(name, _) = address {
                config.host_names.insert(node, name.clone());
            }
        }
    }
    if config.nodes.is_empty() {
        last_failure?;
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        text.parse().expect("a valid address")
    }

    #[test]
    fn parses_host_and_port_and_rejects_anything_else_with_a_hint() {
        for text in "n1:7400 synod-0.nodes.svc:7400 a_b:1 10.0.0.5:7400 [::1]:7400".split(' ') {
            assert_eq!(address(text).to_string(), text);
        }
        assert_eq!(address("N1.Example.org:1"), address("n1.example.org:1"));
        let invalid = "n1 n1: :1 n1:70000 n1:http ::1:74 10.0.0.256:1 a..b:1 a.:1 a-:1 [n1]:1";
        for invalid in invalid.split(' ').chain(["", "a b:1", "https://n1:7400"]) {
            let error = invalid.parse::<Address>().expect_err(invalid).to_string();
            assert!(error.contains("write HOST:PORT"), "{error}");
        }
    }

    #[tokio::test]
    async fn name_is_resolved_and_used_for_certificate_verification() {
        let addresses =
            [address("127.0.0.1:7400"), address("localhost:7410"), unresolvable_address()];
        let config =
            client_config(&addresses, Vec::new()).await.expect("two of three addresses resolve");
        let (named, plain): (Vec<&SocketAddr>, Vec<_>) =
            config.nodes.iter().partition(|node| config.host_names.contains_key(*node));
        assert_eq!(plain, [&SocketAddr::from(([127, 0, 0, 1], 7400))]);
        assert!(!named.is_empty() && named.iter().all(|node| node.port() == 7410), "{named:?}");
        assert!(
            config.host_names.values().all(|host| host == "localhost"),
            "{:?}",
            config.host_names
        );
    }

    #[tokio::test]
    async fn unresolvable_name_fails_when_there_is_no_other_address() {
        let error = client_config(&[unresolvable_address()], Vec::new())
            .await
            .expect_err("the name does not resolve");
        assert!(error.to_string().starts_with("cannot resolve host `no..body`: "), "{error}");
    }

    /// Returns a name with an empty label, which fails to resolve without any DNS query.
    fn unresolvable_address() -> Address {
        Address::Name("no..body".to_owned(), 1)
    }
}
