//! Starts the metadata group (group 0) on this node, and bootstraps the cluster if it is new.
//!
//! Every bootstrap node runs the same steps. The first leader of group 0 proposes the bootstrap
//! command, and a second such proposal is refused. A node that joins an existing cluster bootstraps
//! nothing: it waits until the leader of group 0 has sent it the cluster state.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_config::{
    AdmissionState, CaKeyPair, ClusterConfig, ClusterId, Command, Fingerprint, NodeSpec,
    OperatorClaim, Outcome, Refusal, TokenKey, UnsupportedLevel,
};
use futures::future::join_all;
use raft::{FatalError, GroupId, NodeId, Raft, StartMode};
use runtime::clock::{Clock, Entropy};
use runtime::config::Config;
use shard::meta::MetaClient;
use shard::meta::config_watch::ClusterConfigWatch;
use shard::meta::state_machine::MetaStateMachine;
use shard::routing::peers::PeerClient;
use store::tables::Tables;

use crate::identity::{self, IdentityError, bootstrap_node};

/// Delay between attempts in the loops of this module.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A node with an empty disk retries its startup check until it may start. It logs why it is
/// waiting once per this many attempts.
const ATTEMPTS_PER_LOG_LINE: u32 = 50;

/// Why the metadata group could not start on this node.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The configuration is invalid, for this reason.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file.
        path: String,
        /// Why it cannot be read.
        source: std::io::Error,
    },
    /// The node's identity is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A Raft group cannot be started.
    #[error(transparent)]
    Raft(#[from] raft::Error),
    /// Stored state is unusable.
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

/// The result of [`start_meta_group`].
pub struct MetaGroupStart {
    /// The cluster config at startup.
    pub cluster: Arc<ClusterConfig>,
    /// Watches the cluster config.
    pub configured: ClusterConfigWatch,
    /// Whether this process took part in bootstrapping the cluster.
    pub bootstrapped: bool,
}

/// The parts of a node that [`start_meta_group`] uses.
pub struct MetaGroupDeps<'a> {
    /// The Raft groups on this node.
    pub raft: &'a Raft,
    /// The RPC client for the other nodes.
    pub peers: &'a PeerClient,
    /// The tables that hold the group's state.
    pub tables: Arc<dyn Tables>,
    /// The wall clock, for bootstrapping a cluster.
    pub clock: &'a dyn Clock,
    /// The source of randomness, for bootstrapping a cluster.
    pub entropy: &'a dyn Entropy,
}

/// Starts group 0 and returns the cluster config once this node has it. `unsupported` is set if
/// this build turns out to be too old for the cluster's feature level.
pub async fn start_meta_group(
    config: &Config,
    deps: MetaGroupDeps<'_>,
    unsupported: Arc<OnceLock<UnsupportedLevel>>,
    identity: Fingerprint,
) -> Result<MetaGroupStart, BootError> {
    let MetaGroupDeps { raft, peers, tables, clock, entropy } = deps;
    let (machine, mut configured) = MetaStateMachine::open(tables, unsupported)?;
    if config.is_static_cluster() && !raft.has_log_history(GroupId::META) {
        let others = config.cluster.nodes.iter().map(|member| member.id);
        let others = others.filter(|node| *node != config.node).collect();
        EmptyDiskCheck { node: NodeId(config.node), identity, others, peers }
            .wait_until_safe()
            .await?;
    }
    let existing = configured.borrow().is_some();
    let (start_mode, bootstrap) = plan_start(config, existing, clock, entropy)?;
    let preferred = preferred_leader(configured.borrow().as_deref(), &start_mode, config.node);
    let group = raft.start(GroupId::META, Box::new(machine), start_mode, preferred).await?;
    loop {
        let existing = configured.borrow_and_update().clone();
        if let Some(cluster) = existing {
            identity::BootstrapState::remove(config);
            return Ok(MetaGroupStart { cluster, configured, bootstrapped: bootstrap.is_some() });
        }
        if let Some(bootstrap) = bootstrap.as_ref().filter(|_| group.status().is_leader) {
            let command = proto::cluster::encode_cluster_command("system", bootstrap);
            if let Err(error) = group.propose(command).await {
                tracing::info!(%error, "bootstrap proposal failed, retrying");
            }
        }
        // Wait for the config, but wake up regularly to check whether this node has become the
        // leader.
        let _ = tokio::time::timeout(RETRY_INTERVAL, configured.changed()).await;
    }
}

/// The startup check of a bootstrap node whose group 0 log is empty.
///
/// Either the cluster is new, or the node has lost its disk. A voter that has forgotten its votes
/// and entries could cause the loss of acknowledged writes, so the node does not start the group
/// until it knows which case applies.
struct EmptyDiskCheck<'a> {
    node: NodeId,
    identity: Fingerprint,
    others: Vec<u64>,
    peers: &'a PeerClient,
}

impl EmptyDiskCheck<'_> {
    /// Waits until it is safe to start with an empty disk. That is the case once it is certain that
    /// no cluster exists yet, or once the existing cluster has accepted this disk's key as the key
    /// of this node.
    ///
    /// # Errors
    /// If the cluster has already registered the key of another disk for this node.
    async fn wait_until_safe(self) -> Result<(), BootError> {
        for attempt in 0u32.. {
            let queries = self.others.iter().map(|node| self.peers.query_bootstrapped(*node));
            let responses = join_all(queries).await;
            let bootstrapped = is_bootstrapped(&responses);
            if bootstrapped == Some(false)
                || bootstrapped == Some(true) && self.try_register_identity().await?
            {
                return Ok(());
            }
            if attempt.is_multiple_of(ATTEMPTS_PER_LOG_LINE) {
                self.log_wait_reason(bootstrapped, &responses);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        unreachable!("the loop only ends by returning")
    }

    fn log_wait_reason(&self, bootstrapped: Option<bool>, responses: &[Option<bool>]) {
        if bootstrapped.is_some() {
            tracing::info!(
                "the cluster already exists: waiting for its leader to accept this node's key"
            );
            return;
        }
        let others = self.others.iter().zip(responses);
        let unresponsive: Vec<_> = others
            .filter(|(_, response)| response.is_none())
            .map(|(id, _)| id.to_string())
            .collect();
        tracing::info!(
            unresponsive = %unresponsive.join(", "),
            "waiting for all nodes in cluster.nodes to respond before bootstrapping: this \
             disk is empty, and an unresponsive node may belong to an existing cluster"
        );
    }

    /// Registers this disk's key with the cluster through the other bootstrap nodes. Returns
    /// `false` if no leader accepted it.
    async fn try_register_identity(&self) -> Result<bool, BootError> {
        let command = Command::RegisterIdentity { node: self.node, identity: self.identity };
        let command = proto::cluster::encode_cluster_command("system", &command);
        for other in &self.others {
            let response = self.peers.forward(*other, GroupId::META, command.clone()).await;
            let outcome =
                response.ok().and_then(|o| proto::cluster::decode_cluster_outcome(&o).ok());
            match outcome {
                Some(Outcome::Accepted { .. } | Outcome::Unchanged { .. }) => return Ok(true),
                Some(Outcome::Refused(refusal @ Refusal::IdentityMismatch(_))) => {
                    return Err(IdentityError::Refused(refusal.to_string()).into());
                }
                Some(Outcome::Refused(_)) | None => {}
            }
        }
        Ok(false)
    }
}

/// Returns whether a cluster exists, or `None` if that is unknown.
///
/// `responses` has one element for each other bootstrap node: whether that node has cluster state,
/// or `None` if it did not respond.
///
/// The result is `false` only if all nodes have responded. The nodes that responded without state
/// may have lost their disks too, and any node that has not responded could be the one that still
/// has the cluster's state.
fn is_bootstrapped(responses: &[Option<bool>]) -> Option<bool> {
    if responses.contains(&Some(true)) {
        return Some(true);
    }
    (!responses.contains(&None)).then_some(false)
}

/// Registers this node's key with the cluster, unless it is registered already. Retries until it
/// succeeds.
///
/// # Errors
/// If the cluster knows the node by another key, has removed it or refuses the registration.
pub async fn register_identity(
    meta: &MetaClient,
    node: NodeId,
    identity: Fingerprint,
) -> Result<(), BootError> {
    loop {
        let config = meta.config();
        match config.nodes.get(&node).map(|known| known.identity) {
            Some(Some(known)) if known == identity => return Ok(()),
            Some(Some(_)) => {
                return Err(
                    IdentityError::Refused(Refusal::IdentityMismatch(node).to_string()).into()
                );
            }
            None if config.is_removed(node) => {
                return Err(IdentityError::Refused(Refusal::NoSuchNode(node).to_string()).into());
            }
            // The local copy of the cluster config does not list this node, because the copy is
            // from before the node joined. Wait for a newer one.
            None => {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            Some(None) => {}
        }
        let command = Command::RegisterIdentity { node, identity };
        match meta.propose("system", &command).await {
            Ok(Outcome::Refused(refusal)) => {
                return Err(IdentityError::Refused(refusal.to_string()).into());
            }
            Ok(_) => return Ok(()),
            Err(error) => {
                tracing::info!(%error, "cannot register this node's key with the cluster, retrying")
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the preferred leader of group 0, which is the first voter in the cluster config. If
/// there is no config yet, it is the first bootstrap node, or else this node.
fn preferred_leader(
    configured: Option<&ClusterConfig>,
    start_mode: &StartMode,
    node: u64,
) -> NodeId {
    let configured = configured.and_then(|config| config.voters.first());
    let first = match start_mode {
        StartMode::Bootstrap(voters) => voters.first(),
        StartMode::Join | StartMode::Split | StartMode::Snapshot => None,
    };
    configured.or(first).copied().unwrap_or(NodeId(node))
}

/// Returns the mode in which to start group 0 on this node, and the bootstrap command. The node
/// proposes that command if it becomes the leader while there is no cluster yet.
fn plan_start(
    config: &Config,
    has_config: bool,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<(StartMode, Option<Command>), BootError> {
    if config.is_static_cluster() {
        let nodes: BTreeMap<_, _> = config.cluster.nodes.iter().map(bootstrap_node).collect();
        let voters = nodes.keys().copied().collect();
        if has_config {
            return Ok((StartMode::Bootstrap(voters), None));
        }
        let shards = config.cluster.shard_count();
        let replication = config.cluster.replication;
        let admission = initial_admission(config, clock, entropy)?;
        let bootstrap = bootstrap_command(
            config,
            InitialLayout { nodes, shards, replication, admission },
            clock,
            entropy,
        )?;
        return Ok((StartMode::Bootstrap(voters), Some(bootstrap)));
    }
    let Some(params) = identity::BootstrapState::load(config)? else {
        return Ok((StartMode::Join, None));
    };
    let identity::BootstrapState { shards, replication, node, admission } = params;
    let first = NodeId(config.node);
    let layout =
        InitialLayout { nodes: BTreeMap::from([(first, node)]), shards, replication, admission };
    let bootstrap = bootstrap_command(config, layout, clock, entropy)?;
    Ok((StartMode::Bootstrap([first].into()), Some(bootstrap)))
}

/// Returns the initial admission settings of a cluster whose nodes are listed in config files.
fn initial_admission(
    config: &Config,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<AdmissionState, BootError> {
    let claims = config.cluster.claim.iter().map(|secret| OperatorClaim {
        secret: Fingerprint::try_from(secret.clone())
            .expect("validated when the config was loaded"),
        expires_at_ms: clock.expiry_after(identity::CLAIM_TTL),
        created_by: None,
    });
    let backup_key = Some(identity::backup_key::for_new_cluster(config, entropy)?);
    Ok(AdmissionState {
        ca: load_ca_key(config)?,
        claims: claims.collect(),
        backup_key,
        ..AdmissionState::default()
    })
}

/// Loads the CA certificate and key, or returns `None` if `tls.ca_key_file` is not set.
pub fn load_ca_key(config: &Config) -> Result<Option<CaKeyPair>, BootError> {
    let read = |path: &Path| {
        let path = path.display().to_string();
        std::fs::read_to_string(&path).map_err(|source| BootError::File { path, source })
    };
    let Some(key) = &config.tls.ca_key_file else { return Ok(None) };
    let certificate = read(&config.tls.ca_file)?;
    Ok(Some(CaKeyPair { certificate, key: read(key)?, cross: None }))
}

/// The nodes and shards with which a new cluster starts.
struct InitialLayout {
    nodes: BTreeMap<NodeId, NodeSpec>,
    shards: u32,
    replication: u32,
    admission: AdmissionState,
}

fn bootstrap_command(
    config: &Config,
    layout: InitialLayout,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<Command, BootError> {
    let InitialLayout { nodes, shards, replication, admission } = layout;
    let mut seed = [0; 32];
    entropy.fill(&mut seed);
    let created_at_ms = clock.now().0;
    let cluster = ClusterId::parse(&config.cluster.id)
        .map_err(|error| BootError::Config(format!("cluster.id: {error}")))?;
    let token_key = TokenKey { id: entropy.next_u64(), seed, created_at_ms, retired: false };
    let open_registration = config.cluster.open_registration;
    Ok(Command::Bootstrap {
        cluster,
        nodes,
        shards,
        replication,
        token_key,
        admission,
        open_registration,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_nodes_do_not_bootstrap_while_a_peer_is_unresponsive() {
        const EMPTY: Option<bool> = Some(false);
        const HAS_STATE: Option<bool> = Some(true);
        const NO_RESPONSE: Option<bool> = None;
        let cases: [(&[Option<bool>], Option<bool>); 7] = [
            (&[], Some(false)),
            (&[EMPTY, EMPTY], Some(false)),
            // The result is unknown. Together, this node and the one that does not respond are a
            // majority of the three. They may have bootstrapped a cluster, after which this node
            // lost its disk.
            (&[NO_RESPONSE, EMPTY], None),
            (&[NO_RESPONSE, NO_RESPONSE], None),
            // The result is unknown here too. Three of the five nodes may have bootstrapped a
            // cluster: the node that does not respond, and two nodes that have lost their disks
            // since.
            (&[NO_RESPONSE, EMPTY, EMPTY, EMPTY], None),
            (&[EMPTY, HAS_STATE], Some(true)),
            (&[NO_RESPONSE, HAS_STATE], Some(true)),
        ];
        for (others, bootstrapped) in cases {
            assert_eq!(is_bootstrapped(others), bootstrapped, "{others:?}");
        }
    }
}
