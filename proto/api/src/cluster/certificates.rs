//! Node certificates, the cluster CA and token signing keys.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The certificates of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/certificates/v1", rename_all = "camelCase")]
pub struct CertificateList {
    /// Each node's certificate.
    pub nodes: Vec<NodeCertificate>,
    /// The CA; null if the cluster does not hold its private key.
    pub ca: Option<ClusterCa>,
    /// The certificate that a public CA issued for all nodes.
    pub public: Option<PublicCertificate>,
    /// The CA rotation in progress.
    pub rotation: Option<CaRotationProgress>,
}

/// A node's certificate. Its details are null until the node has reported them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeCertificate {
    /// The node's id.
    pub node: u64,
    /// Whether the node that sends this response can reach the listed node.
    pub alive: bool,
    /// The generation of the CA that issued the certificate.
    pub ca_generation: Option<u32>,
    /// The CA generations that the node trusts.
    pub trusts: Option<Vec<u32>>,
    /// The issue time, in Unix milliseconds.
    pub issued_at_ms: Option<u64>,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// Whole days until expiry; negative once expired.
    pub days_left: Option<i64>,
    /// Whether a requested renewal is pending.
    pub renewal_requested: bool,
}

/// The cluster's certificate authority.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterCa {
    /// The number of rotations that led to this CA.
    pub generation: u32,
    /// The CA certificate, in PEM.
    pub certificate: String,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// Whole days until expiry; negative once expired.
    pub days_left: Option<i64>,
}

/// A certificate obtained through ACME.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PublicCertificate {
    /// The host names that it covers.
    pub names: Vec<String>,
    /// The URL of the ACME directory.
    pub directory: String,
    /// The issue time, in Unix milliseconds.
    pub issued_at_ms: u64,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
    /// Whole days until expiry; negative once expired.
    pub days_left: i64,
}

/// A step of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum CaRotationStep {
    /// The nodes add the new CA to those that they trust.
    Distributing,
    /// The nodes get certificates from the new CA.
    Issuing,
}

/// A CA rotation in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CaRotationProgress {
    /// The current step.
    pub step: CaRotationStep,
    /// The nodes that have not completed the step.
    pub waits_for: Vec<PendingNode>,
}

/// A node for which a CA rotation waits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PendingNode {
    /// The node's id.
    pub node: u64,
    /// Whether the responding node can reach it.
    pub alive: bool,
}

/// A request for new node certificates.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RenewCertificatesRequest {
    /// The node whose certificate to renew; all nodes by default.
    pub node: Option<u64>,
}

/// The renewals that were requested.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/certificates-requested/v1", rename_all = "camelCase")]
pub struct RequestedRenewals {
    /// The nodes that will get a new certificate.
    pub nodes: Vec<u64>,
}

/// A request to replace the CA.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RotateCaRequest {
    /// The generation of the CA to replace. If that generation has already been replaced, the
    /// request changes nothing, so it is safe to repeat.
    pub generation: Option<u64>,
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// The state of a requested CA rotation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/ca-rotation/v1", rename_all = "camelCase")]
pub struct CaRotationResponse {
    /// The rotation; null if it has finished.
    pub rotation: Option<CaRotationProgress>,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request for a new token signing key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RotateTokenKeyRequest {
    /// Invalidate all tokens that earlier keys signed.
    #[serde(default)]
    pub retire_old: bool,
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// The token signing keys after a rotation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/token-keys/v1", rename_all = "camelCase")]
pub struct TokenKeyList {
    /// The keys whose signatures are accepted.
    pub keys: Vec<TokenKeyInfo>,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}

/// A token signing key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenKeyInfo {
    /// The key's id, as in the `kid` header. It is a string because it may exceed JavaScript's safe
    /// integer range.
    pub key: String,
    /// When the tokens that this key signed stop being accepted, in Unix milliseconds. Null for the
    /// key that currently signs new tokens.
    pub expires_at_ms: Option<u64>,
}
