//! The key of the cluster config, the first row of the metadata group (group 0).

use bytes::Bytes;

use super::encoding::{CLUSTER_CONFIG, KeyBuilder};

/// The slot count of `cluster-config`. The parent module asserts that it equals that of `chat`.
pub(super) const CLUSTER_SLOTS: u16 = ::cluster_config::SLOTS;

/// Returns the key of the cluster config.
pub fn cluster_config() -> Bytes {
    KeyBuilder::reserved(CLUSTER_CONFIG).finish()
}
