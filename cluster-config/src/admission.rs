//! Admission state: nodes join with a join token, and operators are created with a one-time claim.
//!
//! Join tokens, claims and operator tokens are stored only as hashes. The CA's private key is
//! stored in full, because any node must be able to sign a new node's certificate.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{BackupKey, NodeId, Refusal, TrustState};

/// Maximum number of unexpired join tokens.
pub(crate) const JOIN_TOKENS_MAX: usize = 64;
/// Maximum number of nodes that one join token can admit.
pub const JOIN_TOKEN_USES_MAX: u32 = 16;
/// Maximum number of unexpired claims.
pub(crate) const CLAIMS_MAX: usize = 8;
/// Maximum number of operators.
pub(crate) const OPERATORS_MAX: usize = 64;
/// Maximum size of a PEM-encoded certificate, chain or key.
pub(crate) const PEM_BYTES_MAX: usize = 16 << 10;

/// SHA-256 of a secret, or of a node's public key. Written as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Returns the first 16 digits, by which operators refer to a claim or a join token.
    pub fn short_id(self) -> String {
        self.to_string()[..16].to_owned()
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a valid fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a fingerprint is 64 hexadecimal digits")]
pub struct FingerprintError;

impl TryFrom<String> for Fingerprint {
    type Error = FingerprintError;

    fn try_from(text: String) -> Result<Self, FingerprintError> {
        let mut bytes = [0; 32];
        if text.len() != 64 || !text.is_ascii() {
            return Err(FingerprintError);
        }
        for (index, byte) in bytes.iter_mut().enumerate() {
            let digits = &text[2 * index..2 * index + 2];
            // Check the digits first, because `from_str_radix` would also accept a leading sign.
            if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                return Err(FingerprintError);
            }
            *byte = u8::from_str_radix(digits, 16).map_err(|_| FingerprintError)?;
        }
        Ok(Self(bytes))
    }
}

impl From<Fingerprint> for String {
    fn from(fingerprint: Fingerprint) -> String {
        fingerprint.to_string()
    }
}

/// A token with which nodes can join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The hash of the token's secret.
    pub secret: Fingerprint,
    /// The number of remaining uses.
    pub uses: u32,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
    /// The node that the joining one replaces, inheriting its zone, weight and shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeId>,
    /// The operator who created the token. Removing that operator revokes the token. `None` if a
    /// node created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
}

/// A one-time secret that can be redeemed to become an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorClaim {
    /// The hash of the secret.
    pub secret: Fingerprint,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
    /// The operator who created the claim. Removing that operator revokes the claim. `None` if a
    /// node created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
}

/// An administrator of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// The name that appears in the audit log.
    pub name: String,
    /// The hash of the operator's token.
    pub token: Fingerprint,
    /// The creation time, in Unix milliseconds.
    pub created_at_ms: u64,
    /// The operator who created the claim that this operator redeemed. That inviter may have been
    /// removed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invited_by: Option<String>,
}

/// The certificate and private key of the cluster's CA. Its `Debug` output omits both.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaKeyPair {
    /// The CA certificate, PEM-encoded.
    pub certificate: String,
    /// The private key, PEM-encoded. Secret.
    pub key: String,
    /// This CA's certificate, cross-signed by the previous CA and PEM-encoded. It lets a party that
    /// trusts only the previous CA verify this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cross: Option<String>,
}

impl CaKeyPair {
    pub(crate) fn is_within_bounds(&self) -> bool {
        let fits = |pem: &str| (1..=PEM_BYTES_MAX).contains(&pem.len());
        fits(&self.certificate) && fits(&self.key) && self.cross.as_deref().is_none_or(fits)
    }
}

impl fmt::Debug for CaKeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CaKeyPair").finish_non_exhaustive()
    }
}

/// The credentials that control who can join and administer the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AdmissionState {
    /// The CA that issues node certificates. `None` if it is managed externally, in which case
    /// nodes cannot join by token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<CaKeyPair>,
    /// Join tokens, each valid until it is used up or expires.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub join_tokens: Vec<JoinToken>,
    /// Operator claims, each valid until it is redeemed or expires.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<OperatorClaim>,
    /// The operators, in order of creation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<Operator>,
    /// The nodes' certificate status and any CA rotation. Boxed to keep `Command` small.
    #[serde(skip_serializing_if = "TrustState::is_empty")]
    pub trust: Box<TrustState>,
    /// The key that encrypts the backups of every node. It is set when the cluster is bootstrapped
    /// or restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_key: Option<BackupKey>,
}

impl AdmissionState {
    /// Returns the operator with this token hash.
    pub fn operator(&self, token: Fingerprint) -> Option<&Operator> {
        self.operators.iter().find(|operator| operator.token == token)
    }

    /// Refuses a new credential if the operator who is creating it was removed while the request
    /// was in flight.
    pub(crate) fn check_creator(&self, created_by: Option<&str>) -> Result<(), Refusal> {
        match created_by {
            Some(name) if self.operators.iter().all(|operator| operator.name != name) => {
                Err(Refusal::NoSuchOperator(name.to_owned()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn is_within_bounds(&self) -> bool {
        self.join_tokens.len() <= JOIN_TOKENS_MAX
            && self.claims.len() <= CLAIMS_MAX
            && self.operators.len() <= OPERATORS_MAX
            && self.ca.as_ref().is_none_or(CaKeyPair::is_within_bounds)
            && self.trust.is_within_bounds()
    }
}
