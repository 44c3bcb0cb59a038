//! Starts the nodes of a run and lets them form a cluster, in one of the two ways that real nodes
//! do.
//!
//! In a *static* cluster, each config file lists all nodes. Otherwise the first node creates the
//! cluster (`synod init`) and the others join it.
//!
//! The difference matters when a node loses its tables. It then knows only the peers that are
//! recorded elsewhere on its disk, and accepts connections from no others.

use cluster_config::{Command, FeatureLevel, JoinToken};
use node::EmbeddedNode;
use node::identity::{keyless, sha256_fingerprint};

use super::placement::node_id;
use super::script::{Outcome, ensure};
use super::{STARTUP_TIMEOUT, World};
use crate::server::Server;

const JOIN_SECRET: &[u8] = b"join";

impl World {
    /// Returns once all nodes serve, and every shard has all its replicas.
    pub(super) fn form_cluster(&mut self) -> Outcome {
        if self.settings.forms_by_joins {
            self.create_cluster()?;
            (1..self.servers.len()).try_for_each(|node| self.join_cluster(node))?;
        } else {
            self.servers.iter_mut().for_each(Server::start);
        }
        let is_formed = |world: &Self| {
            world.servers.iter().all(Server::is_ready)
                && world.monitor.placement.config().is_some()
                // If the cluster forms by joins, also wait until every shard has all its replicas.
                // No fault may begin while a shard still depends on the first node alone.
                && (!world.settings.forms_by_joins || world.is_fully_placed())
        };
        ensure("all nodes serve", self.run_until(self.now + STARTUP_TIMEOUT, is_formed))
    }

    fn is_fully_placed(&self) -> bool {
        let config = self.cluster_config();
        let replicas = self.settings.replication;
        self.pending_placement_change().is_none()
            && config.groups().all(|group| config.replicas(group).len() >= replicas)
    }

    fn create_cluster(&mut self) -> Outcome {
        let token = JoinToken {
            secret: sha256_fingerprint(JOIN_SECRET),
            uses: cluster_config::JOIN_TOKEN_USES_MAX,
            expires_at_ms: node::Clock::expiry_after(
                &*self.servers[0].wall_clock,
                node::identity::JOIN_TOKEN_TTL,
            ),
            replaces: None,
            created_by: None,
        };
        keyless::init_cluster(&self.servers[0].config(), token).map_err(|_| "init succeeds")?;
        self.servers[0].start();
        self.wait_for("the first node serves", |world| {
            world.servers[0].is_ready() && world.monitor.placement.config().is_some()
        })
    }

    /// Adds the node with this index to the cluster in the way that `POST /v1/cluster/join` does,
    /// and starts the node.
    fn join_cluster(&mut self, index: usize) -> Outcome {
        let id = node_id(index);
        let config = self.servers[index].config();
        let admit = Command::Admit {
            secret: sha256_fingerprint(JOIN_SECRET),
            identity: EmbeddedNode::fingerprint(id),
            node: keyless::node_spec(&config).map_err(|_| "the node has addresses")?,
            max_level: FeatureLevel::MAX,
        };
        self.propose_until(
            "the node is admitted",
            |world| world.propose(&admit),
            |world| world.cluster_config().nodes.contains_key(&id),
        )?;
        keyless::join(&config, id, self.cluster_config()).map_err(|_| "the identity is saved")?;
        self.servers[index].start();
        Ok(())
    }
}
