//! Admin endpoints for certificates: list them, renew node certificates and rotate the CA.

use std::sync::Arc;

use api::extract::ApiJson;
use api::problems::{self, ApiError};
use api_types::cluster::{
    CaRotationProgress, CaRotationResponse, CaRotationStep, CertificateList, ClusterCa,
    NodeCertificate, PendingNode, PublicCertificate, RenewCertificatesRequest, RequestedRenewals,
    RotateCaRequest,
};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cluster_config::{CaKeyPair, CaRotation, ClusterConfig, Command, NodeId, Refusal, TrustState};
use control::identity::ca_validity;
use proto::{Problem, ProblemCode};
use transport::ca::CertificateAuthority;

use super::{AdminState, Operator, outcomes};

/// List certificates
///
/// Shows each node's certificate, the CA and any CA rotation in progress.
#[utoipa::path(
    get, path = "/v1/cluster/certificates",
    operation_id = "listCertificates",
    responses((status = 200, description = "OK", body = CertificateList)),
)]
pub(super) async fn list(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Result<Json<CertificateList>, ApiError> {
    let config = admin.meta.config();
    let now_ms = admin.api.clock.now().0;
    let trust = &config.admission.trust;
    let nodes = config.nodes.keys().map(|id| {
        let certificate = trust.certificates.get(id);
        NodeCertificate {
            node: id.0,
            alive: is_reachable(&admin, *id),
            ca_generation: certificate.map(|certificate| certificate.issuer),
            trusts: certificate.map(|certificate| certificate.trusts.clone()),
            issued_at_ms: certificate.map(|certificate| certificate.issued_at_ms),
            expires_at_ms: certificate.map(|certificate| certificate.expires_at_ms),
            days_left: certificate.map(|certificate| days_left(certificate.expires_at_ms, now_ms)),
            renewal_requested: trust.renewal_requests.contains_key(id),
        }
    });
    Ok(Json(CertificateList {
        nodes: nodes.collect(),
        ca: cluster_ca(&config, now_ms),
        public: public_certificate(&config, now_ms),
        rotation: rotation_progress(&admin, &config),
    }))
}

/// Describes the certificate that a public CA issued for all nodes, if there is one.
fn public_certificate(config: &ClusterConfig, now_ms: u64) -> Option<PublicCertificate> {
    let certificate = config.acme.certificate.as_ref()?;
    Some(PublicCertificate {
        names: certificate.names.iter().cloned().collect(),
        directory: certificate.directory.clone(),
        issued_at_ms: certificate.issued_at_ms,
        expires_at_ms: certificate.expires_at_ms,
        days_left: days_left(certificate.expires_at_ms, now_ms),
    })
}

fn cluster_ca(config: &ClusterConfig, now_ms: u64) -> Option<ClusterCa> {
    let ca = config.admission.ca.as_ref()?;
    let expires_at_ms = transport::expires_at_ms(ca.certificate.as_bytes());
    Some(ClusterCa {
        generation: config.admission.trust.generation,
        certificate: ca.certificate.clone(),
        expires_at_ms,
        days_left: expires_at_ms.map(|expires_at_ms| days_left(expires_at_ms, now_ms)),
    })
}

fn rotation_progress(admin: &AdminState, config: &ClusterConfig) -> Option<CaRotationProgress> {
    let step = match config.admission.trust.rotation.as_ref()? {
        CaRotation::Distributing { .. } => CaRotationStep::Distributing,
        CaRotation::Issuing { .. } => CaRotationStep::Issuing,
    };
    let pending = config.rotation_waits_for().into_iter();
    let pending = pending.map(|id| PendingNode { node: id.0, alive: is_reachable(admin, id) });
    Some(CaRotationProgress { step, waits_for: pending.collect() })
}

/// Returns the whole days until expiry; negative once expired.
fn days_left(expires_at_ms: u64, now_ms: u64) -> i64 {
    const DAY_MS: i64 = 24 * 60 * 60 * 1000;
    let left = i64::try_from(expires_at_ms).unwrap_or(i64::MAX).saturating_sub_unsigned(now_ms);
    left.div_euclid(DAY_MS)
}

fn is_reachable(admin: &AdminState, node: NodeId) -> bool {
    node.0 == admin.api.node || admin.peers.is_alive(node.0)
}

/// Renew node certificates
///
/// Requests a new certificate for one node, or for all.
#[utoipa::path(
    post, path = "/v1/cluster/certificates",
    operation_id = "renewCertificates",
    request_body = RenewCertificatesRequest,
    responses((status = 202, description = "Accepted", body = RequestedRenewals)),
)]
pub(super) async fn renew(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(request): ApiJson<RenewCertificatesRequest>,
) -> Result<(StatusCode, Json<RequestedRenewals>), ApiError> {
    let node = request.node.map(NodeId);
    admin.meta.read_barrier().await.map_err(|error| problems::from_route(&error))?;
    let all = || admin.meta.config().nodes.keys().copied().collect();
    let nodes: Vec<NodeId> = node.map_or_else(all, |node| vec![node]);
    for (done, node) in nodes.iter().enumerate() {
        let renewed =
            admin.execute(&operator_name, &Command::RenewCertificate { node: *node }).await;
        renewed.map_err(|error| outcomes::partial_failure(error, done))?;
    }
    let nodes: Vec<u64> = nodes.iter().map(|node| node.0).collect();
    let body = RequestedRenewals { nodes };
    Ok((StatusCode::ACCEPTED, Json(body)))
}

/// Rotate the CA
///
/// Generates a new CA, which replaces the current one in stages.
///
/// With `dryRun`, only reports whether that is possible and which nodes would get new certificates.
///
/// With `generation`, the CA is replaced only if it is of that generation, which makes the request
/// idempotent. Without `generation`, a retry after a lost response would start a second rotation
/// and lock out clients that trust only the original CA.
#[utoipa::path(
    post, path = "/v1/cluster/authority",
    operation_id = "rotateCa",
    request_body = RotateCaRequest,
    responses((status = 202, description = "Accepted", body = CaRotationResponse)),
)]
pub(super) async fn rotate(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    ApiJson(request): ApiJson<RotateCaRequest>,
) -> Result<(StatusCode, Json<CaRotationResponse>), ApiError> {
    let dry_run = request.dry_run;
    let generation = request.generation;
    admin.meta.read_barrier().await.map_err(|error| problems::from_route(&error))?;
    let config = admin.meta.config();
    if generation.is_some_and(|generation| is_superseded(&config.admission.trust, generation)) {
        return Ok(rotation_response(&admin, &config, dry_run));
    }
    if let Some(node) = config.nodes.keys().copied().find(|node| !is_reachable(&admin, *node)) {
        let reason = "it is unreachable; restart it or decommission it first".to_owned();
        return Err(outcomes::refusal_problem(&Refusal::CannotRenew { node, reason }).into());
    }
    let next = generate_next_ca(&config, admin.api.clock.now().0)?;
    let rotate = Command::RotateCa { next };
    let mut config = Arc::new(outcomes::simulate(&config, &rotate)?);
    if !dry_run {
        admin.execute(&operator_name, &rotate).await?;
        config = admin.meta.config();
    }
    Ok(rotation_response(&admin, &config, dry_run))
}

/// Returns whether the CA of this generation has been replaced or is being replaced.
fn is_superseded(trust: &TrustState, generation: u64) -> bool {
    trust.rotation.is_some() || u64::from(trust.generation) != generation
}

fn rotation_response(
    admin: &AdminState,
    config: &ClusterConfig,
    dry_run: bool,
) -> (StatusCode, Json<CaRotationResponse>) {
    let rotation = rotation_progress(admin, config);
    (StatusCode::ACCEPTED, Json(CaRotationResponse { rotation, dry_run }))
}

fn generate_next_ca(config: &ClusterConfig, now_ms: u64) -> Result<CaKeyPair, Problem> {
    let ca = config.admission.ca.as_ref();
    let old = ca.ok_or_else(|| outcomes::refusal_problem(&Refusal::NoCaKey))?;
    let cluster = config.cluster.as_str();
    let next = CertificateAuthority::from_pem(cluster, &old.certificate, &old.key)
        .and_then(|old| old.create_successor(cluster, ca_validity(now_ms)))
        .map_err(|error| {
            tracing::error!(%error, "cannot derive a new CA from the cluster's current CA");
            Problem::from_code(ProblemCode::Internal)
        })?;
    Ok(CaKeyPair {
        certificate: next.issued.certificate_pem,
        key: next.issued.key_pem,
        cross: Some(next.cross_signed_pem),
    })
}
