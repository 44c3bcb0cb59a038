//! Handlers that list and start backups.

use api_types::cluster::BackupStarted;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::{OperationsState, problem};
use crate::backup::Error;

/// `GET /backups`.
pub(super) async fn list(State(state): State<OperationsState>) -> Response {
    let Some(backups) = state.node.backups() else { return not_joined() };
    match backups.list().await {
        Ok(list) => Json(list).into_response(),
        Err(error) => problem(StatusCode::INTERNAL_SERVER_ERROR, "internal", &error.to_string()),
    }
}

/// `POST /backup`: starts a backup in the background. `GET /backups` shows when it has finished.
pub(super) async fn start(State(state): State<OperationsState>) -> Response {
    let Some(backups) = state.node.backups() else { return not_joined() };
    match backups.start() {
        Ok(id) => {
            let body = BackupStarted { id: id.to_string(), node: state.node.node_id() };
            (StatusCode::ACCEPTED, Json(body)).into_response()
        }
        Err(error @ Error::Busy) => {
            problem(StatusCode::SERVICE_UNAVAILABLE, "overloaded", &error.to_string())
        }
        Err(error) => problem(StatusCode::INTERNAL_SERVER_ERROR, "internal", &error.to_string()),
    }
}

fn not_joined() -> Response {
    let detail = "this node has not joined its cluster yet";
    problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
}
