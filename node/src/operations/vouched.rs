//! What is done for whoever has the node itself, which they show by its key: another operator is let in, the way back when nobody is
//! one any more; and the node is drained before it is stopped, by a service manager that is no operator.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use cluster_config::{Command, NodeId, Outcome};
use serde_json::json;

use super::{Clients, Port, problem};
use crate::identity::{Vouched, VouchedDrain};

/// What the node's key file holds.
async fn key(port: &Port) -> Option<Vec<u8>> {
    tokio::fs::read(port.node.key()?).await.ok()
}

fn not_vouched_for() -> Response {
    let detail = "whoever asks has to be able to read the key of the node that runs here";
    problem(StatusCode::FORBIDDEN, "not_allowed", detail)
}

/// `POST /drain`: leaderships and links go elsewhere, until this process ends. Everybody who reaches the port can ask; it is done for
/// whoever marked it with this node's key a moment ago.
pub(super) async fn drain(State(port): State<Port>, body: Bytes) -> Response {
    let Ok(vouched) = serde_json::from_slice::<VouchedDrain>(&body) else {
        let detail = "this is no wish to drain: `synod node drain --config FILE` makes one";
        return problem(StatusCode::BAD_REQUEST, "invalid_request", detail);
    };
    if !key(&port).await.is_some_and(|key| vouched.holds(&key, port.node.now_ms())) {
        return not_vouched_for();
    }
    port.node.drain();
    if port.node.clients() == Clients::NotYet {
        return problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "it does not serve yet");
    }
    tracing::info!("drained until it starts again");
    Json(json!({ "schema": "synod/node-drained/v1", "node": port.node.node() })).into_response()
}

/// `POST /claim`: opens a claim. Everybody on this machine can ask; it is done for whoever marked it with this node's key.
pub(super) async fn claim(State(port): State<Port>, body: Bytes) -> Response {
    let Ok(vouched) = serde_json::from_slice::<Vouched>(&body) else {
        let detail = "this is no claim: `synod operator invite --config FILE` makes one";
        return problem(StatusCode::BAD_REQUEST, "invalid_request", detail);
    };
    let Some(council) = port.node.council() else {
        let detail = "this node does not know its cluster yet";
        return problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail);
    };
    let Some(claim) = key(&port).await.and_then(|key| vouched.claim(&key)) else {
        return not_vouched_for();
    };
    let (node, expires_at_ms) = (port.node.node(), claim.expires_at_ms);
    match council.propose(&format!("node {node}"), &Command::AddClaim(claim)).await {
        Ok(Outcome::Accepted { .. } | Outcome::Unchanged { .. }) => {
            let config = council.config();
            let client = config.nodes.get(&NodeId(node)).map(|node| &node.addresses.client);
            let body = json!({
                "schema": "synod/claim/v1",
                "cluster": config.cluster.as_str(),
                "client": client,
                "expiresAtMs": expires_at_ms,
            });
            (StatusCode::CREATED, Json(body)).into_response()
        }
        Ok(Outcome::Refused(refusal)) => {
            problem(StatusCode::CONFLICT, "cluster_refused", &refusal.to_string())
        }
        Err(error) => problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", &error.to_string()),
    }
}
