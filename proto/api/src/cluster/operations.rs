//! The requests and responses that exist only on the operations port.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An injected network partition: the request and the response of `POST /fault`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Partition {
    /// The nodes from which this node is cut off. An empty set heals the partition.
    pub cut: BTreeSet<u64>,
}

/// The response of `POST /reload`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/config-reload/v1", rename_all = "camelCase")]
pub struct ConfigReload {
    /// The node's id.
    pub node: u64,
    /// The changed keys that are now in effect.
    pub applied: Vec<String>,
    /// The changed keys that take effect after a restart.
    pub needs_restart: Vec<String>,
}

/// The response of `POST /claim`. It says where a new operator can register with the claim secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/claim/v1", rename_all = "camelCase")]
pub struct OpenedClaim {
    /// The cluster's name.
    pub cluster: String,
    /// The address of the node's client listener.
    pub client: Option<String>,
    /// The expiry time, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// The response of `POST /drain`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/node-drained/v1", rename_all = "camelCase")]
pub struct NodeDrained {
    /// The node's id.
    pub node: u64,
}

/// The body of an error response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct OperationsError {
    /// A stable code, such as `unavailable`.
    pub code: String,
    /// What failed and what to do.
    pub detail: String,
}
