//! Handlers that list and start backups.

use std::sync::Arc;

use api::caller::Backend;
use api::problems::ApiError;
use api_types::cluster::BackupStarted;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use backup::Error;
use cluster_config::Command;
use proto::{Problem, ProblemCode};

use super::{OperationsState, problem};

/// `GET /backups`.
pub(super) async fn list(State(state): State<OperationsState>) -> Response {
    let Some(backups) = state.node.backups() else { return not_joined() };
    match backups.list().await {
        Ok(list) => Json(list).into_response(),
        Err(error) => problem(StatusCode::INTERNAL_SERVER_ERROR, "internal", &error.to_string()),
    }
}

/// `POST /backup`: starts a backup in the background. `GET /backups` shows when it has finished.
pub(super) async fn start(
    State(state): State<OperationsState>,
    Extension(caller): Extension<Arc<Backend>>,
) -> Response {
    let (Some(backups), Some(meta)) = (state.node.backups(), state.node.meta_client()) else {
        return not_joined();
    };
    let what = format!("backup requested on node {}", state.node.node_id());
    if let Err(error) = meta.propose(&caller.actor, &Command::Audit { what }).await {
        return problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", &error.to_string());
    }
    match backups.start() {
        Ok(id) => {
            let body = BackupStarted { id: id.to_string(), node: state.node.node_id() };
            (StatusCode::ACCEPTED, Json(body)).into_response()
        }
        Err(error @ Error::Busy) => {
            // Respond with a `Problem` instead of the usual `OperationsError`, which has no field
            // for the retry delay.
            ApiError(Problem::new(ProblemCode::Overloaded, error.to_string())).into_response()
        }
        Err(error) => problem(StatusCode::INTERNAL_SERVER_ERROR, "internal", &error.to_string()),
    }
}

fn not_joined() -> Response {
    let detail = "this node has not joined its cluster yet";
    problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
}
