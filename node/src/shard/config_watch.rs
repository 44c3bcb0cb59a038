//! Read access to the cluster config as applied on this node.

use std::sync::Arc;

use cluster_config::{ClusterConfig, Settings};
use tokio::sync::watch;

/// A watch on the cluster config as applied on this node. Holds `None` until the cluster is
/// bootstrapped.
pub(crate) type ClusterConfigWatch = watch::Receiver<Option<Arc<ClusterConfig>>>;

/// Returns the replicated cluster settings as currently known to this node.
pub(crate) type SettingsSource = Arc<dyn Fn() -> Settings + Send + Sync>;
