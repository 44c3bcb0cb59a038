//! Authenticates requests on the operations port (decision 0049).
//!
//! This module also has two routes for a caller who can read the node's key file but need not be an
//! operator. One route opens an operator claim, which is a secret with which someone can become an
//! operator. The other route drains the node before it is stopped.

use std::sync::Arc;

use api::bearer_token;
use api::caller::Backend;
use api_types::cluster::{NodeDrained, OpenedClaim};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use cluster_config::{Command, NodeId, Outcome};
use control::identity::{NodeSignedClaim, sha256_fingerprint, verify_request};

use super::{OperationsState, ServingState, problem};

async fn read_node_key(state: &OperationsState) -> Option<Vec<u8>> {
    let path = state.node.key_file()?.to_owned();
    runtime::blocking::blocking(move || std::fs::read(path)).await.ok()
}

fn not_signed_by_node() -> Response {
    let detail = "the claim is not signed with this node's key; the caller must be able to read its \
         key file";
    problem(StatusCode::FORBIDDEN, "not_allowed", detail)
}

/// Middleware that passes a request on only if its bearer token is an operator token or a request
/// token signed with this node's key. Responds with 401 otherwise. Adds the caller to the request as
/// an `Arc<Backend>`.
pub(super) async fn require_credential(
    State(state): State<OperationsState>,
    mut request: Request,
    next: Next,
) -> Response {
    let token = bearer_token(request.headers()).unwrap_or_default().to_owned();
    let path = request.uri().path().to_owned();
    if let Some(actor) = authenticate(&state, &path, &token).await {
        request.extensions_mut().insert(Arc::new(Backend { actor }));
        return next.run(request).await;
    }
    let detail = "this route needs an operator's token, or a command that can read the node's key: \
                  pass --token-file, --ctx or --config";
    let refusal = problem(StatusCode::UNAUTHORIZED, "unauthenticated", detail);
    ([(header::WWW_AUTHENTICATE, "Bearer")], refusal).into_response()
}

/// Returns the name under which the holder of `token` appears in the audit log.
async fn authenticate(state: &OperationsState, path: &str, token: &str) -> Option<String> {
    let digest = sha256_fingerprint(token.as_bytes());
    let config = state.node.meta_client().map(|meta| meta.config());
    if let Some(operator) = config.as_ref().and_then(|config| config.admission.operator(digest)) {
        return Some(operator.name.clone());
    }
    let key = read_node_key(state).await?;
    verify_request(&key, path, token, state.node.now_ms())
        .then(|| format!("node {}", state.node.node_id()))
}

/// `POST /drain`: moves leaderships and client connections to other nodes until this process exits.
pub(super) async fn drain(State(state): State<OperationsState>) -> Response {
    state.node.drain();
    if state.node.serving_state() == ServingState::Starting {
        return problem(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            "this node is not serving clients yet",
        );
    }
    tracing::info!("this node is drained until it restarts");
    Json(NodeDrained { node: state.node.node_id() }).into_response()
}

/// `POST /claim`: adds a claim, which is a secret with which a new operator can register. The route
/// needs no bearer token, but the body must be signed with this node's key.
pub(super) async fn claim(State(state): State<OperationsState>, body: Bytes) -> Response {
    let Ok(signed) = proto::json::from_slice::<NodeSignedClaim>(&body) else {
        let detail =
            "the body is not a valid claim; create one with `synod operator invite --config FILE`";
        return problem(StatusCode::BAD_REQUEST, "invalid_request", detail);
    };
    let Some(meta) = state.node.meta_client() else {
        let detail = "this node has not joined its cluster yet";
        return problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail);
    };
    let Some(claim) = read_node_key(&state).await.and_then(|key| signed.verify(&key)) else {
        return not_signed_by_node();
    };
    let node = state.node.node_id();
    let expires_at_ms = claim.expires_at_ms;
    match meta.propose(&format!("node {node}"), &Command::AddClaim(claim)).await {
        Ok(Outcome::Accepted { .. } | Outcome::Unchanged { .. }) => {
            let config = meta.config();
            let client = config.nodes.get(&NodeId(node)).map(|node| &node.addresses.client);
            let body = OpenedClaim {
                cluster: config.cluster.to_string(),
                client: client.cloned(),
                expires_at_ms,
            };
            (StatusCode::CREATED, Json(body)).into_response()
        }
        Ok(Outcome::Refused(refusal)) => {
            problem(StatusCode::CONFLICT, "cluster_refused", &refusal.to_string())
        }
        Err(error) => problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", &error.to_string()),
    }
}
