//! Admin endpoints for backups. Each node reports only its own backup directory.

use std::sync::Arc;
use std::time::Duration;

use api_types::cluster::{BackupStarted, NodeBackups};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use proto::{Problem, ProblemCode};

use super::{AdminState, ApiError, Operator};
use crate::api::caller::Backend;
use crate::backup::Error;

/// Retry delay suggested while another backup is running.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// List backups
///
/// Lists the backups in this node's directory, and the one in progress.
#[utoipa::path(
    get, path = "/v1/cluster/backups",
    operation_id = "listBackups",
    responses((status = 200, description = "OK", body = NodeBackups)),
)]
pub(super) async fn list(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
) -> Result<Json<NodeBackups>, ApiError> {
    Ok(Json(admin.backups.list().await.map_err(|error| backup_problem(&error))?))
}

/// Start a backup
///
/// Starts a backup on this node, which runs in the background.
#[utoipa::path(
    post, path = "/v1/cluster/backups",
    operation_id = "startBackup",
    responses((status = 202, description = "Accepted", body = BackupStarted)),
)]
pub(super) async fn start(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
) -> Result<(StatusCode, Json<BackupStarted>), ApiError> {
    let what = format!("backup requested on node {}", admin.api.node);
    admin.api.audit(&Backend { actor: operator_name }, what).await?;
    let id = admin.backups.start().map_err(|error| backup_problem(&error))?;
    let body = BackupStarted { id: id.to_string(), node: admin.api.node };
    Ok((StatusCode::ACCEPTED, Json(body)))
}

fn backup_problem(error: &Error) -> Problem {
    match error {
        Error::Busy => {
            Problem::new(ProblemCode::Overloaded, error.to_string()).with_retry_after(RETRY_AFTER)
        }
        error => {
            tracing::error!(%error, "cannot list or start backups");
            Problem::from_code(ProblemCode::Internal)
        }
    }
}
