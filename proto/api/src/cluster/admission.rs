//! Requests and responses for adding nodes to a cluster and for registering operators.

use cluster_config::{FeatureLevel, NodeSpec};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A new node's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// The join token's secret, in base64.
    pub secret: String,
    /// The node's public key: an uncompressed P-256 point, in base64.
    pub public_key: String,
    /// The node's `addresses` (`client`, `peer` and `operations`), `zone` and `weight`.
    #[schema(value_type = Object)]
    pub node: NodeSpec,
    /// The host names for the node's client-facing certificate.
    pub names: Vec<String>,
    /// The highest feature level that the node supports.
    #[schema(value_type = u32)]
    pub max_level: FeatureLevel,
}

/// The identity of a node that has been admitted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    /// The id assigned to the node.
    pub node: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The node's client-facing certificate, in PEM.
    pub client_certificate: String,
    /// The node's peer certificate, in PEM.
    pub peer_certificate: String,
    /// The other nodes.
    pub peers: Vec<JoinPeer>,
}

/// A cluster member that a joining node can contact.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct JoinPeer {
    /// The node's id.
    pub node: u64,
    /// The node's peer address.
    pub address: String,
}

/// A request for a join token.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateJoinTokenRequest {
    /// How many nodes may join with the token; 1 by default.
    pub uses: Option<u32>,
    /// The token's lifetime: 24 hours by default, at most 30 days.
    pub ttl_seconds: Option<u64>,
    /// The node to remove once the new node has joined.
    pub replaces: Option<u64>,
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// A new join token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/join-token/v1", rename_all = "camelCase")]
pub struct JoinTokenResponse {
    /// The value for `synod start --join`; null in a dry run.
    pub token: Option<String>,
    /// The id by which the token is listed and revoked; null in a dry run.
    pub id: Option<String>,
    /// How many nodes may join with the token.
    pub uses: u32,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request to become an operator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClaimRequest {
    /// The single-use claim secret.
    pub secret: String,
    /// The operator's name, which appears in the audit log.
    pub name: String,
    /// The bearer token that the operator will use, of at least 43 characters. The client generates
    /// the token, so that it can repeat the request if the response is lost.
    pub token: String,
}

/// The operator that has been registered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClaimResponse {
    /// The operator's name.
    pub name: String,
}

/// A single-use secret with which another operator can register.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/claim/v1", rename_all = "camelCase")]
pub struct ClaimSecret {
    /// The value for `synod operator claim`.
    pub secret: String,
    /// The id by which it is listed and revoked.
    pub id: String,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// A secret that can still be used to register an operator (a claim) or to add a node (a join
/// token). The secret's value is not included.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AdmissionSecret {
    /// The id by which it is revoked.
    pub id: String,
    /// The operator who created it. Null if it was created locally on a node's host, for example by
    /// `synod init`.
    pub created_by: Option<String>,
    /// How many more times it can be used.
    pub uses: u32,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// The secrets with which an operator or a node can be added.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/admission-secrets/v1", rename_all = "camelCase")]
pub struct AdmissionSecretList {
    /// The operator claims, oldest first.
    pub claims: Vec<AdmissionSecret>,
    /// The join tokens, oldest first.
    pub join_tokens: Vec<AdmissionSecret>,
}

/// The query string of a request that has no body.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, utoipa::IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub struct DryRunQuery {
    /// Only check that the request would succeed.
    #[serde(default, deserialize_with = "crate::query::flag")]
    pub dry_run: bool,
}
