//! Implements `synod init`: prepares a data directory, offline, to bootstrap a one-node cluster
//! that other nodes then join.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_config::{AdmissionState, CaKeyPair, NodeId, NodeSpec, OperatorClaim};
use runtime::clock::{Clock, Entropy};
use runtime::config::Config;
use runtime::disk;
use serde::{Deserialize, Serialize};
use store::disk::run_and_restore_ownership;
use transport::ca::{CertificateAuthority, NodeKey};

use super::{
    IdentityContents, IdentityError, IdentityPaths, JoinToken, NodeIdentity, addresses, backup_key,
    rejoin, sha256_fingerprint,
};

/// How long an operator claim is valid.
pub const CLAIM_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// The id of the node that creates a cluster.
pub const FIRST_NODE_ID: u64 = 1;

/// The metadata group's initial state, stored in a file until the cluster is bootstrapped. Contains
/// the CA's private key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BootstrapState {
    /// The number of shards to create.
    pub shards: u32,
    /// The number of voters per shard, once the cluster has that many nodes.
    pub replication: u32,
    /// This node's addresses, zone and weight.
    pub node: NodeSpec,
    /// The initial CA, join token, operator claim and backup key.
    pub admission: AdmissionState,
}

impl BootstrapState {
    /// Loads the bootstrap state. Returns `None` if this node did not create the cluster or has
    /// already bootstrapped it.
    ///
    /// # Errors
    /// If the file is unreadable or malformed.
    pub fn load(config: &Config) -> Result<Option<Self>, IdentityError> {
        let path = IdentityPaths::in_data_dir(&config.data).bootstrap;
        match std::fs::read(&path) {
            Ok(text) => match proto::json::from_slice(&text) {
                Ok(state) => Ok(Some(state)),
                Err(error) => Err(IdentityError::Malformed { path, problem: error.to_string() }),
            },
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::File { path, source }),
        }
    }

    /// Deletes the file with the bootstrap state. After the bootstrap, the file is no longer
    /// needed, because the metadata group holds the CA's key.
    pub fn remove(config: &Config) {
        let path = IdentityPaths::in_data_dir(&config.data).bootstrap;
        if let Err(error) = std::fs::remove_file(&path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "cannot remove the bootstrap file, which contains the CA's private key; \
                 delete it manually");
        }
    }
}

/// The result of [`init_cluster`]. The fields `join_token` and `claim` are secrets that are stored
/// nowhere else.
#[derive(Debug)]
pub struct NewCluster {
    /// The cluster's name.
    pub cluster: String,
    /// The address at which clients and operators reach the first node.
    pub client: String,
    /// The path of the CA certificate.
    pub ca_file: PathBuf,
    /// The token with which the other nodes join.
    pub join_token: JoinToken,
    /// A one-time secret that makes the user who presents it the first operator.
    pub claim: String,
    /// The file with the cluster's backup key, which the operator must copy to another place.
    pub backup_key: PathBuf,
}

/// Prepares the data directory of `config` to bootstrap a cluster, with one join token for
/// `join_uses` more nodes.
///
/// When run as root, the new files are handed over to the directory's owner, because the node may
/// run as another user.
///
/// # Errors
/// An [`IdentityError`]. The identity is written completely or not at all.
pub fn init_cluster(
    config: &Config,
    join_uses: u32,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<NewCluster, IdentityError> {
    run_and_restore_ownership(&config.data, || {
        init_cluster_with_key(config, join_uses, None, clock, entropy)
    })
}

/// Like [`init_cluster`], but if `key_file` is given, the cluster uses the backup key in that file,
/// and no new key file is written.
///
/// # Errors
/// As for [`init_cluster`], or if `key_file` cannot be used.
pub fn init_cluster_with_key(
    config: &Config,
    join_uses: u32,
    key_file: Option<&Path>,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<NewCluster, IdentityError> {
    let data = &config.data;
    check_uninitialized(config)?;
    let cluster = config.cluster.id.clone();
    let node = addresses::for_new_node(config, None)?;
    let (ca, issued) = CertificateAuthority::create(&cluster)?;
    let key = NodeKey::generate()?;
    let names = addresses::certificate_names(config, &node.addresses.client, None);
    let certified = ca.certify_node(
        &cluster,
        FIRST_NODE_ID,
        &key.public_key(),
        &names,
        super::initial_validity(clock.now().0),
    )?;
    let client = node.addresses.client.clone();
    let join_token = JoinToken::generate(ca.certificate_pem(), vec![client.clone()], entropy)?;
    let claim = generate_claim_secret(entropy);
    let token = cluster_config::JoinToken {
        secret: sha256_fingerprint(&join_token.secret),
        uses: join_uses.clamp(1, cluster_config::JOIN_TOKEN_USES_MAX),
        expires_at_ms: clock.expiry_after(super::JOIN_TOKEN_TTL),
        replaces: None::<NodeId>,
        created_by: None,
    };
    let backup = match key_file {
        Some(path) => backup_key::read(path)?,
        None => backup_key::for_new_cluster(config, entropy)?,
    };
    let admission = AdmissionState {
        ca: Some(CaKeyPair {
            certificate: issued.certificate_pem.clone(),
            key: issued.key_pem,
            cross: None,
        }),
        join_tokens: vec![token],
        claims: vec![OperatorClaim {
            secret: sha256_fingerprint(claim.as_bytes()),
            expires_at_ms: clock.expiry_after(CLAIM_TTL),
            created_by: None,
        }],
        backup_key: Some(backup.clone()),
        ..AdmissionState::default()
    };
    let shards = config.cluster.shard_count();
    let replication = config.cluster.replication;
    let state = BootstrapState { shards, replication, node, admission };
    let state = serde_json::to_string(&state).expect("plain fields always serialize");
    super::create_private_dir(data)
        .map_err(|source| IdentityError::File { path: data.clone(), source })?;
    if key_file.is_none() {
        backup_key::export(config, &backup)?;
    }
    let contents = IdentityContents {
        identity: &NodeIdentity::new(&cluster, FIRST_NODE_ID, Vec::new()),
        key: &key,
        ca_pem: &issued.certificate_pem,
        client_pem: &certified.client_pem,
        peer_pem: &certified.peer_pem,
        bootstrap: Some(state),
    };
    contents.persist(data)?;
    let ca = IdentityPaths::in_data_dir(data).ca;
    let backup_key = key_file.map_or_else(|| config.backup.key_file(data), Path::to_owned);
    Ok(NewCluster { cluster, client, ca_file: ca, join_token, claim, backup_key })
}

/// Fails if the node belongs to a cluster or once did.
fn check_uninitialized(config: &Config) -> Result<(), IdentityError> {
    let data = &config.data;
    if config.is_static_cluster() {
        return Err(IdentityError::StaticCluster);
    }
    if let Some(NodeIdentity { node, cluster, .. }) = NodeIdentity::load(data)? {
        return Err(IdentityError::AlreadyInitialized { data: data.clone(), node, cluster });
    }
    let leftover =
        [rejoin::TOKEN_FILE, disk::JOURNAL_DIR, disk::TABLES_DIR].map(|name| data.join(name));
    leftover
        .into_iter()
        .find(|path| path.exists())
        .map_or(Ok(()), |leftover| Err(IdentityError::LeftoverData(leftover)))
}

/// Generates a claim secret, which an operator will paste. The `sc1.` prefix keeps shells and
/// argument parsers from mistaking the secret for a command-line option.
pub fn generate_claim_secret(entropy: &dyn Entropy) -> String {
    let mut bytes = [0; 32];
    entropy.fill(&mut bytes);
    format!("sc1.{}", URL_SAFE_NO_PAD.encode(bytes))
}
