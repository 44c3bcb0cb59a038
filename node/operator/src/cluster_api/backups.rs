//! Admin endpoints for backups. Each node has its own backup directory.

use std::sync::Arc;
use std::time::Duration;

use api::caller::Backend;
use api::extract::{PathParam, invalid_field};
use api_types::cluster::{BackupStarted, NodeBackups};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use backup::Error;
use cluster_config::{NodeId, Refusal};
use proto::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use shard::routing::rpc::{PeerRequest, RpcHandlers};

use super::{AdminState, ApiError, Operator, outcomes};

/// Retry delay suggested while another backup is running.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long another node may take to list its backups.
const LIST_TIMEOUT: Duration = Duration::from_secs(4);

/// Asks a node for its backups.
#[derive(Serialize, Deserialize)]
struct ListRequest {}

impl PeerRequest for ListRequest {
    const NAME: &'static str = "backup_list";
    /// The [`NodeBackups`] encoded as JSON, or `None` if the listing failed. The JSON is the same
    /// as in the cluster API, so it follows that API's compatibility rules.
    type Response = Option<String>;
}

/// Registers the RPC handler that lists this node's backups for other nodes.
pub(super) fn serve_lists(handlers: &RpcHandlers, admin: Arc<AdminState>) {
    handlers.register(move |_from, _request: ListRequest| {
        let admin = Arc::clone(&admin);
        async move {
            let backups = own_backups(&admin).await.ok();
            backups.and_then(|backups| serde_json::to_string(&backups).ok())
        }
    });
}

async fn own_backups(admin: &AdminState) -> Result<NodeBackups, Problem> {
    admin.backups.list().await.map_err(|error| backup_problem(&error))
}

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
    Ok(Json(own_backups(&admin).await?))
}

/// List a node's backups
///
/// Lists the backups in the given node's directory, and the one in progress there.
#[utoipa::path(
    get, path = "/v1/cluster/nodes/{node}/backups",
    operation_id = "listNodeBackups",
    params(("node" = u64, Path, description = "The node's id")),
    responses((status = 200, description = "OK", body = NodeBackups)),
)]
pub(super) async fn list_of_node(
    State(admin): State<Arc<AdminState>>,
    Operator(_): Operator,
    PathParam(node): PathParam,
) -> Result<Json<NodeBackups>, ApiError> {
    let id: NodeId = node.parse().map_err(|_| invalid_field("node", "must be a number"))?;
    if !admin.meta.config().nodes.contains_key(&id) {
        return Err(outcomes::refusal_problem(&Refusal::NoSuchNode(id)).into());
    }
    if id.0 == admin.api.node {
        return Ok(Json(own_backups(&admin).await?));
    }
    let answer = admin.peers.request(id, &ListRequest {}, LIST_TIMEOUT).await.ok().flatten();
    let backups = answer.and_then(|json| proto::json::from_str::<NodeBackups>(&json).ok());
    let detail = format!("node {} did not list its backups; check that it runs, and its log", id.0);
    backups.map(Json).ok_or_else(|| Problem::new(ProblemCode::Unavailable, detail).into())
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
            Problem::new(ProblemCode::Internal, error.to_string())
        }
    }
}
