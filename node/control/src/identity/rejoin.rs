//! Automatically rejoins a node under a new id when its journal is damaged at startup.
//!
//! The node has lost its votes and log, so it must never vote under its old id again. It still has
//! its key, so it authenticates as its old self, has the metadata group add a join token for its
//! replacement, and joins with that token. The old data is quarantined, not deleted. This happens
//! only once: a disk that fails again needs an operator.
//!
//! The steps, each of which is safe against a crash:
//!
//! ```text
//! 1. The metadata group stores the token. Nothing has changed locally.
//! 2. The token is saved in the data directory.
//! 3. The identity is quarantined. From here on, this disk cannot act as the old node.
//! 4. The journal and the tables are quarantined, and the search index is deleted.
//! 5. The new identity is written, and the token is deleted.
//! ```

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_config::{ClusterConfig, Command, NodeId, Outcome};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use raft::GroupId;
use runtime::clock::{Clock as _, SystemClock, SystemEntropy};
use runtime::config::Config;
use runtime::disk::{self, NodeStorage};
use shard::routing::peers::PeerClient;
use store::StoreError;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use transport::peer::{self, Lane, PeerError, PeerHandler, PeerTransport};

use super::{IdentityError, JOIN_TOKEN_TTL, JoinToken, KnownPeer, load_peer_identity};

/// The file that holds the join token while a rejoin is in progress.
pub(super) const TOKEN_FILE: &str = "returning.token";
/// How long to try to reach the metadata group's leader. This is longer than an election takes. If
/// the time runs out, the node tries again at its next start.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after trying every peer.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of node addresses in the token.
const TOKEN_ADDRESSES_MAX: usize = 8;

/// Why the node's storage could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory is unusable.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node's identity is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Opens the node's storage and returns it with the peers to contact first. If the journal is
/// damaged, first rejoins under a new id and updates `config` and the peers.
///
/// # Errors
/// If the storage cannot be opened. If the rejoin fails, the error is the original damage.
pub async fn open_or_rejoin(
    config: &mut Config,
    known_peers: Vec<KnownPeer>,
) -> Result<(NodeStorage, Vec<KnownPeer>), OpenError> {
    let damage = match disk::open(config) {
        Err(damage @ StoreError::Corrupt { .. }) if disk::is_journal_corrupt(config) => damage,
        opened => return Ok((opened?, known_peers)),
    };
    tracing::error!(%damage, "the journal is damaged; trying to rejoin the cluster under a new node id");
    if let Err(reason) = rejoin_as_new_node(config).await {
        tracing::error!(%reason, "cannot rejoin the cluster automatically");
        return Err(damage.into());
    }
    let known_peers = super::load_into_config(config)?;
    tracing::warn!(node = config.node, "rejoined the cluster under a new node id");
    Ok((disk::open(config)?, known_peers))
}

/// Completes a rejoin that was interrupted by the end of the process, if there is one.
///
/// # Errors
/// If the token cannot be read or the join fails.
pub async fn resume_rejoin(config: &Config) -> Result<(), IdentityError> {
    match load_token(&config.data)? {
        Some(token) => super::join(config, &token).await.map(drop),
        None => Ok(()),
    }
}

/// Returns the token of a rejoin in progress, if any.
pub(super) fn load_token(data: &Path) -> Result<Option<JoinToken>, IdentityError> {
    let path = data.join(TOKEN_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => JoinToken::parse(&text).map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(source) => Err(IdentityError::File { path, source }),
    }
}

/// Deletes the rejoin token, if there is one.
pub(super) fn remove_token(data: &Path) {
    if let Err(error) = fs::remove_file(data.join(TOKEN_FILE))
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove the used rejoin token");
    }
}

/// Obtains a replacement token, quarantines the old identity, and joins with the token.
async fn rejoin_as_new_node(config: &Config) -> Result<(), String> {
    let message = |error: &dyn std::fmt::Display| error.to_string();
    if config.is_static_cluster() {
        return Err(
            "the node id is set in the configuration file; get a token for a new node with \
             `synod node replace`"
                .into(),
        );
    }
    if let Some(quarantined) = disk::find_quarantined(&config.data, disk::JOURNAL_DIR) {
        return Err(format!(
            "this node has already rejoined once; check the disk, then remove `{}`",
            quarantined.display()
        ));
    }
    let cluster = disk::read_cluster_config(config).map_err(|error| message(&error))?;
    let cluster =
        cluster.ok_or("the tables contain no cluster config, so the peers are unknown")?;
    let token = request_replacement_token(config, &cluster).await?;
    super::write_private(&config.data.join(TOKEN_FILE), &token.reveal())
        .map_err(|error| message(&error))?;
    quarantine_if_present(&config.data, "identity").map_err(|error| message(&error))?;
    super::join(config, &token).await.map(drop).map_err(|error| message(&error))
}

/// Connects to the peers under the old identity and registers a join token for this node's
/// replacement.
async fn request_replacement_token(
    config: &Config,
    cluster: &ClusterConfig,
) -> Result<JoinToken, String> {
    let own_id = NodeId(config.node);
    let others: Vec<_> = cluster.nodes.iter().filter(|(node, _)| **node != own_id).collect();
    let ca = cluster
        .admission
        .ca
        .as_ref()
        .ok_or("the cluster has no CA key to issue certificates with")?;
    let addresses =
        others.iter().take(TOKEN_ADDRESSES_MAX).map(|(_, node)| node.addresses.client.clone());
    let token = JoinToken::generate(&ca.certificate, addresses.collect(), &SystemEntropy);
    let token = token.map_err(|error| error.to_string())?;
    let ttl = u64::try_from(JOIN_TOKEN_TTL.as_millis()).expect("a day fits");
    let command = Command::AddJoinToken(cluster_config::JoinToken {
        secret: token.fingerprint(),
        uses: 1,
        expires_at_ms: SystemClock.now().0 + ttl,
        replaces: Some(own_id),
        created_by: None,
    });
    let stop = CancellationToken::new();
    let _stop_guard = stop.clone().drop_guard();
    let transport = peer::Config {
        node: config.node,
        cluster: config.cluster.id.clone(),
        // Use an ephemeral port, so that peers do not find this node at its old address.
        listen: SocketAddr::new(config.listen.peer.ip(), 0),
        identity: load_peer_identity(&config.tls).map_err(|error| error.to_string())?,
        peers: others
            .iter()
            .map(|(node, info)| (node.0, vec![info.addresses.peer.clone()]))
            .collect(),
        // Configure no fallback addresses for peers whose names do not resolve. The join that
        // follows needs DNS anyway, so if DNS is down, it is better to fail now, before anything
        // has changed.
        fallbacks: Default::default(),
        // Skip the incarnation check, which detects a disk that was rolled back. A node with such a
        // disk must also be able to request its replacement.
        incarnation: None,
        heartbeat_interval: peer::Config::HEARTBEAT_INTERVAL,
        failure_timeout: peer::Config::FAILURE_TIMEOUT,
    };
    let transport = PeerTransport::serve(transport, Arc::new(RejectAllHandler), stop).await;
    let peers = PeerClient::default();
    peers.connect(
        Arc::new(transport.map_err(|error| error.to_string())?),
        config.storage.snapshot_bytes_per_s,
    );
    let others: Vec<u64> = others.into_iter().map(|(node, _)| node.0).collect();
    propose_via_peers(&peers, &others, &command).await.map(|()| token)
}

/// Forwards `command` to each peer in turn until the metadata group has applied it. Because of
/// these retries, the command may be applied more than once.
async fn propose_via_peers(
    peers: &PeerClient,
    others: &[u64],
    command: &Command,
) -> Result<(), String> {
    let command = proto::cluster::encode_cluster_command("system", command);
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    while Instant::now() < deadline {
        for other in others {
            let response = peers.forward(*other, GroupId::META, command.clone()).await;
            let outcome =
                response.ok().and_then(|o| proto::cluster::decode_cluster_outcome(&o).ok());
            match outcome {
                Some(Outcome::Accepted { .. } | Outcome::Unchanged { .. }) => return Ok(()),
                Some(Outcome::Refused(refusal)) => return Err(refusal.to_string()),
                None => {}
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err("cannot reach the metadata group's leader; restart the node to try again".to_owned())
}

/// Quarantines the old node's journal and tables and deletes its search index. Safe to repeat after
/// an interruption.
///
/// # Errors
/// If a directory cannot be renamed or removed.
pub(super) fn quarantine_old_data(data: &Path) -> Result<(), IdentityError> {
    quarantine_if_present(data, disk::JOURNAL_DIR)?;
    quarantine_if_present(data, disk::TABLES_DIR)?;
    // The search index records how far it has indexed the old tables, which are now quarantined.
    // Delete the index, so that it is rebuilt from the new tables.
    let index = data.join("search");
    match fs::remove_dir_all(&index) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(IdentityError::File { path: index, source })
        }
        _ => Ok(()),
    }
}

fn quarantine_if_present(data: &Path, name: &str) -> Result<(), IdentityError> {
    match disk::quarantine(data, name, SystemClock.now().0) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(IdentityError::File { path: data.join(name), source })
        }
        _ => Ok(()),
    }
}

/// A peer handler that rejects every request.
struct RejectAllHandler;

impl PeerHandler for RejectAllHandler {
    fn call(&self, _: u64, _: Lane, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err(shard::routing::peers::NOT_READY.to_owned()) })
    }

    fn bulk(
        &self,
        _: u64,
        _: Bytes,
        _: BoxStream<'static, Result<Bytes, PeerError>>,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err(shard::routing::peers::NOT_READY.to_owned()) })
    }
}
