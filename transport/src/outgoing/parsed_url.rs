//! Parsing of HTTP and HTTPS URLs for outgoing requests.

use std::net::IpAddr;

use hyper::Uri;

use super::Error;

/// The scheme, host, port and path of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ParsedUrl {
    pub(super) tls: bool,
    /// A lowercase host name or an IP address. IPv6 addresses are in brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// The path, including the query.
    pub(super) path: String,
}

impl ParsedUrl {
    pub(super) fn parse(url: &str) -> Result<Self, Error> {
        let uri: Uri = url.parse().map_err(|_| Error::InvalidUrl("is not valid"))?;
        let tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(Error::InvalidUrl("must begin with https://")),
        };
        let authority = uri.authority().ok_or(Error::InvalidUrl("has no host"))?;
        if authority.as_str().contains('@') {
            return Err(Error::InvalidUrl("must not contain a user name or password"));
        }
        let host = authority.host().to_ascii_lowercase();
        if host.is_empty() {
            return Err(Error::InvalidUrl("has no host"));
        }
        let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        Ok(Self { tls, host, port, path })
    }

    /// The host without brackets.
    pub(super) fn bare_host(&self) -> &str {
        self.host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Returns the host as an IP address, if it is one.
    pub(super) fn ip_address(&self) -> Option<IpAddr> {
        self.bare_host().parse().ok()
    }

    /// Whether the host name is reserved for this machine or the local network.
    pub(super) fn is_local_name(&self) -> bool {
        let name = self.host.trim_end_matches('.');
        let suffixes = [".localhost", ".local", ".internal"];
        name == "localhost" || suffixes.iter().any(|suffix| name.ends_with(suffix))
    }

    pub(super) fn authority(&self) -> String {
        match (self.tls, self.port) {
            (true, 443) | (false, 80) => self.host.clone(),
            (_, port) => format!("{}:{port}", self.host),
        }
    }

    /// Returns the key for connection pooling: the origin with an explicit port.
    pub(super) fn pool_key(&self) -> String {
        format!("{}://{}:{}", if self.tls { "https" } else { "http" }, self.host, self.port)
    }
}
