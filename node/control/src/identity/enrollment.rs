//! Implements `synod start --join TOKEN`: a new node asks the cluster to admit it with a key that
//! it generated itself.
//!
//! The key is persisted before the first request, and the cluster identifies a node by its key. A
//! request whose response was lost can therefore be repeated with the same result.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use api_types::cluster::{JoinPeer, JoinRequest, JoinResponse};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use runtime::config::Config;
use runtime::upgrade::SupportedLevels;
use tokio::time::{Instant, sleep};
use transport::ClientTls;
use transport::ca::NodeKey;
use transport::http::{Client, Method};

use super::{
    IdentityContents, IdentityError, JoinToken, KnownPeer, NodeIdentity, addresses,
    create_private_dir, load_node_key, rejoin, write_private,
};

/// How long to keep trying: longer than an election, but short enough for an operator to wait.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after trying every address in the token.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The result of [`join`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinOutcome {
    /// The node has just joined.
    Joined {
        /// The node's id.
        node: u64,
        /// The cluster's name.
        cluster: String,
    },
    /// The node was already a member, so the token was not used.
    AlreadyMember {
        /// The node's id.
        node: u64,
        /// The cluster's name.
        cluster: String,
    },
}

/// Joins the node of `config` to the cluster that issued `token`, and stores its new identity.
///
/// # Errors
/// An [`IdentityError`]. After [`IdentityError::Unreachable`] it is safe to retry.
pub async fn join(config: &Config, token: &JoinToken) -> Result<JoinOutcome, IdentityError> {
    if config.is_static_cluster() {
        return Err(IdentityError::StaticCluster);
    }
    let data = &config.data;
    if let Some(NodeIdentity { node, cluster, .. }) = NodeIdentity::load(data)? {
        rejoin::remove_token(data);
        return Ok(JoinOutcome::AlreadyMember { node, cluster });
    }
    create_private_dir(data)
        .map_err(|source| IdentityError::File { path: data.clone(), source })?;
    let key = load_or_generate_key(&data.join("joining.key"))?;
    let (token, response) = match rejoin::load_token(data)? {
        Some(rejoin_token) => {
            rejoin::quarantine_old_data(data)?;
            match request_admission(config, &rejoin_token, &key).await {
                // The cluster refused the token that was stored by an unfinished rejoin, because
                // that token has expired. Try `token`, which the caller passed, instead. This may
                // fail too: if `token` is still the one with which the node first joined, it has
                // probably expired as well.
                Err(IdentityError::Refused(_)) => {
                    (token.clone(), request_admission(config, token, &key).await?)
                }
                result => (rejoin_token, result?),
            }
        }
        None => (token.clone(), request_admission(config, token, &key).await?),
    };
    let JoinResponse { node, cluster, client_certificate, peer_certificate, peers } = response;
    let peers =
        peers.into_iter().map(|JoinPeer { node, address }| KnownPeer { node, address }).collect();
    let contents = IdentityContents {
        identity: &NodeIdentity::new(&cluster, node, peers),
        key: &key,
        ca_pem: &token.ca_pem(),
        client_pem: &client_certificate,
        peer_pem: &peer_certificate,
        bootstrap: None,
    };
    contents.persist(data)?;
    rejoin::remove_token(data);
    // The key is now stored in the identity directory, so remove the temporary copy. A copy that is
    // left behind does no harm, so ignore any error.
    let _ = std::fs::remove_file(data.join("joining.key"));
    Ok(JoinOutcome::Joined { node, cluster })
}

/// Loads the key from an earlier attempt, or generates and persists a new one.
fn load_or_generate_key(path: &Path) -> Result<NodeKey, IdentityError> {
    if path.exists() {
        return load_node_key(path);
    }
    let key = NodeKey::generate()?;
    write_private(path, &key.to_pem())?;
    Ok(key)
}

/// Sends the join request to each address in the token in turn. Stops when the cluster admits or
/// refuses this node, or when [`JOIN_TIMEOUT`] has passed.
async fn request_admission(
    config: &Config,
    token: &JoinToken,
    key: &NodeKey,
) -> Result<JoinResponse, IdentityError> {
    let tls = ClientTls::from_ca_pem(token.ca_pem().as_bytes())
        .map_err(|_| IdentityError::InvalidToken("its CA certificate is invalid"))?;
    let http = Client::new(tls);
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut last_error = "no address was tried".to_owned();
    loop {
        for address in &token.addresses {
            let resolved = tokio::net::lookup_host(address.as_str()).await;
            let addresses: Vec<SocketAddr> = match resolved {
                Ok(resolved) => resolved.collect(),
                Err(error) => {
                    last_error = format!("{address}: {error}");
                    continue;
                }
            };
            for address in addresses {
                match send_join_request(&http, address, config, token, key).await? {
                    Ok(response) => return Ok(response),
                    Err(reason) => last_error = format!("{address}: {reason}"),
                }
            }
        }
        if Instant::now() + RETRY_INTERVAL >= deadline {
            return Err(IdentityError::Unreachable(last_error));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Sends one join request. An error in the outer `Result` is permanent. An error in the inner
/// `Result` is temporary, so the caller should retry.
async fn send_join_request(
    http: &Client,
    address: SocketAddr,
    config: &Config,
    token: &JoinToken,
    key: &NodeKey,
) -> Result<Result<JoinResponse, String>, IdentityError> {
    let node = addresses::for_new_node(config, Some(address))?;
    let request = JoinRequest {
        secret: STANDARD.encode(token.secret),
        public_key: STANDARD.encode(key.public_key().as_bytes()),
        names: addresses::certificate_names(config, &node.addresses.client, Some(address)),
        node,
        max_level: SupportedLevels::local().max,
    };
    let body = Bytes::from(serde_json::to_vec(&request).expect("plain fields always serialize"));
    let response = http.request(Method::POST, address, "/v1/cluster/join", None, Some(body)).await;
    let response = match response {
        Ok(response) => response,
        Err(error) => return Ok(Err(error.to_string())),
    };
    let detail = || {
        let problem: serde_json::Value =
            proto::json::from_slice(&response.body).unwrap_or_default();
        problem["detail"].as_str().unwrap_or("no reason given").to_owned()
    };
    match response.status {
        200 | 201 => match proto::json::from_slice(&response.body) {
            Ok(admitted) => Ok(Ok(admitted)),
            Err(error) => Ok(Err(format!("malformed response: {error}"))),
        },
        429 | 500.. => Ok(Err(detail())),
        _ => Err(IdentityError::Refused(detail())),
    }
}
