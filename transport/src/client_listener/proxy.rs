//! Resolves the client's address behind a reverse proxy or load balancer (decision 0054).
//!
//! Only a trusted proxy may report a client address, and by only one method: `X-Forwarded-For`, or
//! version 2 of HAProxy's PROXY protocol. The two methods cannot be enabled together. A proxy that
//! uses the PROXY protocol may pass TLS through, and then it cannot remove an `X-Forwarded-For`
//! header that the client has forged.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use hyper::HeaderMap;
use ipnet::IpNet;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    net::TcpStream,
};

/// The signature with which a PROXY v2 header begins. Its first byte is enough to recognise the
/// header, because neither TLS nor HTTP begins with that byte.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// Version 2 with the command LOCAL: the proxy's own connection, such as a health check.
const LOCAL: u8 = 0x20;
/// Version 2 with the command PROXY: a relayed connection.
const PROXY: u8 = 0x21;
/// Address family and transport: TCP over IPv4 and over IPv6.
const TCP_V4: u8 = 0x11;
const TCP_V6: u8 = 0x21;
/// The maximum size in bytes of the header's address block, including its extensions.
const BLOCK_BYTES_MAX: usize = 4096;

/// The proxies that are trusted to report a client's address. The default trusts none.
#[derive(Debug, Clone, Default)]
pub struct TrustedProxies {
    ranges: Vec<IpNet>,
    proxy_protocol: bool,
}

/// An entry of the list of trusted proxies cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a CIDR range; write it as `10.0.0.0/8`, `192.0.2.7/32` or `2001:db8::/32`")]
pub struct InvalidRange(String);

impl TrustedProxies {
    /// Trusts the addresses in `ranges`, each a CIDR range or a single address. With
    /// `proxy_protocol`, these proxies report clients by PROXY protocol v2, and otherwise by
    /// `X-Forwarded-For`.
    ///
    /// # Errors
    /// Returns the first entry that is neither a CIDR range nor an address.
    pub fn new(ranges: &[String], proxy_protocol: bool) -> Result<Self, InvalidRange> {
        let parse = |text: &String| {
            let range = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            range.map_err(|_| InvalidRange(text.clone()))
        };
        Ok(Self { ranges: ranges.iter().map(parse).collect::<Result<_, _>>()?, proxy_protocol })
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        // A dual-stack listener reports IPv4 peers as IPv4-mapped IPv6 addresses.
        let address = address.to_canonical();
        self.ranges.iter().any(|range| range.contains(&address))
    }

    /// Returns the client address of a request from `peer`: the rightmost address in
    /// `X-Forwarded-For` that is not a trusted proxy.
    ///
    /// If the search reaches a malformed entry, the proxy that wrote that entry counts as the
    /// client.
    pub(super) fn request_client(&self, peer: SocketAddr, headers: &HeaderMap) -> SocketAddr {
        if self.proxy_protocol || !self.contains(peer.ip()) {
            return peer;
        }
        // Split the header as bytes, not as a string. The client controls the left part of the
        // header, which need not be valid text.
        let lines = headers.get_all("x-forwarded-for").iter().rev();
        let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        let entries = entries.map(<[u8]>::trim_ascii).filter(|entry| !entry.is_empty());
        let mut client = peer;
        for hop in entries.map_while(parse_hop) {
            client = hop;
            if !self.contains(hop.ip()) {
                break;
            }
        }
        client
    }

    /// Returns the client address of a new connection from `peer`.
    ///
    /// If `peer` may send a PROXY header and does so, the header is consumed. The header is
    /// optional, because nodes and operators in a trusted range also connect directly.
    ///
    /// # Errors
    /// The header is malformed, or the connection fails.
    pub(super) async fn connection_client(
        &self,
        peer: SocketAddr,
        stream: &mut TcpStream,
    ) -> io::Result<SocketAddr> {
        if !self.proxy_protocol || !self.contains(peer.ip()) {
            return Ok(peer);
        }
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first[0] != SIGNATURE[0] {
            return Ok(peer);
        }
        Ok(read_header(stream).await?.unwrap_or(peer))
    }
}

/// Parses one entry of `X-Forwarded-For`. Some proxies add a port to the address, or put it in
/// brackets.
fn parse_hop(entry: &[u8]) -> Option<SocketAddr> {
    let text = std::str::from_utf8(entry).ok()?;
    let bare = || text.trim_matches(['[', ']']).parse().map(|ip| SocketAddr::new(ip, 0));
    text.parse::<SocketAddr>().or_else(|_| bare()).ok()
}

/// Reads exactly one PROXY v2 header and returns its source address, if it names one.
async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed PROXY v2 header");
    let mut head = [0; 16];
    stream.read_exact(&mut head).await?;
    let [signature @ .., command, family, high, low] = head;
    let length = usize::from(u16::from_be_bytes([high, low]));
    if signature != *SIGNATURE || !matches!(command, LOCAL | PROXY) || length > BLOCK_BYTES_MAX {
        return Err(malformed());
    }
    let mut block = vec![0; length];
    stream.read_exact(&mut block).await?;
    match (command, family) {
        (PROXY, TCP_V4) => parse_source::<4>(&block).map(Some).ok_or_else(malformed),
        (PROXY, TCP_V6) => parse_source::<16>(&block).map(Some).ok_or_else(malformed),
        _ => Ok(None),
    }
}

/// Parses the source address and port from an address block, which holds the source address,
/// destination address, source port and destination port.
fn parse_source<const N: usize>(block: &[u8]) -> Option<SocketAddr>
where
    IpAddr: From<[u8; N]>,
{
    let (address, rest) = block.split_first_chunk::<N>()?;
    let [high, low, _, _] = *rest.get(N..)?.first_chunk::<4>()?;
    Some(SocketAddr::new(IpAddr::from(*address), u16::from_be_bytes([high, low])))
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn client(proxy_protocol: bool, peer: &str, lines: &[&[u8]]) -> String {
        let ranges = ["10.0.0.0/8", "2001:db8::1"].map(str::to_owned);
        let proxies = TrustedProxies::new(&ranges, proxy_protocol).unwrap();
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append("x-forwarded-for", HeaderValue::from_bytes(line).unwrap());
        }
        let peer = SocketAddr::new(peer.parse().unwrap(), 1);
        proxies.request_client(peer, &headers).ip().to_string()
    }

    #[test]
    fn client_is_the_rightmost_untrusted_forwarded_address() {
        let cases: [(&[&[u8]], &str); 9] = [
            (&[], "10.0.0.1"),
            (&[b"192.0.2.1"], "192.0.2.1"),
            (&[b"198.51.100.9, 192.0.2.1, 10.2.3.4,2001:db8::1"], "192.0.2.1"),
            (&[b"198.51.100.9", b"192.0.2.1", b"10.2.3.4"], "192.0.2.1"),
            (&[b"\xff\xfe, 192.0.2.1:4711"], "192.0.2.1"),
            (&[b"[2001:db8::2]"], "2001:db8::2"),
            (&[b"[2001:db8::2]:443,"], "2001:db8::2"),
            (&[b"192.0.2.1, unknown"], "10.0.0.1"),
            (&[b"10.9.9.9, 10.2.3.4"], "10.9.9.9"),
        ];
        for (lines, expected) in cases {
            assert_eq!(client(false, "10.0.0.1", lines), expected, "{lines:?}");
        }
        assert_eq!(client(false, "::ffff:10.0.0.1", &[b"192.0.2.1"]), "192.0.2.1");
    }

    #[test]
    fn forwarded_header_is_ignored_if_untrusted_or_using_proxy_protocol() {
        assert_eq!(client(false, "192.0.2.7", &[b"192.0.2.1"]), "192.0.2.7");
        assert_eq!(client(true, "10.0.0.1", &[b"192.0.2.1"]), "10.0.0.1");
    }

    async fn read(command: u8, family: u8, block: &[u8]) -> io::Result<Option<String>> {
        let length = u16::try_from(block.len()).unwrap().to_be_bytes();
        let bytes = [&SIGNATURE[..], &[command, family], &length, block, b"TLS"].concat();
        let mut stream = bytes.as_slice();
        let source = read_header(&mut stream).await?;
        assert_eq!(stream, b"TLS", "exactly the header is consumed");
        Ok(source.map(|source| source.to_string()))
    }

    #[tokio::test]
    async fn proxy_header_yields_source_address_or_error() {
        let v4 = [192, 0, 2, 1, 10, 0, 0, 2, 1, 0, 1, 187];
        assert_eq!(read(PROXY, TCP_V4, &v4).await.unwrap().unwrap(), "192.0.2.1:256");
        let extended = [&v4[..], &[4, 0, 1, 0]].concat();
        assert_eq!(read(PROXY, TCP_V4, &extended).await.unwrap().unwrap(), "192.0.2.1:256");
        let v6 = [&[0; 15][..], &[1], &[9; 16], &[0, 7, 0, 8]].concat();
        assert_eq!(read(PROXY, TCP_V6, &v6).await.unwrap().unwrap(), "[::1]:7");
        assert_eq!(read(LOCAL, TCP_V4, &v4).await.unwrap(), None);
        assert_eq!(read(PROXY, 0, &[]).await.unwrap(), None);
        assert!(read(PROXY, TCP_V4, &v4[..11]).await.is_err());
        assert!(read(0x11, TCP_V4, &v4).await.is_err());
        assert!(read(PROXY, TCP_V4, &[0; BLOCK_BYTES_MAX + 1]).await.is_err());
    }
}
