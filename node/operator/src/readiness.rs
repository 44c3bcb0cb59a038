//! `GET /readyz` on the client port, for load balancers that cannot reach the operations port.
//!
//! It needs no token, so it omits the reasons that the operations port lists. It is not rate
//! limited: a refused health check would take a healthy node out of rotation.

use std::sync::Arc;

use api_types::cluster::PublicReadiness;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};

use crate::operations::{AdminBackend, readiness};

/// Builds the route, which returns 200 while `node` should receive new clients and 503 otherwise.
pub fn router(node: Arc<dyn AdminBackend>) -> Router {
    Router::new().route("/readyz", get(readyz).fallback(api::method_not_allowed)).with_state(node)
}

async fn readyz(State(node): State<Arc<dyn AdminBackend>>) -> (StatusCode, Json<PublicReadiness>) {
    let ready = readiness(&*node).ready;
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(PublicReadiness { ready }))
}
