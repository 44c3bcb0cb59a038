//! The `[cluster]` section: bootstrap settings for a new cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use cluster_config::{ClusterId, Fingerprint, REPLICATION_MAX};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{SHARDS_MAX, require};

/// Bootstrap settings for a new cluster. Changing them later does not change the cluster.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapConfig {
    /// The cluster's name: a DNS label of lower-case letters, digits and hyphens. It is part of
    /// every certificate and every data file header.
    pub id: String,
    /// Number of shards to create at bootstrap (1 to 256). The default is 3, or one for each of
    /// `cluster.nodes` if there are more. Shards are split as the cluster grows, and never merged.
    pub shards: Option<u32>,
    /// Number of voting replicas of each shard (1 to 7). With `cluster.nodes`, at most the number
    /// of nodes listed there.
    pub replication: u32,
    /// The initial value of the cluster setting `open_registration`: whether anyone may create an
    /// account.
    pub open_registration: bool,
    /// The SHA-256 hash, in hexadecimal, of a one-time secret that makes the user who presents it
    /// the first operator. It is valid for 24 hours after bootstrap. Only used with
    /// `cluster.nodes`; otherwise `synod init` generates the secret.
    pub claim: Option<String>,
    /// A static list of the initial nodes, identical in every node's file. The cluster bootstraps
    /// once all of them are reachable. If empty, create the cluster with `synod init` or join one
    /// with a token.
    pub nodes: Vec<InitialNode>,
}

impl Default for BootstrapConfig {
    fn default() -> Self {
        let id = "synod".to_owned();
        Self {
            id,
            shards: None,
            replication: 3,
            open_registration: false,
            claim: None,
            nodes: Vec::new(),
        }
    }
}

/// One of the initial nodes of a statically configured cluster.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InitialNode {
    /// The node's id: unique in the list, and at least 1.
    pub id: u64,
    /// The address (`ip:port`) at which clients reach the node.
    pub client: SocketAddr,
    /// The address (`ip:port`) at which other nodes reach the node.
    pub peer: SocketAddr,
    /// The address (`ip:port`) of the node's operations port.
    pub operations: SocketAddr,
}

impl BootstrapConfig {
    /// Returns the number of shards to create.
    pub fn shard_count(&self) -> u32 {
        self.shards.unwrap_or(self.nodes.len().max(3) as u32)
    }

    /// Validates the section for the node with id `node`.
    pub(super) fn validate(&self, node: u64) -> Result<(), String> {
        let BootstrapConfig { id, replication, claim, nodes, .. } = self;
        ClusterId::parse(id).map_err(|error| format!("cluster.id: {error}"))?;
        require(
            (1..=SHARDS_MAX).contains(&self.shard_count()),
            format_args!("cluster.shards: must be between 1 and {SHARDS_MAX}"),
        )?;
        if let Some(claim) = claim {
            Fingerprint::try_from(claim.clone())
                .map_err(|error| format!("cluster.claim: {error}"))?;
        }
        if nodes.is_empty() {
            require(
                node == 0,
                "node: remove this key; without cluster.nodes, the cluster assigns node ids",
            )?;
            return require(
                (1..=REPLICATION_MAX).contains(replication),
                format_args!("cluster.replication: must be between 1 and {REPLICATION_MAX}"),
            );
        }
        let ids: BTreeSet<u64> = nodes.iter().map(|member| member.id).collect();
        require(ids.len() == nodes.len(), "cluster.nodes: two nodes have the same id")?;
        require(!ids.contains(&0), "cluster.nodes: ids begin at 1")?;
        require(ids.contains(&node), "node: this id is not among cluster.nodes")?;
        let nodes = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        require(
            (1..=nodes.min(REPLICATION_MAX)).contains(replication),
            format_args!("cluster.replication: must be between 1 and the number of nodes, {nodes}"),
        )
    }
}
