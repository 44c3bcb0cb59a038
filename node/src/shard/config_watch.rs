//! Read access to the cluster config as applied on this node, and to its feature level.

use std::sync::Arc;
use std::time::Duration;

use cluster_config::{ClusterConfig, FeatureLevel, Settings};
use proto::{Problem, ProblemCode};
use tokio::sync::watch;

/// A watch on the cluster config as applied on this node. Holds `None` until the cluster is
/// bootstrapped.
pub(crate) type ClusterConfigWatch = watch::Receiver<Option<Arc<ClusterConfig>>>;

/// Retry delay suggested while the cluster is in a rolling upgrade, which can take long because an
/// operator restarts the nodes.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Returns the replicated cluster settings as currently known to this node.
pub(crate) type SettingsSource = Arc<dyn Fn() -> Settings + Send + Sync>;

/// Returns the cluster's feature level as currently known to this node.
pub(crate) type FeatureLevelSource = Arc<dyn Fn() -> FeatureLevel + Send + Sync>;

/// Builds a [`FeatureLevelSource`] that reads the current cluster config.
pub(crate) fn feature_level_source(cluster_config: ClusterConfigWatch) -> FeatureLevelSource {
    Arc::new(move || {
        cluster_config.borrow().as_ref().map_or(FeatureLevel::FIRST, |config| config.level())
    })
}

/// Fails with `unavailable` until `level` guarantees that every node supports encryption.
pub(crate) fn require_encryption_support(level: FeatureLevel) -> Result<(), Problem> {
    let needed = FeatureLevel::ENCRYPTION;
    if level >= needed {
        return Ok(());
    }
    let detail = format!(
        "encryption requires feature level {needed}, but the cluster is still at level {level}"
    );
    Err(Problem::new(ProblemCode::Unavailable, detail).with_retry_after(RETRY_AFTER))
}
