//! Detects and reports a cluster in which some nodes were upgraded from version 0.1 while others
//! still run it. Without this check, such a cluster would appear to have a network partition.

use api_types::cluster::NodeStatus;
use transport::peer::UPGRADE_FROM_0_1;

use super::problems::{degraded, name_all};
use super::{ClusterStatus, HealthProblem};

pub(super) fn runs_0_1(node: &NodeStatus) -> bool {
    node.version.starts_with("0.1.")
}

impl ClusterStatus {
    /// Detects nodes of version 0.1 in a cluster that also has nodes of a later version. Version
    /// 0.1 exchanges no data with later versions (decision 0092).
    pub(super) fn incompatible_versions(&self) -> Option<HealthProblem> {
        let (old, new): (Vec<_>, Vec<_>) = self.responding().partition(|node| runs_0_1(node));
        if old.is_empty() || new.is_empty() {
            return None;
        }
        let [old, new] =
            [old, new].map(|nodes| name_all("node", &nodes.iter().map(|node| node.node).collect()));
        let description = format!("version 0.1 runs on {old}, and a later one on {new}");
        Some(degraded(description, UPGRADE_FROM_0_1.to_owned()))
    }
}
