//! The cluster's feature level.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The cluster's feature level and the levels that its nodes support.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "schema", rename = "synod/upgrade/v1", rename_all = "camelCase")]
pub struct UpgradeStatus {
    /// The current level.
    pub level: u32,
    /// The release that raised the cluster to this level.
    pub release: Option<String>,
    /// Whether the level is raised automatically once all nodes support it.
    pub automatic: bool,
    /// The highest level that any node supports, if it is above the current one.
    pub next: Option<u32>,
    /// The nodes that are not known to support `next`.
    pub waits_for: Vec<u64>,
    /// Each node's supported levels.
    pub nodes: Vec<NodeLevels>,
}

/// The feature levels that a node supports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeLevels {
    /// The node's id.
    pub node: u64,
    /// Whether it responded. If not, the other fields are null.
    pub reachable: bool,
    /// The lowest and the highest level.
    pub supported_levels: Option<[u32; 2]>,
    /// The release that the node runs. An empty string if the node responded without naming one.
    pub release: Option<String>,
}

/// A request to raise the feature level.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RaiseLevelRequest {
    /// The new level; by default the highest that the responding node supports.
    pub level: Option<u32>,
    /// Only check the request and report its result.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of raising the feature level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RaisedLevel {
    /// The status after the request.
    #[serde(flatten)]
    pub status: UpgradeStatus,
    /// The requested level.
    pub to: u32,
    /// Whether the change was only simulated.
    #[serde(default)]
    pub dry_run: bool,
}
