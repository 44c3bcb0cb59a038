//! Feature levels, which gate new formats during rolling upgrades so that every node can read what
//! any other writes.
//!
//! The cluster has one level, and each build supports a range of levels. A level's formats are not
//! written to a log, row, snapshot or peer RPC until the cluster is at that level, which requires
//! every node to have reported support for it. The level never decreases.
//!
//! | level | adds |
//! |---|---|
//! | 1 | the original formats, without splits or certificate reports |
//! | 2 | `RaiseLevel`, a level prefix on the metadata group's row, a joining node's supported level, shard splits, `ReportCertificate`, `RenewCertificate`, `RotateCa`, the setting `upgrade_automatic` |
//! | 3 | end-to-end encryption: encrypted message payloads, key packages, and their rows |
//! | 4 | ACME certificates: `SetAcmeAccount`, `SetAcmeChallenges`, `SetPublicCertificate` |
//! | 5 | revocation of asset grants: `RaiseFence`, `RevokeAsset`, the `fence` of grants and messages, and their rows |
//! | 6 | versioned conversation list entries: `joined` and `left` of `LinkConversation` and `UnlinkConversation`, and their row |
//! | 7 | discarding dead letters: `DiscardDeadLetter` |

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
    /// The level of a cluster that was never upgraded, and of a node that does not report one.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// Shards can be split, and the level itself is stored.
    pub const SPLITS: FeatureLevel = FeatureLevel(2);
    /// Nodes report their certificate status, and the cluster renews certificates and rotates the
    /// CA.
    pub const CERTIFICATES: FeatureLevel = FeatureLevel(2);
    /// Messages can be end-to-end encrypted. An older node would store an empty text instead.
    pub const ENCRYPTION: FeatureLevel = FeatureLevel(3);
    /// All nodes share one ACME certificate for the cluster's public names.
    pub const ACME: FeatureLevel = FeatureLevel(4);
    /// Grants of assets that no message refers to are revoked. An older node ignores fences and
    /// would accept messages that rely on a revoked grant.
    pub const FENCES: FeatureLevel = FeatureLevel(5);
    /// Updates of a user's conversation list carry a change number. An older node would apply a
    /// delayed removal to a user who has since rejoined.
    pub const VERSIONED_LINKS: FeatureLevel = FeatureLevel(6);
    /// Dead letters can be discarded.
    pub const DISCARD_DEAD_LETTERS: FeatureLevel = FeatureLevel(7);
    /// The lowest level that this build supports.
    pub const MIN: FeatureLevel = FeatureLevel(1);
    /// The highest level that this build supports.
    pub const MAX: FeatureLevel = FeatureLevel(7);

    pub(crate) fn first() -> FeatureLevel {
        FeatureLevel::FIRST
    }

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    pub(crate) fn is_first(&self) -> bool {
        *self == FeatureLevel::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A cluster's feature level once it has been raised beyond the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaisedLevel {
    /// The level.
    pub level: FeatureLevel,
    /// The release that raised it. That release and all later ones can read the cluster's data.
    pub release: String,
}

/// The cluster is at a feature level that this build does not support.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {level}, but this build supports levels {min} to {max}: \
     run synod {release} or later on this node; nothing was changed"
)]
pub struct UnsupportedLevel {
    /// The cluster's level.
    pub level: FeatureLevel,
    /// The lowest supported level.
    pub min: FeatureLevel,
    /// The highest supported level.
    pub max: FeatureLevel,
    /// A release that supports the cluster's level.
    pub release: String,
}

impl ClusterConfig {
    /// Returns the cluster's feature level.
    pub fn level(&self) -> FeatureLevel {
        self.raised.as_ref().map_or(FeatureLevel::FIRST, |raised| raised.level)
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
