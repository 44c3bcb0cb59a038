//! Feature levels, which gate new formats during rolling upgrades so that every node can read what
//! any other writes.
//!
//! The cluster has one level, and each build supports a range of levels. A level's formats are not
//! written to a log, row, snapshot or peer RPC until the cluster is at that level, which requires
//! every node to have reported support for it. The level never decreases.
//!
//! A node serves only at [`FeatureLevel::MIN`] or above, so no other code checks for a level up to
//! that one. To add a format, raise [`FeatureLevel::MAX`], and make the code that proposes data in
//! the new format check [`ClusterConfig::level`] first (decision 0018).

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ClusterConfig, NodeId};

/// Maximum length of a release name, which is stored in the cluster config.
pub const RELEASE_BYTES_MAX: usize = 64;

/// A version number for the set of formats that nodes may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The lowest level at which this build serves. It opens the data of every lower level, but
    /// starts no shard until the cluster has been raised to this one.
    pub const MIN: FeatureLevel = FeatureLevel(3);
    /// The highest level that this build supports.
    pub const MAX: FeatureLevel = FeatureLevel(3);
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A cluster's feature level once it has been raised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaisedLevel {
    /// The level.
    pub level: FeatureLevel,
    /// The release that raised it. That release and all later ones can read the cluster's data.
    pub release: String,
}

/// The cluster is at a higher feature level than this build supports.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {level}, but this build supports levels {min} to {max}: \
     run synod {release} or later on this node; nothing was changed"
)]
pub struct UnsupportedLevel {
    /// The cluster's level.
    pub level: FeatureLevel,
    /// The lowest level at which this build serves.
    pub min: FeatureLevel,
    /// The highest supported level.
    pub max: FeatureLevel,
    /// A release that supports the cluster's level.
    pub release: String,
}

impl ClusterConfig {
    /// Returns the cluster's feature level.
    pub fn level(&self) -> FeatureLevel {
        self.raised.as_ref().map_or(FeatureLevel::INITIAL, |raised| raised.level)
    }

    /// Returns the nodes that have not reported support for `level` in `max_levels`. Unreachable
    /// and lost nodes are included, because they may come back with an old build.
    pub fn nodes_not_supporting(
        &self,
        level: FeatureLevel,
        max_levels: &BTreeMap<NodeId, FeatureLevel>,
    ) -> Vec<NodeId> {
        let lacks_support = |node: &NodeId| max_levels.get(node).is_none_or(|max| *max < level);
        self.nodes.keys().copied().filter(lacks_support).collect()
    }
}
