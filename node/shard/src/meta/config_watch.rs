//! Read access to the cluster config as applied on this node.

use std::sync::Arc;

use cluster_config::ClusterConfig;
use tokio::sync::watch;

/// A watch on the cluster config as applied on this node. Holds `None` until the cluster is
/// bootstrapped.
pub type ClusterConfigWatch = watch::Receiver<Option<Arc<ClusterConfig>>>;
