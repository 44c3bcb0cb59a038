//! Admin endpoints that admit new nodes and operators. A node joins with a join token, and an
//! operator registers with a claim (a single-use secret). Existing operators create both kinds of
//! secret.

use std::sync::Arc;
use std::time::Duration;

use api::extract::{ApiJson, ApiQuery, PathParam, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{
    AdmissionSecret, AdmissionSecretList, ClaimRequest, ClaimResponse, ClaimSecret,
    CreateJoinTokenRequest, DryRunQuery, JoinPeer, JoinRequest, JoinResponse, JoinTokenResponse,
};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_config::{
    CaKeyPair, ClusterConfig, Command, Fingerprint, NodeId, NodeState, OperatorClaim, Refusal,
};
use control::identity::{
    CLAIM_TTL, JOIN_TOKEN_TTL, JoinToken, generate_claim_secret, initial_validity,
    sha256_fingerprint,
};
use proto::{Problem, ProblemCode};
use transport::ca::{CertificateAuthority, PublicKey, Validity};

use super::placement::latest_config;
use super::{AdminState, Operator};

/// Longest lifetime of a join token.
const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Most host names that a node may request for its certificate.
const HOST_NAMES_MAX: usize = 8;
/// Suffix of the names by which peers identify each other. Client-facing certificates must never
/// contain such a name.
const PEER_NAME_SUFFIX: &str = ".synod";

/// Join a node
///
/// Admits a node that presents a join token, and returns its id and certificates.
#[utoipa::path(
    post, path = "/v1/cluster/join",
    operation_id = "joinCluster",
    request_body = JoinRequest,
    responses((status = 201, description = "Created", body = JoinResponse)),
    security(()),
)]
pub(super) async fn join(
    State(admin): State<Arc<AdminState>>,
    ApiJson(request): ApiJson<JoinRequest>,
) -> Result<(StatusCode, Json<JoinResponse>), ApiError> {
    let secret =
        STANDARD.decode(&request.secret).map_err(|_| invalid_field("secret", "must be base64"))?;
    let key = STANDARD.decode(&request.public_key);
    let key = key.map_err(|_| invalid_field("publicKey", "must be base64"))?;
    let key = PublicKey::from_bytes(&key).map_err(|error| invalid_field("publicKey", error))?;
    let identity = sha256_fingerprint(key.as_bytes());
    if request.names.len() > HOST_NAMES_MAX
        || request.names.iter().any(|name| name.ends_with(PEER_NAME_SUFFIX))
    {
        let problem = format!(
            "must have at most {HOST_NAMES_MAX} entries, none ending in `{PEER_NAME_SUFFIX}`"
        );
        return Err(invalid_field("names", problem).into());
    }
    let is_known = |config: &ClusterConfig| {
        let presented = sha256_fingerprint(&secret);
        is_joining(config, identity)
            || config.admission.join_tokens.iter().any(|token| token.secret == presented)
    };
    admin.require_known_secret(is_known, &Refusal::NoSuchJoinToken).await?;
    if !is_joining(&admin.meta.config(), identity) {
        let secret = sha256_fingerprint(&secret);
        let node = request.node;
        check_replaced_node_exists(&admin.meta.config(), secret)?;
        check_address_is_free(&admin.meta.config(), secret, &node.addresses.peer)?;
        let command = Command::Admit { secret, identity, node, max_level: request.max_level };
        admin.execute("join token", &command).await?;
    }
    let config = admin.meta.config();
    let node = config.node_by_identity(identity).expect("the admission was applied on this node");
    let validity = initial_validity(admin.api.clock.now().0);
    let certified = issue_certificates(&config, node, &key, &request.names, validity)?;
    let peers = config.nodes.iter().filter(|(id, _)| **id != node);
    let peers =
        peers.map(|(id, node)| JoinPeer { node: id.0, address: node.addresses.peer.clone() });
    let response = JoinResponse {
        node: node.0,
        cluster: config.cluster.to_string(),
        client_certificate: certified.client_pem,
        peer_certificate: certified.peer_pem,
        peers: peers.collect(),
    };
    Ok((StatusCode::CREATED, Json(response)))
}

/// Returns whether the node with this key was admitted but has not reported ready yet.
///
/// Such a node may repeat its join request without a valid token, and is then recognized by its
/// public key. This is needed because the first request may have consumed the single-use token, and
/// the response may then have been lost.
///
/// A node that is ready may no longer do this. It presents its public key on every connection, so
/// knowing that key proves nothing.
fn is_joining(config: &ClusterConfig, identity: Fingerprint) -> bool {
    let node = config.node_by_identity(identity).and_then(|node| config.nodes.get(&node));
    node.is_some_and(|node| node.state == NodeState::Joining)
}

/// Rejects a join token that was created to replace a node, if that node has since been removed.
///
/// The error explains the situation in full, because the joining node knows nothing about the node
/// that it was to replace.
fn check_replaced_node_exists(config: &ClusterConfig, secret: Fingerprint) -> Result<(), Problem> {
    let token = config.admission.join_tokens.iter().find(|token| token.secret == secret);
    match token.and_then(|token| token.replaces) {
        Some(old) if !config.nodes.contains_key(&old) => {
            let detail = format!(
                "the join token replaces node {old}, which is no longer in the cluster; \
                 create a new token with `synod node join-token`"
            );
            Err(Problem::new(ProblemCode::ClusterRefused, detail))
        }
        _ => Ok(()),
    }
}

/// Rejects a joining node that has the peer address of an existing member, unless it replaces that
/// member.
///
/// Most likely the joining node is the member's machine, which has lost its disk. If it were
/// admitted as an additional node, the machine would appear to work, although the groups would
/// still lack the old member's votes.
fn check_address_is_free(
    config: &ClusterConfig,
    secret: Fingerprint,
    address: &str,
) -> Result<(), Problem> {
    let token = config.admission.join_tokens.iter().find(|token| token.secret == secret);
    let replaced = token.and_then(|token| token.replaces);
    let mut staying = config
        .nodes
        .iter()
        .filter(|(id, node)| Some(**id) != replaced && node.state != NodeState::Leaving);
    let Some((id, _)) = staying.find(|(_, node)| node.addresses.peer == address) else {
        return Ok(());
    };
    let detail = format!(
        "node {id} already has the peer address {address}. If its disk is lost, run \
         `synod node replace {id}` and join with the token that it prints; otherwise correct \
         `advertise.peer`"
    );
    Err(Problem::new(ProblemCode::ClusterRefused, detail))
}

fn issue_certificates(
    config: &ClusterConfig,
    node: NodeId,
    key: &PublicKey,
    names: &[String],
    validity: Validity,
) -> Result<transport::ca::NodeCertificates, Problem> {
    let cluster = config.cluster.as_str();
    let ca_key = current_ca(config)?;
    let ca = CertificateAuthority::from_pem(cluster, &ca_key.certificate, &ca_key.key);
    let ca = ca.map_err(|error| {
        tracing::error!(%error, "cannot load the cluster's CA");
        Problem::from_code(ProblemCode::Internal)
    })?;
    let mut certified = ca
        .certify_node(cluster, node.0, key, names, validity)
        .map_err(|error| invalid_field("names", error))?;
    certified.client_pem.push_str(ca_key.cross.as_deref().unwrap_or_default());
    Ok(certified)
}

fn current_ca(config: &ClusterConfig) -> Result<&CaKeyPair, Problem> {
    config.admission.ca.as_ref().ok_or_else(|| super::outcomes::refusal_problem(&Refusal::NoCaKey))
}

/// Become an operator
///
/// Exchanges a single-use claim secret for operator rights.
#[utoipa::path(
    post, path = "/v1/cluster/claim",
    operation_id = "claimOperator",
    request_body = ClaimRequest,
    responses((status = 201, description = "Created", body = ClaimResponse)),
    security(()),
)]
pub(super) async fn claim(
    State(admin): State<Arc<AdminState>>,
    ApiJson(request): ApiJson<ClaimRequest>,
) -> Result<(StatusCode, Json<ClaimResponse>), ApiError> {
    let ClaimRequest { secret, name, token } = request;
    if token.len() < TOKEN_BYTES_MIN {
        return Err(invalid_field(
            "token",
            format!("must be at least {TOKEN_BYTES_MIN} characters"),
        )
        .into());
    }
    let secret = sha256_fingerprint(secret.as_bytes());
    let token_hash = sha256_fingerprint(token.as_bytes());
    let is_known = |config: &ClusterConfig| {
        config.admission.operator(token_hash).is_some()
            || config.admission.claims.iter().any(|claim| claim.secret == secret)
    };
    admin.require_known_secret(is_known, &Refusal::NoSuchClaim).await?;
    let command = Command::RedeemClaim { secret, name: name.clone(), token: token_hash };
    admin.execute("claim", &command).await?;
    Ok((StatusCode::CREATED, Json(ClaimResponse { name })))
}

/// The minimum length of an operator's token. It is the length of 32 random bytes in base64, which
/// is too long to guess.
const TOKEN_BYTES_MIN: usize = 43;

/// Create a join token
///
/// Creates a join token. With `dryRun`, only checks that this is possible.
#[utoipa::path(
    post, path = "/v1/cluster/join-tokens",
    operation_id = "createJoinToken",
    request_body = CreateJoinTokenRequest,
    responses((status = 201, description = "Created", body = JoinTokenResponse)),
)]
pub(super) async fn create_join_token(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(request): ApiJson<CreateJoinTokenRequest>,
) -> Result<(StatusCode, Json<JoinTokenResponse>), ApiError> {
    let uses = request.uses.unwrap_or(1);
    let ttl = request.ttl_seconds.map_or(JOIN_TOKEN_TTL, Duration::from_secs);
    if ttl > TTL_MAX {
        return Err(invalid_field("ttlSeconds", "must be at most 30 days").into());
    }
    let replaces = request.replaces.map(NodeId);
    let dry_run = request.dry_run;
    let config = latest_config(&admin).await?;
    let ca = &current_ca(&config)?.certificate;
    let token = JoinToken::generate(ca, join_addresses(&admin, &config), &*admin.api.entropy);
    let token = token.map_err(|error| {
        tracing::error!(%error, "cannot create a join token from the cluster's CA certificate");
        Problem::from_code(ProblemCode::Internal)
    })?;
    let expires_at_ms = admin.api.clock.expiry_after(ttl);
    let record = cluster_config::JoinToken {
        secret: token.fingerprint(),
        uses,
        expires_at_ms,
        replaces,
        created_by: Some(operator_name.clone()),
    };
    admin
        .execute_or_simulate(&operator_name, &config, &Command::AddJoinToken(record), dry_run)
        .await?;
    // Do not return the token after a dry run. The metadata group has not stored it, so it would
    // not work.
    let (token, id) = (!dry_run).then(|| (token.reveal(), token.fingerprint().short_id())).unzip();
    let body = JoinTokenResponse { token, id, uses, expires_at_ms, dry_run };
    Ok((StatusCode::CREATED, Json(body)))
}

/// Returns the addresses that a joining node contacts: this node's first, then those of some
/// reachable peers.
fn join_addresses(admin: &AdminState, config: &ClusterConfig) -> Vec<String> {
    /// A few addresses are enough, and more would only make the token longer.
    const ADDRESSES_MAX: usize = 3;
    let is_local = |id: &NodeId| id.0 == admin.api.node;
    let mut nodes: Vec<_> =
        config.nodes.iter().filter(|(id, _)| is_local(id) || admin.peers.is_alive(id.0)).collect();
    nodes.sort_by_key(|(id, _)| !is_local(id));
    nodes.into_iter().take(ADDRESSES_MAX).map(|(_, node)| node.addresses.client.clone()).collect()
}

/// Invite an operator
///
/// Creates a claim with which another operator can register.
#[utoipa::path(
    post, path = "/v1/cluster/claims",
    operation_id = "createOperatorClaim",
    responses((status = 201, description = "Created", body = ClaimSecret)),
)]
pub(super) async fn create_claim(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
) -> Result<(StatusCode, Json<ClaimSecret>), ApiError> {
    let secret = generate_claim_secret(&*admin.api.entropy);
    let expires_at_ms = admin.api.clock.expiry_after(CLAIM_TTL);
    let claim = OperatorClaim {
        secret: sha256_fingerprint(secret.as_bytes()),
        expires_at_ms,
        created_by: Some(operator_name.clone()),
    };
    let id = claim.secret.short_id();
    admin.execute(&operator_name, &Command::AddClaim(claim)).await?;
    let body = ClaimSecret { secret, id, expires_at_ms };
    Ok((StatusCode::CREATED, Json(body)))
}

/// List the claims and join tokens
///
/// Lists the claims and join tokens that can still be used, without their secrets.
#[utoipa::path(
    get, path = "/v1/cluster/admission-secrets",
    operation_id = "listAdmissionSecrets",
    responses((status = 200, description = "OK", body = AdmissionSecretList)),
)]
pub(super) async fn list_secrets(
    State(admin): State<Arc<AdminState>>,
    _operator: Operator,
) -> Result<Json<AdmissionSecretList>, ApiError> {
    let config = latest_config(&admin).await?;
    let claims = config.admission.claims.iter().map(|claim| AdmissionSecret {
        id: claim.secret.short_id(),
        created_by: claim.created_by.clone(),
        uses: 1,
        expires_at_ms: claim.expires_at_ms,
    });
    let join_tokens = config.admission.join_tokens.iter().map(|token| AdmissionSecret {
        id: token.secret.short_id(),
        created_by: token.created_by.clone(),
        uses: token.uses,
        expires_at_ms: token.expires_at_ms,
    });
    let is_valid = |secret: &AdmissionSecret| secret.expires_at_ms > admin.api.clock.now().0;
    Ok(Json(AdmissionSecretList {
        claims: claims.filter(is_valid).collect(),
        join_tokens: join_tokens.filter(is_valid).collect(),
    }))
}

/// Revoke a claim or a join token
///
/// Takes effect at once. Nodes that have joined with the token remain.
#[utoipa::path(
    delete, path = "/v1/cluster/admission-secrets/{id}",
    operation_id = "revokeAdmissionSecret",
    params(("id" = String, Path, description = "The id of the claim or join token")),
    responses((status = 204, description = "Done")),
)]
pub(super) async fn revoke_secret(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    PathParam(id): PathParam,
) -> Result<StatusCode, ApiError> {
    // Simulate the command first. If the operator passed the secret itself instead of its id, the
    // simulation fails and the secret never reaches the log.
    let command = Command::RevokeSecret { id };
    super::outcomes::simulate(&*latest_config(&admin).await?, &command)?;
    admin.execute(&operator_name, &command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove an operator
///
/// Revokes an operator's rights, and the claims and join tokens that they created. Their API keys
/// and the operators whom they invited remain.
/// With `dryRun` in the query, only checks that this is possible.
#[utoipa::path(
    delete, path = "/v1/cluster/operators/{name}",
    operation_id = "removeOperator",
    params(("name" = String, Path, description = "The operator's name"), DryRunQuery),
    responses((status = 204, description = "Done")),
)]
pub(super) async fn remove_operator(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    PathParam(name): PathParam,
    ApiQuery(DryRunQuery { dry_run }): ApiQuery<DryRunQuery>,
) -> Result<StatusCode, ApiError> {
    let config = latest_config(&admin).await?;
    admin
        .execute_or_simulate(&operator_name, &config, &Command::RemoveOperator { name }, dry_run)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}
