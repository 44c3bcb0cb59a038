//! The join token: one string that tells a new node which nodes to contact, which CA to trust and
//! which secret to present.
//!
//! The format is `sj1.<secret>.<ca>.<addresses>`, with each part in unpadded base64url: 32 secret
//! bytes, the CA certificate (DER), and `host:port,host:port`. The certificate lets the joining
//! node authenticate the cluster before it reveals the secret.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use runtime::clock::Entropy;

use super::IdentityError;

/// The default lifetime of a join token.
pub const JOIN_TOKEN_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// Maximum length of a token to parse, about ten times that of a typical one.
const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Maximum number of addresses taken from a token.
const ADDRESSES_MAX: usize = 16;
const PREFIX: &str = "sj1";

/// A token that lets a node join a cluster. Its `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub(super) secret: [u8; 32],
    /// The CA certificate, in DER.
    ca_der: Vec<u8>,
    /// The `host:port` addresses of the cluster's nodes.
    pub(super) addresses: Vec<String>,
}

impl std::fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinToken").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl JoinToken {
    /// Generates a token with a random secret for the cluster with this CA.
    ///
    /// # Errors
    /// If `ca_pem` is not PEM.
    pub fn generate(
        ca_pem: &str,
        addresses: Vec<String>,
        entropy: &dyn Entropy,
    ) -> Result<Self, IdentityError> {
        let mut secret = [0; 32];
        entropy.fill(&mut secret);
        let lines = ca_pem.lines().map(str::trim);
        let lines: String = lines.filter(|line| !line.starts_with("-----")).collect();
        let ca_der = STANDARD.decode(lines);
        let ca_der =
            ca_der.map_err(|_| IdentityError::InvalidToken("the CA certificate is not PEM"))?;
        Ok(Self { secret, ca_der, addresses })
    }

    /// Parses a token, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// If `text` is not a well-formed token.
    pub fn parse(text: &str) -> Result<Self, IdentityError> {
        let text = text.trim();
        if text.len() > TOKEN_BYTES_MAX {
            return Err(IdentityError::InvalidToken("it is too long"));
        }
        let mut parts = text.split('.');
        if parts.next() != Some(PREFIX) {
            return Err(IdentityError::InvalidToken("it must begin with `sj1.`"));
        }
        let mut part = || {
            let part = parts.next().ok_or(IdentityError::InvalidToken("a part is missing"))?;
            URL_SAFE_NO_PAD
                .decode(part)
                .map_err(|_| IdentityError::InvalidToken("a part is not base64url"))
        };
        let secret = part()?;
        let ca_der = part()?;
        let addresses = part()?;
        let secret = secret
            .try_into()
            .map_err(|_| IdentityError::InvalidToken("the secret is not 32 bytes long"))?;
        let addresses = String::from_utf8(addresses);
        let addresses = addresses
            .map_err(|_| IdentityError::InvalidToken("the addresses are not valid UTF-8"))?;
        let addresses: Vec<String> =
            addresses.split(',').take(ADDRESSES_MAX).map(str::to_owned).collect();
        if addresses.iter().any(|address| !address.contains(':')) {
            return Err(IdentityError::InvalidToken("an address has no port"));
        }
        Ok(Self { secret, ca_der, addresses })
    }

    /// Returns the token as text, including its secret.
    #[must_use]
    pub fn reveal(&self) -> String {
        let part = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let addresses = self.addresses.join(",");
        let ca_der = part(&self.ca_der);
        format!("{PREFIX}.{}.{ca_der}.{}", part(&self.secret), part(addresses.as_bytes()))
    }

    /// Returns the hash of the secret, which is all that the cluster stores.
    pub fn fingerprint(&self) -> cluster_config::Fingerprint {
        super::sha256_fingerprint(&self.secret)
    }

    /// Returns the CA certificate in PEM.
    pub(super) fn ca_pem(&self) -> String {
        /// The PEM line length (RFC 7468, section 2).
        const LINE_LENGTH: usize = 64;
        let text = STANDARD.encode(&self.ca_der);
        let mut pem = "-----BEGIN CERTIFICATE-----\n".to_owned();
        for line in text.as_bytes().chunks(LINE_LENGTH) {
            pem.push_str(std::str::from_utf8(line).expect("base64 is ASCII"));
            pem.push('\n');
        }
        pem.push_str("-----END CERTIFICATE-----\n");
        pem
    }
}
