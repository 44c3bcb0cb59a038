//! Identifiers of clusters, nodes, Raft groups and slots.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The number of hash slots. Each shard owns a contiguous range of them.
pub const SLOTS: u16 = 16_384;

/// Maximum length of a cluster name, which is used as a DNS label (RFC 1035).
pub const CLUSTER_ID_BYTES_MAX: usize = 63;

/// A node id. It is never reused, even after the node is decommissioned.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for NodeId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<NodeId, Self::Err> {
        text.parse().map(NodeId)
    }
}

/// A Raft group id. Group 0 is the metadata group, and shard `s` is group `s`, counting from 1.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The metadata group, whose state is the [`ClusterConfig`](crate::ClusterConfig).
    pub const META: GroupId = GroupId(0);

    /// Returns whether this is the metadata group rather than a shard.
    pub fn is_meta(self) -> bool {
        self == GroupId::META
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A hash slot in `0..SLOTS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(pub u16);

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A cluster name: 1 to 63 characters of `a-z 0-9 -`, not starting or ending with `-`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterId(String);

/// The text is not a valid cluster name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a cluster name must be 1 to 63 characters of a-z, 0-9 and '-', and must not start or end \
     with '-'"
)]
pub struct ClusterIdError;

impl ClusterId {
    /// Parses and validates a cluster name.
    ///
    /// # Errors
    /// [`ClusterIdError`] if the text is not a lowercase DNS label.
    pub fn parse(text: &str) -> Result<ClusterId, ClusterIdError> {
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let fits = (1..=CLUSTER_ID_BYTES_MAX).contains(&text.len());
        if fits && text.bytes().all(is_allowed) && !text.starts_with('-') && !text.ends_with('-') {
            Ok(ClusterId(text.to_owned()))
        } else {
            Err(ClusterIdError)
        }
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for ClusterId {
    type Error = ClusterIdError;

    fn try_from(text: String) -> Result<ClusterId, ClusterIdError> {
        ClusterId::parse(&text)
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> String {
        id.0
    }
}
