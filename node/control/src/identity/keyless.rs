//! Creates node identities that have no keys or certificates, for embedded nodes.
//!
//! A simulated cluster should form as a real one does: one node creates it, and the others join.
//! But the simulated transport needs no TLS, and generating a random key would mean that a run no
//! longer depends only on its seed. These functions therefore write only the files that give a node
//! its identity and its initial peers.

use cluster_config::{AdmissionState, ClusterConfig, JoinToken, NodeId, NodeSpec};
use runtime::config::{Config, IdentityPaths};

use super::{
    BootstrapState, FIRST_NODE_ID, IdentityError, KnownPeer, NodeIdentity, addresses,
    create_private_dir, write_private,
};

/// Does what `synod init` does: prepares the node of `config` to create a cluster that others can
/// join with `token`.
///
/// # Errors
/// If the node has no address, or a file cannot be written.
pub fn init_cluster(config: &Config, token: JoinToken) -> Result<(), IdentityError> {
    save(config, &NodeIdentity::new(&config.cluster.id, FIRST_NODE_ID, Vec::new()))?;
    let state = BootstrapState {
        shards: config.cluster.shard_count(),
        replication: config.cluster.replication,
        node: node_spec(config)?,
        admission: AdmissionState { join_tokens: vec![token], ..AdmissionState::default() },
    };
    let text = serde_json::to_string(&state).expect("plain fields always serialize");
    write_private(&IdentityPaths::in_data_dir(&config.data).bootstrap, &text)
}

/// Returns the description that goes into a node's join request. `config` is that node's config.
///
/// # Errors
/// If the node has no address.
pub fn node_spec(config: &Config) -> Result<NodeSpec, IdentityError> {
    addresses::for_new_node(config, None)
}

/// Stores what a joining node learns when `cluster` admits it as `node`: its id, and the members at
/// that time.
///
/// # Errors
/// If the file cannot be written.
pub fn join(config: &Config, node: NodeId, cluster: &ClusterConfig) -> Result<(), IdentityError> {
    let others = cluster.nodes.iter().filter(|(id, _)| **id != node);
    let peers = others.map(|(id, it)| KnownPeer { node: id.0, address: it.addresses.peer.clone() });
    save(config, &NodeIdentity::new(&cluster.cluster.to_string(), node.0, peers.collect()))
}

fn save(config: &Config, identity: &NodeIdentity) -> Result<(), IdentityError> {
    let paths = IdentityPaths::in_data_dir(&config.data);
    create_private_dir(&paths.dir)
        .map_err(|source| IdentityError::File { path: paths.dir.clone(), source })?;
    let text = serde_json::to_string(identity).expect("plain fields always serialize");
    write_private(&paths.node, &text)
}
