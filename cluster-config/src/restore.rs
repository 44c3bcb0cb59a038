//! Derives the config of a new cluster that is bootstrapped from a backup of another.
//!
//! The new config keeps what users and operators rely on: the settings, token keys, API keys and
//! operators. It replaces what identifies the deployment: the cluster name, nodes, voters, CA and
//! join tokens. The result is deterministic, so each bootstrap node can compute it independently.

use std::collections::BTreeMap;

use crate::apply::{bootstrap_node, check_bound, check_node_spec, initial_meta_voters};
use crate::config::{NODES_MAX, REPLICATION_MAX};
use crate::{
    AdmissionState, AuditRecord, ClusterConfig, ClusterId, NodeId, NodeSpec, Refusal, Shard,
    ShardSize, place_shards,
};

/// The parameters of a cluster that is bootstrapped from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSpec {
    /// The new cluster's name. It must differ from the old cluster's name, so that nodes of the old
    /// cluster cannot take part in the new one.
    pub cluster: ClusterId,
    /// The initial nodes.
    pub nodes: BTreeMap<NodeId, NodeSpec>,
    /// Voters per shard. With fewer nodes, every node is a voter.
    pub replication: u32,
    /// The new admission state. Its operators are replaced by those of the backup.
    pub admission: AdmissionState,
    /// The time of the audit record. It must be equal on all bootstrap nodes, so it is derived from
    /// the backup rather than from a clock.
    pub at_ms: u64,
}

impl RestoreSpec {
    /// Returns the audit record of restoring a backup of the cluster `old`.
    pub fn audit_record(&self, old: &ClusterConfig) -> AuditRecord {
        let what =
            format!("cluster {} restored from a backup of cluster {}", self.cluster, old.cluster);
        AuditRecord { epoch: old.epoch + 1, at_ms: self.at_ms, actor: "restore".to_owned(), what }
    }
}

impl ClusterConfig {
    /// Returns the config of a new cluster that continues from this config as described by `spec`.
    ///
    /// # Errors
    /// If the name is unchanged or a value in `spec` is out of bounds.
    pub fn restored_as(&self, spec: &RestoreSpec) -> Result<Self, Refusal> {
        check_bound(
            spec.cluster != self.cluster,
            "the cluster name, which must differ from the one in the backup,",
        )?;
        check_bound((1..=NODES_MAX).contains(&spec.nodes.len()), "nodes")?;
        check_bound((1..=REPLICATION_MAX).contains(&spec.replication), "replication")?;
        spec.nodes.values().try_for_each(check_node_spec)?;
        let nodes: BTreeMap<_, _> =
            spec.nodes.iter().map(|(id, f)| (*id, bootstrap_node(f))).collect();
        let count = u32::try_from(self.shards.len()).expect("shards are bounded");
        let placed = place_shards(&nodes, count, spec.replication).into_values();
        let shards = self.shards.iter().zip(placed).map(|((group, shard), placed)| {
            // Discard the result of the last size scan. The restored rows may be from a different
            // point in time than that scan, so the shard must be scanned again.
            let size = ShardSize { halves: None, ..shard.size };
            let restored = Shard::new(shard.slots.clone(), placed.replicas);
            (*group, Shard { size, planned_bytes: shard.planned_bytes, ..restored })
        });
        let config = Self {
            cluster: spec.cluster.clone(),
            epoch: self.epoch + 1,
            history_epoch: self.history_epoch + 1,
            voters: initial_meta_voters(&nodes),
            voters_moving: None,
            last_node: NodeId::default(),
            replication: spec.replication,
            shards: shards.collect(),
            nodes,
            admission: AdmissionState {
                operators: self.admission.operators.clone(),
                ..spec.admission.clone()
            },
            ..self.clone()
        };
        check_bound(config.admission.is_within_bounds(), "admission")?;
        config.assert_invariants();
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Addresses, Command, GroupId, NodeState, TokenKey, apply};

    fn node_specs(ids: &[u64]) -> BTreeMap<NodeId, NodeSpec> {
        let address = |port| format!("127.0.0.1:{port}");
        let addresses = Addresses { client: address(1), peer: address(2), operations: address(3) };
        let node_spec = NodeSpec { addresses, zone: None, weight: 1 };
        ids.iter().map(|id| (NodeId(*id), node_spec.clone())).collect()
    }

    fn id(name: &str) -> ClusterId {
        ClusterId::parse(name).expect("valid")
    }

    fn restore_spec(nodes: &[u64], replication: u32) -> RestoreSpec {
        let nodes = node_specs(nodes);
        let admission = AdmissionState::default();
        RestoreSpec { cluster: id("new"), nodes, replication, admission, at_ms: 9 }
    }

    fn three_node_config() -> ClusterConfig {
        let mut state = None;
        let key = TokenKey { id: 7, seed: [7; 32], created_at_ms: 1, retired: false };
        let bootstrap = Command::Bootstrap {
            open_registration: false,
            cluster: id("old"),
            nodes: node_specs(&[1, 2, 3]),
            shards: 4,
            replication: 3,
            token_key: key,
            admission: AdmissionState::default(),
        };
        apply(&mut state, 1, "system", &bootstrap);
        let lost = Command::SetNodeState { node: NodeId(3), state: NodeState::Lost };
        apply(&mut state, 2, "anna", &lost);
        state.expect("bootstrapped")
    }

    #[test]
    fn restore_preserves_keys_and_settings_and_replaces_nodes() {
        let old = three_node_config();
        let spec = restore_spec(&[8], 3);
        let new = old.restored_as(&spec).expect("no error");
        assert_eq!((&new.keys, &new.settings), (&old.keys, &old.settings));
        assert_eq!((new.epoch, new.history_epoch), (old.epoch + 1, 1));
        assert_eq!((&new.voters[..], new.nodes.len()), (&[NodeId(8)][..], 1));
        for (group, shard) in &new.shards {
            assert_eq!(shard.slots, old.shards[group].slots, "no slot moves");
            assert_eq!(shard.replicas, [NodeId(8)]);
        }
        assert_eq!(spec.audit_record(&old).epoch, new.epoch);
        let second = new.restored_as(&RestoreSpec {
            cluster: id("newer"),
            nodes: node_specs(&[1, 2, 3]),
            ..spec
        });
        let second = second.expect("no error");
        assert_eq!(second.history_epoch, 2);
        assert_eq!(second.replicas(GroupId(1)).len(), 3);
    }

    #[test]
    fn restore_refuses_old_name_and_invalid_spec() {
        let old = three_node_config();
        let spec = restore_spec(&[1], 1);
        for invalid in [
            RestoreSpec { cluster: id("old"), ..spec.clone() },
            RestoreSpec { nodes: BTreeMap::new(), ..spec.clone() },
            RestoreSpec { replication: 0, ..spec.clone() },
        ] {
            assert!(matches!(old.restored_as(&invalid), Err(Refusal::OutOfBounds { .. })));
        }
        assert_eq!(old.restored_as(&spec), old.restored_as(&spec), "the result is deterministic");
    }
}
