//! Replicated ACME (RFC 8555) state for the cluster's public DNS names. One node orders the
//! certificate; every node answers the challenges and serves the certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Fingerprint;
use crate::admission::PEM_BYTES_MAX;

/// Maximum number of DNS names in one certificate.
pub const PUBLIC_NAMES_MAX: usize = 16;
/// Maximum length of a DNS name.
const NAME_BYTES_MAX: usize = 253;
/// Maximum length of an ACME directory URL.
const DIRECTORY_BYTES_MAX: usize = 1 << 10;
/// Maximum size of the account credentials, which are a P-256 key and a URL.
const CREDENTIALS_BYTES_MAX: usize = 4 << 10;

/// The cluster's account at an ACME CA. Its `Debug` output omits the credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// The CA's directory URL.
    pub directory: String,
    /// The account credentials as JSON, in the ACME library's format. Secret.
    pub credentials: String,
}

/// A certificate issued by an ACME CA. Its `Debug` output omits the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicCertificate {
    /// The CA's directory URL.
    pub directory: String,
    /// The DNS names that it covers, in lower case.
    pub names: BTreeSet<String>,
    /// The certificate chain, PEM-encoded.
    pub chain: String,
    /// The private key, PEM-encoded. Secret.
    pub key: String,
    /// The issue time, in Unix milliseconds.
    pub issued_at_ms: u64,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// The ACME account, pending challenges and certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeState {
    /// The account at the most recently used CA.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<AcmeAccount>,
    /// The pending TLS-ALPN-01 challenges: the SHA-256 of the key authorization for each name (RFC
    /// 8737, section 3).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub challenges: BTreeMap<String, Fingerprint>,
    /// The certificate that every node presents to clients that connect with one of its names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PublicCertificate>,
}

/// A change of the [`AcmeState`]. Its `Display` output is the audit log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcmeEvent {
    /// An account was stored.
    AccountStored {
        /// The CA's directory URL.
        directory: String,
    },
    /// The pending challenges changed.
    ChallengesChanged {
        /// The names being validated; empty if no challenge is pending.
        names: Vec<String>,
    },
    /// A new certificate was stored for all nodes to serve.
    CertificateInstalled {
        /// The names that it covers.
        names: Vec<String>,
    },
}

impl fmt::Display for AcmeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AccountStored { directory } => {
                write!(f, "ACME account registered at {directory}")
            }
            Self::ChallengesChanged { names } if names.is_empty() => {
                f.write_str("ACME challenges cleared")
            }
            Self::ChallengesChanged { names } => {
                write!(f, "ACME challenges pending for {}", names.join(", "))
            }
            Self::CertificateInstalled { names } => {
                write!(f, "public certificate installed for {}", names.join(", "))
            }
        }
    }
}

impl fmt::Debug for AcmeAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("AcmeAccount");
        debug.field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl fmt::Debug for PublicCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("PublicCertificate");
        debug.field("names", &self.names).field("expires_at_ms", &self.expires_at_ms);
        debug.finish_non_exhaustive()
    }
}

impl AcmeAccount {
    pub(crate) fn is_within_bounds(&self) -> bool {
        (1..=DIRECTORY_BYTES_MAX).contains(&self.directory.len())
            && (1..=CREDENTIALS_BYTES_MAX).contains(&self.credentials.len())
    }
}

impl PublicCertificate {
    pub(crate) fn is_within_bounds(&self) -> bool {
        let fits = |pem: &str| (1..=PEM_BYTES_MAX).contains(&pem.len());
        (1..=DIRECTORY_BYTES_MAX).contains(&self.directory.len())
            && !self.names.is_empty()
            && names_within_bounds(self.names.iter())
            && fits(&self.chain)
            && fits(&self.key)
            && self.issued_at_ms < self.expires_at_ms
    }
}

impl AcmeState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns whether the number of names and the length of each are within bounds.
pub(crate) fn names_within_bounds<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> bool {
    names.len() <= PUBLIC_NAMES_MAX
        && names.into_iter().all(|name| (1..=NAME_BYTES_MAX).contains(&name.len()))
}
